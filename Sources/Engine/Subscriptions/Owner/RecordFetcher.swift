// Feeds the dispatcher on demand: from the log while a cursor is behind, and from the live tail once it has caught up.
import EngineCore
import Wire

final class RecordFetcher {
  private struct CursorFetch {
    /// Whether a read, an evaluation of the filter, or a request to follow the tail, is in flight.
    var isBusy = false
    var following: Following?
    /// With a filter: the records from the live tail that wait to be evaluated together.
    var unevaluated: FrameChunk?
    /// The end of the records that the live tail has delivered.
    var receivedEnd = Offset.zero
  }

  private static let readsMax = 8
  /// The limits on fetched records that no consumer has leased yet.
  private static let bytesAheadMax = 1 << 20
  private static let recordsAheadMax = 1000

  /// The number of reads and evaluations in flight.
  private(set) var reads = 0
  /// The time since which no consumer has wanted records, while tails are followed or chunks are cached.
  private(set) var idleSince: Duration?

  let skipper: RecordSkipper

  private let session: DispatchSession
  private let owner: SubscriptionOwner
  private let filter: SubscriptionFilter
  /// The size of all `unevaluated` chunks.
  private var unevaluatedBytes = 0
  private var shardFetches: [CursorFetch]
  private var replayFetches: [CursorID: CursorFetch] = [:]
  /// The position, among the shards and replays, at which the next round-robin search starts.
  private var nextCursor = 0
  /// The bytes fetched since the dispatcher last ran out of records.
  private var bytesAhead = 0
  /// Set when leased records could not be read again. Nothing is fetched or delivered until the retry.
  private var rereadRetry = RetryState()
  /// The cursors whose next records could not be read. Their earlier records and other cursors are still delivered.
  private var cursorRetries: [CursorID: RetryState] = [:]
  private var prefetch = PrefetchGate()
  private var size = FetchSize()
  private var delayGate = DelayGate()
  /// Whether the last fetch contained erased records.
  private var isSkippingErased = false

  init(_ session: DispatchSession, _ filter: SubscriptionFilter) {
    self.filter = filter
    self.session = session
    owner = session.owner
    skipper = RecordSkipper(session)
    shardFetches = Array(repeating: CursorFetch(), count: session.stream.shards.count)
  }

  private subscript(cursor: CursorID) -> CursorFetch {
    get {
      let index = Int(cursor.rawValue)
      return index < shardFetches.count
        ? shardFetches[index] : replayFetches[cursor] ?? CursorFetch()
    }
    set {
      let index = Int(cursor.rawValue)
      if index < shardFetches.count {
        shardFetches[index] = newValue
      } else {
        replayFetches[cursor] = newValue
      }
    }
  }

  // MARK: Status

  var blocksDelivery: Bool { rereadRetry.isBackingOff }

  /// The reason why the log cannot be read, for the status API.
  var failure: String? {
    rereadRetry.reason
      ?? cursorRetries.filter { session.dispatcher.floor(of: $0.key) != nil }.values.compactMap(
        \.reason
      ).min()
  }

  var nextDue: Duration? {
    var due = rereadRetry.retryAt
    for retry in cursorRetries.values { due.lower(to: retry.retryAt) }
    due.lower(to: prefetch.resumesAt)
    due.lower(to: delayGate.nextDue)
    return due
  }

  /// Whether waiting consumers want, and are allowed, more records than are available.
  var isShortOfRecords: Bool {
    let ready = session.dispatcher.ready
    return !owner.consumers.queue.isEmpty
      && ready < min(owner.consumers.queue.requestedRecords, ready + session.dispatcher.demand)
  }

  /// Whether any shard has records that could be fetched now.
  var isBehind: Bool { session.stream.shards.contains { isBehind($0) } }

  private func isBehind(_ shard: Shard) -> Bool {
    !delayGate.isHolding(CursorID(shard)) && filter.obstacle(of: CursorID(shard)) == nil
      && session.dispatcher.fetchWindow(CursorID(shard)).map { $0.offset < shard.tail } ?? false
  }

  var pullGrace: PullGrace {
    if reads > 0 { return .reading(burstStart: size.burstStart) }
    // A filter can need many fetches to find a match, and the next one starts in the next pass.
    if filter.spec != nil || isSkippingErased, owner.isDelivering, isBehind, matchesWanted > 0,
      failure == nil
    {
      return .reading(burstStart: size.burstStart)
    }
    guard owner.services.cluster != nil else { return .none }
    let isAwaited = session.stream.shards.contains {
      shardFetches[$0.index].following != nil && isBehind($0)
    }
    return isAwaited ? .awaitingTail : .none
  }

