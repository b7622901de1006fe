// Who follows a shard, and how they hear what comes: a few at once, many in turns.
import DequeModule
import Storage

/// On the shard's executor.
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
  /// An event on its way to those who followed when it came.
  private struct Round {
    var event: Engine.FollowEvent
    var followers: [Follower]
    var next = 0
  }

  /// One append may go to a thousand shards in a row, each with as many followers: so no shard tells more at once.
  private static let atOnce = 2
  /// Told in one job of the executor; others have their turn between two.
  static let inOneJob = 64

  private let executor: any Executor
  private let mailboxes: Mailboxes
  /// In the order of ids.
  private var all: [Follower] = []
  private var lastID: UInt64 = 0
  private var rounds = Deque<Round>()

  init(on executor: any Executor, _ mailboxes: Mailboxes) {
    self.executor = executor
    self.mailboxes = mailboxes
  }

  var isEmpty: Bool { all.isEmpty }

  /// Adds one, who hears of what comes from now on; how it leaves, from any thread.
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
    let place = all.partitionPoint { $0.id < follower.id }
    if place < all.count, all[place] === follower { all.remove(at: place) }
  }

  /// Tells everybody, each after what was told before.
  func tell(_ event: Engine.FollowEvent) { tell(event, all) }

  /// Tells everybody that nothing follows, and forgets them. Whoever comes again at once has a new place.
  func end(gone: Bool) {
    let ended = all
    all = []
    tell(.ended(gone: gone), ended)
  }

  private func tell(_ event: Engine.FollowEvent, _ followers: [Follower]) {
    guard !followers.isEmpty else { return }
    if rounds.isEmpty, followers.count <= Self.atOnce {
      for follower in followers { tell(event, to: follower) }
      return
    }
    rounds.append(Round(event: event, followers: followers))
    if rounds.count == 1 { goOnLater() }
  }

  private func goOnLater() {
    let followers = Confined(self, to: executor)
    executor.execute { followers.value.proceed() }
  }

  private func proceed() {
    guard var round = rounds.first else { return }
    let end = min(round.next + Self.inOneJob, round.followers.count)
    for follower in round.followers[round.next..<end] { tell(round.event, to: follower) }
    round.next = end
    if end < round.followers.count { rounds[0] = round } else { rounds.removeFirst() }
    if !rounds.isEmpty { goOnLater() }
  }

  private func tell(_ event: Engine.FollowEvent, to follower: Follower) {
    guard !follower.hasLeft else { return }
    let deliver = follower.deliver
    mailboxes.post(to: follower.executor) { deliver(event) }
  }
}
