// A client that reads and tails a shard through random nodes, and must see every record exactly once.
import Engine
import Wire

final class ClusterFollower: ClusterClient {
  /// A message from a node to a live reader.
  private enum FeedMessage: Sendable {
    case records(FrameChunk)
    /// The reader must catch up to this tail first.
    case behind(Offset)
    case ended
  }

  private let shard: ShardModel
  private var position = Offset.zero
  private var live: PeerStream?
  /// Incremented on each join and leave, so that events from an earlier live read can be ignored.
  private var joined = 0
  private var isReading = false

  init(_ name: String, _ simulation: ClusterSimulation, seed: UInt64, _ shard: ShardModel) {
    self.shard = shard
    super.init(name, simulation, seed: seed)
  }

  override var isSettled: Bool { live != nil && position >= shard.durableTail }
  override var waitsFor: String { "\(shard.label): is at \(position) of \(shard.durableTail)" }

  override func act() {
    if live != nil, !isWindingDown, random.oneIn(10) { leave() }
    if live == nil, !isReading { read() }
  }

  private func leave() {
    live?.cancel()
    live = nil
    joined += 1
  }

  // MARK: History

  private func read() {
    isReading = true
    let (shard, position, bytes) = (shard, position, 1 + random.below(6000))
    request(
      serve: { process, loop, response in
        process.find(shard, on: loop) { found in
          guard let found else { return response(.failed(.lost("no such stream"))) }
          process.engine.read(found, from: position, bytesMax: bytes, on: loop) { outcome in
            // Otherwise a reader that compares its position with the tail would not read these records.
            if case .frames(let chunk) = outcome {
              precondition(found.tail >= chunk.end, "a node must know the tail of what it has read")
            }
            response(outcome)
          }
        }
      },
      handle: { (outcome: Result<ReadOutcome, PeerError>) in
        self.isReading = false
        if case .success(let outcome) = outcome { self.handle(outcome) }
      })
  }

  private func handle(_ outcome: ReadOutcome) {
    switch outcome {
    case .frames(let chunk):
      if chunk.isEmpty || chunk.start > position || chunk.end <= position {
        violate(
          "a read starts at the requested offset",
          "\(shard.label) \(position): \(chunk.start)..<\(chunk.end)")
      }
      model.counts.recordsRead += chunk.end.distance(from: position)
      take(chunk)
      if !random.oneIn(4) { read() }
    case .atTail: follow()
    case .trimmed(let earliest):
      model.checkEarliest(earliest, of: shard, since: position + 1)
      position = earliest
    case .beyondTail(let tail):
      violate(
        "records that were read are not lost", "\(shard.label): was at \(position), tail \(tail)")
    case .failed(let error): note("cannot read \(shard.label): \(error)")
    }
  }

  private func take(_ chunk: FrameChunk) {
    chunk.forEachRecord(from: position) { record in
      if record.offset != position {
        violate("no gaps", "\(shard.label): \(record.offset) after \(position)")
        return false
      }
      model.seen(record, in: shard, by: name)
      position += 1
      return true
    }
    if position != chunk.end {
      violate("no gaps", "\(shard.label): ended at \(position), not at \(chunk.end)")
    }
  }

  // MARK: Live

  private final class Hold {
    var following: Following?
    var isOver = false
    func end() {
      isOver = true
      following?.cancel()
    }
  }

  private func follow() {
    joined += 1
    let (shard, position, ticket, node) = (shard, position, joined, pickNode())
    note("follows \(shard.label) from \(position) by \(node.name)")
    live = cluster.network.stream(
      node, from: name, on: executor,
      serve: { process, loop, send in
        let hold = Held(Hold())
        process.find(shard, on: loop) { found in
          guard let found else { return send(nil) }
          process.engine.follow(
            found, from: position, on: loop,
            deliver: { event in
              switch event {
              case .records(let chunk): send(.records(chunk))
              case .ended: send(.ended)
              }
            },
            reply: { outcome in
              switch outcome {
              case .following(let following):
                hold.value.following = following
                if hold.value.isOver { following.cancel() }
              case .behind(let tail): send(.behind(tail))
              case .gone: send(.ended)
              }
            })
        }
        return { hold.value.end() }
      },
      receive: { (event: SimNetwork.Event<FeedMessage>) in
        if ticket == self.joined { self.handle(event) }
      })
    model.counts.liveSwitches += 1
  }

  private func handle(_ event: SimNetwork.Event<FeedMessage>) {
    switch event {
    case .message(.records(let chunk)):
      if chunk.start != position {
        violate(
          "no gap between catch-up and live reads",
          "\(shard.label): is at \(position), received \(chunk.start)..<\(chunk.end)")
      }
      model.counts.recordsFollowed += chunk.end.distance(from: chunk.start)
      take(chunk)
    case .message(.behind(let tail)):
      if tail <= position {
        violate("only a lagging reader must catch up", "\(shard.label): \(position), \(tail)")
      }
      leave()
    case .message(.ended), .ended: leave()
    }
  }
}
