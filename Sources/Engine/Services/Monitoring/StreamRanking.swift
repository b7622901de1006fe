// Sorts streams by one of their statistics, across all nodes.
import EngineCore
import NIOCore
import Wire

/// A statistic that streams can be sorted by. The raw values are used in the API and between nodes.
package enum StreamColumn: String, Sendable, CaseIterable {
  case records, bytes, rate
  case lastRecordAt = "last_record_at"

  /// Combines the values of two shards or nodes.
  fileprivate func combine(_ one: Int, _ other: Int) -> Int {
    self == .lastRecordAt ? max(one, other) : one + other
  }

  func value(in stats: StreamStats) -> Int {
    switch self {
    case .records: stats.records
    case .bytes: stats.bytes
    case .rate: stats.appends.recordsPerKilosecond
    case .lastRecordAt: Int(stats.lastRecordAt?.milliseconds ?? 0)
    }
  }
}

struct StreamRanking: Sendable {
  /// The other nodes' nonzero values, by the stream's incarnation.
  typealias Values = [UInt64: Int]

  let engine: Engine
  let column: StreamColumn

  /// Returns the first `count` of `candidates` in sort order. Equal values stay in order of name.
  func first(
    _ count: Int, of candidates: [Int], in index: StreamIndex, descending: Bool, others: [Values]
  ) -> [Int] {
    let rates = currentRates
    var best = SmallestElements(count: count)
    for position in candidates {
      let stream = index.streams[position]
      var value = localValue(of: stream, rates)
      for values in others { value = column.combine(value, values[stream.incarnation] ?? 0) }
      best.add(key: descending ? -value : value, position: position)
    }
    return best.sortedPositions()
  }

  private var currentRates: ActivityTracker.Rates {
    engine.services.meters.activity.rates(at: engine.services.time.monotonic)
  }

  /// This node's share of the stream's value.
  private func localValue(of stream: Stream, _ rates: ActivityTracker.Rates) -> Int {
    var value = 0
    for shard in stream.shards where shard.tail != .zero {
      value = column.combine(value, localValue(of: shard, rates))
    }
    return value
  }

  private func localValue(of shard: Shard, _ rates: ActivityTracker.Rates) -> Int {
    if column == .rate { return rates.appends(to: shard).recordsPerKilosecond }
    guard engine.hasOffsets(of: shard) else { return 0 }
    if column == .bytes { return max(0, shard.bytes) }
    let earliest = shard.earliest
    let records = max(earliest, shard.tail).distance(from: earliest)
    if column == .records || records == 0 { return records }
    return max(0, Int(shard.activity.lastRecordAt?.milliseconds ?? 0))
  }

  // MARK: Between nodes

  /// Replies on `executor` with the values of the other nodes.
  func pollOtherNodes(
    on executor: any Executor, reply: @escaping @Sendable (NodePoll<Values>) -> Void
  ) {
    var question = PeerMessageType.streamRanking.emptyMessage
    question.writePeer(column.rawValue)
    engine.pollOtherNodes(
      question, within: ShardSurvey.timeout, on: executor,
      decode: { response in
        var reader = PeerReader(response)
        let pairs = try? reader.list { reader throws(PeerDecodingError) in
          (try reader.number(), try reader.count())
        }
        return pairs.map { Values($0, uniquingKeysWith: max) }
      }, reply: reply)
  }

  /// Answers another node's question on `executor`. Returns false if `message` is not one.
  static func answers(
    _ message: ByteBuffer, of engine: Engine, on executor: any Executor,
    reply: @escaping @Sendable (ByteBuffer) -> Void
  ) -> Bool {
    guard var reader = PeerReader(message, of: .streamRanking), let name = try? reader.text(),
      let column = StreamColumn(rawValue: name)
    else { return false }
    engine.settings.background {
      let ranking = StreamRanking(engine: engine, column: column)
      let rates = ranking.currentRates
      let pairs = engine.streamIndex.current(in: engine).streams.compactMap { stream in
        let value = ranking.localValue(of: stream, rates)
        return value == 0 ? nil : (incarnation: stream.incarnation, value: value)
      }
      let response = PeerResponse.done {
        $0.writePeer(list: pairs) { buffer, pair in
          buffer.writePeer(number: pair.incarnation)
          buffer.writePeer(pair.value)
        }
      }
      executor.execute { reply(response) }
    }
    return true
  }
}

/// Selects the elements with the smallest keys in O(n log count) time. Positions must be added in ascending order, and
/// the lower position wins a tie.
private struct SmallestElements {
  let count: Int
  private var elements: [(key: Int, position: Int)] = []
  /// At least `count` elements have this key or a smaller one.
  private var threshold = Int.max

  init(count: Int) { self.count = count }

  mutating func add(key: Int, position: Int) {
    guard key < threshold else { return }
    elements.append((key, position))
    guard elements.count >= 2 * count else { return }
    compact()
    threshold = elements[count - 1].key
  }

  mutating func sortedPositions() -> [Int] {
    compact()
    return elements.map(\.position)
  }

  private mutating func compact() {
    elements.sort { $0.key != $1.key ? $0.key < $1.key : $0.position < $1.position }
    elements.removeLast(max(0, elements.count - count))
  }
}
