// Runs a continuous query or view without a journal, for as long as one request lasts.
import IO
import NIOCore
import Synchronization
import Wire

/// Receives the results of a `TemporaryQuery`.
protocol TemporaryQueryConsumer: AnyObject {
  /// Reports that the statement is valid and has started.
  func opened(_ plan: ContinuousPlan)
  /// Receives the result of a step. The query takes no further step until `proceed` is called.
  func stepped(_ result: StepResult, proceed: @escaping () -> Void)
  /// Reports that all records so far have been processed. This is the last call for a query that ends at the tails.
  func caughtUp()
  /// The last call. The query has stopped.
  func failed(_ problem: Problem)
}

/// Limits the number of temporary queries of one kind on this node.
final class TemporaryQuerySlots: Sendable {
  let countMax: Int
  private let count = Atomic(0)

  init(countMax: Int) { self.countMax = countMax }

  fileprivate func take() -> Bool {
    if count.add(1, ordering: .relaxed).newValue <= countMax { return true }
    release()
    return false
  }

  fileprivate func release() { count.subtract(1, ordering: .relaxed) }
}

/// Authorizes the inputs, and then passes steps from a `StepSource` to a session with temporary state. It stops when
/// the client disconnects or loses a scope. Must be used only on the request's event loop.
final class TemporaryQuery {
  /// A token that has used up its `stored_bytes` can still run statements with this much state.
  private static let freeStateBytes = 1 << 20

  private let request: Request
  private var settings: QuerySettings
  private let queries: Queries
  private let isPreview: Bool
  /// Set while the query runs.
  private var consumer: (any TemporaryQueryConsumer)?
  private var authorization: OpenResponse?
  private var plan: ContinuousPlan?
  private var source: StepSource?
  private(set) var session: (any ContinuousSession)?
  private var staleViewWarnings: [String] = []
  private var holds: [Quota.Hold] = []
  private var allowedStateBytes = freeStateBytes
  private var stepCount: Int64 = 0
  private var fields = FieldObservations()
  private var rejections: [RejectedRecord.Reason: (count: Int, first: String)] = [:]
  private(set) var scanned = ScanTotals()

  /// - Parameter isPreview: Whether to end at the present tails, where all windows close.
  init(_ request: Request, _ settings: QuerySettings, isPreview: Bool) throws(Problem) {
    self.request = request
    self.settings = settings
    self.isPreview = isPreview
    queries = try request.queries()
  }

  private var slots: TemporaryQuerySlots {
    isPreview ? request.loop.gateway.previews : request.loop.gateway.liveStatements
  }

  /// Likely mistakes, and the rejected records so far.
  var warnings: [String] {
    (plan?.warnings ?? []) + fields.warnings + staleViewWarnings
      + RejectedRecord.Reason.allCases.compactMap { reason in
        rejections[reason].map {
          "Rejected \(HealthProblem.count($0.count, "record")) (\(reason.name)). "
            + "The first is \($0.first)"
        }
      }
  }

  /// - Throws: `sql_busy`
  func start(_ consumer: any TemporaryQueryConsumer) throws(Problem) {
    let holds = isPreview ? [] : try request.holdQuery(isNew: true, streams: [])
    guard slots.take() else {
      throw Problem(
        .sqlBusy,
        "This node is already running \(slots.countMax) "
          + (isPreview
            ? "previews. Retry shortly."
            : "live statements. Close one, or create a view, which many clients can follow.")
      )
    }
    (self.consumer, self.holds) = (consumer, holds)
    request.exchange.onClose = { [self] in stop() }
    authorization = request.staysOpen()
    authorization?.onEnd = { [weak self] in self?.fail($0) }
    request.plan(settings, with: queries) { [self] result in
      switch result {
      case .success(let validated):
        settings = validated.settings
        open(validated.plan)
      case .failure(let problem): fail(problem)
      }
    }
  }

  /// Releases the session and the inputs. The consumer gets no further call.
  func stop() {
    guard consumer != nil else { return }
    consumer = nil
    for stream in source?.streams ?? [] { stream.endUse() }
    source?.stop()
    session?.close()
    (source, session, holds) = (nil, nil, [])
    slots.release()
    request.exchange.onClose = nil
    request.exchange.onDrain = nil
  }

  func fail(_ problem: Problem) {
    let consumer = consumer
    stop()
    consumer?.failed(problem)
  }

  func fail(_ error: SQLError) { fail(Problem(error, text: settings.definition.sql)) }

