// Decides when a store renews its claim: often while it works, and rarely while it is idle.
import Engine
import Synchronization
import Wire

/// Every claim announces the time until the next renewal, and clones and takeovers watch it for that long. An idle
/// store therefore loses no protection. Thread-safe.
///
/// Invariant: `wait` never lasts longer than the interval that it is given.
final class ClaimPace: Sendable {
  /// A store is idle after this many intervals without work.
  private static let quietIntervals = 6

  private struct State {
    var count: (@Sendable () -> Int)?
    var lastCount = 0
    /// Monotonic.
    var lastActive: Duration
    /// The end of the last renewal, while an idle store waits for the next one.
    var restingSince: Duration?
    var isRenewalWanted = false
  }

  /// The time between the renewals of a store that is not idle.
  let interval: Duration
  private let idleInterval: Duration
  private let context: BucketContext
  private let state: Mutex<State>

  init(_ settings: BucketOwner.Settings, _ context: BucketContext) {
    interval = settings.claimInterval
    idleInterval = max(settings.claimInterval, settings.idleClaimInterval ?? .zero)
    self.context = context
    state = Mutex(State(lastActive: context.time.monotonic))
  }

  func observe(_ count: @escaping @Sendable () -> Int) { state.withLock { $0.count = count } }

  /// The interval to announce in the next claim.
  var nextInterval: Duration { isIdle ? idleInterval : interval }

  var isSlow: Bool { nextInterval > interval }

  private var isIdle: Bool {
    let now = context.time.monotonic
    return state.withLock { state in
      if let count = state.count?(), count != state.lastCount {
        (state.lastCount, state.lastActive) = (count, now)
      }
      return now - state.lastActive >= interval * Self.quietIntervals
    }
  }

  /// Returns true, and ends the wait, if the last renewal is too old to allow a change to the bucket.
  func requestRenewalIfStale() -> Bool {
    let now = context.time.monotonic
    return state.withLock { state in
      guard let since = state.restingSince, now - since >= interval else { return false }
      state.isRenewalWanted = true
      return true
    }
  }

  /// Call this when a round has ended, whatever its result is.
  func endRound() { state.withLock { ($0.restingSince, $0.isRenewalWanted) = (nil, false) } }

  /// Returns when the next round is due. New work makes it due at once, so that a fence is noticed soon.
  func wait(_ announced: Duration) async {
    guard announced > interval else { return await context.sleep(announced) }
    let start = context.time.monotonic
    state.withLock { $0.restingSince = start }
    while !context.isStopped, isIdle, !state.withLock({ $0.isRenewalWanted }) {
      let left = start + announced - context.time.monotonic
      guard left > .zero else { return }
      await context.sleep(min(left, interval / 20))
    }
  }
}
