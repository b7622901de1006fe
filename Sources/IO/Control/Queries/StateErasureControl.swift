// Plans, requests and reports erasures in the state of queries, views and tables.
import Engine
import SQLErasure
import Synchronization
import Wire

/// What an erasure of an input's keys achieves in one query, view or table.
package struct StateErasurePlan: Sendable, Equatable {
  package enum Trace: Sendable, Equatable {
    /// There is no state. An erasure only waits for the output of earlier steps, and cleans the journal.
    case stateless
    /// Nothing of the keys remains.
    case traced
    /// Something of the keys can remain. The reason consists of complete sentences.
    case untraced(reason: String)
  }

  package var trace: Trace
  /// Whether every output record or row that has data of a record of the input also has that record's key.
  package var keepsKey: Bool
  /// Complete sentences about removing what stays in the shared rows of a view, or nil if nothing does.
  package var sharedRowsStep: String?
}

package struct PendingStateErasure: Sendable {
  package var kind: ContinuousQuery.Kind
  package var name: String
  package var id: UInt64
  package var origins: [ErasureOrigin]
  /// The time of the original request, if the erasure comes from an erasure list.
  package var replayedRequest: Timestamp?
  /// One or more complete sentences.
  package var waitingFor: String
}

extension Queries {
  private static let erasureWaitMax = Duration.seconds(10)
  private static let restatingWaitMax = Duration.seconds(300)
  private static let erasurePolls = Backoff(from: .milliseconds(2), upTo: .milliseconds(100))

  /// Changes nothing. If the statement cannot be analyzed, the plan is `untraced`.
  package func planErasure(
    in query: ContinuousQuery, of input: Stream, on executor: any Executor,
    reply: @escaping @Sendable (StateErasurePlan) -> Void
  ) {
    guard query.kind != .table else {
      return executor.execute { reply(StateErasurePlan(trace: .traced, keepsKey: true)) }
    }
    trace(query, on: executor) { [self] result in
      guard case .success(let trace) = result, trace.inputs.count == query.spec.inputs.count else {
        let reason = "The statement cannot be analyzed. \(result.failure?.message ?? "Retry.")"
        return reply(StateErasurePlan(trace: .untraced(reason: reason), keepsKey: false))
      }
      let inputs = query.inputs(reading: input.incarnation).map { trace.inputs[$0] }
      let gap = inputs.compactMap(\.gap).first
      reply(
        StateErasurePlan(
          trace: gap.map { .untraced(reason: $0) } ?? (trace.isStateless ? .stateless : .traced),
          keepsKey: inputs.allSatisfy(\.keepsKey),
          sharedRowsStep: query.kind == .view && gap != nil ? sharedRowsStep(in: query) : nil))
    }
  }

  /// Recommends a rebuild only if that would compute the same rows for all other keys.
  private func sharedRowsStep(in view: ContinuousQuery) -> String {
    let hasAllRecords = view.spec.inputs.allSatisfy { input in
      guard let stream = engine.stream(of: input.stream) else { return false }
      return input.isTable
        || input.start.allSatisfy { $0 == .zero }
          && stream.shards.allSatisfy { $0.earliest == .zero }
    }
    let kept =
      "Shared rows keep the key's contribution, including values of DISTINCT other than _key."
    guard hasAllRecords, let settings = StoredSettings(of: view), settings.replacement == nil,
      settings.current.start == .earliest, settings.current.definition.keepMilliseconds == nil,
      view.spec.settings["join"] == nil
    else {
      return kept
        + " No request removes only that, because a rebuild or reset of this view can also "
        + "change the results of other keys."
    }
    return kept + " To remove it, send the view's sql with a new comment to PATCH "
      + "/v1/views/\(view.name)?rebuild=true. Omit start, so that the request fails if records "
      + "were trimmed. After the rebuild, repeat the erasure to remove the former state's bytes. "
      + "Views downstream still need the row erased by its own key, even if it has disappeared."
  }

  /// Erases the keys of an input's records, which `Engine.erase` has already hidden in that stream. Replies with the
  /// erasure's ID once no read returns their data, and all earlier output is written. A failed call can be repeated.
  /// - Parameter ends: For each shard of `input`, the offset from which records of the keys are kept.
  package func eraseState(
    of query: ContinuousQuery, keys: [[UInt8]], input: Stream, ends: [Offset],
    origin: ErasureOrigin?, on executor: any Executor, reply: @escaping CatalogReply<UInt64>
  ) {
    var ends = ends
    // The view may have a new row for a key since its own erasure, and that row must stay in its readers too.
    if let origin, keys != [ErasedKey.everyKey],
      let erasures = engine.stream(of: input.use)?.view?.spec.erasures
    {
      for entry in erasures.recent + erasures.pending where entry.origins.contains(origin) {
        ends = ends.map { min($0, entry.retraction?.changes.upperBound ?? $0) }
      }
    }
    erase(
      keys, in: query, input: input.incarnation, ends: ends, origin: origin, on: executor,
      reply: reply)
  }

