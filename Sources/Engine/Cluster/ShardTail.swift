// The live tail of a shard on one cluster node. All local followers share one feed from the owner.
import NIOCore
import Storage
import Wire

/// Confined to the shard's executor. When the owner moves, followers see a pause but miss no records.
final class ShardTail {
  private struct Joining {
    var from: Offset
    var join: () -> Void
  }

  private let shard: Shard
  private unowned let engine: Engine
  private let cluster: Cluster
  private let followers: Followers
  /// The offset of the next record for the followers.
  private var place = Offset.zero
  /// Followers that start at an offset which the feed has not reached yet.
  private var joining: [Joining] = []
  private var cancelFeed: (() -> Void)?
  /// Identifies the current feed, so that late events from an earlier one are ignored.
  private var feed: UInt64 = 0
  private var setbacks = 0
  private var end: Bool?

  init(_ shard: Shard, _ engine: Engine, _ cluster: Cluster) {
    self.shard = shard
    self.engine = engine
    self.cluster = cluster
    followers = Followers(on: shard.executor, engine.services.mailboxes)
  }

  private var confined: Confined<ShardTail> { Confined(self, to: shard.executor) }
  private var mailboxes: Mailboxes { engine.services.mailboxes }

  // MARK: Followers

  func follow(
    from: Offset?, on executor: any Executor,
    deliver: @escaping @Sendable (Engine.FollowEvent) -> Void,
    reply: @escaping @Sendable (Engine.FollowOutcome) -> Void
  ) {
    if end != nil || shard.isRemoved { return mailboxes.post(to: executor) { reply(.gone) } }
    if cancelFeed == nil {
      // The first follower decides where the feed starts, unless it must catch up from storage first.
      let start = from ?? shard.tail
      guard start >= shard.tail else {
        let tail = shard.tail
        return mailboxes.post(to: executor) { reply(.behind(tail: tail)) }
      }
      place = start
      startFeed()
    }
    let from = from ?? place
    if from > place {
      // The follower learned the shard's tail before the feed delivered those records.
      joining.append(
        Joining(from: from) { [self] in
          follow(from: from, on: executor, deliver: deliver, reply: reply)
        })
    } else if from < place {
      let tail = place
      mailboxes.post(to: executor) { reply(.behind(tail: tail)) }
    } else {
      join(on: executor, deliver: deliver, reply: reply)
    }
  }

  private func join(
    on executor: any Executor, deliver: @escaping @Sendable (Engine.FollowEvent) -> Void,
    reply: @escaping @Sendable (Engine.FollowOutcome) -> Void
  ) {
    let tail = confined
    let leave = followers.add(on: executor, deliver: deliver) { tail.value.oneLeft() }
    let following = Following(start: place, cancel: leave)
    mailboxes.post(to: executor) { reply(.following(following)) }
  }

  private func oneLeft() {
    if followers.isEmpty, joining.isEmpty { stopFeed() }
  }

  // MARK: The feed

  private func startFeed() {
    feed += 1
    let (tail, feed) = (confined, feed)
    switch cluster.home(of: shard) {
    case .here:
      let source = TailFeed(shard, from: place, engine) { tail.value.heard($0, feed) }
      cancelFeed = { source.cancel() }
      // Start asynchronously, so that no event is delivered during the follower's own call.
      let confined = Confined(source, to: shard.executor)
      shard.executor.execute { confined.value.start() }
    case .node(let node):
      let message = PeerCall.follow(from: place).message(of: shard.id, within: .zero)
      let stream = cluster.peers.stream(node, message, on: shard.executor) { event in
        tail.value.heard(event, feed)
      }
      cancelFeed = { stream.cancel() }
    case .nowhere:
      cancelFeed = {}
      restart()
    }
  }

  private func stopFeed() {
    feed += 1
    cancelFeed?()
    cancelFeed = nil
  }

  /// Requests a new feed from the current offset after a backoff.
  private func restart() {
    stopFeed()
    cancelFeed = {}
    setbacks += 1
    let (tail, feed) = (confined, feed)
    shard.executor.schedule(after: .milliseconds(5 << min(setbacks, 6))) {
      let tail = tail.value
      if feed == tail.feed, tail.end == nil { tail.startFeed() }
    }
  }

  /// Restarts the feed because the shard may have moved.
  func placeChanged() {
    guard cancelFeed != nil, end == nil else { return }
    stopFeed()
    startFeed()
  }

  private func heard(_ event: PeerEvent, _ feed: UInt64) {
    guard feed == self.feed else { return }
    switch event {
    case .ended: restart()
    case .message(let message):
      do throws(PeerDamage) {
        heard(try FeedEvent(message), feed)
      } catch {
        restart()
      }
    }
  }

  private func heard(_ event: FeedEvent, _ feed: UInt64) {
    guard feed == self.feed, end == nil else { return }
    switch event {
    case .records(let chunk):
      setbacks = 0
      // The chunk is usable only if it starts exactly at the followers' offset. An older chunk is a duplicate.
      guard chunk.start == place else { return chunk.end > place ? hole() : () }
      place = chunk.end
      shard.learn(tail: chunk.end, addingBytes: chunk.byteCount)
      followers.tell(.records(chunk))
      admit()
    case .trimmed(let earliest):
      shard.learn(earliest: earliest)
      hole()
    case .unreadable(let tail):
      // The followers fall back to reading from storage, where they get the error.
      shard.learn(tail: tail, addingBytes: 0)
      hole()
    case .gone: finish(gone: true)
    case .moved: engine.hasStopped ? finish(gone: false) : restart()
    }
  }

