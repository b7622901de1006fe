// Admits the requests of producers to a multi-shard stream in order of their sequence numbers.
//
// Each producer is hashed to a coordinator shard, on whose executor its sequencer runs. The state is not stored,
// because it can be rebuilt from the shards at any time.
import Wire

package final class ProducerSequencer {
  /// A producer's latest batches in each shard of the stream.
  typealias Histories = Result<[(shard: Int, history: ProducerHistory)], AppendError>
  typealias Query = @Sendable (_ producer: String, @escaping @Sendable (Histories) -> Void) -> Void
  typealias Reply = (Result<[UInt64?], AppendError>) -> Void

  private enum ProducerState {
    /// The requests that wait until the shards have reported their batches.
    case loading([(AppendError?) -> Void])
    case known(SequenceQueue)
  }

  /// At this limit the cache is cleared, and producers are loaded from the shards again.
  private static let producersMax = 10_000
  private static let loadingQueueMax = 100

  private let services: OwnerServices
  private let executor: any Executor
  private var producers: [String: ProducerState] = [:]
  private var early = OutOfOrderRequests()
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
  package func close() {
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
    waitsUntil: Duration? = nil, hasReloaded: Bool = false, query: @escaping Query,
    reply: @escaping Reply
  ) {
    if isClosed { return reply(.failure(.fenced)) }
    guard case .known(var sequences) = producers[stamp.id] else {
      return whenKnown(stamp.id, query) { [self] failure in
        if let failure { return reply(.failure(failure)) }
        enter(stamp, for: shards, until: deadline, query: query, reply: reply)
      }
    }
    if !hasReloaded, services.cluster != nil, sequences.skips(stamp) {
      // The missing requests may have been admitted while another node was the coordinator.
      return reload(stamp, query) { [self] in
        enter(stamp, for: shards, until: deadline, hasReloaded: true, query: query, reply: reply)
      }
    }
    let now = services.time.monotonic
    if let early = sequences.early(stamp) {
      let end =
        waitsUntil
        ?? min(now + OutOfOrderRequests.pause(early, of: stamp), deadline ?? .seconds(.max / 2))
      let request = OutOfOrderRequests.Request(stamp: stamp, early: early) { [self] isLast in
        enter(
          stamp, for: shards, until: deadline, waitsUntil: isLast ? now : end, query: query,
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
    producers[stamp.id] = nil
    let entered: Result<[UInt64?], AppendError>
    do throws(AppendError) {
      entered = .success(try sequences.enter(stamp, for: shards, now: services.time.now))
    } catch {
      entered = .failure(error)
    }
    producers[stamp.id] = .known(sequences)
    if case .failure(.sequenceGap) = entered, !hasReloaded {
      // A previous sequencer may have admitted the missing request, which may have reached its shards by now.
      return reload(stamp, query) { [self] in
        enter(
          stamp, for: shards, until: deadline, waitsUntil: now, hasReloaded: true, query: query,
          reply: reply)
      }
    }
    reply(entered)
    if case .success = entered { advance(stamp.id) }
  }

  /// Queries the shards for batches that arrived since the last query.
  private func reload(_ stamp: ProducerStamp, _ query: Query, then: @escaping () -> Void) {
    let held = Confined((sequencer: self, then: then), to: executor)
    query(stamp.id) { histories in
      let (sequencer, then) = held.value
      if case .success(let found) = histories,
        case .known(var sequences) = sequencer.producers[stamp.id]
      {
        sequences.add(found)
        if sequences.skips(stamp) { sequences.skipsWidely = true }
        sequencer.producers[stamp.id] = .known(sequences)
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
    _ producer: String, _ query: Query, _ then: @escaping (AppendError?) -> Void
  ) {
    if case .loading(var queue) = producers[producer] {
      guard queue.count < Self.loadingQueueMax else { return then(.busy) }
      queue.append(then)
      producers[producer] = .loading(queue)
      return
    }
    if producers.count >= Self.producersMax {
      producers = producers.filter { if case .loading = $0.value { true } else { false } }
    }
    producers[producer] = .loading([then])
    let sequencer = Confined(self, to: executor)
    query(producer) { histories in sequencer.value.learn(producer, histories) }
  }

  private func learn(_ producer: String, _ histories: Histories) {
    guard case .loading(let queue) = producers[producer] else { return }
    switch histories {
    case .success(let histories):
      producers[producer] = .known(SequenceQueue(histories, now: services.time.now))
      for then in queue { then(nil) }
    case .failure(let error):
      // The next request queries the shards again.
      producers[producer] = nil
      for then in queue { then(error) }
    }
  }

  /// Records a permanent rejection, so that later requests stop waiting for that request.
  func refuse(_ stamp: ProducerStamp, by shards: [Int]?) {
    guard case .known(var sequences) = producers[stamp.id] else { return }
    sequences.refuse(stamp, by: shards)
    producers[stamp.id] = .known(sequences)
    advance(stamp.id)
  }
}
