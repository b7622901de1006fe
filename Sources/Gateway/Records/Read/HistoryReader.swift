// Reads stored records from several shards, in order within each shard and in round-robin order between shards.
import GatewayCore
import Wire

/// Receives the records that a `HistoryReader` reads.
package protocol HistoryConsumer: AnyObject {
  /// Whether the consumer can accept more records. Returning false applies backpressure.
  var isReady: Bool { get }
  var readBytesMax: Int { get }
  var earlyEnd: EarlyEndPolicy { get }
  /// Returns frames that contain the next offset of `slot`, if the consumer can supply them without a read.
  func cachedFrames(_ slot: Int) -> FrameChunk?
  /// Processes frames that contain the next offset of `slot`. The consumer must advance the scan past the records that
  /// it used. With a SQL filter, frames come with `HistoryReader.selection`, and the consumer must stop at its end.
  func consume(_ chunk: FrameChunk, _ slot: Int)
  /// Reports that the next record of `slot` was trimmed. The consumer must advance the scan or end the read.
  func trimmed(_ slot: Int, _ earliest: Offset)
  /// Reports that the key index was used to skip records without the requested key.
  func skipped(scannedBytes: Int, hasMoved: Bool)
  /// Ends the read with an error.
  func fail(_ problem: Problem)
  /// Reports that the SQL filter could not be evaluated. The consumer must end the read.
  func filterFailed(_ problem: Problem)
  /// Reports that storage could not be read. The consumer must end the read.
  func readFailed(_ error: LogError, _ slot: Int)
  /// Reports that every shard has reached its stop. Returns true if the consumer has set new stops.
  func reachedStops() -> Bool
}

extension HistoryConsumer {
  package func cachedFrames(_ slot: Int) -> FrameChunk? { nil }
  package func skipped(scannedBytes: Int, hasMoved: Bool) {}
  package func filterFailed(_ problem: Problem) { fail(problem) }
  package func readFailed(_ error: LogError, _ slot: Int) { fail(Problem(error)) }
}

/// How a `HistoryReader` treats a shard that ends before its stop.
package enum EarlyEndPolicy {
  /// The consumer has promised the records up to the stop, so the read fails with an internal error.
  case fail
  /// The shard stops at its tail. An offset beyond the tail is the client's error.
  case stopAtTail
  /// The shard stops, even if the offset is beyond its tail.
  case stop
}