  /// The time until which a pull request keeps waiting for the first reads of a burst, although it could be served
  /// in part. A request that does not wait should get the available records of all shards, not just of the fastest.
  var initialReadsDeadline: Duration? {
    // If this many records did not satisfy the request, most of them are blocked by their keys.
    guard reads > 0, let burstStart = size.burstStart,
      size.recordsInBurst < 2 * Self.recordsAheadMax
    else { return nil }
    let deadline = burstStart + PullGrace.readTimeout / 2
    return deadline > owner.services.time.monotonic ? deadline : nil
  }

  // MARK: Fetching

  func tick(_ now: Duration) {
    rereadRetry.tick(now)
    for cursor in cursorRetries.keys { cursorRetries[cursor]?.tick(now) }
    prefetch.tick(now)
    delayGate.tick(now)
  }

  /// Starts fetches for as many cursors as the limits allow, if consumers are waiting.
  func fetch(_ now: Instants) {
    guard session.isOpen, owner.isDelivering else { return }
    guard !owner.consumers.queue.isEmpty, session.dispatcher.demand > 0 else {
      if idleSince == nil,
        session.cache.byteCount > 0 || skipper.isMember
          || shardFetches.contains(where: { $0.following != nil })
      {
        idleSince = now.monotonic
      }
      return
    }
    idleSince = nil
    let ready = session.dispatcher.ready
    if ready == 0 { bytesAhead = 0 }
    guard ready < Self.recordsAheadMax, bytesAhead < Self.bytesAheadMax, !rereadRetry.isBackingOff,
      mayPrefetch(now)
    else { return }
    let (shards, replays) = (session.stream.shards, session.replays)
    let count = shards.count + replays.count
    var visited = 0
    while visited < count, reads < Self.readsMax, session.isOpen,
      filter.spec == nil || matchesWanted > 0
    {
      let index = (nextCursor + visited) % count
      visited += 1
      if index < shards.count {
        fetch(CursorID(shards[index]), shards[index], end: nil, now)
      } else if case let replay = replays[index - shards.count],
        !session.uncommittedReplays.contains(replay.cursor)
      {
        fetch(replay.cursor, shards[replay.shardIndex], end: replay.end, now)
      }
    }
    nextCursor = (nextCursor + visited) % count
  }

  private func mayPrefetch(_ now: Instants) -> Bool {
    let counts = session.dispatcher.takeScanCounts()
    prefetch.observe(scanned: counts.scanned, leased: counts.leased)
    guard !prefetch.isProductive, session.cache.isFull(for: FetchSize.bytesMax) else { return true }
    for shard in session.stream.shards { evictSettledChunks(of: shard) }
    return !session.cache.isFull(for: FetchSize.bytesMax) || prefetch.allows(now.monotonic)
  }

  /// Evicts the chunks below the shard's floor, unless a replay may still need them.
  private func evictSettledChunks(of shard: Shard) {
    guard !session.replays.contains(where: { $0.shardIndex == shard.index }),
      let floor = session.dispatcher.floor(of: CursorID(shard))
    else { return }
    session.cache.drop(shard.index, below: floor)
  }

  private func fetch(_ cursor: CursorID, _ shard: Shard, end: Offset?, _ now: Instants) {
    guard !self[cursor].isBusy, let offset = session.dispatcher.fetchWindow(cursor)?.offset,
      filter.obstacle(of: cursor) == nil
    else { return }
    if let delay = owner.subscription.spec.delay,
      delayGate.holds(cursor, at: offset, delay: delay, now: time(for: delay))
    {
      return
    }
    if end == nil, filter.spec != nil, filter.evaluation(shard.index, at: offset) == nil,
      fetchCandidates(in: shard, now)
    {
      return
    }
    if let chunk = session.cache.chunk(shard.index, at: offset) ?? takeUnevaluated(cursor, offset) {
      updateSize(now)
      admit(chunk, cursor, shard, end: end)
      return owner.schedulePass()
    }
    // The live tail does not repeat records that were evicted before they were admitted.
    if self[cursor].following != nil, offset < self[cursor].receivedEnd {
      stopFollowing(shard.index)
    }
    guard self[cursor].following == nil, cursorRetries[cursor]?.isBackingOff != true else { return }
    let fetcher = Confined(self, to: owner.executor)
    if offset < shard.tail {
      updateSize(now)
      read(cursor, shard, from: offset, end: end, bytesMax: size.bytes)
    } else if end == nil {
      self[cursor].isBusy = true
      session.engine.follow(
        shard, from: offset, on: owner.executor,
        deliver: { fetcher.value.received($0, from: shard) },
        reply: { fetcher.value.followCompleted($0, shard) })
    }
  }

