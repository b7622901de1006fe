// Reads a shard once for all subscriptions that compare the same fields with constants, and wakes only the candidates.
import EngineCore
import Synchronization
import Wire

/// Confined to one executor, and shared by the subscriptions on it. See "Filter index" in
/// docs/dev/subscription-internals.md.
///
/// Invariant: no record between a member's position and its `skippableEnd` has one of its keys.
final class FilterIndex {
  /// One subscription's use of the index.
  final class Member: Hashable {
    let index: FilterIndex
    fileprivate let filter: FilterKeys
    fileprivate let skipper: RecordSkipper
    /// Whether the member has caught up, and is not woken until a candidate arrives.
    fileprivate(set) var isWaiting = false
    fileprivate var hasSampled = false
    private var endOfLastWait = Offset.zero

    fileprivate init(_ index: FilterIndex, _ filter: FilterKeys, _ skipper: RecordSkipper) {
      (self.index, self.filter, self.skipper) = (index, filter, skipper)
    }

    var skippableEnd: Offset { isWaiting ? index.liveEnd : endOfLastWait }

    func stopWaiting() { (endOfLastWait, isWaiting) = (skippableEnd, false) }

    static func == (left: Member, right: Member) -> Bool { left === right }
    func hash(into hasher: inout Hasher) { hasher.combine(ObjectIdentifier(self)) }
  }

  private struct Identity: Hashable {
    var shard: ObjectIdentifier
    var executor: ObjectIdentifier
    var fields: [IndexedField]
  }

  private enum Tail {
    case detached(retryAt: Duration)
    case attaching
    case following(Following)
  }

  /// Fewer subscriptions evaluate every record, which gives more complete warnings about their filters.
  private static let membersMin = 4
  private static let blocksMax = 32
  /// The members journal their positions after this many records, so that they share the blocks after a crash.
  private static let unsavedRecordsMax = 1 << 16
  private static let readBytes = 512 << 10
  private static let readsPerWaitMax = 16
  private static let cacheTime = Duration.seconds(10)
  /// Contains each index for as long as it has members.
  private static let all = Mutex<[Identity: Confined<FilterIndex>]>([:])

  private let identity: Identity
  private let engine: Engine
  private let stream: Stream
  private let shard: Shard
  private let executor: any Executor
  private let saveInterval: Duration
  private let cache: ChunkCache
  private var membersByKey: [IndexKey: Set<Member>] = [:]
  /// The members that have not seen a live record yet.
  private var newMembers: Set<Member> = []
  /// The members that are woken by the next event of the tail, whatever it contains.
  private var tailWaiters: Set<Member> = []
  private var tail = Tail.detached(retryAt: .zero)
  private var liveEnd = Offset.zero
  private var blocks: [Offset: IndexBlock] = [:]
  private var uses = 0
  private var seenTypes = 0
  private var unsavedRecords = 0
  private var saveTimer: ScheduledJob?
  private var cacheTimer: ScheduledJob?

  private init(_ identity: Identity, _ shard: Shard, _ session: DispatchSession) {
    (self.identity, self.shard, stream) = (identity, shard, session.stream)
    (engine, executor) = (session.engine, session.owner.executor)
    // After a crash, trimmed records beyond the journaled position would be reported as missed.
    saveInterval = min(
      .seconds(3600), session.stream.spec.retention.age.map { $0 / 4 } ?? .seconds(3600))
    cache = ChunkCache(shardCount: 1, bytesMax: 16 << 20, budget: engine.chunkCacheBudget)
  }

  private var members: Set<Member> { membersByKey[.unknown] ?? [] }
  private var confined: Confined<FilterIndex> { Confined(self, to: executor) }

  // MARK: Members

  static func join(
    _ shard: Shard, _ filter: FilterKeys, for skipper: RecordSkipper, _ session: DispatchSession
  ) -> Member {
    let identity = Identity(
      shard: ObjectIdentifier(shard), executor: ObjectIdentifier(session.owner.executor),
      fields: filter.fields)
    let found = all.withLock { $0[identity] } ?? FilterIndex(identity, shard, session).confined
    all.withLock { $0[identity] = found }
    let member = Member(found.value, filter, skipper)
    for key in filter.keys { found.value.membersByKey[key, default: []].insert(member) }
    found.value.newMembers.insert(member)
    return member
  }

