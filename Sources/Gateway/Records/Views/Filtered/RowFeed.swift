// Follows the changes of a view or table once per event loop, and passes each to the filtered readers that it concerns.
import DequeModule
import GatewayCore
import NIOCore
import Wire

/// One change of a row. The readers that receive it from a feed share the instance.
final class RowChange {
  let slot: Int
  let offset: Offset
  let key: ByteBuffer
  /// The value is `null` for a deletion.
  let row: OutputRecord

  /// Returns nil for a record that a table rejects.
  init?(_ record: RecordView, slot: Int, isTable: Bool) {
    guard record.fitsTable, let bytes = record.key else { return nil }
    let key = ByteBuffer(bytes: bytes)
    let deletion = isTable ? RecordFilter.deletion(by: record) : nil
    self.slot = slot
    self.key = key
    offset = record.offset
    row = OutputRecord(key: key, value: deletion ?? ByteBuffer(bytes: record.value))
  }
}

/// The filtered live readers of one event loop, and their feeds.
final class RowFeeds: LoopService {
  let eventReaders: LiveReaders<RowFollower>
  let lineReaders: LiveReaders<RowFollower>
  /// Keyed by the first shard, as in `TailHub`.
  fileprivate var feeds: [ObjectIdentifier: RowFeed] = [:]

  init(on loop: GatewayLoop) {
    let (executor, metrics, settings) = (loop.executor, loop.metrics, loop.tailSettings)
    eventReaders = LiveReaders(.sse, on: executor, metrics: metrics, settings: settings)
    lineReaders = LiveReaders(.ndjson, on: executor, metrics: metrics, settings: settings)
  }

  /// The caller must attach a reader at once. The feed ends with its last reader.
  func feed(of reader: ViewReader, on hub: TailHub) -> RowFeed {
    let id = ObjectIdentifier(reader.stream.shards[0])
    if let feed = feeds[id] { return feed }
    let feed = RowFeed(reader, in: self, on: hub)
    feeds[id] = feed
    return feed
  }

  func drain() {
    eventReaders.drain()
    lineReaders.drain()
  }
}

/// A `StreamTail` visits each of its readers in every round. A feed visits only those that its index finds.
///
/// An attached reader reads the log until it has reached the chunks that the feed still has, and then joins the index.
///
/// Invariant: for each shard, `recent` has the consecutive chunks up to `ends`, including all changes from `offsets`.
final class RowFeed {
  private typealias Reply = (Result<RowFilter.Outcome, Problem>) -> Void

  private struct Evaluation: Hashable {
    let spec: FilterSpec
    let changes: [ObjectIdentifier]
  }

  /// The routed changes that are kept for joining readers, for all shards together.
  private static let recentBytesMax = 1 << 20
  /// The number of changes and deliveries after which the event loop gets to poll its sockets.
  private static let sliceWorkMax = 2048

  let shards: [Shard]
  let isTable: Bool
  let hub: TailHub
  var index = RowIndex()
  /// For each shard, the offset of the next change to route. Valid once the feed is open.
  private(set) var offsets: [Offset]
  private unowned let feeds: RowFeeds
  private var followings: [Following?]
  private var ends: [Offset]
  private var recent: [Deque<FrameChunk>]
  private var recentBytes: [Int]
  private var erasureGeneration: UInt64
  private var followers: Set<RowFollower> = []
  /// The readers that have something new to do.
  private var due: Set<RowFollower> = []
  private var evaluations: [Evaluation: [Reply]] = [:]
  private var firstSlot = 0
  private var isScheduled = false
  private var isClosed = false

  fileprivate init(_ reader: ViewReader, in feeds: RowFeeds, on hub: TailHub) {
    let shards = reader.stream.shards
    self.shards = shards
    self.feeds = feeds
    self.hub = hub
    isTable = reader.view.kind == .table
    offsets = Array(repeating: .zero, count: shards.count)
    ends = Array(repeating: .zero, count: shards.count)
    followings = Array(repeating: nil, count: shards.count)
    recent = Array(repeating: [], count: shards.count)
    recentBytes = Array(repeating: 0, count: shards.count)
    erasureGeneration = shards[0].erasureGeneration
    for slot in shards.indices { follow(slot) }
  }

  var isOpen: Bool { followings.allSatisfy { $0 != nil } }

  // MARK: Readers

  func attach(_ follower: RowFollower) { followers.insert(follower) }

  func detach(_ follower: RowFollower) {
    followers.remove(follower)
    due.remove(follower)
    if followers.isEmpty { close() }
  }

  /// Returns the shard whose log a reader at these offsets must read before it can join, if there is one.
  func slotToRead(from positions: [Offset]) -> Int? {
    dropErased()
    let gaps = shards.indices.map { slot -> Int in
      let start = recent[slot].first?.start ?? ends[slot]
      return positions[slot] < start ? start.distance(from: positions[slot]) : 0
    }
    guard let widest = gaps.max(), widest > 0 else { return nil }
    return gaps.firstIndex(of: widest)
  }

  /// Offers a joining reader the changes from `positions` that have already been routed.
  func replay(to follower: RowFollower, from positions: [Offset]) {
    for slot in shards.indices {
      for chunk in recent[slot] where chunk.end > positions[slot] {
        chunk.forEachRecord(from: positions[slot]) { record in
          guard record.offset < offsets[slot] else { return false }
          if let change = RowChange(record, slot: slot, isTable: isTable) { follower.offer(change) }
          return true
        }
      }
    }
  }

