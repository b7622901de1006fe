// Admits the requests of producers to a multi-shard stream in order of their sequence numbers.
//
// Each producer is hashed to a coordinator shard, on whose executor its sequencer runs. The state is not stored,
// because it can be rebuilt from the shards at any time.
import NIOCore
import Storage
import Wire

final class ProducerSequencer {
  /// A producer's latest batches in each shard of the stream.
  typealias Traces = Result<[(shard: Int, trace: ProducerTrace)], AppendError>
  typealias Ask = @Sendable (_ producer: String, @escaping @Sendable (Traces) -> Void) -> Void
  typealias Reply = (Result<[UInt64?], AppendError>) -> Void

  private enum Line {
    /// The requests that wait until the shards have reported their batches.
    case asking([(AppendError?) -> Void])
    case known(SequenceQueue)
  }

  /// At this limit the cache is cleared, and producers are loaded from the shards again.
  private static let linesMax = 10_000
  private static let askingQueueMax = 100

  private let services: OwnerServices
  private let executor: any Executor
  private var lines: [String: Line] = [:]
  private var early = EarlyRequests()
  private var isClosed = false
  private let stream: String
  /// The placement version under which the sequencer was created.
  let placement: UInt64

  init(_ services: OwnerServices, stream: String, on executor: any Executor, placement: UInt64) {
    self.stream = stream
    self.services = services
    self.executor = executor
    self.placement = placement
  }

  /// Closes the sequencer. Waiting requests fail with `.fenced`, and are retried with its successor.
  func close() {
    isClosed = true
    for request in early.removeAll() { request.retry(true) }
  }

  /// Admits a request once its predecessors have been admitted, or replies with an error.
  /// - Parameters:
  ///   - waitsUntil: The monotonic end of the request's wait, or nil if it has not waited yet.
  ///   - isInformed: Whether the shards have already been queried again for the missing requests.
  ///   - ask: Queries the stream's shards, and replies on this sequencer's executor.
  func enter(
    _ stamp: ProducerStamp, for shards: [Int], until deadline: Duration?,
    waitsUntil: Duration? = nil, isInformed: Bool = false, ask: @escaping Ask,
    reply: @escaping Reply
  ) {
    if isClosed { return reply(.failure(.fenced)) }
    guard case .known(var line) = lines[stamp.id] else {
      return whenKnown(stamp.id, ask) { [self] failure in
        if let failure { return reply(.failure(failure)) }
        enter(stamp, for: shards, until: deadline, ask: ask, reply: reply)
      }
    }
    if !isInformed, services.cluster != nil, line.skips(stamp) {
      // The missing requests may have been admitted while another node was the coordinator.
      return renew(stamp, ask) { [self] in
        enter(stamp, for: shards, until: deadline, isInformed: true, ask: ask, reply: reply)
      }
    }
    let now = services.time.monotonic
    if let early = line.early(stamp) {
      let end =
        waitsUntil
        ?? min(now + EarlyRequests.pause(early, of: stamp), deadline ?? .seconds(.max / 2))
      let request = EarlyRequests.Request(stamp: stamp, early: early) { [self] isLast in
        enter(
          stamp, for: shards, until: deadline, waitsUntil: isLast ? now : end, ask: ask,
          reply: reply)
      }
      if now < end {
        guard let id = self.early.hold(request) else { return reply(.failure(.busy)) }
        let sequencer = Confined(self, to: executor)
        executor.schedule(after: end - now) { sequencer.value.stopWaiting(id) }
        guard waitsUntil == nil else { return }
        services.sharedSequences.watch(
          WaitingRequest(
            stamp: stamp, stream: stream, executor: executor,
            status: { sequencer.value.early.status(of: stamp) },
            skip: { for stamp in $0 { sequencer.value.refuse(stamp, by: nil) } }))
        return
      }
    }
    lines[stamp.id] = nil
    let entered: Result<[UInt64?], AppendError>
    do throws(AppendError) {
      entered = .success(try line.enter(stamp, for: shards, now: services.time.now))
    } catch {
      entered = .failure(error)
    }
    lines[stamp.id] = .known(line)
    if case .failure(.sequenceGap) = entered, !isInformed {
      // A previous sequencer may have admitted the missing request, which may have reached its shards by now.
      return renew(stamp, ask) { [self] in
        enter(
          stamp, for: shards, until: deadline, waitsUntil: now, isInformed: true, ask: ask,
          reply: reply)
      }
    }
    reply(entered)
    if case .success = entered { advance(stamp.id) }
  }

