// Collects the offsets, sizes and append rates of shards from all nodes.
import EngineCore
import NIOCore
import Wire

/// What the nodes know about one shard.
package struct ShardFacts: Sendable {
  /// The part that only the owner knows.
  package struct Contents: Sendable {
    package var summary: ShardSummary
    var lastRecordAt: Timestamp?
    /// The number of intervals for which the owner has a history.
    var intervals: Int
  }
  /// Nil if no owner reported the shard.
  package var contents: Contents?
  /// Summed over all nodes, because a former owner keeps the history of its own appends.
  var appends = RecentAppends()

  mutating func merge(_ other: ShardFacts) {
    appends.add(other.appends)
    // Two nodes can both claim the shard during a handover.
    if let theirs = other.contents, theirs.summary.tail >= contents?.summary.tail ?? .zero {
      contents = theirs
    }
  }
}

package struct ShardSurvey: Sendable {
  /// How long a node may take to open the shards that were idle since it took them over.
  private static let openingTime = Duration.milliseconds(700)
  static let timeout = Duration.milliseconds(1500)

  package let engine: Engine

  package init(engine: Engine) { self.engine = engine }

  /// Replies on any thread, with one element per shard.
  package func run(
    _ shards: [Shard], on executor: any Executor,
    reply: @escaping @Sendable ([ShardFacts], MissingNodes) -> Void
  ) {
    guard !shards.isEmpty else { return reply([], [:]) }
    let all = JoinAll<NodePoll<[ShardFacts]>>(2) { polls in
      engine.settings.background {
        var facts = localFacts(shards)
        for (_, answer) in polls[1].answers {
          for index in facts.indices { facts[index].merge(answer[index]) }
        }
        reply(facts, polls[1].missing)
      }
    }
    verify(shards) { all.finish(0, NodePoll()) }
    engine.pollOtherNodes(
      Self.question(shards), within: Self.timeout, on: executor,
      decode: { response in
        var reader = PeerReader(response)
        let facts = try? reader.list(ShardFacts.init(reading:))
        return facts?.count == shards.count ? facts : nil
      }, reply: { all.finish(1, $0) })
  }

  /// Answers another node's survey on `executor`. Returns false if `message` is not one.
  func answers(
    _ message: ByteBuffer, on executor: any Executor,
    reply: @escaping @Sendable (ByteBuffer) -> Void
  ) -> Bool {
    guard var reader = PeerReader(message, of: .shardSurvey), let cluster = engine.services.cluster,
      let ids = try? reader.list({ reader throws(PeerDecodingError) in try reader.shard() })
    else { return false }
    engine.settings.background {
      let shards = ids.map { cluster.shards[$0]?.shard }
      verify(shards.compactMap { $0 }) {
        engine.settings.background {
          let response = PeerResponse.done {
            $0.writePeer(list: localFacts(shards)) { $1.write(into: &$0) }
          }
          executor.execute { reply(response) }
        }
      }
    }
    return true
  }

  private static func question(_ shards: [Shard]) -> ByteBuffer {
    var buffer = PeerMessageType.shardSurvey.emptyMessage
    buffer.writePeer(list: shards) { $0.writePeer($1.id) }
    return buffer
  }

  private func verify(_ shards: [Shard], then: @escaping @Sendable () -> Void) {
    ShardVerifier(engine: engine, mayOpen: true)
      .verify(shards, within: Self.openingTime, then: then)
  }

  private func localFacts(_ shards: [Shard?]) -> [ShardFacts] {
    let tracker = engine.services.meters.activity
    let (rates, intervals) = (tracker.rates(at: engine.services.time.monotonic), tracker.intervals)
    return shards.map { shard in
      guard let shard else { return ShardFacts() }
      var facts = ShardFacts(appends: rates.appends(to: shard))
      guard engine.hasOffsets(of: shard) else { return facts }
      // Read the tail after the earliest offset, so that a concurrent trim cannot make it the smaller one.
      let earliest = shard.earliest
      facts.contents = ShardFacts.Contents(
        summary: ShardSummary(
          earliest: earliest, tail: max(earliest, shard.tail), bytes: shard.bytes),
        lastRecordAt: shard.activity.lastRecordAt, intervals: intervals)
      return facts
    }
  }
}

extension ShardFacts {
  fileprivate func write(into buffer: inout ByteBuffer) {
    buffer.writePeer(optional: contents) { buffer, contents in
      buffer.writePeer(contents.summary.earliest..<contents.summary.tail)
      buffer.writePeer(max(0, contents.summary.bytes))
      buffer.writePeer(optional: contents.lastRecordAt) { $0.writePeer($1) }
      buffer.writePeer(contents.intervals)
    }
    buffer.writePeer(appends.recordsPerKilosecond)
    buffer.writePeer(appends.bytesPerKilosecond)
    buffer.writePeer(list: appends.history) { $0.writePeer($1) }
  }

  fileprivate init(reading reader: inout PeerReader) throws(PeerDecodingError) {
    contents = try reader.optional { reader throws(PeerDecodingError) in
      let offsets = try reader.offsets()
      return Contents(
        summary: ShardSummary(
          earliest: offsets.lowerBound, tail: offsets.upperBound, bytes: try reader.count()),
        lastRecordAt: try reader.optional { reader throws(PeerDecodingError) in
          try reader.timestamp()
        }, intervals: try reader.count())
    }
    appends = RecentAppends(
      recordsPerKilosecond: try reader.count(), bytesPerKilosecond: try reader.count(),
      history: try reader.counts())
  }
}