/// Reads on behalf of one consumer, with at most one read in flight unless it has a SQL filter.
package final class HistoryReader {
  package var scan: HistoryScan
  package weak var consumer: (any HistoryConsumer)?
  /// The result of the SQL filter for the frames that the consumer is handling.
  private(set) var selection: Selection?
  private let pipeline: FilterPipeline?
  private let shards: [Shard]
  private let hub: TailHub
  private var keyScan: KeyScan
  private var isReading = false
  private var pendingOutcome: (outcome: ReadOutcome, slot: Int, erasureGeneration: UInt64)?
  private var isPumping = false
  private var isEnded = false

  /// - Parameter key: Lets the reader skip records with other keys. The consumer may still receive some, and must
  ///   filter them.
  /// - Parameter meter: Is charged for the bytes that `sql` scans.
  package init(
    _ shards: [Shard], _ scan: HistoryScan, key: [UInt8]?, sql: SQLFilter? = nil,
    meter: MeteredExchange? = nil, on hub: TailHub
  ) {
    precondition(shards.count == scan.offsets.count, "a scan has one slot for each shard")
    self.shards = shards
    self.scan = scan
    self.hub = hub
    keyScan = KeyScan(key, shardCount: shards.count)
    pipeline = sql.map { FilterPipeline($0, shards, meter: meter, on: hub) }
    pipeline?.reader = self
  }

  /// What the SQL filter has seen of its fields so far.
  var observations: FieldObservations { pipeline?.observations ?? FieldObservations() }
  /// The stored size of the records that the SQL filter has evaluated.
  var evaluatedBytes: Int { pipeline?.scannedBytes ?? 0 }

  /// Stops reading and discards the result of any read in flight.
  package func end() {
    isEnded = true
    pipeline?.end()
  }

  /// Continues until a read is in flight or the consumer is not ready. Reentrant calls have no effect.
  package func pump() {
    guard !isPumping, let consumer else { return }
    isPumping = true
    defer { isPumping = false }
    while !isEnded, consumer.isReady {
      if let (outcome, slot, erasureGeneration) = pendingOutcome {
        pendingOutcome = nil
        // Frames that waited for a slow client during an erasure are read again.
        guard erasureGeneration == shards[slot].erasureGeneration else { continue }
        pass(outcome, slot, to: consumer)
      } else if isReading {
        return
      } else if let slot = scan.nextSlot() {
        if let pipeline, keyScan.mustSeek(at: scan.offsets[slot], slot) == nil {
          guard deliver(slot, from: pipeline, to: consumer) else { return }
        } else if pipeline == nil, let chunk = consumer.cachedFrames(slot) {
          consumer.consume(chunk, slot)
        } else {
          read(slot, for: consumer)
        }
      } else if !consumer.reachedStops() {
        return
      }
    }
  }

  private func pass(_ outcome: ReadOutcome, _ slot: Int, to consumer: any HistoryConsumer) {
    let (offset, shard) = (scan.offsets[slot], shards[slot].index)
    switch outcome {
    case .frames(let chunk): consumer.consume(chunk, slot)
    case .trimmed(let earliest): consumer.trimmed(slot, earliest)
    case .failed(let error): consumer.readFailed(error, slot)
    case _ where consumer.earlyEnd == .fail: consumer.fail(ReadProblem.endedEarly(shard: shard))
    case .beyondTail(let tail) where consumer.earlyEnd == .stopAtTail:
      consumer.fail(ReadProblem.beyondTail(offset, tail: tail, shard: shard))
    case .atTail, .beyondTail: scan.stop(slot, at: offset)
    }
  }

  /// Passes the next evaluated records of `slot` to the consumer. Returns false if they are not ready.
  private func deliver(_ slot: Int, from pipeline: FilterPipeline, to consumer: any HistoryConsumer)
    -> Bool
  {
    let bytesMax = keyScan.bytesMax(slot, consumer.readBytesMax)
    // The key index may skip the records that a read-ahead would fetch.
    let readsAhead = hub.mayReadAhead && !keyScan.hasKey
    switch pipeline.next(slot, of: scan, bytesMax: bytesMax) {
    case nil:
      if readsAhead { pipeline.readAhead(of: scan, bytesMax: bytesMax) }
      return false
    case .selected(let chunk, let result):
      selection = result
      consumer.consume(chunk, slot)
      selection = nil
      pipeline.dropConsumed(slot, before: scan.offsets[slot])
      if readsAhead, !isEnded, consumer.isReady { pipeline.readAhead(of: scan, bytesMax: bytesMax) }
    case .other(let outcome): pass(outcome, slot, to: consumer)
    case .failed(let problem): consumer.filterFailed(problem)
    }
    return true
  }

  /// Starts the next read while the consumer is still processing the previous one.
  package func readAhead() {
    guard pipeline == nil, !isReading, pendingOutcome == nil, let consumer,
      let slot = scan.nextSlot()
    else {
      return
    }
    read(slot, for: consumer)
  }

  private func read(_ slot: Int, for consumer: any HistoryConsumer) {
    isReading = true
    // Retain the consumer as well, because nothing else may own it during the read.
    let reading = Confined((self, consumer), to: hub.executor)
    let offset = scan.offsets[slot]
    if let key = keyScan.mustSeek(at: offset, slot) {
      return hub.source.seek(key, in: shards[slot], from: offset, on: hub.executor) {
        reading.value.0.found($0, slot)
      }
    }
    hub.source.read(
      shards[slot], from: offset, bytesMax: keyScan.bytesMax(slot, consumer.readBytesMax),
      on: hub.executor
    ) { reading.value.0.received($0, slot) }
  }

  /// Skips to the next range that may contain the key.
  private func found(_ run: KeyRun, _ slot: Int) {
    isReading = false
    guard !isEnded, let consumer else { return }
    let offset = scan.offsets[slot]
    let next = keyScan.advance(run, slot, at: offset, stop: scan.stops[slot])
    scan.move(slot, to: next)
    consumer.skipped(scannedBytes: run.scannedBytes, hasMoved: next > offset)
    pump()
  }

  private func received(_ outcome: ReadOutcome, _ slot: Int) {
    isReading = false
    var outcome = outcome
    let erasureGeneration = shards[slot].stamp(&outcome)
    pendingOutcome = (outcome, slot, erasureGeneration)
    pump()
  }
}

