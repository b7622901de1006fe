// Handles the routes that list connector types and run their spec, check and discover commands.
import Engine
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
    let shown = found.prefix(page.size)
    let next = found.count > page.size ? shown.last?.name : nil
    request.respond(page, shown, next: next, headers: Request.noCache, document: document)
  }

  private static func document(of type: ConnectorType) -> JSONObject {
    ["name": .string(type.name), "kind": .string(type.kind.rawValue)]
  }

  /// `GET /v1/connector_types/{type}`: includes the specification that the program reports.
  static func get(_ request: Request) throws(Problem) {
    _ = try request.query([])
    let name = try request.name()
    let connectors = try request.connectors()
    let confined = request.confined
    connectors.specification(ofType: name, at: request.runLocation) { result in
      let request = confined.value
      switch result {
      case .failure(let error): request.fail(Problem(error))
      case .success(let specification):
        guard let type = connectors.types[name] else {
          return request.fail(Problem(.unknownType(name)))
        }
        var document = document(of: type)
        document["spec"] = specification.document
        request.respond(document)
      }
    }
  }

  /// `POST /v1/connector_types/{type}:check {"config":{…}}`.
  static func check(_ request: Request) throws(Problem) {
    try withConfiguration(request) { request, name, config throws(Problem) in
      let confined = request.confined
      try request.connectors().check(type: name, config, at: request.runLocation) { result in
        let request = confined.value
        switch result {
        case .failure(let error): request.fail(Problem(error))
        case .success(let failure):
          request.respond([
            "status": failure == nil ? "succeeded" : "failed",
            "message": failure.map { .string($0.message) } ?? .null,
          ])
        }
      }
    }
  }

  /// `POST /v1/connector_types/{type}:discover {"config":{…}}`.
  static func discover(_ request: Request) throws(Problem) {
    try withConfiguration(request) { request, name, config throws(Problem) in
      let confined = request.confined
      try request.connectors().discover(type: name, config, at: request.runLocation) { result in
        let request = confined.value
        switch result {
        // Programs rarely distinguish an invalid configuration from other failures.
        case .failure(.program(let failure)) where failure.kind != .transient:
          request.fail(Problem(.connectorRefused, failure.message))
        case .failure(let error): request.fail(Problem(error))
        case .success(let catalog): request.respond(["streams": catalog["streams"] ?? .array([])])
        }
      }
    }
  }

  private static func withConfiguration(
    _ request: Request,
    _ perform: @escaping (Request, _ type: String, _ config: JSONValue) throws(Problem) -> Void
  ) throws(Problem) {
    _ = try request.query([])
    let name = try request.name()
    try request.withDocument { body throws(Problem) in
      let object = try JSONFields(body ?? .object(JSONObject()), known: ["config", "connector"])
      return (config: try ConnectorParser.config(object), connector: try object.name("connector"))
    } then: { request, fields throws(Problem) in
      guard let source = fields.connector else { return try perform(request, name, fields.config) }
      guard let connector = request.engine.connector(named: source) else {
        throw Problem(missing: .connector, source)
      }
      // A client may use the stored secrets only if it could also change the connector.
      try request.requireStreams(of: connector)
      let confined = Confined((request, perform), to: request.executor)
      try request.connectors().unmask(
        fields.config, ofType: name, from: connector, at: request.runLocation
      ) { result in
        let (request, perform) = confined.value
        do throws(Problem) {
          try perform(request, name, try result.mapError { Problem($0) }.get())
        } catch {
          request.fail(error)
        }
      }
    }
  }
}