  /// Returns a callback for any thread that runs `body` on the event loop, unless the query has stopped.
  func relay<Value: Sendable>(_ body: @escaping (Value) -> Void) -> @Sendable (Value) -> Void {
    let confined = Confined((query: self, body: body), to: request.executor)
    return { value in
      confined.executor.execute {
        if confined.value.query.consumer != nil { confined.value.body(value) }
      }
    }
  }

  private func open(_ plan: ContinuousPlan) {
    guard consumer != nil else { return }
    self.plan = plan
    session = queries.runner.open(
      settings.adopting(plan).definition, state: .temporary,
      lost: relay { [self] (error: SQLError) in fail(error) },
      reply: relay { [self] result in
        if case .failure(let error) = result { return fail(error) }
        queries.openSource(settings, plan, endsAtTails: isPreview, on: request.executor) {
          [self] in begin(plan, with: $0)
        }
      })
  }

  private func begin(_ plan: ContinuousPlan, with opened: Result<StepSource, CatalogError>) {
    switch opened {
    case .failure(let error): fail(ResourceKind.query.problem(error))
    case .success(let source):
      guard let consumer else { return source.stop() }
      self.source = source
      for stream in source.streams { stream.beginUse() }
      watchViews(source.streams.compactMap(\.view))
      consumer.opened(plan)
      takeStep()
    }
  }

  /// Keeps `staleViewWarnings` up to date while the query runs.
  private func watchViews(_ views: [ContinuousQuery]) {
    guard !views.isEmpty else { return }
    let again = relay { [self] (_: Void) in watchViews(views) }
    queries.summaries(
      of: views, on: request.executor,
      reply: relay { [self] summaries in
        staleViewWarnings = views.compactMap {
          summaries[$0.incarnation]?.state.warning(aboutView: $0.name)
        }
        request.executor.schedule(after: .seconds(1)) { again(()) }
      })
  }

  private func takeStep() {
    // A view without GROUP BY emits its row in the first step, even if that has no records.
    source?.next(isForced: stepCount == 0) { [self] event in
      switch event {
      case .step(let step): run(step)
      case .caughtUp:
        consumer?.caughtUp()
        if !isPreview { source?.wait { [self] in takeStep() } }
      case .failed(let failure):
        let code: ErrorCode =
          if case .unavailable = failure { .ownerUnavailable } else { .sqlFailed }
        fail(Problem(code, failure.message))
      }
    }
  }

  private func run(_ step: ContinuousStep) {
    let scopes = (authorization?.access ?? request.access).scopes
    if let input = plan?.inputs.first(where: { !scopes.allow(.readStreams, on: $0.stream) }) {
      return fail(
        Problem(.forbidden, "The token does not have the scope streams:read:\(input.stream)."))
    }
    session?.step(
      step,
      reply: relay { [self] outcome in
        switch outcome {
        case .failure(let error): fail(error)
        case .success(let result):
          count(step, result)
          do throws(Problem) { try holdState(result.size.bytes) } catch { return fail(error) }
          source?.advance(result)
          stepCount += 1
          session?.commit(
            StateVersion(step: stepCount),
            reply: relay { [self] in if let error = $0 { fail(error) } })
          consumer?.stepped(result) { [self] in takeStep() }
        }
      })
  }

  /// Counts the state against the token's `stored_bytes` limit, in amounts that keep the number of holds small.
  private func holdState(_ bytes: Int) throws(Problem) {
    guard bytes > allowedStateBytes else { return }
    let growth = max(bytes - allowedStateBytes, allowedStateBytes / 8)
    if let hold = try request.holdTemporaryState(growth) { holds.append(hold) }
    allowedStateBytes += growth
  }

  private func count(_ step: ContinuousStep, _ result: StepResult) {
    for (batch, progress) in zip(step.batches, result.progress) {
      let records = progress.end.distance(from: batch.records.range.lowerBound)
      guard records > 0 else { continue }
      scanned.records += records
      scanned.bytes += batch.records.chunk.byteCount
      request.loop.metrics.countRead(records: records)
      request.metered?.countScanned(batch.records.chunk.byteCount)
    }
    fields.merge(result.fields)
    for record in result.rejected {
      let stream = plan?.inputs[record.input].stream ?? ""
      let origin =
        plan?.isIntermediate(record) == true
        ? "an intermediate result" : "offset \(record.offset) of shard \(record.shard) of \(stream)"
      let first =
        rejections[record.reason]?.first ?? "\(origin): \(HealthProblem.sentence(record.message))"
      rejections[record.reason] = ((rejections[record.reason]?.count ?? 0) + 1, first)
    }
  }
}
