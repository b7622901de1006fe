// Runs a continuous query or view over records in memory, with a journal of its state changes.
import Glibc
import NIOCore
import Samples
import Testing
import Wire

@testable import SQL

/// Plays the part of the server: it numbers records, repeats steps that stop early, commits, and folds the output.
final class ContinuousHarness {
  let path: String
  var nowMilliseconds: Int64 = 1_000_000
  var stateBytesMax = 1 << 30
  var timeLimit = Duration.seconds(600)
  var skips = false
  /// The changes of each step.
  private(set) var journal: [[ByteBuffer]] = []
  /// The result of applying all output as changes of a view.
  private(set) var folded: [String: String] = [:]
  private(set) var rejected: [RejectedRecord] = []
  private(set) var last = StepResult()
  var definition: ContinuousDefinition
  private let directory: String
  private var current: ContinuousEngine?
  private var tails: [Int: UInt64] = [:]

  var engine: ContinuousEngine { current! }

  init(_ definition: ContinuousDefinition) throws {
    var template = Array("/tmp/millrace-state-XXXXXX".utf8CString)
    directory = String(cString: try #require(mkdtemp(&template)))
    path = directory + "/state"
    self.definition = definition
    try reopen()
  }

  convenience init(_ kind: ContinuousDefinition.Kind, _ sql: String, latest: [String] = []) throws {
    try self.init(ContinuousDefinition(kind, sql, latest: latest))
  }

  deinit {
    current = nil
    ContinuousEngine.removeFiles(at: path)
    rmdir(directory)
  }

  func reopen(whileClosed: () -> Void = {}) throws {
    current = nil
    whileClosed()
    current = try ContinuousEngine(
      definition, path: path, isTemporary: false, stateBytesMax: stateBytesMax)
  }

  /// Deletes the file, and replays the journal from the step with this index.
  func rebuild(from first: Int = 0) throws {
    try reopen { ContinuousEngine.removeFiles(at: path) }
    for changes in journal[first...] { try engine.replay(changes) }
    try engine.commit(StateVersion(step: Int64(journal.count)))
  }

  func batch(_ records: [Sample], input: Int = 0) -> [ContinuousStep.Batch] {
    guard !records.isEmpty else { return [] }
    var builder = FrameBuilder(extras: .none, valuesBytesHint: 100)
    for record in records { record.add(to: &builder) }
    let chunk = FrameChunk([
      builder.finish(annex: nil).seal(
        shard: ShardID(1), baseOffset: Offset(tails[input, default: 0]), epoch: Epoch(1),
        timestamp: Timestamp(milliseconds: nowMilliseconds))
    ])
    tails[input] = chunk.end.rawValue
    return [
      .init(input: input, records: .init(shard: 0, chunk: chunk, range: chunk.start..<chunk.end))
    ]
  }

  /// Returns the output as `key=value`, separated by spaces.
  @discardableResult
  func send(_ records: [Sample], input: Int = 0, sweep: ContinuousStep.Sweep? = nil) throws
    -> String
  {
    var step = ContinuousStep(
      batches: batch(records, input: input), nowMilliseconds: nowMilliseconds)
    (step.sweep, step.skipsFailedWindow) = (sweep, skips)
    var lines: [String] = []
    repeat {
      last = try engine.step(step, timeLimit: timeLimit)
      journal.append(last.changes)
      try engine.commit(StateVersion(step: Int64(journal.count)))
      rejected += last.rejected
      for record in last.output {
        let (key, value) = (
          record.key.map { String(buffer: $0) } ?? "", String(buffer: record.value)
        )
        folded[key] = value == "null" ? nil : value
        lines.append(record.key == nil ? value : "\(key)=\(value)")
      }
      if engine.opening.plan.kind == .view {
        #expect(Set(last.output.map(\.key)).count == last.output.count)
      }
      for (index, progress) in last.progress.enumerated() {
        step.batches[index].records.range =
          progress.end..<step.batches[index].records.range.upperBound
      }
    } while last.hasMore
    #expect(step.batches.allSatisfy { $0.records.range.isEmpty })
    return lines.joined(separator: " ")
  }

  @discardableResult
  func send(_ values: String...) throws -> String { try send(values.map { Sample($0) }) }

  /// Reads all rows of a view in pages.
  func rows(pageRows: Int = 7, snapshot: Int? = nil) throws -> [String: String] {
    var rows: [String: String] = [:]
    var after: ByteBuffer?
    while true {
      let page = try engine.rows(
        RowsRequest(.page(after: after, rowsMax: pageRows, bytesMax: 1 << 20), snapshot: snapshot))
      for row in page.rows { rows[String(buffer: row.key!)] = String(buffer: row.value) }
      guard page.hasMore else { return rows }
      after = page.rows.last?.key
    }
  }
}

extension ContinuousDefinition {
  init(_ kind: Kind?, _ sql: String, latest: [String] = []) {
    self.init(kind: kind, sql: sql)
    joins = latest.map { Join(table: $0, kind: .latest) }
  }

  /// The message with which validation rejects the definition, or "accepted".
  var rejection: String {
    do {
      _ = try ContinuousEngine.validate(self)
      return "accepted"
    } catch {
      return error.kind == .invalid ? error.message : "\(error.kind)"
    }
  }
}
