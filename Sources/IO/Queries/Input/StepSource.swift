// Reads the inputs of a query, preview or live statement and turns them into steps.
import EngineCore
import NIOCore
import Wire

/// The reason that a query's input cannot be read.
package enum InputFailure: Error, Equatable, Sendable {
  case deleted(stream: String)
  /// Records were trimmed before they were read.
  case trimmed(stream: String, shard: Int, Range<Offset>)
  /// The shard is corrupt, or has lost records that were already read.
  case damaged(String)
  /// A later attempt may succeed.
  case unavailable(String)

  /// A complete sentence.
  package var message: String {
    switch self {
    case .deleted(let stream): "The input stream \"\(stream)\" was deleted or has expired."
    case .trimmed(let stream, let shard, let lost):
      "Records \(lost.lowerBound) to \(lost.upperBound.rawValue - 1) in shard \(shard) of the "
        + "stream \"\(stream)\" were trimmed before they were read."
    case .damaged(let reason), .unavailable(let reason): "An input cannot be read: \(reason)."
    }
  }
}

/// Confined to one executor. The caller alternates between `next` and either `advance` or `wait`, and finally calls
/// `stop`. `StepPlanner` makes the decisions.
package final class StepSource {
  package enum Event {
    case step(ContinuousStep)
    /// Nothing is due. A source that ends at the tails has then finished, and has closed all windows.
    case caughtUp
    case failed(InputFailure)
  }

  /// Reads a page of a view's rows, and replies on the source's executor.
  typealias RowsReader = (
    _ view: ContinuousQuery, RowsRequest, _ isFresh: Bool,
    _ reply: @escaping @Sendable (Result<ViewRows, RowsFailure>) -> Void
  ) -> Void

  /// How long the owners' confirmation that idle shards are reachable and silent stays valid.
  private static let confirmationTime = Duration.milliseconds(250)

  /// How often a view asks whether a source has completed its snapshot, which need not append a record.
  private static let cutInterval = Duration.milliseconds(200)

  /// Indexed like `ContinuousPlan.inputs`.
  package let streams: [Stream]
  /// Whether to skip trimmed records instead of failing. Each such range is added to `skipped`.
  var skipsGaps = false
  var skipped: [InputFailure] = []
  /// Whether to read all retained changes of a view after its rows, for the deletes that an earlier generation missed.
  var replaysChanges = false
  /// The approximate size of the input of the next step.
  var stepBytes: Int
  /// A warning for each joined view that was paused or had failed when a step last used it, by name.
  private(set) var staleViews: [String: String] = [:]

  private let engine: Engine
  private let owner: QueriesReference
  private let clock: any TimeSource
  private let executor: any Executor
  private let readRows: RowsReader
  private let endsAtTails: Bool
  private let feed: InputFeed
  private(set) var planner: StepPlanner
  /// Set for `keep` and for `time`. Other windows need none, because the time of an append is never late.
  private var gate: WatermarkGate?
  private var isStarted = false
  private var isStopped = false
  /// The tails at which a preview ends.
  private var ends: [[Offset]]?
  /// The offsets at which the steps end before newer records are read, if the view publishes only commits.
  private var cut: CommitCut?
  /// Nil unless other readers can wait for the commits of this view.
  private let aligner: CommitAligner?
  /// The current statement's offsets in the latest cuts that came from marks.
  private(set) var markedCuts: [[[Offset]]] = []
  /// For each input, the offsets of the last page of rows that was taken in. No cut may precede them.
  private var seedEnds: [Int: [Offset]] = [:]
  /// The number of inputs that precede those of a replacement.
  private let currentInputCount: Int
  /// Whether the last step has left all statements at a commit, or they do not wait for commits.
  private(set) var isAtCommit = false
  private var confirmedAt: Duration?
  /// Source records that wait until the lookup tables have reached `tails`, which were taken after they were read.
  private var held: (batches: [ContinuousStep.Batch], tails: [[Offset]])?
  /// Each stream's value before the latest source records were read.
  private var erasureGenerations: [UInt64] = []
  /// The step that awaits its result, and the page of rows that it takes in.
  private var current: (step: ContinuousStep, seed: (input: Int, page: ViewRows)?)?
  private var reply: ((Event) -> Void)?
  private var isForced = false
  private var hasChanged = false
  private var waiter: (wake: () -> Void, timer: ScheduledJob?)?

  init(
    _ definition: ContinuousDefinition, _ plan: ContinuousPlan, streams: [Stream],
    at position: InputPosition, endsAtTails: Bool, services: QueryServices,
    view: UInt64? = nil, on executor: any Executor, readRows: @escaping RowsReader
  ) {
    self.streams = streams
    self.endsAtTails = endsAtTails
    self.executor = executor
    self.readRows = readRows
    (engine, owner) = (services.engine, services.owner)
    aligner = services.owner.queries.flatMap { queries in
      view.map { CommitAligner(queries, view: $0, on: executor) }
    }
    clock = services.clock
    stepBytes = services.tuning.stepBytes
    currentInputCount = position.tables.count { $0.statement == position.tables[0].statement }
    feed = InputFeed(engine: engine, on: executor)
    planner = StepPlanner(
      definition, plan, at: position, isBounded: endsAtTails, now: clock.monotonic)
    guard definition.time != nil || definition.expiresGroups, !endsAtTails else { return }
    gate = WatermarkGate(
      zip(streams, plan.inputs).map { $1.role == .latest ? nil : $0 },
      definition, services: services, on: executor)
    gate?.changed = { [weak self] in self?.awake() }
  }

  package var position: InputPosition { planner.position }

  private var tails: [[Offset]] { ends ?? cut?.offsets ?? streams.map { $0.shards.map(\.tail) } }
  private var now: StepPlanner.Now { .init(monotonic: clock.monotonic, wall: clock.now) }
  private func shard(_ input: InputShard) -> Shard { streams[input.input].shards[input.shard] }

  /// Each shard once, although two inputs can have the same stream.
  private var allShards: [Shard] {
    var seen: Set<ShardID> = []
    return streams.flatMap(\.shards).filter { seen.insert($0.id).inserted }
  }

  /// Replies with the next event, possibly within this call.
  /// - Parameter isForced: Whether to return a step even if nothing is due.
  package func next(isForced: Bool = false, reply: @escaping (Event) -> Void) {
    precondition(self.reply == nil && current == nil, "the previous step has no result")
    cancelWait()
    (self.reply, self.isForced, hasChanged) = (reply, isForced, false)
    if let gone = streams.first(where: { $0.shards[0].isRemoved }) {
      return finish(.failed(.deleted(stream: gone.name)))
    }
    guard isStarted else { return refresh(allShards) { $0.start() } }
    plan()
  }

  /// Applies the result of the step that `next` returned.
  /// - Returns: The number of records that the step took in.
  @discardableResult
  package func advance(_ result: StepResult) -> Int {
    guard let (step, seed) = current else { preconditionFailure("no step awaits a result") }
    current = nil
    let records = planner.advance(step, result, now: clock.monotonic)
    isAtCommit =
      !planner.isUnpublished
      && (cut.map { $0.includesReplacement && position.hasReached($0.offsets) } ?? true)
    // A replacement's backlog must not hold up the current statement.
    if !result.hasMore, position.hasReached(Array(tails.prefix(currentInputCount))) { cut = nil }
    // A lookup table is in use as long as its source is, even if it has no new records. The current revision is
    // looked up because the idle TTL may have been set later.
    if records > 0 { for stream in streams { engine.stream(of: stream.use)?.markUsed() } }
    if case (let input, var page)? = seed {
      // A step can end before the page does.
      page.hasMore = page.hasMore || records < page.rows.count
      page.rows.removeLast(page.rows.count - records)
      if records > 0 || !page.hasMore {
        planner.seeded(input, with: page, keepsOffsets: replaysChanges && input == 0)
      }
      return records
    }
    for batch in step.batches {
      let (stream, index) = (streams[batch.input], batch.records.shard)
      let needed = streams.indices.filter { streams[$0].incarnation == stream.incarnation }
        .map { position.tables[$0].offsets[index] }
      feed.discard(stream.shards[index], before: needed.min() ?? .zero)
    }
    return records
  }

  /// Calls `wake` once, never within this call, when `next` may have a step again.
  package func wait(_ wake: @escaping () -> Void) {
    cancelWait()
    guard !isStopped else { return }
    let awake = executor.confine { [weak self] (_: Void) in self?.awake() }
    if position.lag(behind: tails) > 0 { hasChanged = true }
    var delay = hasChanged || gate?.isWaiting == true ? nil : planner.delay(tails, now: now)
    if planner.isUnpublished { delay = Self.cutInterval }
    waiter = (wake, delay.map { executor.schedule(after: $0) { awake(()) } })
    if hasChanged { executor.execute { awake(()) } }
  }

  /// Has a view with `refresh` or `now()` bring its rows up to date without waiting for its timer.
  func demand(_ wanted: Freshness) {
    guard isStarted, planner.demand(wanted) else { return }
    let awake = executor.confine { [weak self] (_: Void) in self?.awake() }
    executor.execute { awake(()) }
  }

  /// Stops following the inputs. Pending calls get no reply.
  package func stop() {
    isStopped = true
    (reply, held, gate) = (nil, nil, nil)
    cancelWait()
    feed.stop()
  }

  private func cancelWait() {
    waiter?.timer?.cancel()
    waiter = nil
  }

  private func awake() {
    hasChanged = true
    let wake = waiter?.wake
    cancelWait()
    wake?()
  }

  private func finish(_ event: Event) {
    let reply = reply
    self.reply = nil
    reply?(event)
  }

  /// Returns a callback that keeps the source alive, and does nothing once it has stopped.
  private func resume<Value: Sendable>(
    _ body: @escaping (StepSource, Value) -> Void
  ) -> @Sendable (Value) -> Void {
    executor.confine { [self] in if !isStopped { body(self, $0) } }
  }

  private func refresh(_ shards: [Shard], then: @escaping (StepSource) -> Void) {
    engine.refresh(
      shards, on: executor,
      then: resume { source, error in
        guard let error else { return then(source) }
        source.finish(.failed(.unavailable("\(error)")))
      })
  }

  // MARK: Building a step

  private func start() {
    isStarted = true
    for (input, stream) in streams.enumerated() where position.tables[input].seed == nil {
      for shard in stream.shards where shard.tail < position.tables[input].offsets[shard.index] {
        return finish(.failed(Self.shortened(stream, shard)))
      }
    }
    if endsAtTails {
      ends = tails
    } else {
      feed.changed = { [weak self] in self?.awake() }
      allShards.forEach(feed.follow)
    }
    planner.refreshAfterBacklog(upTo: tails)
    plan()
  }

  private func plan() {
    if let input = position.tables.firstIndex(where: { $0.seed != nil }) { return seed(input) }
    if planner.publishesCommits, cut == nil { return findCut() }
    if !streams.lazy.map(\.erasureGeneration).elementsEqual(erasureGenerations) {
      (held, erasureGenerations) = (nil, streams.map(\.erasureGeneration))
    }
    if let held { return catchUpTables(to: held.tails, for: held.batches) }
    if planner.usesEventTime { planner.noteClosed(streams.map(\.shards)) }
    // The clocks are read before the tails, so that a shard cannot seem to have been silent for longer than it was.
    let now = now
    guard engine.isClustered, planner.reliesOnSilence(tails, now: now.monotonic),
      confirmedAt.map({ now.monotonic - $0 > Self.confirmationTime }) ?? true
    else { return readSources(at: now) }
    refresh(allShards) { source in
      source.confirmedAt = now.monotonic
      source.readSources(at: now)
    }
  }

  /// The offsets that no cut may precede.
  private var floor: [[Offset]] {
    position.tables.enumerated().map { zip($1.offsets, seedEnds[$0] ?? $1.offsets).map(max) }
  }

  private func findCut() {
    let known = zip(tails, floor).map { zip($0, $1).map(max) }
    guard planner.isUnpublished || position.lag(behind: known) > 0, let queries = owner.queries
    else {
      cut = CommitCut(offsets: known)
      return plan()
    }
    queries.findCut(
      in: streams, from: known, on: executor,
      reply: resume { source, cut in source.extend(cut, toCommitsOfViews: source.streams.indices) })
  }

  /// A view serves its rows only between the commits that it publishes, so their offsets divide none.
  private func extend(_ found: CommitCut, toCommitsOfViews inputs: Range<Int>) {
    guard let input = inputs.first(where: { streams[$0].view?.publishesCommits == true }),
      let view = streams[input].view
    else { return align(found) }
    readRows(
      view, RowsRequest(.page(after: nil, rowsMax: 1, bytesMax: 1)), false,
      resume { source, result in
        var cut = found
        switch result {
        case .success(let page): cut.offsets[input] = zip(cut.offsets[input], page.offsets).map(max)
        case .failure: cut.isComplete = false
        }
        source.extend(cut, toCommitsOfViews: input + 1..<inputs.upperBound)
      })
  }

  /// Ends the cut at a mark instead, if the inputs advance independently or a reader of this view has set one.
  private func align(_ found: CommitCut) {
    guard found.isComplete, let aligner,
      let graph = CommitGraph(of: streams, engine)
        ?? CommitGraph(of: Array(streams.prefix(currentInputCount)), engine)
    else {
      cut = found
      return plan()
    }
    let floor = floor
    let passed = Dictionary(zip(streams.map(\.incarnation), floor)) { zip($0, $1).map(max) }
    let finish = resume { (source, cut: CommitCut) in
      source.cut = cut
      source.plan()
    }
    aligner.align(graph, notBefore: passed) { [self] outcome in
      var cut = found
      switch outcome {
      case .unmarked: break
      case .noCommit: cut.isComplete = false
      case .waiting: cut = CommitCut(offsets: floor, isComplete: false)
      case .marked(let ends):
        for (input, stream) in streams.enumerated() where graph.contains(stream) {
          cut.offsets[input] = ends[stream.incarnation] ?? floor[input]
          guard ends[stream.incarnation] == nil else { continue }
          cut.includesReplacement = false
          if input < currentInputCount { cut.isComplete = false }
        }
        markedCuts =
          markedCuts.suffix(CommitMarks.countMax) + [Array(cut.offsets.prefix(currentInputCount))]
      }
      // A view whose changes are ahead of its last commit must not keep this one in a busy loop.
      guard graph.hasSeveralPaths, cut.offsets == floor else { return finish(cut) }
      executor.schedule(after: .milliseconds(5)) { [cut] in finish(cut) }
    }
  }

  /// Whether the current statement's inputs may be within a commit after `batches`.
  private func isPartial(after batches: [ContinuousStep.Batch]) -> Bool {
    guard let cut else { return false }
    return !cut.isComplete
      || !position.after(batches).hasReached(Array(cut.offsets.prefix(currentInputCount)))
  }

  private func readSources(at now: StepPlanner.Now) {
    let tails = tails
    planner.note(tails, now: now)
    if let gate { planner.watermarkLimit = gate.limit(for: planner, tails, now: now) }
    let order = planner.readOrder(tails)
    read(order[...], upTo: tails, stopsAtBacklog: planner.usesEventTime) { source, batches in
      let isDue = source.planner.step(batches, source.tails, now: now) != nil
      let lookups = isDue ? source.planner.latest : []
      let views = source.endsAtTails ? [] : lookups.compactMap { source.streams[$0.input].view }
      source.awaitFresh(views[...]) { source in
        source.refresh(lookups.map(source.shard)) {
          $0.catchUpTables(to: $0.tails, for: batches, at: now)
        }
      }
    }
  }

  /// Waits until each view includes the records that its input has now, so that a lookup finds a row that was appended
  /// before the source record. A paused or failed view is used as it is.
  private func awaitFresh(
    _ views: ArraySlice<ContinuousQuery>, then: @escaping (StepSource) -> Void
  ) {
    guard let view = views.first else { return then(self) }
    readRows(
      view, RowsRequest(.page(after: nil, rowsMax: 1, bytesMax: 1)), true,
      resume { source, result in
        if case .failure(.unavailable(let reason)) = result {
          return source.finish(.failed(.unavailable("view \(view.name): \(reason.dropLast())")))
        }
        source.staleViews[view.name] =
          switch result {
          case .success(let page): page.state.warning(aboutView: view.name)
          case .failure:
            "The view \"\(view.name)\" is paused or has failed, so its rows may be out of date."
          }
        source.awaitFresh(views.dropFirst(), then: then)
      })
  }

  /// Adds the records of the lookup tables to `sources`, or holds `sources` back if one step cannot take them all.
  /// - Parameter planned: The time at which the silence of the shards was established, or nil to keep the watermark.
  private func catchUpTables(
    to targets: [[Offset]], for sources: [ContinuousStep.Batch], at planned: StepPlanner.Now? = nil
  ) {
    let behind = planner.latest.filter { planner.isUnread($0, targets) }
    read(behind[...], upTo: targets, stopsAtBacklog: false) { source, lookups in
      let reached = lookups.count {
        $0.records.range.upperBound >= targets[$0.input][$0.records.shard]
      }
      let isComplete = reached == behind.count { source.planner.isUnread($0, targets) }
      source.held = isComplete ? nil : (sources, targets)
      let publishes = source.planner.isUnpublished && source.cut?.isComplete == true
      let step = source.planner.step(
        isComplete ? lookups + sources : lookups, source.tails,
        holdsWatermark: !isComplete || planned == nil && !sources.isEmpty,
        isForced: source.isForced || !source.skipped.isEmpty || publishes,
        now: planned ?? source.now)
      guard var step else {
        source.cut = nil
        return source.finish(.caughtUp)
      }
      step.isPartial = source.isPartial(after: step.batches)
      source.current = (step, nil)
      source.finish(.step(step))
    }
  }

  private func seed(_ input: Int) {
    let (stream, after) = (streams[input], position.tables[input].seed?.after)
    guard let view = stream.rows else { preconditionFailure("only views and tables have rows") }
    let request = RowsRequest(.page(after: after, rowsMax: 50_000, bytesMax: stepBytes / 4))
    readRows(
      view, request, after == nil,
      resume { source, result in
        switch result {
        case .failure(let failure):
          source.finish(.failed(.unavailable("view \(stream.name): \(failure.message.dropLast())")))
        case .success(let page)
        where after != nil && !page.includes(source.position.tables[input].offsets):
          // The changes that are read afterwards would not bring this page up to date.
          source.finish(.failed(.unavailable("view \(stream.name) has older rows than before")))
        case .success(let page):
          let rows = ScanBatch(rows: page.rows, startingAt: .zero, time: source.clock.now)
          var step = ContinuousStep(
            batches: rows.map { [ContinuousStep.Batch(input: input, records: $0)] } ?? [],
            watermarkMilliseconds: source.position.watermarkMilliseconds,
            nowMilliseconds: source.clock.now.milliseconds)
          (step.expiryMilliseconds, step.isPartial) = (.min, source.planner.publishesCommits)
          source.current = (step, (input, page))
          // A preview must also see the changes that bring the first pages up to date with this one.
          source.ends?[input] = page.offsets
          source.seedEnds[input] = page.offsets
          source.finish(.step(step))
        }
      })
  }

  // MARK: Reading

  /// Reads one batch from each shard in turn, until the step is full.
  /// - Parameter stopsAtBacklog: Whether to stop at the first shard that one batch does not exhaust.
  private func read(
    _ shards: ArraySlice<InputShard>, upTo tails: [[Offset]], stopsAtBacklog: Bool,
    adding earlier: [ContinuousStep.Batch] = [],
    then: @escaping (StepSource, [ContinuousStep.Batch]) -> Void
  ) {
    var (remaining, batches) = (shards, earlier)
    var bytes = batches.reduce(0) { $0 + $1.records.chunk.byteCount }
    while bytes < stepBytes, let input = remaining.first {
      if stopsAtBacklog, let last = batches.last,
        last.records.range.upperBound < tails[last.input][last.records.shard]
      {
        break
      }
      let (from, tail) = (position[input], tails[input.input][input.shard])
      let share = max(stepBytes / 4, (stepBytes - bytes) / remaining.count)
      func batch(of chunk: FrameChunk) -> ContinuousStep.Batch {
        let range = from..<(endsAtTails || cut != nil ? min(chunk.end, tail) : chunk.end)
        return .init(
          input: input.input, records: .init(shard: input.shard, chunk: chunk, range: range))
      }
      guard from < tail else {
        remaining.removeFirst()
        continue
      }
      if let chunk = feed.cached(shard(input), from: from, bytesMax: share) {
        batches.append(batch(of: chunk))
        bytes += chunk.byteCount
        remaining.removeFirst()
        continue
      }
      return engine.read(
        shard(input), from: from, bytesMax: share, on: executor,
        reply: resume { source, outcome in
          if case .frames(let chunk) = outcome {
            batches.append(batch(of: chunk))
          } else if let failure = source.failure(of: outcome, in: input) {
            return source.finish(.failed(failure))
          }
          // A shard whose gap was skipped is read again.
          let isRead = source.position[input] == from
          source.read(
            remaining.dropFirst(isRead ? 1 : 0), upTo: tails, stopsAtBacklog: stopsAtBacklog,
            adding: batches, then: then)
        })
    }
    then(self, batches)
  }

  /// Returns nil after skipping a gap.
  private func failure(of outcome: ReadOutcome, in input: InputShard) -> InputFailure? {
    let stream = streams[input.input]
    switch outcome {
    case .frames: return nil
    case .trimmed(let earliest):
      let gap = InputFailure.trimmed(
        stream: stream.name, shard: input.shard, position[input]..<earliest)
      guard skipsGaps else { return gap }
      skipped.append(gap)
      planner.skip(input, to: earliest)
      return nil
    case .atTail, .beyondTail: return .unavailable("the tail of \(stream.name) moved back")
    case .failed where shard(input).isRemoved: return .deleted(stream: stream.name)
    case .failed(let error):
      let reason = "shard \(input.shard) of \(stream.name): \(error)"
      return if case .damaged = error { .damaged(reason) } else { .unavailable(reason) }
    }
  }

  private static func shortened(_ stream: Stream, _ shard: Shard) -> InputFailure {
    .damaged(
      "shard \(shard.index) of \(stream.name) ends at offset \(shard.tail), before records that "
        + "were already processed")
  }
}

extension StepPlanner {
  /// - Parameter shards: Those of each input.
  mutating func noteClosed(_ shards: [[Shard]]) {
    for (input, shards) in shards.enumerated() {
      for shard in shards {
        if let tail = shard.finalTail {
          close(InputShard(input: input, shard: shard.index), at: tail)
        }
      }
    }
  }
}
