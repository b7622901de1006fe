// Places a short stream on the event loop of the connection that creates it, which usually also appends to it.
import Synchronization
import Wire

/// An append to a shard of the same loop needs no hop between threads. A loop gets this preference only for its fair
/// share of new streams, so that one connection that creates all streams does not put them all on one loop.
final class LaneAffinity: Sendable {
  /// A shard's ID determines its lane, so each choice discards IDs. With more lanes, reserving those would cost too
  /// much.
  private static let lanesMax = 8
  private static let windowStreams = 256

  private let window = Mutex<(total: Int, counts: [ObjectIdentifier: Int])>((0, [:]))

  /// Counts a new stream, and returns whether it should be placed on `executor`.
  func prefers(_ executor: any Executor, for spec: StreamSpec, in engine: Engine) -> Bool {
    guard !engine.isClustered, spec.shardCount == 1, spec.lifecycle.expiry != nil,
      (2...Self.lanesMax).contains(engine.lanes.count)
    else { return false }
    let (lane, share) = (ObjectIdentifier(executor), Self.windowStreams / engine.lanes.count)
    return window.withLock { window in
      if window.total == Self.windowStreams { window = (0, [:]) }
      window.total += 1
      window.counts[lane, default: 0] += 1
      return window.counts[lane, default: 0] <= share
    }
  }
}
