// Applies a subscription's filter to fetched records, and keeps the results for their deliveries.
import EngineCore
import Wire

/// The outcome of one filter for a range of a shard's records.
struct Evaluation {
  let spec: FilterSpec
  let range: Range<Offset>
  private let matches: [FilterResult.Match]
  private let failures: [FilterResult.Failure]
  /// The approximate size in memory.
  let byteCount: Int

  init(_ spec: FilterSpec, from start: Offset, _ result: FilterResult) {
    self.spec = spec
    range = start..<result.end
    matches = result.matches
    failures = result.failures.map { failure in
      FilterResult.Failure(
        offset: failure.offset,
        message: DeadLetter.shortened(DeadLetter.filterErrorPrefix + failure.message))
    }
    byteCount =
      matches.reduce(0) { $0 + MemoryLayout.stride(ofValue: $1) + ($1.value?.readableBytes ?? 0) }
      + failures.count * DeadLetter.reasonLengthMax
  }

  func matches(in offsets: Range<Offset>) -> ArraySlice<FilterResult.Match> {
    let first = matches.partitionPoint { $0.offset < offsets.lowerBound }
    return matches[first..<matches.partitionPoint { $0.offset < offsets.upperBound }]
  }

  /// Each failure's message is the reason for its dead letter.
  func failures(in offsets: Range<Offset>) -> ArraySlice<FilterResult.Failure> {
    let first = failures.partitionPoint { $0.offset < offsets.lowerBound }
    return failures[first..<failures.partitionPoint { $0.offset < offsets.upperBound }]
  }
}

/// The filter is applied twice. `admit` keeps records that do not match out of the dispatcher's queues, and each
/// delivery checks its records again. The second step normally finds the result of the first in the chunk cache. It
/// evaluates the records again if the filter has changed or the result was evicted.
package final class SubscriptionFilter {
  /// The limits of one call of `admit`, which keep a pass and its change set small.
  private static let admittedRecordsMax = 1 << 16
  private static let admittedFailuresMax = 1000

  /// The retry state after an evaluation failed for a reason other than a record.
  private(set) var retry = RetryState()
  /// The records that lack a former column which the filter reads. Earlier records and other cursors are not affected.
  private var obstacles: [CursorID: (offset: Offset, columns: FormerColumns, message: String)] = [:]

  private let session: DispatchSession
  private let owner: SubscriptionOwner
  private let runner: FilterRunner

  init(_ session: DispatchSession) {
    self.session = session
    owner = session.owner
    runner = FilterRunner(
      session.engine, on: owner.executor, reading: session.stream, stopsAtFormerColumns: true)
  }

  var spec: FilterSpec? { owner.subscription.spec.filter }

  func tick(_ now: Duration) { retry.tick(now) }

  /// Forgets the failures of the previous filter.
  func specChanged() { (retry, obstacles) = (RetryState(), [:]) }

  /// The reason why some records cannot be evaluated, for the status API.
  package var failure: String? { retry.reason ?? obstacles.keys.compactMap(obstacle).min() }

  /// Returns the reason why the cursor must wait until the filter or the stream's columns change.
  func obstacle(of cursor: CursorID) -> String? {
    guard let known = obstacles[cursor],
      session.dispatcher.fetchWindow(cursor)?.offset == known.offset,
      known.columns == formerColumns
    else { return nil }
    return known.message
  }

  private var formerColumns: FormerColumns { FormerColumns(of: session.stream, in: session.engine) }

  /// Returns the cached result of the current filter that includes the record at `offset`.
  func evaluation(_ shard: Int, at offset: Offset) -> Evaluation? {
    guard let evaluation = session.cache.evaluation(shard, at: offset), evaluation.spec == spec
    else { return nil }
    return evaluation
  }

  /// Evaluates the first records of `range` and caches the result. Calls `then` later, with nil if the evaluation
  /// failed, the filter has changed, a key was erased or the session was closed.
  /// - Parameter cursor: Set if these are the next records of that cursor.
  func evaluate(
    _ spec: FilterSpec, _ chunk: FrameChunk, _ range: Range<Offset>, shard: Int,
    for cursor: CursorID? = nil, then: @escaping (Evaluation?) -> Void
  ) {
    let erasureGeneration = session.cache.erasureGeneration
    runner.evaluate(spec, chunk: chunk, range: range, shard: shard) { [self] outcome in
      guard session.isOpen, spec == self.spec, erasureGeneration == session.cache.erasureGeneration
      else { return then(nil) }
      switch outcome {
      case .success(let result):
        retry.succeed()
        owner.stats.filterDiagnostics.add(result, shard: shard)
        let evaluation = Evaluation(spec, from: range.lowerBound, result)
        session.cache.put(chunk, shard, evaluation: evaluation)
        then(evaluation)
      case .failure(let error):
        if error.kind == .invalid, let cursor {
          obstacles[cursor] = (range.lowerBound, formerColumns, error.message)
        } else if !retry.isBackingOff {
          // The evaluations of several shards fail together, which counts as one failure.
          retry.fail(error.message, now: owner.services.time.monotonic, owner.tuning)
        }
        then(nil)
      }
    }
  }

  /// Passes `offsets` to the dispatcher, but stops after `matchesMax` matches. The records after the last one that a
  /// consumer asked for thus stay unsettled, and a changed filter applies to them.
  /// - Returns: The end of the admitted records and the number of matches among them.
  func admit(
    _ offsets: Range<Offset>, of chunk: FrameChunk, _ evaluation: Evaluation, to cursor: CursorID,
    shard: Int, matchesMax: Int
  ) -> (end: Offset, matches: Int) {
    let start = offsets.lowerBound
    var end = min(offsets.upperBound, start + Self.admittedRecordsMax)
    if let last = evaluation.matches(in: start..<end).dropFirst(matchesMax - 1).first {
      end = last.offset + 1
    }
    if let last = evaluation.failures(in: start..<end).dropFirst(Self.admittedFailuresMax).first {
      end = last.offset
    }
    let matches = evaluation.matches(in: start..<end).map(\.offset)
    let chunk = session.cache.narrow(chunk, shard, to: start..<end)
    if start == session.dispatcher.floor(of: CursorID(UInt32(shard))) {
      owner.stats.setOldest(start, inShard: shard, from: chunk)
    }
    let needsKeys = session.dispatcher.policy.ordering == .key
    session.dispatcher.arrived(
      cursor, start..<end, keys: needsKeys ? chunk.keyHashes(of: start..<end) : [],
      matches: matches, failures: evaluation.failures(in: start..<end), now: owner.now)
    owner.stats.markChanged()
    return (end, matches.count)
  }
}

extension DeadLetter {
  fileprivate static let filterErrorPrefix = "filter_error: "

  /// In Unicode scalars.
  fileprivate static let reasonLengthMax = 255

  static func shortened(_ reason: String) -> String {
    String(reason.unicodeScalars.prefix(reasonLengthMax))
  }

  /// Whether the filter raised an error, so that the record may not have been meant for this subscription.
  package var isFilterError: Bool { reason.hasPrefix(Self.filterErrorPrefix) }
}