  /// Queries the shards for batches that arrived since the last query.
  private func renew(_ stamp: ProducerStamp, _ ask: Ask, then: @escaping () -> Void) {
    let held = Confined((sequencer: self, then: then), to: executor)
    ask(stamp.id) { traces in
      let (sequencer, then) = held.value
      if case .success(let found) = traces, case .known(var line) = sequencer.lines[stamp.id] {
        line.add(found)
        if line.skips(stamp) { line.skipsWidely = true }
        sequencer.lines[stamp.id] = .known(line)
      }
      then()
    }
  }

  private func advance(_ producer: String) {
    guard !early.isEmpty else { return }
    for request in early.remove(of: producer) { request.retry(false) }
  }

  private func stopWaiting(_ id: UInt64) {
    for (request, isLast) in early.expire(id) { request.retry(isLast) }
  }

  private func whenKnown(
    _ producer: String, _ ask: Ask, _ then: @escaping (AppendError?) -> Void
  ) {
    if case .asking(var queue) = lines[producer] {
      guard queue.count < Self.askingQueueMax else { return then(.busy) }
      queue.append(then)
      lines[producer] = .asking(queue)
      return
    }
    if lines.count >= Self.linesMax {
      lines = lines.filter { if case .asking = $0.value { true } else { false } }
    }
    lines[producer] = .asking([then])
    let sequencer = Confined(self, to: executor)
    ask(producer) { traces in sequencer.value.learn(producer, traces) }
  }

  private func learn(_ producer: String, _ traces: Traces) {
    guard case .asking(let queue) = lines[producer] else { return }
    switch traces {
    case .success(let traces):
      lines[producer] = .known(SequenceQueue(traces, now: services.time.now))
      for then in queue { then(nil) }
    case .failure(let error):
      // The next request queries the shards again.
      lines[producer] = nil
      for then in queue { then(error) }
    }
  }

  /// Records a permanent rejection, so that later requests stop waiting for that request.
  func refuse(_ stamp: ProducerStamp, by shards: [Int]?) {
    guard case .known(var line) = lines[stamp.id] else { return }
    line.refuse(stamp, by: shards)
    lines[stamp.id] = .known(line)
    advance(stamp.id)
  }
}

// MARK: - Sequence line

/// A producer's latest batches in one shard.
struct ProducerTrace: Sendable, Equatable {
  struct Batch: Sendable, Equatable {
    var sequence: UInt64
    var start: Offset
    /// All shards of the request, or empty if it had only one.
    var shards: [Int] = []
  }
  var epoch: UInt64
  var batches: [Batch]
}

/// The annex that lists all shards of a multi-shard request. After a restart it shows which parts of the request are
/// missing, so that later requests wait for them.
public enum SpreadNote {
  private static let mark: UInt8 = 0x73

  /// Encodes a bitmap with one bit per shard index.
  public static func encoded(_ shards: [Int]) -> ByteBuffer {
    var bits = [UInt8](repeating: 0, count: (shards.max() ?? 0) / 8 + 1)
    for shard in shards { bits[shard / 8] |= 1 << UInt8(shard % 8) }
    return ByteBuffer(bytes: [mark] + bits)
  }

  /// Returns the shards in the annex of the chunk's first frame, or nil if it has no such annex.
  static func shards(in chunk: FrameChunk) -> [Int]? {
    var annex: ByteBuffer?
    var isFirst = true
    chunk.forEachFrame { header, frame in
      if isFirst { annex = header.annex(in: frame).map { ByteBuffer(bytes: $0) } }
      isFirst = false
    }
    guard let bytes = annex?.readableBytesView, bytes.first == mark else { return nil }
    return bytes.dropFirst().enumerated().flatMap { place, byte in
      (0..<8).filter { byte & (1 << UInt8($0)) != 0 }.map { 8 * place + $0 }
    }
  }
}

/// For each of its shards, a request is told which request preceded it there, and that shard holds it until the
/// predecessor has arrived. Requests can thus be in flight concurrently and still be stored in sequence order.
struct SequenceQueue {
  private struct Known {
    var sequence: UInt64
    /// The shards that receive the request's records.
    var shards: [Int]
  }

  private static let knownMax = 2 * Int(SequenceGaps.underWayMax)

