// Stores the records of one request, whichever protocol it arrived by.
import GatewayCore
import NIOCore
import Wire

/// The offsets of a committed append. The case for one shard avoids allocating an array.
enum AppendReceipt: Sendable {
  case shard(index: Int, Appended)
  case shards([(shard: Int, appended: Appended)])
}

/// Applies rate limits, storage quotas, the deadline and deduplication across shards. The request supplies only the
/// client's quotas and deadline: the caller authorizes it, parses its body and sends its response.
///
/// Create an appender, build a batch with `target(advancesRotation:)`, and pass the batch to `append`. Must be used
/// only on the request's event loop.
package struct Appender {
  /// Called once on the request's event loop. It receives the request, so that it need not capture anything.
  typealias Completion = @Sendable (Request, Result<AppendReceipt, Problem>) -> Void

  private let request: Request
  private let stream: Stream
  private let shard: Shard?

  /// Counts the request against the stream's rate limits, before any work is spent on its body.
  /// - Parameter shard: The shard for all records, or nil to partition them by key.
  /// - Throws: `rate_limited`, or `forbidden` for the stream of a view and for a captured table.
  package init(_ request: Request, to stream: Stream, shard: Shard?) throws(Problem) {
    if stream.view != nil { throw Problem(appendingToView: stream.name) }
    if stream.table != nil, let source = request.engine.capturer(of: stream) {
      throw Problem(
        .forbidden,
        "The table \"\(stream.name)\" is a copy that the source \"\(source.name)\" captures from a "
          + "database. Change the row in that database, or remove the table from the source first.")
    }
    try request.countAppend(to: stream)
    stream.markUsed()
    self.request = request
    self.stream = stream
    self.shard = shard
  }

  /// - Parameter advancesRotation: False if a record key or deduplication metadata will select the shard.
  package func target(advancesRotation: Bool) -> AppendTarget {
    let loop = request.loop
    if advancesRotation { loop.shardRotation &+= 1 }
    return AppendTarget(
      stream: stream, shard: shard, rotation: loop.shardRotation, limits: loop.limits,
      deadline: request.deadline)
  }

  /// Adds one JSON value without a key, headers or deduplication to the group of its shard.
  /// - Returns: False, without any effect, if quotas apply or the value is invalid or large. Use `append` then.
  func tryAppend(json body: ByteBuffer, then completion: @escaping Completion) -> Bool {
    let loop = request.loop
    // The group's deadline starts now, which would be too late for a request that has waited for something else.
    let hasWaited =
      request.timeout != nil
      && loop.gateway.clock.monotonic - request.arrivalTime > .milliseconds(1)
    guard request.quotas.isEmpty, stream.acceptsJSON, stream.table == nil, !hasWaited,
      stream.spec.columns?.rules == nil,
      let record = SingleRecord(json: body, key: nil, traceParent: nil, loop.limits)
    else { return false }
    loop.shardRotation &+= 1
    loop.appendGroups.add(
      record, to: shard ?? stream.shard(forRotation: loop.shardRotation), timeout: request.timeout,
      for: .general(request, completion))
    return true
  }

  /// Reserves storage quota for `batch` and appends it.
  /// - Throws: `quota_full`, in which case `completion` is not called.
  func append(_ batch: AppendBatch, then completion: @escaping Completion) throws(Problem) {
    send(batch, quotaProblem: try admit(CollectionOfOne(batch)), then: completion)
  }

  /// Checks that the stream can take `batches`, and reserves storage quota for them in `Request.quotaHold`.
  /// - Returns: The quota error, if the batches must still be sent to find out whether they are duplicates. A retry of
  ///   a stored request must succeed even when the quota is full.
  /// - Throws: `quota_full`
  func admit(_ batches: some Collection<AppendBatch>) throws(Problem) -> Problem? {
    for batch in batches { try stream.checkRows(batch.drafts) }
    // A stream that is full can still be closed.
    if batches.first?.drafts[0].draft.count == 0 { return nil }
    do throws(Problem) {
      try request.holdRoom(for: batches.reduce(0) { $0 + $1.byteCount }, in: stream)
      return nil
    } catch {
      guard batches.allSatisfy({ $0.drafts.allSatisfy { $0.draft.extras.digest != nil } }) else {
        throw error
      }
      return error
    }
  }

  /// Appends a batch that `admit` has accepted.
  func send(_ batch: AppendBatch, quotaProblem: Problem?, then completion: @escaping Completion) {
    var batch = batch
    let groups = request.loop.appendGroups
    for (shard, _) in batch.drafts { groups.send(shard) }
    let pending = PendingAppend(
      request: request, stream: stream,
      completion: batch.closesStream ? closingOtherShards(then: completion) : completion)
    if let quotaProblem {
      // Shards detect duplicates before they check the expected tail, so an impossible tail accepts a duplicate and
      // rejects everything else.
      pending.quotaProblem = quotaProblem
      let haveRecords = batch.drafts.allSatisfy { $0.shard.tail > .zero }
      batch.condition.expectedTail = haveRecords ? .zero : Offset(UInt64(Int64.max))
    }
    pending.claimKey(for: batch)
  }

  /// The other shards are closed only after the records are stored, so that a rejected request closes nothing.
  private func closingOtherShards(then completion: @escaping Completion) -> Completion {
    { [stream] request, result in
      guard case .success(let receipt) = result, stream.shards.count > 1 else {
        return completion(request, result)
      }
      Self.close(stream, for: request, hasAppended: true) { request, problem in
        completion(request, problem.map { .failure($0) } ?? .success(receipt))
      }
    }
  }

  /// Closes every shard of the stream. Calls `then` on the request's event loop, with a problem unless all are closed.
  package static func close(
    _ stream: Stream, for request: Request, hasAppended: Bool,
    then: @escaping @Sendable (Request, Problem?) -> Void
  ) {
    let confined = request.confined
    for shard in stream.shards { request.loop.appendGroups.send(shard) }
    request.engine.close(stream.shards, until: request.deadline, on: request.executor) { results in
      let errors = results.compactMap { if case .failure(let error) = $0 { error } else { nil } }
      guard let error = errors.first else { return then(confined.value, nil) }
      guard hasAppended || errors.count < results.count else {
        return then(confined.value, Problem(error))
      }
      let problem = Problem(
        .partlyApplied,
        (hasAppended ? "The records were appended, but " : "The stream is partly closed: ")
          + "\(errors.count) of \(results.count) shards could not be closed: \(error). Send POST "
          + "/v1/streams/\(stream.name):close to close them.", applied: .maybe)
      then(confined.value, problem)
    }
  }

  /// Reports that a producer's request was permanently rejected before it reached a shard, so that the producer's next
  /// request does not wait for it.
  func skip(_ producer: ProducerStamp) {
    request.engine.refused(producer, by: nil, of: stream, to: shard)
  }
}

