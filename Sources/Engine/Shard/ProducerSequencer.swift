// Where producers' requests to a stream of several shards get their order: one place for all at home at a shard.
//
// Lives on the home shard's executor. What it knows can be asked of the shards at any time, so nothing of it is stored.
import NIOCore
import Storage
import Wire

final class ProducerSequencer {
  /// What the stream's shards remember of a producer.
  typealias Traces = Result<[(shard: Int, trace: ProducerTrace)], AppendError>
  typealias Ask = @Sendable (_ producer: String, @escaping @Sendable (Traces) -> Void) -> Void
  typealias Reply = (Result<[UInt64?], AppendError>) -> Void

  private enum Line {
    /// What waits until the shards have said what they remember.
    case asking([(AppendError?) -> Void])
    case known(SequenceQueue)
  }

  /// Producers kept; all are asked for anew when there are more.
  private static let linesMax = 10_000
  private static let askingQueueMax = 100

  private let services: OwnerServices
  private let executor: any Executor
  private var lines: [String: Line] = [:]
  private var early = EarlyRequests()
  private var isClosed = false
  private let stream: String
  /// Which of the cluster's placements it was made in.
  let placement: UInt64

  init(_ services: OwnerServices, stream: String, on executor: any Executor, placement: UInt64) {
    self.stream = stream
    self.services = services
    self.executor = executor
    self.placement = placement
  }

  /// Another one is asked from now on; who waits here goes there.
  func close() {
    isClosed = true
    for request in early.removeAll() { request.retry(true) }
  }

  /// Lets a request in when its turn has come, or says why not.
  /// - Parameters:
  ///   - waitsUntil: monotonic; nil: it has not waited yet.
  ///   - isInformed: the shards were asked once more about what is missing before it.
  ///   - ask: asks the stream's shards; replies on this one's executor.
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
      // Or the requests between came while another node was this producer's home.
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
      // One before this one may have let in what is missing, and it has come to its shards since.
      return renew(stamp, ask) { [self] in
        enter(
          stamp, for: shards, until: deadline, waitsUntil: now, isInformed: true, ask: ask,
          reply: reply)
      }
    }
    reply(entered)
    if case .success = entered { advance(stamp.id) }
  }

  /// Asks the shards what has come to them since they were asked.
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
      // The next request asks again.
      lines[producer] = nil
      for then in queue { then(error) }
    }
  }

  /// A request was refused for good; those behind it wait for it no longer.
  func refuse(_ stamp: ProducerStamp, by shards: [Int]?) {
    guard case .known(var line) = lines[stamp.id] else { return }
    line.refuse(stamp, by: shards)
    lines[stamp.id] = .known(line)
    advance(stamp.id)
  }
}

// MARK: - Sequence line
//
// What a stream of several shards knows of one producer's requests, whichever shards take their records. No clocks.

/// What a shard remembers of a producer: its last batches there.
struct ProducerTrace: Sendable, Equatable {
  struct Batch: Sendable, Equatable {
    var sequence: UInt64
    var start: Offset
    /// Of the whole request, if there are several.
    var shards: [Int] = []
  }
  var epoch: UInt64
  var batches: [Batch]
}

/// A frame of a producer's request that goes to several shards names them all in its annex. So after a restart it is
/// known which of its parts are missing, and nothing gets into their places.
public enum SpreadNote {
  private static let mark: UInt8 = 0x73

  /// A bit for each shard of the stream.
  public static func encoded(_ shards: [Int]) -> ByteBuffer {
    var bits = [UInt8](repeating: 0, count: (shards.max() ?? 0) / 8 + 1)
    for shard in shards { bits[shard / 8] |= 1 << UInt8(shard % 8) }
    return ByteBuffer(bytes: [mark] + bits)
  }

  /// nil of a frame that has none.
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

/// Each request hears, for each of its shards, which one went there before it. A shard that has not seen that one lets
/// the request wait: so requests are under way together and stand in the order of their numbers all the same.
struct SequenceQueue {
  private struct Known {
    var sequence: UInt64
    /// Where its records go.
    var shards: [Int]
  }

  private static let knownMax = 2 * Int(SequenceGaps.underWayMax)

  private var epoch: UInt64 = 0
  /// In the order of their numbers.
  private var known: [Known] = []
  private var gaps = SequenceGaps()
  /// After a restart: requests of which some shards lack their part, or all of them. They come again.
  private var torn: [(sequence: UInt64, missing: [Int])] = []
  /// The shards were asked, and more is missing than can be under way: its numbers have wide gaps.
  var skipsWidely = false
  /// Shards remember a producer's last batches: one below this may have been stored and forgotten.
  private var forgottenBelow: UInt64 = 0

  /// - Parameter traces: by their shards.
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
      // Whoever went to other shards need not have waited for those between.
      if let before { awaitThose(between: before, and: sequence) }
      // A shard that has a later one has had its part of this one, too, and forgotten it.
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

  /// Takes in what shards have by now.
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
    // Those between are still awaited, though a later one is there by now.
    guard var before = last else { return }
    for request in known where request.sequence > before {
      awaitThose(between: before, and: request.sequence)
      before = request.sequence
    }
  }

  /// A wider gap was meant.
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

  /// Whether too much is missing before it to be under way: skipped on purpose, or stored and not known here.
  func skips(_ stamp: ProducerStamp) -> Bool {
    guard !skipsWidely, stamp.epoch == epoch, let last = known.last?.sequence else { return false }
    return stamp.sequence > last && missing(before: stamp) == nil
      && gaps.missing(before: stamp.sequence, after: last) != nil
  }