  /// Fetches only the records that may match the filter. Returns false if no index knows them.
  private func fetchCandidates(in shard: Shard, _ now: Instants) -> Bool {
    let (cursor, step) = (CursorID(shard), skipper.step(in: shard, now))
    if case .unindexed = step { return false }
    stopFollowing(shard.index)
    evictSettledChunks(of: shard)
    guard case .evaluate(let offsets, let recent) = step else { return true }
    updateSize(now)
    let (start, end) = (offsets.lowerBound, offsets.upperBound)
    if let chunk = session.cache.chunk(shard.index, at: start) ?? recent {
      admit(chunk, cursor, shard, end: end)
      if !self[cursor].isBusy { owner.schedulePass() }
    } else if cursorRetries[cursor]?.isBackingOff != true {
      read(cursor, shard, from: start, end: end, bytesMax: start + 1 == end ? 1 : size.bytes)
    }
    return true
  }

  private func read(
    _ cursor: CursorID, _ shard: Shard, from offset: Offset, end: Offset?, bytesMax: Int
  ) {
    self[cursor].isBusy = true
    reads += 1
    let fetcher = Confined(self, to: owner.executor)
    session.engine.read(shard, from: offset, bytesMax: bytesMax, on: owner.executor) {
      fetcher.value.readCompleted($0, cursor, shard, end: end)
    }
  }

  private func updateSize(_ now: Instants) {
    size.update(
      requested: min(owner.consumers.queue.requestedRecords, session.dispatcher.demand),
      now.monotonic)
  }

  private func readCompleted(
    _ outcome: ReadOutcome, _ cursor: CursorID, _ shard: Shard, end: Offset?
  ) {
    guard session.isOpen else { return }
    self[cursor].isBusy = false
    reads -= 1
    func fail(_ reason: String) {
      cursorRetries[cursor, default: RetryState()].fail(
        reason, now: owner.services.time.monotonic, owner.tuning)
    }
    switch outcome {
    case .frames(let chunk):
      rereadRetry.succeed()
      admit(chunk, cursor, shard, end: end)
    case .atTail: break
    case .trimmed(let earliest): applyTrim(to: cursor, below: earliest)
    case .beyondTail(let tail):
      fail(
        "shard \(shard.index) ends at offset \(tail), before records that were already delivered")
    case .failed where shard.isRemoved: owner.streamRemoved()
    case .failed(let error): fail("shard \(shard.index) cannot be read: \(error)")
    }
    owner.schedulePass()
  }

  /// Pauses fetching and delivery, because records that were already leased could not be read again.
  func rereadFailed(_ reason: String) {
    rereadRetry.fail(reason, now: owner.services.time.monotonic, owner.tuning)
  }

  func rereadSucceeded() { rereadRetry.succeed() }

  /// Passes up to one fetch of the chunk's records to the dispatcher. Later fetches find the others in the cache.
  private func admit(_ chunk: FrameChunk, _ cursor: CursorID, _ shard: Shard, end: Offset?) {
    guard let start = session.dispatcher.fetchWindow(cursor)?.offset, chunk.start <= start,
      start < chunk.end
    else { return }
    cursorRetries[cursor] = nil
    session.stream.markUsed()
    let dueEnd = min(endOfDueRecords(in: chunk, from: start, cursor, shard), end ?? chunk.end)
    guard start < dueEnd else { return }
    if let spec = filter.spec { return admit(start..<dueEnd, of: chunk, cursor, shard, spec) }
    let offsets = start..<min(dueEnd, start + size.records)
    let kept = chunk.offsetsExcludingErased(offsets)
    isSkippingErased = kept != nil
    if isSkippingErased { owner.stats.markChanged() }
    let count = kept?.count ?? offsets.upperBound.distance(from: start)
    size.recordsInBurst += count
    bytesAhead += chunk.byteCount * count / chunk.end.distance(from: chunk.start)
    evictSettledChunks(of: shard)
    session.cache.put(chunk, shard.index)
    if start == session.dispatcher.floor(of: CursorID(shard)) {
      owner.stats.setOldest(start, inShard: shard.index, from: chunk)
    }
    let keys = session.dispatcher.policy.ordering == .key ? chunk.keyHashes(of: offsets) : []
    session.dispatcher.arrived(cursor, offsets, keys: keys, matches: kept, now: owner.now)
  }