  /// Evaluates `changes` once for all readers that have the same filter and ask while the evaluation is running.
  func evaluate(
    _ changes: [RowChange], with filter: RowFilter,
    reply: @escaping (Result<RowFilter.Outcome, Problem>) -> Void
  ) {
    let id = Evaluation(spec: filter.sql.spec, changes: changes.map { ObjectIdentifier($0) })
    let isRunning = evaluations[id] != nil
    evaluations[id, default: []].append(reply)
    guard !isRunning else { return }
    filter.evaluate(changes.map(\.row)) { [self] result in
      // The identifiers are unique only while the changes exist.
      let replies = withExtendedLifetime(changes) { evaluations.removeValue(forKey: id) }
      for reply in replies ?? [] { reply(result) }
    }
  }

  // MARK: Following

  private func follow(_ slot: Int) {
    let feed = Confined(self, to: hub.executor)
    hub.source.follow(
      shards[slot], from: nil, on: hub.executor,
      deliver: { feed.value.delivered($0, slot) },
      reply: { feed.value.followed($0, slot) })
  }

  private func followed(_ outcome: Engine.FollowOutcome, _ slot: Int) {
    switch outcome {
    case .following(let following):
      guard !isClosed else { return following.cancel() }
      followings[slot] = following
      offsets[slot] = following.start
      ends[slot] = following.start
      guard isOpen else { return }
      due = followers
      schedule()
    case .behind: if !isClosed { follow(slot) }
    case .gone: end(isDeleted: shards[slot].isRemoved)
    }
  }

  private func delivered(_ event: Engine.FollowEvent, _ slot: Int) {
    guard !isClosed else { return }
    switch event {
    case .ended(let isDeleted): end(isDeleted: isDeleted)
    case .records(var chunk):
      dropErased()
      if recentBytes.reduce(0, +) > hub.settings.pendingBytesMax { dropRecent() }
      _ = shards[slot].stamp(&chunk)
      recent[slot].append(chunk)
      recentBytes[slot] += chunk.byteCount
      ends[slot] = chunk.end
      // Readers notice an erased record only in the log.
      if erasureGeneration > 0, chunk.hasPlaceholders { dropRecent() }
      schedule()
    }
  }

  private func dropErased() {
    guard erasureGeneration != shards[0].erasureGeneration else { return }
    erasureGeneration = shards[0].erasureGeneration
    dropRecent()
  }

  /// If some of the chunks have not been routed, all readers fall back to the log.
  private func dropRecent() {
    if offsets != ends {
      for follower in followers { follower.leaveIndex() }
      due = followers
      offsets = ends
      schedule()
    }
    recent = Array(repeating: [], count: shards.count)
    recentBytes = Array(repeating: 0, count: shards.count)
  }

  private func end(isDeleted: Bool) {
    close()
    for follower in followers {
      follower.finish(.failed(isDeleted ? Problem(LogError.gone) : .stopping))
    }
  }

  private func close() {
    guard !isClosed else { return }
    isClosed = true
    for following in followings { following?.cancel() }
    followings = Array(repeating: nil, count: shards.count)
    feeds.feeds[ObjectIdentifier(shards[0])] = nil
  }

  // MARK: Routing

  /// Defers the work to a later task, so that a reader gets the commits of one event-loop iteration together.
  private func schedule() {
    guard !isScheduled else { return }
    isScheduled = true
    let feed = Confined(self, to: hub.executor)
    hub.executor.execute { feed.value.run() }
  }

  private func run() {
    guard !isClosed else { return }
    dropErased()
    var budget = Self.sliceWorkMax
    firstSlot = (firstSlot + 1) % shards.count
    for turn in shards.indices { route((firstSlot + turn) % shards.count, &budget) }
    let woken = due
    due = []
    for follower in woken { follower.pump() }
    isScheduled = offsets != ends || !due.isEmpty
    guard isScheduled else { return }
    let feed = Confined(self, to: hub.executor)
    // SwiftNIO runs all due tasks before it polls, so only a delayed task lets it poll.
    hub.executor.schedule(after: .microseconds(10)) { feed.value.run() }
  }

  private func route(_ slot: Int, _ budget: inout Int) {
    var next = recent[slot].endIndex
    while next > 0, recent[slot][next - 1].end > offsets[slot] { next -= 1 }
    while next < recent[slot].endIndex, budget > 0 {
      let chunk = recent[slot][next]
      var end = chunk.end
      chunk.forEachRecord(from: offsets[slot]) { record in
        guard budget > 0 else {
          end = record.offset
          return false
        }
        guard let change = RowChange(record, slot: slot, isTable: isTable) else { return true }
        let candidates = index.candidates(for: change)
        budget -= 1 + candidates.count
        for follower in candidates where follower.offer(change) { due.insert(follower) }
        return true
      }
      offsets[slot] = end
      next += 1
    }
    while recentBytes[slot] > Self.recentBytesMax / shards.count, let first = recent[slot].first,
      first.end <= offsets[slot]
    {
      recentBytes[slot] -= first.byteCount
      recent[slot].removeFirst()
    }
  }
}