  /// Like `eraseState`, for the keys of a view's rows. It removes no row if `StatementTrace.recomputesRows` is set.
  package func eraseRows(
    of view: ContinuousQuery, keys: [[UInt8]], on executor: any Executor,
    reply: @escaping CatalogReply<UInt64>
  ) {
    erase(keys, in: view, input: nil, ends: [], origin: nil, on: executor, reply: reply)
  }

  private func erase(
    _ keys: [[UInt8]], in query: ContinuousQuery, input: UInt64?, ends: [Offset],
    origin: ErasureOrigin?, on executor: any Executor, reply: @escaping CatalogReply<UInt64>
  ) {
    final class AssignedID: Sendable { let value = Mutex<UInt64>(0) }
    let (assigned, clock) = (AssignedID(), services.clock)
    let deadline = clock.monotonic + Self.erasureWaitMax
    let stored: CatalogReply<Void> = { [self] result in
      executor.execute { [self] in
        if let error = result.failure { return reply(.failure(error)) }
        let id = assigned.value.withLock { $0 }
        awaitApplied(id, in: query, until: deadline, polls: 1, on: executor, reply: reply)
      }
    }
    let listed: CatalogReply<Void> = { [engine] result in
      guard result.failure == nil else { return stored(result) }
      engine.listErasure(assigned.value.withLock { $0 }, in: query, on: executor, reply: stored)
    }
    engine.changeErasures(in: query, on: executor, reply: listed) {
      erasures throws(CatalogError) in
      let id = try erasures.add(keys, input: input, ends: ends, origin: origin, now: clock.now)
      assigned.value.withLock { $0 = id }
    }
  }

  private func awaitApplied(
    _ id: UInt64, in query: ContinuousQuery, until deadline: Duration, polls: Int,
    on executor: any Executor, reply: @escaping CatalogReply<UInt64>
  ) {
    guard let query = current(query) else { return reply(.failure(.notFound)) }
    guard let entry = query.spec.erasures.pending.first(where: { $0.id == id }), !entry.isApplied
    else { return reply(.success(id)) }
    // A single server with a full disk cannot commit the step. A cascade would wait once for each of its streams.
    let outage = engine.isClustered ? nil : engine.unready
    // Appending the rows of a large view again takes longer, and a repeated request would start that over.
    let isAdvancing =
      (entry.retraction != nil || entry.isCorrection) && query.spec.erasures.obstacle == nil
      && !entry.awaitsInput
    let limit = deadline + (isAdvancing ? Self.restatingWaitMax : .zero)
    guard services.clock.monotonic < limit, !engine.hasStopped, outage == nil else {
      let cause = outage.map { ", because \($0)" } ?? ". \(waitingFor(entry, in: query).dropLast())"
      let reason =
        "the erasure is stored, but the \(query.kind.rawValue) \"\(query.name)\" has not applied "
        + "it yet\(cause)"
      return reply(.failure(.failed(reason, applied: .maybe)))
    }
    executor.schedule(after: Self.erasurePolls.delay(afterFailures: polls)) { [self] in
      awaitApplied(id, in: query, until: deadline, polls: polls + 1, on: executor, reply: reply)
    }
  }

  /// An erasure in a view is pending until the erasures that it has caused in the view's stream are complete too.
  package var pendingStateErasures: [PendingStateErasure] {
    engine.allQueries.flatMap { query in
      query.spec.erasures.pending.map {
        PendingStateErasure(
          kind: query.kind, name: query.name, id: $0.id, origins: $0.origins,
          replayedRequest: $0.listedID == nil ? nil : $0.summary.requestedAt,
          waitingFor: waitingFor($0, in: query))
      }
    }
  }

  /// Returns complete sentences about a pending erasure. They quote no record.
  package func waitingFor(_ entry: StateErasures.Entry, in query: ContinuousQuery) -> String {
    let erasures = query.spec.erasures
    if let obstacle = erasures.obstacle { return obstacle }
    if entry.awaitsInput { return "A view that it reads has not applied the erasure yet." }
    guard entry.isApplied else { return "The keys are being retracted from the state." }
    guard entry.id <= erasures.sweptThrough else {
      let oldest = erasures.pending.first { $0.id > erasures.sweptThrough } ?? entry
      return isDue(oldest, in: erasures)
        ? "The journal is being compacted."
        : "The removal starts with the next batch of erasures (--erase-interval)."
    }
    guard !hasErasedChanges(entry, of: query),
      let reason = engine.output(of: query).flatMap(engine.erasureStatus)?.waitingFor
    else { return "The former journal and state file are being removed from storage." }
    return "Earlier versions of the rows are still in the view's stream. \(reason)"
  }

  /// A clock that has stepped back must not delay the removal.
  func isDue(_ entry: StateErasures.Entry, in erasures: StateErasures) -> Bool {
    let (now, requested) = (services.clock.now, entry.summary.requestedAt)
    return requested.isFarAhead(of: now) || now - requested >= engine.settings.eraseInterval
      || erasures.isCrowded
  }

  /// Whether the stream of a view no longer has the bytes of the erased rows.
  func hasErasedChanges(_ entry: StateErasures.Entry, of query: ContinuousQuery) -> Bool {
    guard let id = entry.streamErasure else { return false }
    return engine.output(of: query)?.erasures?.pending.contains { $0.summary.id <= id } != true
  }
}
