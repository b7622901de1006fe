// Connects a source's run with the catalog entries and the rows of its streams.
import Engine
import NIOCore
import Wire

extension TableAccess {
  init(engine: Engine, queries: Queries?, on executor: any Executor) {
    func change(_ reply: @escaping Reply<Void>) -> CatalogReply<Stream> {
      let confined = executor.confine(reply)
      return { result in
        let outcome = result.map { _ in }.mapError { error -> CheckpointFailure in
          error == .notFound ? .streamGone : .read(.lost("the catalog cannot be changed: \(error)"))
        }
        executor.execute { confined(outcome) }
      }
    }
    self.init { stream, rows, reply in
      guard let table = engine.stream(of: stream.use)?.table, let queries else {
        return reply(.failure(.streamGone))
      }
      let confined = executor.confine(reply)
      let (selection, isFresh): (RowsRequest.Selection, Bool) =
        switch rows {
        case .after(let key): (.page(after: key, rowsMax: 20_000, bytesMax: 2 << 20), key == nil)
        case .key(let key): (.key(key), true)
        }
      let (clock, limit) = (queries.services.clock, queries.services.tuning.readWaitMax)
      let deadline = clock.monotonic + limit
      queries.rows(of: table, RowsRequest(selection), fresh: isFresh, on: executor) { result in
        if case .failure(.unavailable) = result, clock.monotonic >= deadline {
          return confined(.success(nil))
        }
        confined(
          result.map { ($0.rows, $0.hasMore) }.mapError {
            .read(.lost("the rows of \(stream.name) cannot be read: \($0.message.dropLast())"))
          })
      }
    } declareColumns: { stream, schema, reply in
      let known = engine.stream(of: stream.use)?.spec.columns
      guard StreamColumns(schema: schema, following: known) ?? known != known else {
        return change(reply)(.success(stream))
      }
      let finish = change(reply)
      engine.declareColumns(schema, of: stream, on: executor) { result in
        guard known == nil, let queries, case .success(let declared) = result else {
          return finish(result)
        }
        queries.resetEmptyViews(of: declared, on: executor) { finish(result) }
      }
    } beginLoading: { stream, reply in
      engine.beginFirstSnapshot(ofTable: stream, on: executor, reply: change(reply))
    } complete: { stream, reply in
      guard engine.stream(of: stream.use)?.table?.spec.isCompleteTable == false else {
        return change(reply)(.success(stream))
      }
      engine.setComplete(true, ofTable: stream, on: executor, reply: change(reply))
    }
  }
}

extension Queries {
  /// Lets the views that were created before a table's first snapshot learn which columns it has, and their types.
  fileprivate func resetEmptyViews(
    of table: Stream, on executor: any Executor, then: @escaping @Sendable () -> Void
  ) {
    let hasTypes =
      table.spec.columns?.declared.contains { $0.scale != nil || $0.type != nil } == true
    let views = engine.queries(using: table).filter { view in
      let fields = StoredSettings(of: view)?.current.definition.inputFields ?? []
      return view.kind == .view && (hasTypes || fields.contains { $0.isPresent == nil })
        && view.spec.inputs.allSatisfy { input in
          (input.isTable || view.hasStagesOrRefresh)
            && engine.stream(of: input.stream)?.shards.allSatisfy { $0.tail == .zero } == true
        }
    }
    guard !views.isEmpty else { return then() }
    // A view that this misses has the problem `query_column_changed`.
    let all = JoinAll<Void>(views.count) { _ in then() }
    for (index, view) in views.enumerated() {
      reset(view, ifRevision: nil, client: view.createdBy, on: executor) { _ in
        all.finish(index, ())
      }
    }
  }
}