/// Takes a batch through its asynchronous steps: `claimKey`, `order`, `send` and `finish`. The coordinators learn the
/// result before the client does, and so before a retry. The batch is an argument and not a property, so that the last
/// callback does not retain the frames. Confined to the request's event loop.
private final class PendingAppend {
  private let request: Request
  private let stream: Stream
  private let completion: Appender.Completion
  /// The quota error, if the batch is sent only to find out whether it is a duplicate.
  var quotaProblem: Problem?
  private var claim: KeyClaim?
  private var orderedProducer: ProducerStamp?

  init(request: Request, stream: Stream, completion: @escaping Appender.Completion) {
    self.request = request
    self.stream = stream
    self.completion = completion
  }

  private var confined: Confined<PendingAppend> { Confined(self, to: request.executor) }

  func claimKey(for batch: AppendBatch) {
    guard let (key, digest) = batch.keyToClaim else { return order(batch) }
    request.engine.claim(
      key, digest, in: stream, until: batch.condition.deadline, on: request.executor
    ) { [confined] result in
      let pending = confined.value
      switch result {
      case .failure(let error):
        let coordinator = pending.stream.home(ofKey: key)
        complete(
          pending.request, .failure(error), of: coordinator, quotaProblem: nil, pending.completion)
      case .success(let claim):
        pending.claim = claim
        pending.order(batch)
      }
    }
  }

