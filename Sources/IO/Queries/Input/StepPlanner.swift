// Decides which shards a query reads next, when a step is due, and which watermark it gets.
import Wire

/// Performs no I/O and reads no clock. `tails` always has the end of each shard of each input.
///
/// Invariants:
/// - Each batch starts at the position of its shard, so no record is skipped or taken in twice.
/// - Offsets, highest times and the watermark never decrease.
struct StepPlanner {
  typealias Now = WatermarkTracker.Now

  /// `keep` and `now()` change rows at most this often when no records arrive and no fresh read waits.
  private static let expiryIntervalMilliseconds: Int64 = 250

  private(set) var position: InputPosition
  let usesEventTime: Bool
  /// The shards of sources and interval joins, numbered as in `watermarks`.
  private let driving: [InputShard]
  private let numbers: [InputShard: Int]
  let latest: [InputShard]
  /// Whether `tails` never grow.
  private let isBounded: Bool
  /// The tails of the shards that are known to be closed.
  private var finalTails: [InputShard: Offset] = [:]
  private var watermarks: WatermarkTracker
  /// The first step runs even without records, because only its result tells what the state is waiting for.
  private var hasMore = true
  private(set) var nextClose: Int64?
  private var earliestOpen: Int64?
  /// When `keep`, `refresh` or `now()` first changes a row, and when the next step for that may run.
  private(set) var firstExpiry: Int64?
  private var nextExpiry: Int64?
  /// Whether the results of the records that were taken in are incomplete, as after a change of statement.
  private(set) var hasPendingOutput = false
  /// Whether the steps end at the commits of the inputs' sources. See `CommitCut`.
  let publishesCommits: Bool
  /// Whether the state may hold changes that readers do not see yet.
  private(set) var isUnpublished: Bool
  private(set) var refresh: RefreshTracker
  private var rotation = 0
  /// The highest watermark, or time of expiry, that upstream queries allow.
  var watermarkLimit = Int64.max
  /// How far the event time of a result can be behind the watermark that completes it.
  private let resultDelay: Int64
  /// The tails at a wall-clock time, which the position has not reached yet.
  private var target: (tails: [[Offset]], time: Int64)?
  /// A wall-clock time before which every append has been taken in.
  private(set) var completeUntil = Int64.min

  init(
    _ definition: ContinuousDefinition, _ plan: ContinuousPlan, at position: InputPosition,
    isBounded: Bool, now: Duration
  ) {
    let all = position.tables.enumerated().flatMap { input, table in
      table.offsets.indices.map { InputShard(input: input, shard: $0) }
    }
    self.position = position
    self.isBounded = isBounded
    usesEventTime = plan.usesEventTime
    publishesCommits =
      !isBounded && ([definition] + definition.replacement).contains(where: \.publishesCommits)
    isUnpublished = publishesCommits
    refresh = RefreshTracker(definition, plan)
    driving = all.filter { plan.inputs[$0.input].role != .latest }
    numbers = Dictionary(uniqueKeysWithValues: zip(driving, driving.indices))
    latest = all.filter { plan.inputs[$0.input].role == .latest }
    var definition = definition
    // The readers of a per-record query decide when its shards are idle.
    if !usesEventTime { definition.idleMilliseconds = nil }
    resultDelay =
      switch definition.window {
      case .fixed(let length, _), .session(let length, _): length
      case .calendar(let size, _): Self.longestLength(of: size)
      case nil:
        definition.joins.reduce(0) {
          if case .interval(let before, let after) = $1.kind { $0 + before + after } else { $0 }
        }
      }
    watermarks = WatermarkTracker(
      definition, highestTimes: driving.map { position.tables[$0.input].highestTimes[$0.shard] },
      applied: position.watermarkMilliseconds, now: now)
  }

  /// Rounds the size of a calendar window up, by the first letter of its unit.
  private static func longestLength(of size: String) -> Int64 {
    let hours: [Character: Int64] = ["h": 1, "w": 168, "m": 744, "q": 2232, "y": 8784]
    let count = Int64(size.prefix(while: \.isNumber)) ?? 1
    return (min(count, 100_000) * (size.first(where: \.isLetter).flatMap { hours[$0] } ?? 24) + 1)
      * 3_600_000
  }