  /// Some shards lack it, though later ones are there: it comes again to be stored, not just to hear that it was.
  private func isTorn(_ stamp: ProducerStamp) -> Bool {
    torn.contains { $0.sequence == stamp.sequence }
  }

  /// The request that this one has to wait for; nil, too, if this one is there and only wants to hear so.
  private func missing(before stamp: ProducerStamp) -> UInt64? {
    guard let last = known.last?.sequence, stamp.sequence > last || isTorn(stamp) else {
      return nil
    }
    let torn = torn.lazy.map(\.sequence)
      .filter { $0 < stamp.sequence && stamp.sequence - $0 < SequenceGaps.underWayMax }.min()
    return torn ?? gaps.awaited(before: stamp.sequence, after: last)
  }

  /// Takes a request in that may wait no longer.
  /// - Returns: for each of `shards` the number of the last request before it that has records there.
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
      // Of one that some shards lacked, too: others may have waited for it.
      gaps.took(stamp.sequence)
    }
    let before = shards.map { shard in
      known.last { $0.sequence < stamp.sequence && $0.shards.contains(shard) }?.sequence
    }
    if let place = known.firstIndex(where: { $0.sequence == stamp.sequence }) {
      // What the shards told of it may have been only a part.
      known[place].shards = Set(known[place].shards).union(shards).sorted()
    } else {
      let place = known.firstIndex { $0.sequence > stamp.sequence } ?? known.endIndex
      known.insert(Known(sequence: stamp.sequence, shards: shards), at: place)
      if known.count > Self.knownMax { known.removeFirst() }
    }
    return before
  }

  /// Nobody sends the missing parts.
  private mutating func forgetTorn() {
    for (sequence, missing) in torn {
      guard let place = known.firstIndex(where: { $0.sequence == sequence }) else { continue }
      known[place].shards.removeAll { missing.contains($0) }
    }
    torn = []
  }

  /// The request was refused for good: by these shards, or before it was known to which it goes (nil).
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
//
// Requests of a producer that come before others that belong before them.

/// What a request has to wait for.
enum Early: Equatable {
  /// Nothing is known of its epoch, so one with a lower number may be on its way.
  case first
  /// The request with this number has not come.
  case behind(UInt64)
}

/// The numbers that are missing behind the last one taken. Requests that are under way together arrive in any order,
/// and what is taken after its successor would stand in the wrong place; so a number that is missing is waited for,
/// unless nobody means to send it.
struct SequenceGaps {
  /// So many requests of a producer may be under way at once.
  static let underWayMax: UInt64 = 5
  /// A producer that never sends what is missing skips numbers on purpose; that is believed after this time.
  /// Calls last 15 seconds at most.
  static let maxWait = Duration.seconds(20)
  private static let refusedMax = 16

  /// Behind the last one taken, and refused for good: nobody needs to wait for them.
  private var refused: [UInt64] = []
  private var missingSince: Timestamp?
  private var skipsOnPurpose = false

  /// The first number missing between `last` and `sequence`.
  func missing(before sequence: UInt64, after last: UInt64) -> UInt64? {
    var next = last + 1
    while next < sequence, refused.contains(next) { next += 1 }
    return next < sequence ? next : nil
  }

  /// The same where numbers may be skipped: only what may still be under way.
  func awaited(before sequence: UInt64, after last: UInt64) -> UInt64? {
    guard !skipsOnPurpose, let missing = missing(before: sequence, after: last),
      sequence - missing < Self.underWayMax
    else { return nil }
    return missing
  }

  /// A request is about to be refused because of what is missing.
  /// - Returns: true if it has been missing for so long that the request is to be taken.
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

/// Requests that wait for others of their producer, until those are there or a moment is over.
struct EarlyRequests {
  struct Request {
    var stamp: ProducerStamp
    var early: Early
    /// Tries again; `isLast` if it must not wait any more.
    var retry: (_ isLast: Bool) -> Void
  }

  /// Longer than requests sent together lie apart, shorter than anybody minds once. Numbers begin with 0 or 1, so one a
  /// little above that has others before it, most probably.
  private static let firstPause = Duration.milliseconds(250)
  private static let lateFirstPause = Duration.seconds(2)
  private static let gapPause = Duration.seconds(1)
  private static let requestsMax = 1_000
  /// What a producer may have under way, and some that it has given up.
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

  /// nil: there is no room for it.
  mutating func hold(_ request: Request) -> UInt64? {
    guard requests.count < Self.requestsMax,
      requests.count(where: { $0.request.stamp.id == request.stamp.id }) < Self.ofOneMax
    else { return nil }
    lastID += 1
    requests.append((lastID, request))
    return lastID
  }

  /// Takes out what waits for `producer`, in the order of its numbers.
  mutating func remove(of producer: String) -> [Request] {
    let found = requests.filter { $0.request.stamp.id == producer }.map(\.request)
    if !found.isEmpty { requests.removeAll { $0.request.stamp.id == producer } }
    return found.sorted {
      ($0.stamp.epoch, $0.stamp.sequence) < ($1.stamp.epoch, $1.stamp.sequence)
    }
  }

  /// The time of one is over. Takes out all that are to try again now, in order, with whether it is their last time.
  mutating func expire(_ id: UInt64) -> [(request: Request, isLast: Bool)] {
    guard let expired = requests.first(where: { $0.id == id })?.request else { return [] }
    // Of those that came first the lowest goes first, whichever came first.
    return remove(of: expired.stamp.id).enumerated().map { place, request in
      (request, request.stamp == expired.stamp || (place == 0 && request.early == .first))
    }
  }

  mutating func removeAll() -> [Request] {
    defer { requests = [] }
    return requests.map(\.request)
  }
}
