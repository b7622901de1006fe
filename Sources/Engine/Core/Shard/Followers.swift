// Delivers a shard's events to its followers, in batches if there are many.
import DequeModule

/// Confined to the shard's executor.
final class Followers {
  private final class Follower {
    let id: UInt64
    let executor: any Executor
    let deliver: @Sendable (Engine.FollowEvent) -> Void
    var hasLeft = false

    init(
      id: UInt64, executor: any Executor, deliver: @escaping @Sendable (Engine.FollowEvent) -> Void
    ) {
      self.id = id
      self.executor = executor
      self.deliver = deliver
    }
  }
  /// An event and the followers that had joined when it occurred.
  private struct Round {
    var event: Engine.FollowEvent
    var followers: [Follower]
    var next = 0
  }

  /// The most followers to notify synchronously. One append can reach a thousand shards, each with many followers.
  private static let synchronousMax = 2
  /// The most followers to notify in one executor job, so that other work can run in between.
  static let perJobMax = 64

  private let executor: any Executor
  private let mailboxes: Mailboxes
  /// Sorted by ID.
  private var all: [Follower] = []
  private var lastID: UInt64 = 0
  private var rounds = Deque<Round>()

  init(on executor: any Executor, _ mailboxes: Mailboxes) {
    self.executor = executor
    self.mailboxes = mailboxes
  }

  var isEmpty: Bool { all.isEmpty }

  /// Adds a follower for all future events. Returns a function that removes it, which any thread may call.
  func add(
    on executor: any Executor, deliver: @escaping @Sendable (Engine.FollowEvent) -> Void,
    left: @escaping @Sendable () -> Void = {}
  ) -> @Sendable () -> Void {
    lastID += 1
    let follower = Follower(id: lastID, executor: executor, deliver: deliver)
    all.append(follower)
    let (followers, leaving) = (
      Confined(self, to: self.executor), Confined(follower, to: self.executor)
    )
    return { [mailboxes] in
      mailboxes.post(to: followers.executor) {
        followers.value.remove(leaving.value)
        left()
      }
    }
  }

  private func remove(_ follower: Follower) {
    follower.hasLeft = true
    let index = all.partitionPoint { $0.id < follower.id }
    if index < all.count, all[index] === follower { all.remove(at: index) }
  }

  /// Delivers `event` to every follower, after all earlier events.
  func publish(_ event: Engine.FollowEvent) { publish(event, all) }

  /// Delivers the final event and removes all followers. One that rejoins immediately counts as a new follower.
  func end(gone: Bool) {
    let ended = all
    all = []
    publish(.ended(gone: gone), ended)
  }

  private func publish(_ event: Engine.FollowEvent, _ followers: [Follower]) {
    guard !followers.isEmpty else { return }
    if rounds.isEmpty, followers.count <= Self.synchronousMax {
      for follower in followers { publish(event, to: follower) }
      return
    }
    rounds.append(Round(event: event, followers: followers))
    if rounds.count == 1 { scheduleNextBatch() }
  }

  private func scheduleNextBatch() {
    let followers = Confined(self, to: executor)
    executor.execute { followers.value.proceed() }
  }

  private func proceed() {
    guard var round = rounds.first else { return }
    let end = min(round.next + Self.perJobMax, round.followers.count)
    for follower in round.followers[round.next..<end] { publish(round.event, to: follower) }
    round.next = end
    if end < round.followers.count { rounds[0] = round } else { rounds.removeFirst() }
    if !rounds.isEmpty { scheduleNextBatch() }
  }

  private func publish(_ event: Engine.FollowEvent, to follower: Follower) {
    guard !follower.hasLeft else { return }
    let deliver = follower.deliver
    mailboxes.post(to: follower.executor) { deliver(event) }
  }
}