  func remove(_ member: Member) {
    member.stopWaiting()
    for key in member.filter.keys {
      membersByKey[key]?.remove(member)
      if membersByKey[key]?.isEmpty == true { membersByKey[key] = nil }
    }
    newMembers.remove(member)
    tailWaiters.remove(member)
    guard members.isEmpty else { return }
    Self.all.withLock { [identity] in $0[identity] = nil }
    detach()
    saveTimer.take()?.cancel()
    cacheTimer.take()?.cancel()
  }

  private func wake(_ woken: some Sequence<Member>) {
    for member in woken where members.contains(member) {
      member.stopWaiting()
      member.skipper.wake()
    }
  }

  /// Wakes the member when the next live records have been examined.
  func awaitTail(_ member: Member) { tailWaiters.insert(member) }

  // MARK: Lookups

  /// Returns the next records from `start` that the member must evaluate. It can skip those before them. If the range
  /// is empty, the member is woken when there is more to do. Nil means that it must read the shard by itself.
  func candidates(for member: Member, from start: Offset) -> Range<Offset>? {
    member.stopWaiting()
    if case .detached(let retryAt) = tail {
      guard members.count >= Self.membersMin, retryAt <= engine.services.time.monotonic else {
        return nil
      }
      attach()
    }
    guard case .following = tail else {
      awaitTail(member)
      return start..<start
    }
    var offset = start
    while offset < liveEnd {
      let block = block(at: offset)
      guard block.offsets.contains(offset) else {
        load(block, toInclude: offset, for: member)
        return offset..<offset
      }
      if needsSample(member) {
        member.hasSampled = true
        return offset..<block.offsets.upperBound
      }
      if let run = block.candidates(member.filter.keys, from: offset) { return run }
      offset = block.offsets.upperBound
    }
    member.isWaiting = true
    return offset..<offset
  }

  /// A filter that probably has a wrong field name or type is evaluated once, so that it gets its warning.
  private func needsSample(_ member: Member) -> Bool {
    !member.hasSampled && member.filter.types & ~seenTypes != 0
  }

  /// Returns the first records of `offsets` if they are still in memory.
  func records(_ offsets: Range<Offset>) -> FrameChunk? {
    cache.advance(toErasure: shard.erasureGeneration)
    guard var chunk = cache.chunk(0, at: offsets.lowerBound) else { return nil }
    while chunk.end < offsets.upperBound, chunk.byteCount < FetchSize.bytesMax,
      let next = cache.chunk(0, at: chunk.end)
    {
      chunk.append(next)
    }
    return chunk
  }

  private func keep(_ chunk: FrameChunk) {
    for piece in chunk.pieces() { cache.put(piece, 0) }
    guard cacheTimer == nil else { return }
    cacheTimer = executor.schedule(after: Self.cacheTime) { [index = confined] in
      index.value.cacheTimer = nil
      index.value.cache.clear()
    }
  }

  // MARK: Blocks

  /// Returns the block for `offset`. A new block starts there, and may evict the least recently used ones.
  private func block(at offset: Offset) -> IndexBlock {
    let start = IndexBlock.bounds(around: offset).lowerBound
    let block = blocks[start] ?? IndexBlock(from: offset)
    uses += 1
    block.lastUse = uses
    if blocks.updateValue(block, forKey: start) == nil {
      let idle = blocks.filter { $1.waiters == nil }.sorted { $0.value.lastUse < $1.value.lastUse }
      for (start, _) in idle.dropLast(Self.blocksMax) { blocks[start] = nil }
    }
    return block
  }

  private func load(_ known: IndexBlock, toInclude offset: Offset, for member: Member) {
    guard known.waiters?.insert(member) == nil else { return }
    var block = known
    let (bounds, earliest) = (IndexBlock.bounds(around: offset), min(shard.earliest, offset))
    if offset < block.offsets.lowerBound || block.offsets.upperBound < earliest {
      block = IndexBlock(from: max(bounds.lowerBound, earliest))
      blocks[bounds.lowerBound] = block
    }
    block.waiters = [member]
    read(block, until: bounds.upperBound, readsLeft: Self.readsPerWaitMax)
  }