  // MARK: Delays

  func delayChanged() { delayGate = DelayGate() }

  private func time(for delay: Duration) -> DelayGate.Time {
    DelayGate.Time(
      monotonic: owner.services.time.monotonic, wall: session.engine.steadyTime(over: delay))
  }

  /// Returns the offset of the first record from `start` that must still wait, or the end of the chunk.
  private func endOfDueRecords(
    in chunk: FrameChunk, from start: Offset, _ cursor: CursorID, _ shard: Shard
  ) -> Offset {
    guard let delay = owner.subscription.spec.delay,
      let held = delayGate.firstHeld(
        in: chunk, from: start, cursor, tail: shard.tail, delay: delay, now: time(for: delay))
    else { return chunk.end }
    // Newer records are read from the log when they are due.
    if cursor == CursorID(shard) { stopFollowing(shard.index) }
    if held.wait < DelayGate.checkInterval.upperBound,
      session.cache.chunk(shard.index, at: held.offset) == nil
    {
      evictSettledChunks(of: shard)
      session.cache.put(chunk, shard.index)
    }
    return held.offset
  }

  // MARK: Filters

  /// The number of further matches to admit. A filtered subscription does not admit records ahead of its consumers,
  /// because it settles those that do not match.
  private var matchesWanted: Int {
    guard !filter.retry.isBackingOff, !session.dispatcher.isDeadLetterQueueFull,
      owner.active?.journal.isFull == false
    else { return 0 }
    let wanted = min(
      owner.consumers.queue.requestedRecords - session.dispatcher.ready, session.dispatcher.demand)
    // If most matches are blocked by their keys, many are needed to find one that can be delivered.
    return wanted > 0 && !prefetch.isProductive ? max(wanted, size.records) : wanted
  }

  /// Admits the first of `offsets` if their result is cached, and otherwise evaluates them first.
  private func admit(
    _ offsets: Range<Offset>, of chunk: FrameChunk, _ cursor: CursorID, _ shard: Shard,
    _ spec: FilterSpec
  ) {
    if let evaluation = filter.evaluation(shard.index, at: offsets.lowerBound) {
      return admit(offsets, of: chunk, evaluation, cursor, shard)
    }
    evictSettledChunks(of: shard)
    self[cursor].isBusy = true
    reads += 1
    filter.evaluate(spec, chunk, offsets, shard: shard.index, for: cursor) { [self] evaluation in
      guard session.isOpen else { return }
      self[cursor].isBusy = false
      reads -= 1
      if let evaluation { admit(offsets, of: chunk, evaluation, cursor, shard) }
      owner.schedulePass()
    }
  }

  private func admit(
    _ offsets: Range<Offset>, of chunk: FrameChunk, _ evaluation: Evaluation, _ cursor: CursorID,
    _ shard: Shard
  ) {
    // A trim may have moved the cursor during the evaluation.
    let (start, wanted) = (offsets.lowerBound, matchesWanted)
    guard wanted > 0, owner.isDelivering, !session.isSeeking,
      session.dispatcher.fetchWindow(cursor)?.offset == start
    else { return }
    let (end, matches) = filter.admit(
      offsets.clamped(to: evaluation.range), of: chunk, evaluation, to: cursor, shard: shard.index,
      matchesMax: wanted)
    size.recordsInBurst += matches
    bytesAhead += chunk.byteCount * matches / chunk.end.distance(from: chunk.start)
    bytesAhead += evaluation.matches(in: start..<end).reduce(0) {
      $0 + ($1.value?.readableBytes ?? 0)
    }
    // Chunks without a match would otherwise evict those that deliveries need.
    let all = chunk.start..<chunk.end
    if end == chunk.end, evaluation.range == all, evaluation.matches(in: all).isEmpty,
      evaluation.failures(in: all).isEmpty
    {
      session.cache.remove(shard.index, at: start)
    }
  }

