// Reads all shards of a stream on demand, in round-robin order.
import EngineCore
import RunJournals
import Wire

/// A reader's position in every shard of a stream.
package struct StreamPosition: Equatable, Sendable {
  package var incarnation: UInt64
  /// Indexed by shard.
  package var offsets: [Offset]

  package init(incarnation: UInt64, offsets: [Offset]) {
    self.incarnation = incarnation
    self.offsets = offsets
  }

  /// Moves the position back to the tail of each shard that has become shorter, for example after a manual truncation.
  /// New records reuse the lost offsets and must not be skipped.
  /// - Returns: The index and previous offset of each affected shard.
  package mutating func cut(to tails: [Offset]) -> [(shard: Int, was: Offset)] {
    precondition(tails.count == offsets.count, "a position must cover every shard")
    let beyond = offsets.indices.filter { offsets[$0] > tails[$0] }
    let cut = beyond.map { (shard: $0, was: offsets[$0]) }
    for shard in beyond { offsets[shard] = tails[shard] }
    return cut
  }
}

/// Confined to one executor.
package final class RoundRobinReader {
  package enum Item {
    /// Records of the shard with this index, starting at `from`. The position is now after them.
    case records(shard: Int, from: Offset, FrameChunk)
    /// Retention removed these records before they were read.
    case gap(shard: Int, Range<Offset>)
    /// The reader has caught up.
    case caughtUp
    /// The stream was deleted or cannot be read, or the engine is stopping.
    case ended(CheckpointFailure)
  }

  package let stream: Stream
  package private(set) var position: StreamPosition
  private let engine: Engine
  private let executor: any Executor
  private var nextShard = 0
  private var following: [Following] = []
  private var wake: (() -> Void)?
  private var hasStopped = false

  package init(
    _ stream: Stream, at position: StreamPosition, engine: Engine,
    on executor: any Executor
  ) {
    precondition(position.offsets.count == stream.shards.count, "a position must cover every shard")
    self.stream = stream
    self.position = position
    self.engine = engine
    self.executor = executor
  }

  /// The number of records between the position and the tails.
  var lag: Int {
    stream.shards.reduce(0) { lag, shard in
      let next = max(position.offsets[shard.index], shard.earliest)
      return lag + (shard.tail > next ? shard.tail.distance(from: next) : 0)
    }
  }

  /// Whether the stream is closed and all of its records have been read.
  var isExhausted: Bool { stream.shards.areExhausted(at: position.offsets) }

  /// Replies with the next item. Only one call can be in progress at a time.
  package func next(bytesMax: Int, reply: @escaping (Item) -> Void) {
    let count = stream.shards.count
    guard
      let index = (0..<count).lazy.map({ ($0 + self.nextShard) % count }).first(where: {
        self.stream.shards[$0].tail > self.position.offsets[$0] || self.stream.shards[$0].isRemoved
      })
    else { return reply(hasStopped ? .ended(.stopping) : .caughtUp) }
    nextShard = index + 1
    let from = position.offsets[index]
    let reader = Confined(self, to: executor)
    let deliver = Confined(reply, to: executor)
    engine.read(stream.shards[index], from: from, bytesMax: bytesMax, on: executor) { outcome in
      let reader = reader.value
      switch outcome {
      case .frames(let chunk):
        reader.position.offsets[index] = chunk.end
        deliver.value(.records(shard: index, from: from, chunk))
      case .trimmed(let earliest):
        reader.position.offsets[index] = earliest
        deliver.value(.gap(shard: index, from..<earliest))
      case .atTail: deliver.value(.caughtUp)
      // The shard's owner has confirmed the tail. Waiting for more records would cause a busy loop.
      case .beyondTail(let tail):
        deliver.value(.ended(.shortened(shard: index, tail: tail, position: from)))
      case .failed(.gone): deliver.value(.ended(.streamGone))
      case .failed(let error): deliver.value(.ended(.read(error)))
      }
    }
  }

  /// Sets the position in the shard with this index.
  func seek(_ shard: Int, to offset: Offset) { position.offsets[shard] = offset }

  /// Calls `wake` once, when there are new records or the stream has ended. Call `next` to find out which.
  package func wait(_ wake: @escaping () -> Void) {
    cancel()
    self.wake = wake
    let reader = Confined(self, to: executor)
    for shard in stream.shards {
      engine.follow(
        shard, from: position.offsets[shard.index], on: executor,
        // A feed can end without a shutdown. The next attempt to follow tells the two apart.
        deliver: { _ in reader.value.awake() },
        reply: { outcome in
          switch outcome {
          case .following(let following):
            if reader.value.wake == nil { return following.cancel() }
            reader.value.following.append(following)
          case .behind: reader.value.awake()
          case .gone:
            reader.value.hasStopped = true
            reader.value.awake()
          }
        })
    }
  }

  /// Cancels a pending `wait`.
  package func cancel() {
    wake = nil
    for following in following { following.cancel() }
    following = []
  }

  private func awake() {
    guard let wake else { return }
    cancel()
    wake()
  }
}
