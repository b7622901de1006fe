// Feeds the records of a locally owned shard to a `ShardTail` on this or another node.
import NIOCore
import Wire

package enum FeedEvent: Sendable {
  case records(FrameChunk)
  /// The records before `earliest` were trimmed, and the feed continues there.
  case trimmed(earliest: Offset)
  /// The next record cannot be read, although the shard extends to `tail`. The feed ends.
  case unreadable(tail: Offset)
  /// The shard is closed, and the feed has sent all of its records.
  case closed(tail: Offset)
  /// The shard was deleted. The feed ends.
  case gone
  /// The shard has moved, or this node is stopping. The feed ends.
  case moved

  /// The encoding for another node. `moved` has none, because the end of the stream expresses it.
  package var message: ByteBuffer {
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
      buffer.writeInteger(UInt8(3))
      buffer.writePeer(tail)
    case .closed(let tail):
      buffer.writeInteger(UInt8(4))
      buffer.writePeer(tail)
    case .moved: preconditionFailure("it has no message")
    }
    return buffer
  }

  init(_ message: ByteBuffer) throws(PeerDecodingError) {
    var reader = PeerReader(message)
    switch try reader.byte() {
    case 0: self = .records(try FrameChunk(whole: reader.rest()))
    case 1: self = .trimmed(earliest: try reader.offset())
    case 2: self = .gone
    case 3: self = .unreadable(tail: try reader.offset())
    case 4: self = .closed(tail: try reader.offset())
    default: throw PeerDecodingError()
    }
  }
}

/// Reads stored records until it has caught up, and then follows the owner. Confined to the shard's executor.
package final class TailFeed {
  private static let pageBytes = 256 << 10
  private let shard: Shard
  private let engine: Engine
  private let receive: @Sendable (FeedEvent) -> Void
  private var position: Offset
  private var following: Following?
  private var closeWatch: Shard.TrimWatch?
  private var isFinished = false

  package init(
    _ shard: Shard, from position: Offset, _ engine: Engine,
    receive: @escaping @Sendable (FeedEvent) -> Void
  ) {
    self.shard = shard
    self.position = position
    self.engine = engine
    self.receive = receive
  }

  private var confined: Confined<TailFeed> { Confined(self, to: shard.executor) }

  package func start() {
    guard !isFinished else { return }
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
    guard !isFinished else { return }
    let feed = confined
    engine.owner(of: shard).follow(
      from: position, on: shard.executor, deliver: { feed.value.handle($0) },
      reply: { feed.value.joined($0) })
  }

  private func joined(_ outcome: Engine.FollowOutcome) {
    switch outcome {
    case .following(let following):
      guard !isFinished else { return following.cancel() }
      self.following = following
      let feed = confined
      closeWatch = shard.watchClose { feed.executor.execute { feed.value.reportClose() } }
      reportClose()
    case .behind: read()
    case .gone: end(shard.isRemoved ? .gone : .moved)
    }
  }

  private func handle(_ event: Engine.FollowEvent) {
    guard !isFinished else { return }
    switch event {
    case .records(let chunk): pass(chunk)
    case .ended(let gone): end(gone ? .gone : .moved)
    }
  }

  private func pass(_ chunk: FrameChunk) {
    position = chunk.end
    receive(.records(chunk))
    reportClose()
  }

  private func reportClose() {
    guard closeWatch != nil, shard.finalTail == position else { return }
    closeWatch = nil
    receive(.closed(tail: position))
  }

  private func read() {
    guard !isFinished else { return }
    let feed = confined
    engine.owner(of: shard).read(
      from: position, bytesMax: Self.pageBytes, on: shard.executor
    ) { result in
      let feed = feed.value
      guard !feed.isFinished else { return }
      switch result {
      case .success(.frames(let chunk)):
        feed.pass(chunk)
        feed.read()
      case .success(.atTail): feed.join()
      case .success(.trimmed(let earliest)):
        feed.position = earliest
        feed.receive(.trimmed(earliest: earliest))
        feed.read()
      case .success(.failed(.gone)), .failure(.gone): feed.end(.gone)
      case .success(.failed(.lost)) where feed.engine.isTiered(feed.shard),
        .success(.failed(.bucket)),
        .success(.failed(.damaged)), .success(.failed(.device)):
        feed.end(.unreadable(tail: feed.shard.tail))
      case .success(.beyondTail), .success(.failed), .failure: feed.end(.moved)
      }
    }
  }

  private func end(_ event: FeedEvent) {
    guard !isFinished else { return }
    cancel()
    receive(event)
  }

  package func cancel() {
    isFinished = true
    following?.cancel()
    following = nil
    closeWatch = nil
  }
}
