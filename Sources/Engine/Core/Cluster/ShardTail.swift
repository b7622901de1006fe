// The live tail of a shard on one cluster node. All local followers share one feed from the owner.
import Wire

/// Confined to the shard's executor. When the owner moves, followers see a pause but miss no records.
package final class ShardTail {
  private struct Joining {
    var from: Offset
    var join: () -> Void
  }

  private static let backoff = Backoff(from: .milliseconds(10), upTo: .milliseconds(320))

  private let shard: Shard
  private unowned let engine: Engine
  private let cluster: Cluster
  private let followers: Followers
  /// The offset of the next record for the followers.
  private var position = Offset.zero
  /// Followers that start at an offset which the feed has not reached yet.
  private var joining: [Joining] = []
  private var cancelFeed: (() -> Void)?
  /// Identifies the current feed, so that late events from an earlier one are ignored.
  private var feed: UInt64 = 0
  private var failures = 0
  private var end: Bool?

  /// Returns the shard's live tail on this node, and creates it if needed. Call it on the shard's executor.
  static func of(_ shard: Shard, _ engine: Engine, _ cluster: Cluster) -> ShardTail {
    let local = shard.local.value
    if let tail = local.tail { return tail }
    let tail = ShardTail(shard, engine, cluster)
    if shard.isRemoved {
      tail.finish(gone: true)
      return tail
    }
    local.tail = tail
    if engine.hasStopped { tail.finish(gone: false) }
    return tail
  }

  private init(_ shard: Shard, _ engine: Engine, _ cluster: Cluster) {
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
      position = start
      startFeed()
    }
    let from = from ?? position
    if from > position {
      // The follower learned the shard's tail before the feed delivered those records.
      joining.append(
        Joining(from: from) { [self] in
          follow(from: from, on: executor, deliver: deliver, reply: reply)
        })
    } else if from < position {
      let tail = position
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
    let leave = followers.add(on: executor, deliver: deliver) { tail.value.followerLeft() }
    let following = Following(start: position, cancel: leave)
    mailboxes.post(to: executor) { reply(.following(following)) }
  }

  private func followerLeft() {
    if followers.isEmpty, joining.isEmpty { stopFeed() }
  }

  // MARK: The feed

  private func startFeed() {
    feed += 1
    let (tail, feed) = (confined, feed)
    switch cluster.home(of: shard) {
    case .here:
      let source = TailFeed(shard, from: position, engine) { tail.value.handle($0, feed) }
      cancelFeed = { source.cancel() }
      // Start asynchronously, so that no event is delivered during the follower's own call.
      let confined = Confined(source, to: shard.executor)
      shard.executor.execute { confined.value.start() }
    case .node(let node):
      let message = PeerCall.follow(from: position).message(of: shard.id, within: .zero)
      let stream = cluster.peers.stream(node, message, on: shard.executor) { event in
        tail.value.handle(event, feed)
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
    failures += 1
    let (tail, feed) = (confined, feed)
    shard.executor.schedule(after: Self.backoff.delay(afterFailures: failures)) {
      let tail = tail.value
      if feed == tail.feed, tail.end == nil { tail.startFeed() }
    }
  }

  /// Restarts the feed because the shard may have moved.
  package func placementChanged() {
    guard cancelFeed != nil, end == nil else { return }
    stopFeed()
    startFeed()
  }

  private func handle(_ event: PeerEvent, _ feed: UInt64) {
    guard feed == self.feed else { return }
    switch event {
    case .ended: restart()
    case .message(let message):
      do throws(PeerDecodingError) {
        handle(try FeedEvent(message), feed)
      } catch {
        restart()
      }
    }
  }

  private func handle(_ event: FeedEvent, _ feed: UInt64) {
    guard feed == self.feed, end == nil else { return }
    switch event {
    case .records(let chunk):
      // The records are requested again, until this node has loaded any erasures that it missed.
      if cluster.freshness.isOutdated(at: engine.services.time.monotonic) { return restart() }
      failures = 0
      // The chunk is usable only if it starts exactly at the followers' offset. An older chunk is a duplicate.
      guard chunk.start == position else { return chunk.end > position ? endAtGap() : () }
      position = chunk.end
      shard.advance(tail: chunk.end, addingBytes: chunk.byteCount)
      followers.publish(.records(chunk))
      admit()
    case .trimmed(let earliest):
      shard.advance(earliest: earliest)
      endAtGap()
    case .unreadable(let tail):
      // The followers fall back to reading from storage, where they get the error.
      shard.advance(tail: tail, addingBytes: 0)
      endAtGap()
    case .closed(let tail): shard.advance(finalTail: tail)
    case .gone: finish(gone: true)
    case .moved: engine.hasStopped ? finish(gone: false) : restart()
    }
  }

  private func admit() {
    let ready = joining.filter { $0.from <= position }
    joining.removeAll { $0.from <= position }
    for joining in ready { joining.join() }
  }

  /// Ends the current followers, so that they read the missing records from storage and join again.
  private func endAtGap() {
    stopFeed()
    followers.end(gone: false)
    let waiting = joining
    joining = []
    for joining in waiting { joining.join() }
  }

  /// Ends the tail permanently, because the stream was deleted (`gone`) or the Engine is stopping.
  package func finish(gone: Bool) {
    guard end == nil else { return }
    end = gone
    stopFeed()
    followers.end(gone: gone)
    let waiting = joining
    joining = []
    for joining in waiting { joining.join() }
  }
}
