// Admits the requests of producers to a multi-shard stream in order of their sequence numbers.
//
// Each producer is hashed to a coordinator shard, on whose executor its sequencer runs. The state is not stored,
// because it can be rebuilt from the shards at any time.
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
