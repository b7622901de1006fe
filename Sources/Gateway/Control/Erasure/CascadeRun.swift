// Carries out a cascade's plan while the request has the keys in clear text.
import Engine
import IO
import Wire

/// Each part is stored before the next one begins, and finishes by itself. A part that fails does not stop the others,
/// so that as much as possible is hidden. The cascade then stays open until a request with the same keys succeeds.
struct CascadeRun {
  private typealias Part = (subject: String, start: (@escaping CatalogReply<Void>) -> Void)

  private static let frameBytes = 128 << 10

  private let keys: [[UInt8]]
  private let request: Request
  private var origin = ErasureOrigin.first
  /// A sentence about each part that has failed.
  private var failures: [String] = []

  private var engine: Engine { request.engine }
  private var executor: any Executor { request.executor }

  /// Returns the ID of the cascade's first erasure.
  nonisolated(nonsending) static func erase(
    _ keys: [[UInt8]], by plan: CascadePlan, _ request: Request
  ) async throws(Problem) -> UInt64 {
    let root = plan.steps[0].stream
    var run = CascadeRun(keys: keys, request: request)
    if let id = root.erasures?.openCascades.id(of: keys) {
      run.origin = ErasureOrigin(stream: root.incarnation, id: id)
    }
    try run.checkDeletes(in: plan.steps[0])
    for step in plan.steps { try run.checkStates(in: step) }
    for step in plan.steps { try await run.perform(step) }
    for step in plan.steps where step.isInCycle { _ = try await run.erase(in: step.stream) }
    await run.askNodes(.forgetRejections(plan.steps.map(\.stream.name)))
    run.note(await request.engine.requestSweep(for: run.origin), in: "deleted resources")
    let id = run.origin.id
    if run.failures.isEmpty {
      let closed: Result<Stream, CatalogError> = await request.wait {
        request.engine.closeCascade(id, of: root, on: request.executor, reply: $0)
      }
      run.note(closed.failure, in: "stream \(root.name)")
    }
    guard !run.failures.isEmpty else { return id }
    let sentences = run.failures.prefix(5).map { $0.hasSuffix(".") ? $0 : $0 + "." }
    let more = run.failures.count > 5 ? " \(run.failures.count - 5) more parts have failed." : ""
    throw Problem(
      .catalogFailed,
      "The cascade has not reached every resource. \(sentences.joined(separator: " "))"
        + "\(more) Repeat the request with the same keys.", applied: .maybe,
      facts: [("erasure", .long(id))])
  }

  private init(keys: [[UInt8]], request: Request) { (self.keys, self.request) = (keys, request) }

  /// - Throws: If the stream would reject the erasure that hides the step's delete records.
  private func checkDeletes(in step: CascadePlan.Step) throws(Problem) {
    guard origin == .first, step.deletesInDestinations else { return }
    do throws(CatalogError) {
      var trial = step.stream.erasures ?? StreamErasures()
      let ends = step.stream.shards.map { $0.tail + keys.count }
      try trial.add(
        keys, ends: ends, now: engine.catalog.time.now, keptDeletes: ends, origin: origin)
    } catch {
      throw ResourceKind.stream.problem(error)
    }
  }

  /// - Throws: If a reader would reject the erasure. It would keep the keys, whose delete records are hidden by then.
  private func checkStates(in step: CascadePlan.Step) throws(Problem) {
    guard origin == .first else { return }
    for query in step.states {
      do throws(CatalogError) {
        try query.spec.erasures.checkRoom(
          for: step.isCorrection ? [ErasedKey.everyKey] : keys,
          ends: step.stream.shards.map(\.tail),
          now: engine.catalog.time.now)
      } catch {
        let reason = ResourceKind.stream.problem(error).detail
        throw ResourceKind.stream.problem(
          .limit(
            "Nothing was erased, because of the \(query.kind.rawValue) \(query.name). \(reason)"))
      }
    }
  }

  private nonisolated(nonsending) mutating func perform(_ step: CascadePlan.Step)
    async throws(Problem)
  {
    let stream = step.stream
    do throws(Problem) {
      if !step.isCorrection { try await appendDeletes(step) }
    } catch {
      if origin == .first { throw error }
      failures.append("In stream \(stream.name): \(error.detail)")
    }
    guard let ends = try await erase(in: stream) else { return }
    let (keys, origin, request) = (step.isCorrection ? [ErasedKey.everyKey] : keys, origin, request)
    let states = await withState(among: step.states)
    await perform(
      states.map { query -> Part in
        (
          "\(query.kind.rawValue) \(query.name)",
          {
            StateErasureCalls.erase(
              keys, in: query, of: stream, before: ends, origin: origin, request, reply: $0)
          }
        )
      })
    let time = engine.catalog.time
    await perform(
      step.journals.map { owner -> Part in
        (
          "\(owner.resourceKind.rawValue) \(owner.name)",
          { reply in
            request.engine.changeCleanup(of: owner, on: request.executor, reply: reply) {
              cleanup throws(CatalogError) in
              try cleanup.add(origin, now: time.now)
            }
          }
        )
      })
    let deadLetters = step.journals.compactMap { owner -> String? in
      (owner as? Subscription)?.spec.deadLetter ?? (owner as? Connector)?.spec.deadLetter
    }
    await waitForDeadLetters(in: Set(deadLetters).sorted())
  }

