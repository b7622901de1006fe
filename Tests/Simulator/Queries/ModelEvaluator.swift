// Evaluates the statements of the query simulation in place of SQLite. Each input record is a unique number.
import NIOCore
import Wire

enum ModelStatement: String, CaseIterable {
  /// A view of the count and the sum of the numbers in each of seven groups.
  case totals
  /// A query without state that outputs each number, except that it rejects multiples of five.
  case copy
  /// A query that outputs each number when its window of append time closes, and rejects late ones.
  case windows
  /// A view that reads the output of `copy` as a table, and shows the latest number of each key.
  case latest
  /// A view that reads the view `latest`, and lists its even numbers in one row and its odd numbers in another.
  case parities

  static let input = "q.in"
  static let windowMilliseconds: Int64 = 20

  var isView: Bool { self != .copy && self != .windows }

  var source: String {
    switch self {
    case .totals, .copy, .windows: Self.input
    case .latest: "copy.out"
    case .parities: Self.latest.rawValue
    }
  }

  var plan: ContinuousPlan {
    var input = ContinuousPlan.Input(table: source, stream: source, role: .source)
    input.isTable = source != Self.input
    return ContinuousPlan(
      kind: isView ? .view : .query, inputs: [input], columns: [], isStateless: self == .copy,
      usesEventTime: self == .windows)
  }

  static func group(of number: Int) -> String { "g\(number % 7)" }
  static func parity(of number: Int) -> String { number % 2 == 0 ? "even" : "odd" }
  /// Whether the number deletes the row of its key from a table.
  static func isDeleteMarker(_ number: Int) -> Bool { number % 4 == 0 }
}

/// The contents of a state file: sorted text keys with lists of numbers.
struct ModelState {
  /// Starts the keys of a view's copy of its input table, which are not rows of the view.
  private static let inputPrefix = "_"

  var entries: [String: [Int]] = [:]
  var version = StateVersion()

  /// A change is the key, followed by a space and the new value unless it is a deletion.
  mutating func apply(_ change: ByteBuffer) {
    let parts = String(buffer: change).split(separator: " ", maxSplits: 1).map(String.init)
    entries[parts[0]] = parts.count == 2 ? [Int](document: ByteBuffer(string: parts[1])) : nil
  }

  func rows(_ selection: RowsRequest.Selection) -> RowsPage {
    var keys = entries.keys.filter { !$0.hasPrefix(Self.inputPrefix) }.sorted()
    var count = 1
    switch selection {
    case .key(let key): keys = keys.filter { $0 == String(buffer: key) }
    case .page(let after, let rowsMax, let bytesMax):
      keys = keys.filter { $0 > after.map { String(buffer: $0) } ?? "" }
      count = max(1, min(rowsMax, bytesMax / 50))
    }
    return RowsPage(
      rows: keys.prefix(count).map(row), hasMore: keys.count > count, version: version)
  }

  private func row(_ key: String) -> OutputRecord {
    OutputRecord(
      key: ByteBuffer(string: key), value: entries[key]?.document ?? ByteBuffer(string: "null"))
  }

  private mutating func set(_ key: String, _ value: [Int]?, _ result: inout StepResult) {
    entries[key] = value
    result.changes.append(ByteBuffer(string: key + (value.map { " \($0)" } ?? "")))
  }

  /// - Parameter recordsMax: Makes the step stop early, as a real one does when its output is large.
  mutating func evaluate(
    _ statement: ModelStatement, _ step: ContinuousStep, recordsMax: Int
  ) -> StepResult {
    var result = StepResult()
    let entriesBefore = entries
    var left = recordsMax
    let watermark = step.watermarkMilliseconds ?? .min
    if statement == .windows { closeWindows(at: watermark, &result) }
    for batch in step.batches {
      var progress = StepResult.BatchProgress(end: batch.records.range.lowerBound)
      batch.records.chunk.forEachRecord(from: progress.end) { record in
        guard left > 0, batch.records.range.contains(record.offset) else { return false }
        let number = Int(String(decoding: record.value, as: UTF8.self)) ?? -1
        let (time, size) = (record.timestamp.milliseconds, ModelStatement.windowMilliseconds)
        let windowEnd = time - time % size + size
        switch statement {
        case .totals:
          let key = ModelStatement.group(of: number)
          let before = entries[key] ?? [0, 0]
          set(key, [before[0] + 1, before[1] + number], &result)
        case .latest:
          guard let key = record.keyText else { break }
          set(key, ModelStatement.isDeleteMarker(number) ? nil : [number], &result)
        case .parities:
          let row = [Int](document: ByteBuffer(bytes: record.value))
          replaceInputRow(record.keyText ?? "", with: row?.first, &result)
        case .copy where number % 5 != 0: result.output.append(Self.output(number))
        case .windows where windowEnd > watermark:
          set("n\(number)", [Int(windowEnd), number], &result)
        case .copy, .windows:
          result.rejected.append(
            RejectedRecord(
              input: 0, shard: batch.records.shard, offset: record.offset,
              reason: statement == .copy ? .error : .late, message: "rejected"))
        }
        left -= 1
        progress.end += 1
        progress.highestTimeMilliseconds = max(time, progress.highestTimeMilliseconds ?? time)
        return true
      }
      result.hasMore = result.hasMore || progress.end < batch.records.range.upperBound
      result.progress.append(progress)
    }
    if statement.isView {
      result.output = Set(entries.keys).union(entriesBefore.keys)
        .filter { !$0.hasPrefix(Self.inputPrefix) && entries[$0] != entriesBefore[$0] }
        .sorted().map(row)
    }
    if statement == .windows {
      result.nextCloseMilliseconds = entries.values.map { Int64($0[0]) }.min()
    }
    if let request = step.sweep { sweep(request, &result) }
    result.size = StateSize(bytes: 20 * entries.count, rows: entries.count)
    return result
  }

  /// Retracts the key's previous number from its row of `parities`, and adds the new one.
  private mutating func replaceInputRow(
    _ key: String, with number: Int?, _ result: inout StepResult
  ) {
    if let old = entries[Self.inputPrefix + key]?.first {
      let parity = ModelStatement.parity(of: old)
      let others = entries[parity, default: []].filter { $0 != old }
      set(parity, others.isEmpty ? nil : others, &result)
    }
    set(Self.inputPrefix + key, number.map { [$0] }, &result)
    guard let number else { return }
    let parity = ModelStatement.parity(of: number)
    set(parity, (entries[parity, default: []] + [number]).sorted(), &result)
  }

  private mutating func closeWindows(at watermark: Int64, _ result: inout StepResult) {
    for (key, value) in entries.sorted(by: { $0.key < $1.key }) where value[0] <= watermark {
      result.output.append(Self.output(value[1]))
      set(key, nil, &result)
    }
  }

  private mutating func sweep(_ request: ContinuousStep.Sweep, _ result: inout StepResult) {
    let after = request.position.map { String(buffer: $0) } ?? ""
    let remaining = entries.keys.filter { $0 > after }.sorted()
    let keys = remaining.prefix(max(1, request.bytesMax / 200))
    for key in keys { set(key, entries[key], &result) }
    result.sweep =
      keys.count < remaining.count ? .continues(at: ByteBuffer(string: keys.last ?? "")) : .finished
  }

  private static func output(_ number: Int) -> OutputRecord {
    OutputRecord(
      key: number % 3 == 0 ? nil : ByteBuffer(string: ModelStatement.group(of: number)),
      value: ByteBuffer(string: "\(number)"))
  }
}

extension RecordView {
  var keyText: String? { key.map { String(decoding: $0, as: UTF8.self) } }
}