  func isUnread(_ shard: InputShard, _ tails: [[Offset]]) -> Bool {
    position[shard] < tails[shard.input][shard.shard]
  }

  /// The unread shards of sources and interval joins, in the order in which to read them. With event time, the shard
  /// that is furthest behind comes first, which keeps the state small. Otherwise they take turns.
  mutating func readOrder(_ tails: [[Offset]]) -> [InputShard] {
    let unread = driving.filter { isUnread($0, tails) }
    guard unread.count > 1 else { return unread }
    guard !usesEventTime else {
      func time(_ shard: InputShard) -> Int64 {
        position.tables[shard.input].highestTimes[shard.shard] ?? .min
      }
      return unread.sorted { (time($0), $0.input, $0.shard) < (time($1), $1.input, $1.shard) }
    }
    rotation = (rotation + 1) % unread.count
    return Array(unread[rotation...] + unread[..<rotation])
  }

  private func backlogs(_ tails: [[Offset]]) -> [WatermarkTracker.Backlog] {
    driving.map { shard in
      if isUnread(shard, tails) { return .unread }
      guard let end = finalTails[shard] else { return isBounded ? .ended : .read }
      return isBounded || position[shard] >= end ? .ended : .unread
    }
  }

  /// Records that `shard` is closed, so that it stops holding the watermark once it is read.
  mutating func close(_ shard: InputShard, at tail: Offset) { finalTails[shard] = tail }

  func reliesOnSilence(_ tails: [[Offset]], now: Duration) -> Bool {
    usesEventTime && watermarks.hasIdleShard(backlogs(tails), now: now)
  }

  func unlimitedWatermark(_ tails: [[Offset]], now: Now) -> Int64? {
    watermarks.watermark(backlogs(tails), now: now)
  }

  var watermarkOfRecords: Int64 { watermarks.watermarkOfRecords }

  /// Advances `completeUntil`.
  mutating func note(_ tails: [[Offset]], now: Now) {
    if let target, position.hasReached(target.tails) {
      (completeUntil, self.target) = (target.time, nil)
    }
    if position.hasReached(tails) { completeUntil = now.wall.milliseconds }
    target = target ?? (tails, now.wall.milliseconds)
  }

  /// Adds the event times that the readers of the query's results need.
  func addTimes(to report: inout UpstreamPosition, _ tails: [[Offset]], now: Now) {
    guard !usesEventTime else {
      guard let watermark = unlimitedWatermark(tails, now: now) ?? nextClose.map({ _ in .min })
      else { return }
      let earliest = min(watermark, nextClose ?? .max).subtractingClamped(resultDelay)
      return report.horizon = min(earliest, earliestOpen ?? .max)
    }
    for (number, shard) in driving.enumerated() where finalTails[shard] == nil {
      let time = position.tables[shard.input].highestTimes[shard.shard]
      guard time != nil || position[shard] == .zero else { continue }
      report.shards.append(
        .init(
          time: time,
          silenceMilliseconds: watermarks.silence(of: number, now: now.monotonic).milliseconds))
    }
  }

  /// Returns the step for `batches`, or nil if there are none and nothing else is due.
  /// - Parameter holdsWatermark: Keeps the previous watermark, so that nothing closes while lookup tables are behind.
  func step(
    _ batches: [ContinuousStep.Batch], _ tails: [[Offset]], holdsWatermark: Bool = false,
    isForced: Bool = false, now: Now
  ) -> ContinuousStep? {
    let applied = watermarks.applied
    let advances = usesEventTime && !holdsWatermark && watermarkLimit > applied ?? .min
    let watermark =
      advances ? unlimitedWatermark(tails, now: now).map { min($0, watermarkLimit) } : applied
    let closes = watermark != applied && nextClose.map { $0 <= watermark ?? .min } == true
    let expires =
      nextExpiry.map { $0 <= now.wall.milliseconds } == true
      && firstExpiry ?? .min <= watermarkLimit
    let meetsDemand = refresh.demand.map { position.after(batches).hasReached($0.tails) } ?? false
    let refreshes = meetsDemand && !isUnpublished && !refresh.isStalled
    guard !batches.isEmpty || isForced || hasMore || closes || expires || refreshes else {
      return nil
    }
    var step = ContinuousStep(
      batches: batches, watermarkMilliseconds: watermark, nowMilliseconds: now.wall.milliseconds)
    if !position.hasReached(tails) { step.expiryMilliseconds = completeUntil }
    step.expiryMilliseconds = min(step.expiryMilliseconds, watermarkLimit)
    if meetsDemand { refresh.enforceDemand(in: &step) }
    return step
  }