  private nonisolated(nonsending) mutating func askNodes(_ question: NodeQuestion) async {
    for node in await request.askNodes(question).missing.keys.sorted() {
      let name = request.access.scopes.allow(.monitoring) ? "Node \(node)" : "A node"
      let failure = "\(name) has not responded."
      if !failures.contains(failure) { failures.append(failure) }
    }
  }

  /// Omits the queries that lost their state in a restore. Call it once the records are hidden, because a reset since
  /// the planning can have read them.
  private nonisolated(nonsending) func withState(among queries: [ContinuousQuery]) async
    -> [ContinuousQuery]
  {
    guard queries.contains(where: \.spec.needsReset),
      (try? await request.catchUpWithCatalog()) != nil
    else { return queries }
    return queries.filter { engine.query($0.kind, named: $0.name)?.spec.needsReset != true }
  }

  /// Runs the parts concurrently, so that the timeouts of stopped queries do not add up.
  private nonisolated(nonsending) mutating func perform(_ parts: [Part]) async {
    guard !parts.isEmpty else { return }
    let results: [Result<Void, CatalogError>] = await request.wait { reply in
      let all = JoinAll<Result<Void, CatalogError>>(parts.count, then: reply)
      for (index, part) in parts.enumerated() { part.start { all.finish(index, $0) } }
    }
    for (part, result) in zip(parts, results) { note(result.failure, in: part.subject) }
  }

  /// A resource that has been deleted since the planning is no failure.
  private mutating func note(_ error: CatalogError?, in subject: String) {
    guard let error, error != .notFound else { return }
    failures.append("In \(subject): \(ResourceKind.stream.problem(error).detail)")
  }

  /// Returns the offsets before which the stream has no record of the keys, or nil after a failure.
  /// - Throws: Only if the cascade could not begin.
  private nonisolated(nonsending) mutating func erase(in stream: Stream) async throws(Problem)
    -> [Offset]?
  {
    // A view erases its own stream.
    if stream.view != nil {
      let error: AppendError? = await request.wait {
        engine.refresh(stream.shards, on: executor, then: $0)
      }
      guard let error else { return stream.shards.map(\.tail) }
      note(CatalogError(error), in: "view \(stream.name)")
      return nil
    }
    let result: Result<ErasureReceipt, CatalogError> = await request.wait {
      engine.erase(keys: keys, in: stream, origin: origin, on: executor, reply: $0)
    }
    if origin == .first {
      let receipt = try result.mapError(ResourceKind.stream.problem).get()
      origin = ErasureOrigin(stream: stream.incarnation, id: receipt.id)
    }
    note(result.failure, in: "stream \(stream.name)")
    return try? result.get().ends
  }

  private nonisolated(nonsending) func appendDeletes(_ step: CascadePlan.Step) async throws(Problem)
  {
    let stream = step.stream
    guard stream.acceptsDeleteRecords else { return }
    let deleted =
      step.deletesInDestinations
      ? keys : try await TableHandler.keysWithRows(among: keys, in: stream, request)
    let headers = step.deletesInDestinations ? [(ErasureDelete.header, "true")] : []
    let byShard = Dictionary(grouping: Set(deleted)) {
      stream.shard(forKeyHash: KeyDigest($0).hash).index
    }
    for (index, keys) in byShard.sorted(by: { $0.key < $1.key }) {
      var rest = keys[...]
      while !rest.isEmpty {
        var builder = FrameBuilder(valuesBytesHint: 4 * rest.count)
        while builder.count == 0 || builder.byteCount < Self.frameBytes, let key = rest.popFirst() {
          key.withUnsafeBytes { key in
            var attributes = RecordAttributes()
            attributes.key = key
            Array("null".utf8).withUnsafeBytes { builder.append($0, attributes, adding: headers) }
          }
        }
        let draft = builder.finish(annex: step.deletesInDestinations ? ErasureDelete.annex : nil)
        let result: Result<Appended, AppendError> = await request.wait {
          engine.append(draft, to: stream.shards[index], if: .none, on: executor, reply: $0)
        }
        if let error = result.failure { throw ResourceKind.stream.problem(CatalogError(error)) }
      }
    }
  }

  /// A reader sends no dead letter of an erased record, but one that it sent before may not be durable yet.
  private nonisolated(nonsending) mutating func waitForDeadLetters(in names: [String]) async {
    guard !names.isEmpty else { return }
    await askNodes(.awaitDeadLetters(names))
    // An append that has failed for its sender can still be queued in its shard.
    let (engine, executor) = (engine, executor)
    await perform(
      names.compactMap(engine.stream(named:)).flatMap(\.shards).map { shard -> Part in
        (
          "stream \(shard.streamName ?? "")",
          { reply in
            engine.claimProducer(Engine.barrierProducer, epoch: 0, in: shard, on: executor) {
              reply($0.map { _ in }.mapError { CatalogError($0) })
            }
          }
        )
      })
  }
}

extension CatalogError {
  fileprivate init(_ error: AppendError) {
    self = error == .gone ? .notFound : .failed("\(error)", applied: .maybe)
  }
}