  private var epoch: UInt64 = 0
  /// Sorted by sequence number.
  private var known: [Known] = []
  private var gaps = SequenceGaps()
  /// Requests that are missing from some or all of their shards after a restart. The producer is expected to retry
  /// them.
  private var torn: [(sequence: UInt64, missing: [Int])] = []
  /// Whether the shards confirmed a gap wider than the in-flight limit, which means that the producer skips numbers.
  var skipsWidely = false
  /// A request below this number may have been stored and then evicted from its shard's history.
  private var forgottenBelow: UInt64 = 0

  /// - Parameter traces: The producer's history in each shard.
  init(_ traces: [(shard: Int, trace: ProducerTrace)], now: Timestamp) {
    epoch = traces.map(\.trace.epoch).max() ?? 0
    forget(traces)
    var last: [Int: UInt64] = [:]
    var shards: [UInt64: (there: Set<Int>, meant: Set<Int>)] = [:]
    for (shard, trace) in traces where trace.epoch == epoch {
      last[shard] = trace.batches.last?.sequence
      for batch in trace.batches {
        shards[batch.sequence, default: ([], [])].there.insert(shard)
        shards[batch.sequence]!.meant.formUnion(batch.shards + [shard])
      }
    }
    known = shards.map { Known(sequence: $0.key, shards: $0.value.meant.sorted()) }
      .sorted { $0.sequence < $1.sequence }.suffix(Self.knownMax)
    var before: UInt64?
    for request in known {
      let sequence = request.sequence
      // A request to other shards did not have to wait for the numbers in between, so they may still be missing.
      if let before { awaitThose(between: before, and: sequence) }
      // A shard with a later batch has also stored its part of this request, and has since evicted it.
      let missing = (shards[sequence].map { $0.meant.subtracting($0.there) } ?? [])
        .filter { last[$0].map { $0 < sequence } ?? true }
      if !missing.isEmpty { torn.append((sequence, missing.sorted())) }
      before = sequence
    }
  }

  private mutating func forget(_ traces: [(shard: Int, trace: ProducerTrace)]) {
    for (_, trace) in traces
    where trace.epoch == epoch && trace.batches.count >= ProducerTable.batchesKept {
      forgottenBelow = max(forgottenBelow, trace.batches[0].sequence)
    }
  }

  /// Merges the shards' current histories.
  mutating func add(_ traces: [(shard: Int, trace: ProducerTrace)]) {
    forget(traces)
    let last = known.last?.sequence
    for (shard, trace) in traces where trace.epoch == epoch {
      for batch in trace.batches {
        if let place = torn.firstIndex(where: { $0.sequence == batch.sequence }) {
          torn[place].missing.removeAll { $0 == shard }
          if torn[place].missing.isEmpty { torn.remove(at: place) }
        }
        let shards = Set(batch.shards + [shard])
        if let place = known.firstIndex(where: { $0.sequence == batch.sequence }) {
          known[place].shards = shards.union(known[place].shards).sorted()
        } else {
          let place = known.firstIndex { $0.sequence > batch.sequence } ?? known.endIndex
          known.insert(Known(sequence: batch.sequence, shards: shards.sorted()), at: place)
        }
      }
    }
    known = known.suffix(Self.knownMax)
    // The numbers in between are still awaited, although a later request has been stored.
    guard var before = last else { return }
    for request in known where request.sequence > before {
      awaitThose(between: before, and: request.sequence)
      before = request.sequence
    }
  }

  /// Marks the numbers in a narrow gap as awaited. A gap wider than the in-flight limit is intentional.
  private mutating func awaitThose(between before: UInt64, and next: UInt64) {
    guard next - before <= SequenceGaps.underWayMax else { return }
    torn += ((before + 1)..<next).filter { $0 >= forgottenBelow && !gaps.isRefused($0) }
      .map { ($0, []) }
  }

  func early(_ stamp: ProducerStamp) -> Early? {
    guard !known.isEmpty, stamp.epoch == epoch else {
      return stamp.epoch < epoch || stamp.sequence == 0 ? nil : .first
    }
    return missing(before: stamp).map { .behind($0) }
  }

