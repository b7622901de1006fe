// Collects the bounds of all shards and the floors of all subscriptions from their owners.
import NIOCore
import Wire

package struct PositionSurvey: Sendable {
  private let engine: Engine

  package init(engine: Engine) { self.engine = engine }

  /// Omits the shards and subscriptions whose owners are unreachable or still loading them.
  package func run(on executor: any Executor) async -> Positions {
    var positions = await withCheckedContinuation { continuation in
      collectLocal(on: executor) { continuation.resume(returning: $0) }
    }
    let poll: NodePoll<Positions> = await withCheckedContinuation { continuation in
      engine.pollOtherNodes(
        PeerMessageType.positions.emptyMessage, within: .seconds(10), on: executor,
        decode: { response -> Positions? in
          var reader = PeerReader(response)
          return try? Positions(reading: &reader)
        }, reply: { continuation.resume(returning: $0) })
    }
    for (_, answer) in poll.answers { positions.merge(answer) }
    return positions
  }

  /// Answers another node's survey on `executor`. Returns false if `message` is not one.
  package func answers(
    _ message: ByteBuffer, on executor: any Executor,
    reply: @escaping @Sendable (ByteBuffer) -> Void
  ) -> Bool {
    guard PeerMessageType.positions.body(of: message) != nil else { return false }
    collectLocal(on: executor) { positions in
      let response = Engine.nodeAnswer { positions.write(into: &$0) }
      executor.execute { reply(response) }
    }
    return true
  }

  private func collectLocal(
    on executor: any Executor, reply: @escaping @Sendable (Positions) -> Void
  ) {
    let subscriptions = engine.subscriptions(prefix: "", after: nil, limit: .max)
    // A summary loads the subscription if necessary, and proves that its published floors are current.
    engine.summaries(of: subscriptions, on: executor) { summaries in
      engine.localShardPositions { shards in
        var positions = shards
        for (subscription, summary) in zip(subscriptions, summaries) where summary != nil {
          positions.floors[subscription.journal.id] = subscription.local.stats.snapshot?.floors
        }
        reply(positions)
      }
    }
  }
}
