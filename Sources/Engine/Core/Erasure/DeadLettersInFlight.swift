// Tracks this node's appends of dead letters, so that a cascade can wait for those that precede its erasure.
import Synchronization
import Wire

/// Thread-safe. The owner of the dead-letter stream cannot tell that such an append is still being forwarded to it.
private final class DeadLettersInFlight: Sendable {
  struct Append {
    var stream: String?
    var waiters: [@Sendable () -> Void] = []
  }

  let lastID = Atomic(0)
  let appends = Mutex<[Int: Append]>([:])
}

extension Engine {
  private var deadLettersInFlight: DeadLettersInFlight {
    attachments.value { DeadLettersInFlight() }
  }

  /// Call this on a lane, in the task that has checked that the records are not erased or in one that it has queued.
  package func append(
    deadLetters draft: consuming FrameDraft, to shard: Shard, on executor: any Executor,
    reply: @escaping AppendReply
  ) {
    let inFlight = deadLettersInFlight
    let id = inFlight.lastID.wrappingAdd(1, ordering: .relaxed).newValue
    inFlight.appends.withLock { $0[id] = DeadLettersInFlight.Append(stream: shard.streamName) }
    append(draft, to: shard, if: .none, on: executor) { result in
      let ended = inFlight.appends.withLock { $0.removeValue(forKey: id) }
      for waiter in ended?.waiters ?? [] { waiter() }
      reply(result)
    }
  }

  /// Replies on any thread once the dead letters that this node has built for `streams` are appended or have failed.
  package func waitForDeadLetters(to streams: Set<String>, reply: @escaping @Sendable () -> Void) {
    let inFlight = deadLettersInFlight
    let lanesPassed = JoinAll<Void>(lanes.count) { _ in
      let isWaiting = inFlight.appends.withLock { appends in
        let ids = appends.filter { streams.contains($0.value.stream ?? "") }.map(\.key)
        guard !ids.isEmpty else { return false }
        let ended = JoinAll<Void>(ids.count) { _ in reply() }
        for (index, id) in ids.enumerated() { appends[id]?.waiters.append { ended.finish(index) } }
        return true
      }
      if !isWaiting { reply() }
    }
    for (index, lane) in lanes.enumerated() {
      lane.execute { lane.execute { lanesPassed.finish(index) } }
    }
  }
}
