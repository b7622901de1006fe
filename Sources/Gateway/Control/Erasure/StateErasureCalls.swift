// The calls from a cascade to tables, views and queries.
import Engine
import IO
import Wire

enum StateErasureCalls {
  static func pending(_ gateway: Gateway) -> [PendingStateErasure] {
    gateway.attachedQueries?.pendingStateErasures ?? []
  }

  nonisolated(nonsending) static func plan(
    in query: ContinuousQuery, of input: Stream, _ request: Request
  ) async throws(Problem) -> StateErasurePlan {
    let queries = try request.queries()
    return await request.wait {
      queries.planErasure(in: query, of: input, on: request.executor, reply: $0)
    }
  }

  /// Replies once the state no longer has the records before `ends`, and all output from them is written.
  static func erase(
    _ keys: [[UInt8]], in query: ContinuousQuery, of input: Stream, before ends: [Offset],
    origin: ErasureOrigin, _ request: Request, reply: @escaping CatalogReply<Void>
  ) {
    guard let queries = request.loop.gateway.attachedQueries else {
      return reply(.failure(.failed("this server does not run queries", applied: .no)))
    }
    queries.eraseState(
      of: query, keys: keys, input: input, ends: ends, origin: origin, on: request.executor
    ) { reply($0.map { _ in }) }
  }
}
