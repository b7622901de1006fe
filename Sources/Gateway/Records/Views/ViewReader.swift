// Reads the rows of one view or table for a request, on any node.
import GatewayCore
import NIOCore
import QueryRuntime
import Wire

/// Must be used only on the request's event loop.
package struct ViewReader {
  /// The stream of the changes. That of a view has one shard.
  package let stream: Stream
  package let view: ContinuousQuery
  private let queries: Queries
  private let executor: any Executor

  /// Creates a reader of the view that the request's path names.
  init(_ request: Request) throws(Problem) {
    let name = try request.name()
    guard let stream = request.engine.stream(named: name), !request.engine.hasExpired(stream),
      let reader = try ViewReader(of: stream, request)
    else { throw request.missing(.view, name) }
    self = reader
  }

  /// Returns nil unless `stream` belongs to a view or is a table.
  package init?(of stream: Stream, _ request: Request) throws(Problem) {
    guard let view = stream.rows else { return nil }
    if view.kind == .table { stream.markUsed() }
    self.stream = stream
    self.view = view
    queries = try request.queries()
    executor = request.executor
  }

  /// Reads rows for a request that has the parameter `fresh`.
  /// - Parameter fresh: Whether the rows must include the present tails of the view's inputs.
  package func read(
    _ rows: RowsRequest, fresh: Bool, then: @escaping (Result<ViewRows, Problem>) -> Void
  ) {
    let (confined, view) = (Confined(then, to: executor), view)
    queries.rows(of: view, rows, fresh: fresh, failsOnBacklog: view.kind == .view, on: executor) {
      result in
      confined.value(
        result.mapError { failure in
          var problem = Problem(failure, of: view.name)
          if fresh, ![.notFound, .withheld].contains(failure) {
            problem.detail += " To read rows that may be out of date, add ?fresh=false."
          }
          return problem
        })
    }
  }

  /// Reads rows once the view includes the present tails of its inputs, for a request that is about to change them.
  package func readCurrent(_ rows: RowsRequest, then: @escaping (Result<ViewRows, Problem>) -> Void)
  {
    let (confined, name) = (Confined(then, to: executor), view.name)
    queries.rows(of: view, rows, fresh: true, on: executor) { result in
      confined.value(result.mapError { Problem($0, of: name) })
    }
  }

  /// Replies with whether the columns of a row tell it apart from all other rows, so that an export needs no key.
  func findWhetherColumnsIdentifyRows(
    fresh: Bool, then: @escaping (Result<Bool, Problem>) -> Void
  ) {
    // A source makes the key from the columns that it declares.
    guard view.kind == .view else { return then(.success(stream.spec.columns != nil)) }
    read(RowsRequest(.page(after: nil, rowsMax: 1, bytesMax: 1)), fresh: fresh) { result in
      findColumns { keys, _ in
        let showsKey = !keys.isEmpty && !keys.contains("")
        // The only row of a view without GROUP BY has this key.
        then(result.map { showsKey || $0.rows.first?.key == ByteBuffer(string: "[]") })
      }
    }
  }

  /// Replies with `ContinuousPlan.keyColumns` and `columns`. The lists are empty if the columns are unknown.
  package func findColumns(then: @escaping (_ keys: [String], _ all: [String]) -> Void) {
    guard view.kind == .view else { return then([], []) }
    let confined = Confined(then, to: executor)
    queries.summaries(of: [view], on: executor) { summaries in
      let summary = summaries.values.first
      confined.value(summary?.keyColumns ?? [], summary?.columns ?? [])
    }
  }

  /// The number of the view's current statement.
  var statementNumber: Int64 { (queries.engine.output(of: view)?.view ?? view).statementNumber }

  package func release(snapshot: Int) {
    queries.release(snapshot: snapshot, of: view, on: executor)
  }

  func cursor(at offsets: [Offset], mark: String? = nil, isEnded: Bool = false) -> Cursor {
    ReadScope(
      incarnation: stream.incarnation, shardIndex: nil, mark: mark, restores: stream.cursorHistory
    )
    .cursor(at: offsets, isEnded: isEnded)
  }

  /// Returns nil if the cursor belongs to another stream, or to changes that were lost in a restore.
  func offsets(of cursor: Cursor) -> [Offset]? {
    try? ReadTarget(stream, nil, ReadQuery()).offsets(of: cursor)
  }
}

extension Problem {
  fileprivate init(_ failure: RowsFailure, of view: String) {
    let facts = [(name: "view", value: Fact.text(view))]
    switch failure {
    case .notFound: self.init(.viewNotFound, "The view \"\(view)\" was deleted.", facts: facts)
    case .stopped(let reason): self.init(.viewStopped, reason, facts: facts)
    case .unavailable(let reason), .interrupted(let reason):
      self.init(.ownerUnavailable, reason, facts: facts)
    }
  }
}

extension ContinuousQuery.Kind {
  /// The plural in API paths and commands.
  package var collection: String {
    self == .view ? "views" : self == .query ? "queries" : "streams"
  }
  package var notFound: ErrorCode { self == .view ? .viewNotFound : .queryNotFound }
}

extension Request {
  /// Creates the 404 problem for a query or view that does not exist.
  package func missing(_ kind: ContinuousQuery.Kind, _ name: String) -> Problem {
    let other: ContinuousQuery.Kind = kind == .view ? .query : .view
    let advice =
      may(.manageQueries, name) && engine.query(other, named: name) != nil
      ? "the \(other.rawValue) with this name is at /v1/\(other.collection)/\(name)"
      : kind == .view && may(.readStreams, name) && engine.stream(named: name) != nil
        ? "if the stream is declared as a table, its rows are at /v1/views/\(name)/rows, and its "
          + "status is at /v1/streams/\(name)/table"
        : "create it with PUT /v1/\(kind.collection)/\(name)"
    return Problem(
      kind.notFound, "The \(kind.rawValue) \"\(name)\" does not exist; \(advice).",
      facts: [(kind.rawValue, .text(name))])
  }
}