  /// Finds out which earlier request of the producer each shard must store before this one.
  private func order(_ batch: AppendBatch) {
    guard let producer = batch.producerToOrder else { return send(batch, orders: nil) }
    request.engine.takeTurn(
      producer, for: batch.drafts.map(\.shard.index), of: stream, until: batch.condition.deadline,
      on: request.executor
    ) { [confined] result in
      let pending = confined.value
      switch result {
      case .failure(let error):
        if let claim = pending.claim { pending.request.engine.settle(claim, .nothing) }
        pending.completion(pending.request, .failure(Problem(error)))
      case .success(let orders):
        pending.orderedProducer = producer
        pending.send(batch, orders: orders)
      }
    }
  }

  private func send(_ batch: AppendBatch, orders: [ProducerOrder?]?) {
    let (engine, confined) = (request.engine, confined)
    var condition = batch.condition
    guard batch.drafts.count > 1 else {
      if let orders { condition.order = orders[0] }
      let shard = batch.drafts[0].shard
      return engine.append(batch.drafts[0].draft, to: shard, if: condition, on: request.executor) {
        confined.value.finish(shard, $0)
      }
    }
    let shards = batch.drafts.map(\.shard)
    let all = JoinAll<Result<Appended, AppendError>>(shards.count) {
      confined.value.finish(shards, $0)
    }
    for (index, (shard, draft)) in batch.drafts.enumerated() {
      if let orders { condition.order = orders[index] }
      engine.append(draft, to: shard, if: condition, on: request.executor) { all.finish(index, $0) }
    }
  }

  private func finish(_ shard: Shard, _ result: Result<Appended, AppendError>) {
    if let claim { request.engine.settle(claim, KeyOutcome(of: CollectionOfOne(result))) }
    if case .failure = result { reportRejections([shard], [result]) }
    complete(request, result, of: shard, quotaProblem: quotaProblem, completion)
  }

  private func finish(_ shards: [Shard], _ results: [Result<Appended, AppendError>]) {
    if let claim { request.engine.settle(claim, KeyOutcome(of: results)) }
    reportRejections(shards, results)
    let combined = ShardResults(
      shards, results, quotaProblem: quotaProblem, now: request.loop.gateway.clock.now)
    if let problem = combined.problem { return completion(request, .failure(problem)) }
    request.countAppend()
    completion(request, .success(.shards(combined.appended)))
  }

  /// Tells the producer's coordinator which shards rejected the request permanently.
  private func reportRejections(_ shards: [Shard], _ results: [Result<Appended, AppendError>]) {
    guard let orderedProducer else { return }
    let rejecting = zip(shards, results).compactMap { shard, result -> Int? in
      guard case .failure(let error) = result,
        !(error.standingFor(quotaProblem) ?? Problem(error)).retryable
      else { return nil }
      return shard.index
    }
    if !rejecting.isEmpty { request.engine.refused(orderedProducer, by: rejecting, of: stream) }
  }
}

/// Passes the result of a single shard to `completion`.
private func complete(
  _ request: Request, _ result: Result<Appended, AppendError>, of shard: Shard,
  quotaProblem: Problem?, _ completion: Appender.Completion
) {
  switch result {
  case .success(let appended):
    request.countAppend()
    completion(request, .success(.shard(index: shard.index, appended)))
  case .failure(let error):
    let now = request.loop.gateway.clock.now
    completion(
      request, .failure(error.standingFor(quotaProblem) ?? Problem(error, by: shard, now: now)))
  }
}

extension AppendError {
  /// Returns `quotaProblem` if this error results from the impossible tail that `Appender.send` set because of it.
  func standingFor(_ quotaProblem: Problem?) -> Problem? {
    if case .tailMoved = self { quotaProblem } else { nil }
  }
}

extension KeyOutcome {
  init(of results: some Sequence<Result<Appended, AppendError>>) {
    var outcome = KeyOutcome.nothing
    for result in results {
      switch result {
      case .success(let appended) where appended.isDuplicate:
        if outcome == .nothing { outcome = .known }
      case .success: outcome = .appended
      case .failure(.device(_, .maybe)), .failure(.unavailable(_, .maybe)): outcome = .appended
      case .failure: break
      }
    }
    self = outcome
  }
}

extension Problem {
  package init(appendingToView name: String) {
    self.init(
      .forbidden,
      "The stream \"\(name)\" holds the changes of a view, and only the view appends to it. Append "
        + "to the view's input instead.", facts: [("view", .text(name))])
  }
}