/// Tracks the progress of a read in each shard and chooses the next shard. Performs no I/O.
///
/// Invariants: `offsets` and `stops` have one entry per slot, and offsets never decrease.
package struct HistoryScan {
  /// The offset of the next record, by slot. A slot is a shard's index among the shards being read.
  package private(set) var offsets: [Offset]
  /// The exclusive offset at which reading currently stops, by slot.
  package private(set) var stops: [Offset]
  /// One bit for each slot that has reached the end of the read (`until`).
  private var finishedSlots: UInt64 = 0
  private var currentSlot = 0

  package init(from offsets: [Offset], to stops: [Offset]) {
    precondition(offsets.count == stops.count && !offsets.isEmpty)
    self.offsets = offsets
    self.stops = stops
  }

  /// Returns the slot to read next, or nil if every shard has reached its stop.
  mutating func nextSlot() -> Int? {
    for _ in offsets.indices {
      let slot = currentSlot
      if offsets[slot] < stops[slot] { return slot }
      currentSlot = currentSlot + 1 == offsets.count ? 0 : currentSlot + 1
    }
    return nil
  }

  /// All slots, in the order in which they are read next.
  var slotsInTurn: [Int] { offsets.indices.map { (currentSlot + $0) % offsets.count } }

  var isAtStops: Bool { offsets.indices.allSatisfy { offsets[$0] >= stops[$0] } }

  /// Records that everything before `offset` in `slot` has been consumed.
  package mutating func move(_ slot: Int, to offset: Offset) {
    precondition(offset >= offsets[slot], "a reader never goes back: \(offsets[slot]) to \(offset)")
    offsets[slot] = offset
  }

  /// Moves on to the next shard if `slot` is the current one.
  mutating func advanceShard(of slot: Int) {
    if currentSlot == slot { currentSlot = slot + 1 == offsets.count ? 0 : slot + 1 }
  }

  mutating func stop(_ slot: Int, at stop: Offset) { stops[slot] = stop }

  /// Replaces the stops. Finished shards stay at their current offsets.
  mutating func setStops(_ stops: [Offset]) {
    precondition(stops.count == offsets.count)
    self.stops = stops
    for slot in stops.indices where isFinished(slot) { self.stops[slot] = offsets[slot] }
  }

  /// Records that the shard has no more records for this read.
  mutating func finish(_ slot: Int) { finishedSlots |= 1 << UInt64(slot) }
  func isFinished(_ slot: Int) -> Bool { finishedSlots & (1 << UInt64(slot)) != 0 }
  var isFinished: Bool { offsets.indices.allSatisfy(isFinished(_:)) }

  /// Finishes the shards that have reached an `until` offset, and stops reading all finished shards.
  mutating func stopFinishedShards(until: RecordFilter.Until?) {
    for slot in offsets.indices {
      if case .offset(let end) = until, offsets[slot] >= end { finish(slot) }
      if isFinished(slot) { stops[slot] = offsets[slot] }
    }
  }
}

/// Tracks, for each shard, the next range of offsets that may contain a key.
struct KeyScan {
  private let key: KeyDigest?
  /// The current range, by slot.
  private var runs: [KeyRun]

  init(_ key: [UInt8]?, shardCount: Int) {
    self.key = key.map { KeyDigest($0) }
    let none = KeyRun(offsets: .zero..<(.zero))
    runs = key == nil ? [] : Array(repeating: none, count: shardCount)
  }

  var hasKey: Bool { key != nil }

  /// Returns the key to look up if `offset` is outside the current range, and otherwise nil.
  func mustSeek(at offset: Offset, _ slot: Int) -> KeyDigest? {
    key.flatMap { runs[slot].offsets.contains(offset) ? nil : $0 }
  }

  /// Stores the result of a lookup, and returns the offset at which to continue, up to `stop`.
  mutating func advance(_ run: KeyRun, _ slot: Int, at offset: Offset, stop: Offset) -> Offset {
    runs[slot] = run
    return max(offset, min(run.offsets.lowerBound, stop))
  }

  /// Returns the size of the next read, which is smaller for a short range.
  func bytesMax(_ slot: Int, _ bytesMax: Int) -> Int {
    key == nil ? bytesMax : min(bytesMax, max(runs[slot].bytes, 16 << 10))
  }
}

/// The Engine operations that reads use, so that tests can substitute a scripted log. Callbacks may run before a call
/// returns if the shard is on the caller's executor.
package protocol RecordSource: AnyObject, Sendable {
  /// Updates the cached offsets of `shards`, which may be owned by other nodes.
  func refresh(
    _ shards: [Shard], on executor: any Executor,
    then: @escaping @Sendable (AppendError?) -> Void)
  func read(
    _ shard: Shard, from: Offset, bytesMax: Int, on executor: any Executor,
    reply: @escaping @Sendable (ReadOutcome) -> Void)
  func seek(
    _ key: KeyDigest, in shard: Shard, from: Offset, on executor: any Executor,
    reply: @escaping @Sendable (KeyRun) -> Void)
  func find(
    _ time: Timestamp, in shard: Shard, on executor: any Executor,
    reply: @escaping @Sendable (Result<Offset, LogError>) -> Void)
  func follow(
    _ shard: Shard, from: Offset?, on executor: any Executor,
    deliver: @escaping @Sendable (Engine.FollowEvent) -> Void,
    reply: @escaping @Sendable (Engine.FollowOutcome) -> Void)
}

extension Engine: RecordSource {}
