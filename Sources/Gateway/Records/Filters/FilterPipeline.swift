// Overlaps storage reads, SQL evaluation and encoding for a `HistoryReader` that has a SQL filter.
import DequeModule
import GatewayCore
import Wire

/// Reads and evaluates a few batches ahead of the consumer. A batch is kept until the consumer has passed it, so a page
/// that alternates between shards evaluates each record once.
///
/// Invariants: the batches of a slot are consecutive, and only the last one can be unread.
final class FilterPipeline {
  enum Output {
    case selected(FrameChunk, Selection)
    /// The read returned no frames.
    case other(ReadOutcome)
    case failed(Problem)
  }

  private final class Batch {
    let slot: Int
    let start: Offset
    /// The offset after the batch's records, once they have been read.
    var end: Offset?
    /// Nil during a read or an evaluation.
    var output: Output?
    /// Whether the consumer has received `output`.
    var isDelivered = false
    var bytes = 0
    /// The shard's value when the records were read.
    var erasureGeneration: UInt64?

    init(slot: Int, start: Offset) {
      self.slot = slot
      self.start = start
    }
  }

  /// Reads start small and double, so that a short page does little work.
  private static let readBytesMin = 64 << 10
  private static let readAheadBatchesMax = 3
  /// Above this size, partly consumed batches of other shards are dropped and later read again.
  private static let heldBytesMax = 16 << 20

  weak var reader: HistoryReader?
  /// The fields of the batches that the consumer has received.
  private(set) var observations = FieldObservations()
  /// The stored size of all records that have been evaluated.
  private(set) var scannedBytes = 0
  private let filter: SQLFilter
  private let meter: MeteredExchange?
  private let shards: [Shard]
  private let hub: TailHub
  /// The batches in offset order, by slot.
  private var batches: [Deque<Batch>]
  private var nextReadBytes = readBytesMin
  private var deliveries = 0
  private var chargedBytes = 0

  /// - Parameter meter: Is charged for the scanned bytes.
  init(_ filter: SQLFilter, _ shards: [Shard], meter: MeteredExchange?, on hub: TailHub) {
    self.filter = filter
    self.shards = shards
    self.meter = meter
    self.hub = hub
    batches = Array(repeating: [], count: shards.count)
  }

  /// Returns the records at the scan's offset in `slot`, or nil if they are not ready. The pipeline then pumps the
  /// reader when they are.
  func next(_ slot: Int, of scan: HistoryScan, bytesMax: Int) -> Output? {
    let offset = scan.offsets[slot]
    dropConsumed(slot, before: offset)
    if let known = batches[slot].first?.erasureGeneration, known != shards[slot].erasureGeneration {
      batches[slot] = []
    }
    if batches[slot].isEmpty {
      makeRoom()
      read(slot, from: offset, stop: scan.stops[slot], bytesMax: bytesMax)
    }
    let batch = batches[slot][0]
    guard let output = batch.output else { return nil }
    guard case .selected(let chunk, let selection) = output, let end = batch.end else {
      batches[slot] = []
      return output
    }
    guard offset < selection.end else {
      // The evaluation stopped early at a limit on its output or time.
      evaluate(batch, chunk.part(from: offset, bytesMax: .max), offset..<end)
      return nil
    }
    if !batch.isDelivered {
      batch.isDelivered = true
      deliveries += 1
      charge()
      observations.merge(selection.result.fields)
    }
    return output
  }

  /// Frees the batches of `slot` that the scan has passed.
  func dropConsumed(_ slot: Int, before offset: Offset) {
    while let first = batches[slot].first, first.end.map({ $0 <= offset }) ?? (first.start < offset)
    {
      batches[slot].removeFirst()
    }
  }

  /// Starts to read the batches that the consumer will need next, beginning with the shards that have the fewest.
  func readAhead(of scan: HistoryScan, bytesMax: Int) {
    guard deliveries > 0 else { return }
    var waiting = batches.reduce(0) { $0 + $1.count { !$0.isDelivered } }
    for depth in 0...Self.readAheadBatchesMax {
      for slot in scan.slotsInTurn where batches[slot].count == depth {
        guard waiting < Self.readAheadBatchesMax else { return }
        guard let start = depth == 0 ? scan.offsets[slot] : batches[slot].last?.end,
          start < scan.stops[slot]
        else { continue }
        waiting += 1
        read(slot, from: start, stop: scan.stops[slot], bytesMax: bytesMax)
      }
    }
  }

  /// Discards all batches, including those in flight.
  func end() {
    reader = nil
    charge()
    for slot in batches.indices { batches[slot] = [] }
  }

  /// Runs on delivery rather than after the evaluation, so that throttling delays the next batch and not this one.
  private func charge() {
    guard scannedBytes > chargedBytes else { return }
    meter?.countScanned(scannedBytes - chargedBytes)
    chargedBytes = scannedBytes
  }

  private func makeRoom() {
    var held = batches.reduce(0) { $0 + $1.reduce(0) { $0 + $1.bytes } }
    for slot in batches.indices where held > Self.heldBytesMax {
      guard batches[slot].first?.isDelivered == true else { continue }
      held -= batches[slot].reduce(0) { $0 + $1.bytes }
      batches[slot] = []
    }
  }

  private func isWanted(_ batch: Batch) -> Bool { batches[batch.slot].contains { $0 === batch } }

  private func read(_ slot: Int, from start: Offset, stop: Offset, bytesMax: Int) {
    let batch = Batch(slot: slot, start: start)
    batches[slot].append(batch)
    // Every shard may hold a batch, so each gets less when there are many.
    let share = max(Self.readBytesMin, 4 * bytesMax / shards.count)
    let bytes = min(bytesMax, share, nextReadBytes)
    nextReadBytes = max(nextReadBytes, 2 * bytes)
    let reading = Confined((self, batch), to: hub.executor)
    hub.source.read(shards[slot], from: start, bytesMax: bytes, on: hub.executor) { outcome in
      let (pipeline, batch) = reading.value
      pipeline.received(outcome, for: batch, stop: stop)
    }
  }

  private func received(_ outcome: ReadOutcome, for batch: Batch, stop: Offset) {
    guard isWanted(batch) else { return }
    if case .frames(var chunk) = outcome {
      let end = min(chunk.end, stop)
      precondition(batch.start < end, "a read at \(batch.start) returned no records")
      batch.end = end
      batch.erasureGeneration = shards[batch.slot].stamp(&chunk)
      batch.bytes = chunk.byteCount
      evaluate(batch, chunk, batch.start..<end)
    } else {
      batch.output = .other(outcome)
    }
    reader?.pump()
  }

  private func evaluate(_ batch: Batch, _ chunk: FrameChunk, _ range: Range<Offset>) {
    batch.output = nil
    batch.isDelivered = false
    filter.evaluate(chunk, range, shard: shards[batch.slot].index, on: hub.executor) {
      [self] result in
      guard isWanted(batch) else { return }
      switch result {
      case .success(let selection):
        batch.output = .selected(chunk, selection)
        batch.bytes = chunk.byteCount + selection.projectedBytes
        scannedBytes += selection.scannedBytes
      case .failure(let error): batch.output = .failed(Problem(error, in: filter.spec))
      }
      reader?.pump()
    }
  }
}
