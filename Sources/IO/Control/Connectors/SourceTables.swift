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
    self.init { stream, after, reply in
      guard let table = engine.stream(of: stream.use)?.table, let queries else {
        return reply(.failure(.streamGone))
      }
      let confined = executor.confine(reply)
      let page = RowsRequest(.page(after: after, rowsMax: 20_000, bytesMax: 2 << 20))
      queries.rows(of: table, page, fresh: after == nil, on: executor) { result in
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
      engine.declareColumns(schema, of: stream, on: executor, reply: change(reply))
    } complete: { stream, reply in
      guard engine.stream(of: stream.use)?.table?.spec.isCompleteTable == false else {
        return change(reply)(.success(stream))
      }
      engine.setComplete(true, ofTable: stream, on: executor, reply: change(reply))
    }
  }
}