  /// Removes and returns the records from the live tail, if they include `offset`.
  private func takeUnevaluated(_ cursor: CursorID, _ offset: Offset) -> FrameChunk? {
    guard let chunk = self[cursor].unevaluated, chunk.start <= offset else { return nil }
    self[cursor].unevaluated = nil
    unevaluatedBytes -= chunk.byteCount
    return offset < chunk.end ? chunk : nil
  }

  /// Collects records from the live tail, so that those that arrive during an evaluation share the next one.
  private func addUnevaluated(_ chunk: FrameChunk, _ shardIndex: Int) {
    var all = shardFetches[shardIndex].unevaluated.take() ?? FrameChunk(emptyAt: chunk.start)
    let isAccepted = unevaluatedBytes <= Self.bytesAheadMax && all.end == chunk.start
    if isAccepted {
      all.append(chunk)
      unevaluatedBytes += chunk.byteCount
    }
    shardFetches[shardIndex].unevaluated = all
    shardFetches[shardIndex].receivedEnd = chunk.end
    if !isAccepted { stopFollowing(shardIndex) }
  }

  // MARK: Erasures and trims

  /// Discards the records that were read before the stream's latest erasure. The dispatcher has only their offsets,
  /// and settles an erased record when a delivery finds its placeholder.
  func applyErasures() {
    guard session.cache.advance(toErasure: session.stream.erasureGeneration) else { return }
    for index in shardFetches.indices where shardFetches[index].unevaluated != nil {
      stopFollowing(index)
    }
    // The filter's errors can quote records.
    owner.stats.filterDiagnostics.forgetFailure()
    owner.schedulePass()
  }

  /// Turns unsettled records that were trimmed into gaps, even if they are cached or were never fetched.
  func applyTrims() {
    skipper.catchUp()
    func apply(to cursor: CursorID, of shard: Shard) {
      let earliest = shard.earliest
      guard let floor = session.dispatcher.floor(of: cursor), floor < earliest else { return }
      applyTrim(to: cursor, below: earliest)
      owner.schedulePass()
    }
    for shard in session.stream.shards { apply(to: CursorID(shard), of: shard) }
    for replay in session.replays {
      apply(to: replay.cursor, of: session.stream.shards[replay.shardIndex])
    }
  }

  func applyTrim(to cursor: CursorID, below earliest: Offset) {
    guard session.dispatcher.floor(of: cursor) != nil else { return }
    cursorRetries[cursor] = nil
    session.dispatcher.missing(cursor, below: earliest, now: owner.now)
    owner.stats.markFloorsMoved()
  }

  // MARK: Live tails

  private func followCompleted(_ outcome: Engine.FollowOutcome, _ shard: Shard) {
    guard session.isOpen else {
      if case .following(let following) = outcome { following.cancel() }
      return
    }
    shardFetches[shard.index].isBusy = false
    switch outcome {
    case .following(let following):
      shardFetches[shard.index].following = following
      shardFetches[shard.index].receivedEnd = following.start
    case .behind: owner.schedulePass()
    case .gone: if shard.isRemoved { owner.streamRemoved() }
    }
  }

  private func received(_ event: Engine.FollowEvent, from shard: Shard) {
    // Records that arrive after the cancellation are read from the log later.
    guard session.isOpen, shardFetches[shard.index].following != nil else { return }
    switch event {
    case .records(let chunk):
      if filter.spec != nil {
        addUnevaluated(chunk, shard.index)
      } else if bytesAhead <= Self.bytesAheadMax, mayPrefetch(owner.now),
        session.dispatcher.fetchWindow(CursorID(shard))?.offset == chunk.start
      {
        updateSize(owner.now)
        shardFetches[shard.index].receivedEnd = chunk.end
        admit(chunk, CursorID(shard), shard, end: nil)
      } else {
        stopFollowing(shard.index)
      }
      owner.schedulePass()
    case .ended(let isDeleted):
      shardFetches[shard.index].following = nil
      if isDeleted { owner.streamRemoved() } else { owner.schedulePass() }
    }
  }

  func stopFollowing() {
    skipper.leave()
    for index in shardFetches.indices { stopFollowing(index) }
    idleSince = nil
  }

  private func stopFollowing(_ shardIndex: Int) {
    shardFetches[shardIndex].following?.cancel()
    shardFetches[shardIndex].following = nil
    unevaluatedBytes -= shardFetches[shardIndex].unevaluated.take()?.byteCount ?? 0
  }
}

extension CursorID {
  fileprivate init(_ shard: Shard) { self.init(UInt32(shard.index)) }
}
