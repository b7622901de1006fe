// The error responses about continuous queries and views.
import Wire

extension Problem {
  init(_ error: CatalogError, of kind: ContinuousQuery.Kind) {
    self.init(error, noun: kind.rawValue, notFound: kind.notFound)
    if case .invalid(field: "sql", let reason) = error {
      self.init(SQLError(.invalid, reason), text: nil)
    }
  }

  /// - Parameter action: What the stream cannot do, such as "be closed".
  init(endingView name: String, action: String) {
    self.init(
      .forbidden,
      "The stream \"\(name)\" holds the changes of a view, and cannot \(action). Pause or delete "
        + "the view at /v1/views/\(name) instead.", facts: [("view", .text(name))])
  }

  /// Converts the error of deleting a stream or view, and names only those of its users that the client may see.
  init(_ error: CatalogError, deleting stream: Stream, for request: Request) {
    guard case .inUse(var subscriptions, var connectors) = error else {
      self.init(error, of: .stream)
      return
    }
    subscriptions.names.removeAll { !request.may(.anyOfSubscriptions, $0) }
    connectors.names.removeAll { !request.may(.connectors, $0) }
    self.init(.inUse(subscriptions: subscriptions, connectors: connectors), of: .stream)
    let queries = request.engine.queries(using: stream)
    guard !queries.isEmpty || subscriptions.count + connectors.count == 0 else { return }
    let names = queries.map(\.name).filter { request.may(.manageQueries, $0) }.sorted().prefix(10)
    let users =
      (queries.count > 1
        ? "\(queries.count) continuous queries or views" : "a continuous query or view")
      + (names.isEmpty ? "" : " (\(names.joined(separator: ", ")))")
    detail =
      subscriptions.count + connectors.count == 0
      ? "The stream is used by \(users). To delete the stream anyway, add ?force=true."
      : "\(detail) It is also used by \(users)."
    facts += [("queries", .list(Array(names))), ("query_count", .number(max(1, queries.count)))]
  }
}