  private func read(_ block: IndexBlock, until end: Offset, readsLeft: Int) {
    let next = block.offsets.upperBound
    guard readsLeft > 0, next < min(end, liveEnd) else {
      block.lastUse = uses
      return wake(block.waiters.take() ?? [])
    }
    let state = Confined((self, block), to: executor)
    let erasureGeneration = shard.erasureGeneration
    engine.read(shard, from: next, bytesMax: Self.readBytes, on: executor) { outcome in
      // The reply can be immediate, and must not run within a lookup.
      state.executor.execute {
        let (index, block) = state.value
        guard case .following = index.tail else { return }
        guard case .frames(let chunk) = outcome else { return index.detach() }
        index.forEachKey(in: chunk, from: next) { key, offset in
          block.add(key, at: offset)
          return offset + 1 < end
        }
        if erasureGeneration == index.shard.erasureGeneration { index.keep(chunk) }
        index.read(block, until: end, readsLeft: readsLeft - 1)
      }
    }
  }

  /// If a compared column is gone, every record is a candidate, so that the members' filters stop at it.
  private func forEachKey(
    in chunk: FrameChunk, from start: Offset, _ body: (IndexKey?, Offset) -> Bool
  ) {
    let isGone = identity.fields.contains(where: FormerColumns(of: stream, in: engine).contains)
    chunk.forEachOffset(from: start) { offset, _, record in
      guard let record else { return body(nil, offset) }
      return body(isGone ? .unknown : identity.fields.key(of: record, types: &seenTypes), offset)
    }
  }

  // MARK: The live tail

  private func attach() {
    tail = .attaching
    executor.execute { [index = confined, engine, shard] in
      engine.follow(
        shard, from: nil, on: index.executor, deliver: { index.value.received($0) },
        reply: { index.value.attached($0) })
    }
  }

  private func attached(_ outcome: Engine.FollowOutcome) {
    guard case .following(let following) = outcome else { return detach() }
    (tail, liveEnd) = (.following(following), following.start)
    guard !members.isEmpty else { return detach() }
    wake(tailWaiters)
    tailWaiters = []
  }

  /// Lets the members read the shard by themselves for a while, so that each handles and reports the cause.
  private func detach() {
    if case .following(let following) = tail { following.cancel() }
    tail = .detached(retryAt: engine.services.time.monotonic + .seconds(1))
    blocks = [:]
    cache.clear()
    wake(members)
  }

  private func received(_ event: Engine.FollowEvent) {
    guard case .following = tail else { return }
    guard case .records(let chunk) = event, chunk.start == liveEnd else { return detach() }
    var keys: Set<IndexKey> = []
    forEachKey(in: chunk, from: chunk.start) { key, offset in
      block(at: offset).add(key, at: offset)
      if let key, membersByKey[key] != nil { keys.insert(key) }
      return true
    }
    if !keys.isEmpty { keep(chunk) }
    // The waits end before `liveEnd` passes the candidates.
    for key in keys { wake(membersByKey[key, default: []].lazy.filter(\.isWaiting)) }
    wake(newMembers.lazy.filter(needsSample))
    wake(tailWaiters)
    (newMembers, tailWaiters, liveEnd) = ([], [], chunk.end)
    unsavedRecords += chunk.end.distance(from: chunk.start)
    if unsavedRecords >= Self.unsavedRecordsMax { return savePositions() }
    guard saveTimer == nil else { return }
    saveTimer = executor.schedule(after: saveInterval) { [index = confined] in
      index.value.savePositions()
    }
  }

  private func savePositions() {
    saveTimer.take()?.cancel()
    unsavedRecords = 0
    save(Array(members)[...])
  }

  /// Works in slices, so that thousands of journal writes do not delay deliveries.
  private func save(_ remaining: ArraySlice<Member>) {
    let count = 50
    for member in remaining.prefix(count) where members.contains(member) { member.skipper.save() }
    guard remaining.count > count else { return }
    let state = Confined((self, remaining.dropFirst(count)), to: executor)
    executor.schedule(after: .milliseconds(20)) { state.value.0.save(state.value.1) }
  }
}
