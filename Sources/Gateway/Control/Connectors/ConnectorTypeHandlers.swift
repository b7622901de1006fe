// Handles the routes that list connector types and run their spec, check and discover commands.
import IO
import NIOCore
import Wire

enum ConnectorTypeHandlers {
  /// `GET /v1/connector_types`.
  static func list(_ request: Request) throws(Problem) {
    let query = try request.query(["page_size", "page_token", "prefix"])
    let page = try Page(query)
    let prefix = query["prefix"] ?? ""
    let found = try request.connectors().types.all.filter { type in
      type.name.hasPrefix(prefix) && (page.after.map { type.name > $0 } ?? true)
    }
    let (shown, next) = page.cut(found) { $0.name }
    request.respond(page, shown, next: next, headers: Request.noCache, document: document)
  }

  private static func document(of type: ConnectorType) -> JSONObject {
    ["name": .string(type.name), "kind": .string(type.kind.rawValue)]
  }

  /// `GET /v1/connector_types/{type}`: includes the specification that the program reports.
  nonisolated(nonsending) static func get(_ request: Request) async throws(Problem) {
    _ = try request.query([])
    let name = try request.name()
    let connectors = try request.connectors()
    let specification = try await request.call {
      connectors.specification(ofType: name, at: request.runLocation, reply: $0)
    }
    guard let type = connectors.types[name] else { throw Problem(.unknownType(name)) }
    var document = document(of: type)
    document["spec"] = specification.document
    request.respond(document)
  }

  /// `POST /v1/connector_types/{type}:check {"config":{…}}`.
  nonisolated(nonsending) static func check(_ request: Request) async throws(Problem) {
    let (name, config) = try await configuration(in: request)
    let connectors = try request.connectors()
    let status = try await request.call {
      connectors.check(type: name, config, at: request.runLocation, reply: $0)
    }
    let message = status.failure?.message ?? (try? status.get())
    request.respond([
      "status": status.failure == nil ? "succeeded" : "failed",
      "message": message.map(JSONValue.string) ?? .null,
    ])
  }

  /// `POST /v1/connector_types/{type}:discover {"config":{…}}`.
  nonisolated(nonsending) static func discover(_ request: Request) async throws(Problem) {
    let (name, config) = try await configuration(in: request)
    let connectors = try request.connectors()
    let result = await request.wait {
      connectors.discover(type: name, config, at: request.runLocation, reply: $0)
    }
    switch result {
    // Programs rarely distinguish an invalid configuration from other failures.
    case .failure(.program(let failure)) where failure.kind != .transient:
      throw Problem(.connectorRefused, failure.message)
    case .failure(let error): throw Problem(error)
    case .success(let catalog): request.respond(["streams": catalog["streams"] ?? .array([])])
    }
  }

  nonisolated(nonsending) private static func configuration(in request: Request)
    async throws(Problem) -> (type: String, config: JSONValue)
  {
    _ = try request.query([])
    let name = try request.name()
    let fields = try await request.document { body throws(Problem) in
      let object = try JSONFields(body ?? .object(JSONObject()), known: ["config", "connector"])
      return (config: try ConnectorParser.config(object), connector: try object.name("connector"))
    }
    guard let source = fields.connector else { return (name, fields.config) }
    guard let connector = request.engine.connector(named: source) else {
      throw Problem(missing: .connector, source)
    }
    // A client may use the stored secrets only if it could also change the connector.
    try request.requireStreams(of: connector)
    let connectors = try request.connectors()
    let config = try await request.call {
      connectors.unmask(
        fields.config, ofType: name, from: connector, at: request.runLocation, reply: $0)
    }
    return (name, config)
  }
}