  private func admit() {
    let ready = joining.filter { $0.from <= place }
    joining.removeAll { $0.from <= place }
    for joining in ready { joining.join() }
  }

  /// Ends the current followers, so that they read the missing records from storage and join again.
  private func hole() {
    stopFeed()
    followers.end(gone: false)
    let waiting = joining
    joining = []
    for joining in waiting { joining.join() }
  }

  /// Ends the tail permanently, because the stream was deleted (`gone`) or the Engine is stopping.
  func finish(gone: Bool) {
    guard end == nil else { return }
    end = gone
    stopFeed()
    followers.end(gone: gone)
    let waiting = joining
    joining = []
    for joining in waiting { joining.join() }
  }
}

// MARK: - Tail feed

enum FeedEvent: Sendable {
  case records(FrameChunk)
  /// The records before `earliest` were trimmed, and the feed continues there.
  case trimmed(earliest: Offset)
  /// The next record cannot be read, although the shard extends to `tail`. The feed ends.
  case unreadable(tail: Offset)
  /// The shard was deleted. The feed ends.
  case gone
  /// The shard has moved, or this node is stopping. The feed ends.
  case moved

  /// The encoding for another node. `moved` has none, because the end of the stream expresses it.
  var message: ByteBuffer {
    var buffer = ByteBuffer()
    switch self {
    case .records(let chunk):
      buffer.writeInteger(UInt8(0))
      for frames in chunk.buffers { buffer.writeImmutableBuffer(frames) }
    case .trimmed(let earliest):
      buffer.writeInteger(UInt8(1))
      buffer.writePeer(earliest)
    case .gone: buffer.writeInteger(UInt8(2))
    case .unreadable(let tail):
      // A node of version 0.1.0 does not know this event, and retries after a backoff.
      buffer.writeInteger(UInt8(3))
      buffer.writePeer(tail)
    case .moved: preconditionFailure("it has no message")
    }
    return buffer
  }

  init(_ message: ByteBuffer) throws(PeerDamage) {
    var reader = PeerReader(message)
    switch try reader.byte() {
    case 0: self = .records(try FrameChunk(whole: reader.rest()))
    case 1: self = .trimmed(earliest: try reader.offset())
    case 2: self = .gone
    case 3: self = .unreadable(tail: try reader.offset())
    default: throw PeerDamage()
    }
  }
}

/// Reads stored records until it has caught up, and then follows the owner. Confined to the shard's executor.
final class TailFeed {
  private static let pageBytes = 256 << 10
  private let shard: Shard
  private let engine: Engine
  private let receive: @Sendable (FeedEvent) -> Void
  private var place: Offset
  private var following: Following?
  private var isOver = false

  init(
    _ shard: Shard, from place: Offset, _ engine: Engine,
    receive: @escaping @Sendable (FeedEvent) -> Void
  ) {
    self.shard = shard
    self.place = place
    self.engine = engine
    self.receive = receive
  }

  private var confined: Confined<TailFeed> { Confined(self, to: shard.executor) }

  func start() {
    guard !isOver else { return }
    let feed = confined
    engine.owner(of: shard).whenOpen { opened in
      switch opened {
      case .success: feed.value.join()
      case .failure(.gone): feed.value.end(.gone)
      case .failure: feed.value.end(.moved)
      }
    }
  }

  private func join() {
    guard !isOver else { return }
    let feed = confined
    engine.owner(of: shard).follow(
      from: place, on: shard.executor, deliver: { feed.value.heard($0) },
      reply: { feed.value.joined($0) })
  }

  private func joined(_ outcome: Engine.FollowOutcome) {
    switch outcome {
    case .following(let following):
      if isOver { following.cancel() } else { self.following = following }
    case .behind: read()
    case .gone: end(shard.isRemoved ? .gone : .moved)
    }
  }

  private func heard(_ event: Engine.FollowEvent) {
    guard !isOver else { return }
    switch event {
    case .records(let chunk): pass(chunk)
    case .ended(let gone): end(gone ? .gone : .moved)
    }
  }

  private func pass(_ chunk: FrameChunk) {
    place = chunk.end
    receive(.records(chunk))
  }

  private func read() {
    guard !isOver else { return }
    let feed = confined
    engine.owner(of: shard).read(
      from: place, bytesMax: Self.pageBytes, on: shard.executor
    ) { result in
      let feed = feed.value
      guard !feed.isOver else { return }
      switch result {
      case .success(.frames(let chunk)):
        feed.pass(chunk)
        feed.read()
      case .success(.atTail): feed.join()
      case .success(.trimmed(let earliest)):
        feed.place = earliest
        feed.receive(.trimmed(earliest: earliest))
        feed.read()
      case .success(.failed(.gone)), .failure(.gone): feed.end(.gone)
      case .success(.failed(.damaged)), .success(.failed(.device)):
        feed.end(.unreadable(tail: feed.shard.tail))
      case .success(.beyondTail), .success(.failed), .failure: feed.end(.moved)
      }
    }
  }

  private func end(_ event: FeedEvent) {
    guard !isOver else { return }
    cancel()
    receive(event)
  }

  func cancel() {
    isOver = true
    following?.cancel()
    following = nil
  }
}