  /// Has the first step that reaches `wanted.tails` bring the rows up to date.
  /// - Returns: Whether that may have made a step due.
  mutating func demand(_ wanted: Freshness) -> Bool {
    guard refresh.hasTimer,
      !position.hasReached(wanted.tails) || !refresh.isCurrent(at: wanted.timeMilliseconds)
    else { return false }
    return refresh.add(wanted)
  }

  /// Keeps a view with `refresh` from showing a part of its backlog for a whole interval.
  mutating func refreshAfterBacklog(upTo tails: [[Offset]]) {
    if refresh.hasInterval { _ = refresh.add(Freshness(tails: tails)) }
  }

  /// How long until a step may be due without new records, or nil if none will be.
  func delay(_ tails: [[Offset]], now: Now) -> Duration? {
    let close = nextClose.flatMap { watermarks.delay(until: $0, backlogs(tails), now: now) }
    let expiry = nextExpiry.map {
      Duration.milliseconds(min($0.subtractingClamped(now.wall.milliseconds), 3_600_000))
    }
    return [close, expiry].compactMap { $0 }.min().map { max($0, .milliseconds(1)) }
  }

  /// Applies the result of a step. The rows that seed a table do not move its offsets.
  /// - Returns: The number of records that the step took in.
  mutating func advance(_ step: ContinuousStep, _ result: StepResult, now: Duration) -> Int {
    precondition(step.batches.count == result.progress.count, "every batch needs its progress")
    var records = 0
    for (batch, progress) in zip(step.batches, result.progress) {
      let range = batch.records.range
      precondition(
        range.lowerBound <= progress.end && progress.end <= range.upperBound,
        "the step ended at \(progress.end), outside \(range)")
      records += progress.end.distance(from: range.lowerBound)
      guard position.tables[batch.input].seed == nil else { continue }
      let shard = InputShard(input: batch.input, shard: batch.records.shard)
      precondition(range.lowerBound == position[shard], "\(range) is not at \(position[shard])")
      position[shard] = progress.end
      guard let time = progress.highestTimeMilliseconds, let number = numbers[shard] else {
        continue
      }
      watermarks.observe(time, in: number, now: now)
      let before = position.tables[shard.input].highestTimes[shard.shard]
      position.tables[shard.input].highestTimes[shard.shard] = max(time, before ?? time)
    }
    watermarks.apply(step.watermarkMilliseconds)
    position.watermarkMilliseconds = watermarks.applied
    hasMore = result.hasMore
    nextClose = result.nextCloseMilliseconds
    (earliestOpen, firstExpiry) = (result.earliestOpenMilliseconds, result.nextExpiryMilliseconds)
    isUnpublished = publishesCommits && (step.isPartial || hasMore)
    hasPendingOutput = isUnpublished || hasMore && records == 0 && !usesEventTime
    refresh.advance(step, result, to: position)
    nextExpiry = result.nextExpiryMilliseconds.map {
      max($0, step.nowMilliseconds + Self.expiryIntervalMilliseconds)
    }
    return records
  }

  /// Records that a page of rows has been taken in. The stream's changes are read from the first page's offsets
  /// on, so they also bring the rows of later pages up to date.
  mutating func seeded(_ input: Int, with page: ViewRows, keepsOffsets: Bool = false) {
    if !keepsOffsets, position.tables[input].seed?.after == nil {
      position.tables[input].offsets = page.offsets
    }
    position.tables[input].seed =
      page.hasMore ? InputPosition.Seed(after: page.rows.last?.key) : nil
  }

  mutating func skip(_ shard: InputShard, to offset: Offset) {
    position[shard] = max(position[shard], offset)
  }
}
