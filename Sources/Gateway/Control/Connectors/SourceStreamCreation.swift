// Creates the missing streams or tables of a source, if its request asks for that.
import IO
import Wire

/// As with an append, a mistyped name remains an error without `create=true`.
struct SourceStreamCreation {
  private let creates: Bool
  private let createsTables: Bool

  init(_ request: Request) throws(Problem) {
    let query = try request.query(["create", "table"])
    createsTables = try query.flag("table") ?? false
    creates = try query.flag("create") ?? createsTables
    guard creates || !createsTables else {
      throw Query.invalid("table", "creates tables, so it cannot be combined with create=false.")
    }
  }

  /// - Parameter type: The type of the connector, if it exists.
  nonisolated(nonsending) func createStreams(
    of fields: ConnectorFields, type: String?, _ request: Request
  ) async throws(Problem) {
    guard creates else { return }
    guard case .set(let routes) = fields.streams else {
      throw Query.invalid("create", "applies only to a request with the streams of a source.")
    }
    var type = type
    if case .set(let name) = fields.type, type == nil { type = name }
    // The request will fail, and should leave no streams behind.
    guard let type, try request.connectors().types[type]?.kind == .source else { return }
    var missing: [String] = []
    for name in Set(routes.map(\.stream)).sorted() {
      guard let stream = request.engine.stream(named: name) else {
        try request.require([.createStreams, .manageStreams], on: name)
        missing.append(name)
        continue
      }
      guard createsTables, stream.table == nil else { continue }
      throw Query.invalid(
        "table", "cannot apply to \(name), which exists and is not a table. Choose another name.")
    }
    let token = request.access.basis?.token ?? request.access.holder.flatMap(request.engine.token)
    let holds = try request.holdStreams(missing, for: token)
    defer { withExtendedLifetime(holds) {} }
    var settings = StreamFields()
    settings.createdBy = request.access.holder
    if createsTables { settings.isTable = .set(true) }
    for name in missing {
      _ = try await request.change(.stream) {
        request.engine.ensureStream(
          name, settings, createOnly: false, on: request.executor, reply: $0)
      }
    }
  }
}