  /// Whether the gap before the request exceeds the in-flight limit. The numbers were either skipped or stored without
  /// this sequencer's knowledge.
  func skips(_ stamp: ProducerStamp) -> Bool {
    guard !skipsWidely, stamp.epoch == epoch, let last = known.last?.sequence else { return false }
    return stamp.sequence > last && missing(before: stamp) == nil
      && gaps.missing(before: stamp.sequence, after: last) != nil
  }

  /// Whether some shards lack the request although later ones are known. Its retry must then be stored, not just
  /// deduplicated.
  private func isTorn(_ stamp: ProducerStamp) -> Bool {
    torn.contains { $0.sequence == stamp.sequence }
  }

  /// Returns the sequence number that the request must wait for, or nil if there is none or the request is a duplicate.
  private func missing(before stamp: ProducerStamp) -> UInt64? {
    guard let last = known.last?.sequence, stamp.sequence > last || isTorn(stamp) else {
      return nil
    }
    let torn = torn.lazy.map(\.sequence)
      .filter { $0 < stamp.sequence && stamp.sequence - $0 < SequenceGaps.underWayMax }.min()
    return torn ?? gaps.awaited(before: stamp.sequence, after: last)
  }

  /// Admits a request whose wait has ended.
  /// - Returns: For each of `shards`, the sequence number of the preceding request with records there.
  mutating func enter(
    _ stamp: ProducerStamp, for shards: [Int], now: Timestamp
  ) throws(AppendError) -> [UInt64?] {
    if stamp.epoch < epoch { throw .staleProducer(current: epoch) }
    if stamp.epoch > epoch {
      (epoch, known, gaps, torn) = (stamp.epoch, [], SequenceGaps(), [])
    }
    if let last = known.last?.sequence, stamp.sequence > last || isTorn(stamp) {
      let missing = missing(before: stamp)
      if let missing, !gaps.giveUp(now: now) { throw .sequenceGap(expected: missing) }
      torn.removeAll { $0.sequence == stamp.sequence }
      if missing != nil { forgetTorn() }
      // This also applies to a partially stored request, which others may have waited for.
      gaps.took(stamp.sequence)
    }
    let before = shards.map { shard in
      known.last { $0.sequence < stamp.sequence && $0.shards.contains(shard) }?.sequence
    }
    if let place = known.firstIndex(where: { $0.sequence == stamp.sequence }) {
      // The shards may have reported only a part of the request.
      known[place].shards = Set(known[place].shards).union(shards).sorted()
    } else {
      let place = known.firstIndex { $0.sequence > stamp.sequence } ?? known.endIndex
      known.insert(Known(sequence: stamp.sequence, shards: shards), at: place)
      if known.count > Self.knownMax { known.removeFirst() }
    }
    return before
  }

  /// Stops waiting for the missing parts, because the producer does not retry them.
  private mutating func forgetTorn() {
    for (sequence, missing) in torn {
      guard let place = known.firstIndex(where: { $0.sequence == sequence }) else { continue }
      known[place].shards.removeAll { missing.contains($0) }
    }
    torn = []
  }

  /// Records a permanent rejection by `shards`, or before the request's shards were known (nil).
  mutating func refuse(_ stamp: ProducerStamp, by shards: [Int]?) {
    guard stamp.epoch == epoch else { return }
    guard let shards else {
      torn.removeAll { $0.sequence == stamp.sequence }
      if let last = known.last?.sequence, stamp.sequence > last { gaps.refuse(stamp.sequence) }
      return
    }
    guard let place = known.firstIndex(where: { $0.sequence == stamp.sequence }) else { return }
    known[place].shards.removeAll { shards.contains($0) }
  }
}

// MARK: - Gaps

/// The reason that a request must wait.
enum Early: Equatable {
  /// No request of this epoch is known, so one with a lower number may be in flight.
  case first
  /// The request with this number has not arrived.
  case behind(UInt64)
}

/// Tracks the sequence numbers that are missing after the last accepted one. Concurrent requests arrive in any order,
/// so a missing number is awaited unless the producer evidently does not intend to send it.
struct SequenceGaps {
  /// The maximum number of in-flight requests per producer.
  static let underWayMax: UInt64 = 5
  /// If a number is missing for this long, the producer is assumed to skip numbers. A call between nodes lasts at most
  /// 15 seconds.
  static let maxWait = Duration.seconds(20)
  private static let refusedMax = 16

  /// Numbers after the last accepted one that were permanently rejected, and are therefore not awaited.
  private var refused: [UInt64] = []
  private var missingSince: Timestamp?
  private var skipsOnPurpose = false

