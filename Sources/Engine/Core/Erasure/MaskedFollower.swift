// Hides erased records from a follower of a shard's live tail.
import Synchronization
import Wire

/// Records can be erased between their commit and their delivery. The methods run on the follower's executor.
final class MaskedFollower: Sendable {
  private let shard: Shard
  private let deliver: @Sendable (Engine.FollowEvent) -> Void
  private let hasEnded = Atomic(false)
  private let following = Mutex<Following?>(nil)

  init(_ shard: Shard, deliver: @escaping @Sendable (Engine.FollowEvent) -> Void) {
    self.shard = shard
    self.deliver = deliver
  }

  /// Returns the outcome for the follower. Leaving or ending releases the registration, which refers to this object.
  func joined(_ outcome: Engine.FollowOutcome) -> Engine.FollowOutcome {
    guard case .following(let joined) = outcome else { return outcome }
    following.withLock { $0 = joined }
    return .following(Following(start: joined.start) { self.leave() })
  }

  private func leave() { following.withLock { $0.take() }?.cancel() }

  func receive(_ event: Engine.FollowEvent) {
    guard !hasEnded.load(ordering: .relaxed) else { return }
    guard case .records(let chunk) = event else {
      following.withLock { $0 = nil }
      return deliver(event)
    }
    guard let erasures = shard.erasures else { return deliver(event) }
    guard chunk.start < erasures.scrubbedEnd else {
      return deliver(.records(erasures.masked(chunk)))
    }
    // The chunk has outlived its mask, so the follower must read these records from storage.
    hasEnded.store(true, ordering: .relaxed)
    leave()
    deliver(.ended(gone: false))
  }
}