  /// Returns the first missing number between `last` and `sequence`.
  func missing(before sequence: UInt64, after last: UInt64) -> UInt64? {
    var next = last + 1
    while next < sequence, refused.contains(next) { next += 1 }
    return next < sequence ? next : nil
  }

  /// Like `missing`, but only if that number could still be in flight.
  func awaited(before sequence: UInt64, after last: UInt64) -> UInt64? {
    guard !skipsOnPurpose, let missing = missing(before: sequence, after: last),
      sequence - missing < Self.underWayMax
    else { return nil }
    return missing
  }

  /// Call this before rejecting a request for a gap. Returns true if the gap is so old that the request should be
  /// accepted.
  mutating func giveUp(now: Timestamp) -> Bool {
    let since = min(missingSince ?? now, now)
    missingSince = since
    skipsOnPurpose = now.milliseconds - since.milliseconds >= Self.maxWait.milliseconds
    return skipsOnPurpose
  }

  mutating func refuse(_ sequence: UInt64) {
    guard refused.count < Self.refusedMax, !refused.contains(sequence) else { return }
    refused.append(sequence)
  }

  func isRefused(_ sequence: UInt64) -> Bool { refused.contains(sequence) }

  mutating func took(_ sequence: UInt64) {
    missingSince = nil
    if !refused.isEmpty { refused.removeAll { $0 <= sequence } }
  }
}

/// Holds requests until their predecessors arrive or their wait ends.
struct EarlyRequests {
  struct Request {
    var stamp: ProducerStamp
    var early: Early
    /// Retries the request. `isLast` means that it must not wait again.
    var retry: (_ isLast: Bool) -> Void
  }

  /// The wait of a producer's first request, which exceeds the usual reordering of concurrent requests. Sequences start
  /// at 0 or 1, so a slightly higher number probably has predecessors and gets `lateFirstPause`.
  private static let firstPause = Duration.milliseconds(250)
  private static let lateFirstPause = Duration.seconds(2)
  private static let gapPause = Duration.seconds(1)
  private static let requestsMax = 1_000
  /// The limit per producer, which allows for its in-flight requests and some abandoned ones.
  private static let ofOneMax = 2 * Int(SequenceGaps.underWayMax)

  private var requests: [(id: UInt64, request: Request)] = []
  private var lastID: UInt64 = 0
  var isEmpty: Bool { requests.isEmpty }

  static func pause(_ early: Early, of stamp: ProducerStamp) -> Duration {
    guard early == .first else { return gapPause }
    return (2..<SequenceGaps.underWayMax).contains(stamp.sequence) ? lateFirstPause : firstPause
  }

  func status(of stamp: ProducerStamp) -> WaitingRequest.Status {
    guard let held = requests.first(where: { $0.request.stamp == stamp }) else { return .finished }
    return held.request.early == .first ? .waitingForFirst : .waitingForMissing
  }

  /// Returns the ID for `expire`, or nil if too many requests are waiting.
  mutating func hold(_ request: Request) -> UInt64? {
    guard requests.count < Self.requestsMax,
      requests.count(where: { $0.request.stamp.id == request.stamp.id }) < Self.ofOneMax
    else { return nil }
    lastID += 1
    requests.append((lastID, request))
    return lastID
  }

  /// Removes and returns the producer's requests in sequence order.
  mutating func remove(of producer: String) -> [Request] {
    let found = requests.filter { $0.request.stamp.id == producer }.map(\.request)
    if !found.isEmpty { requests.removeAll { $0.request.stamp.id == producer } }
    return found.sorted {
      ($0.stamp.epoch, $0.stamp.sequence) < ($1.stamp.epoch, $1.stamp.sequence)
    }
  }

  /// Ends the wait of one request. Returns all requests of its producer in order, each with whether this is its last
  /// attempt.
  mutating func expire(_ id: UInt64) -> [(request: Request, isLast: Bool)] {
    guard let expired = requests.first(where: { $0.id == id })?.request else { return [] }
    // Among first requests, the lowest number proceeds, regardless of the order of arrival.
    return remove(of: expired.stamp.id).enumerated().map { place, request in
      (request, request.stamp == expired.stamp || (place == 0 && request.early == .first))
    }
  }

  mutating func removeAll() -> [Request] {
    defer { requests = [] }
    return requests.map(\.request)
  }
}
