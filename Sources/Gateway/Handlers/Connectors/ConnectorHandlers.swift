// Handles the routes that create, list, change, control and delete connectors.
import Engine
import IO
import NIOCore
import Wire

enum ConnectorHandlers {
  // MARK: One connector

  static func ensure(_ request: Request) throws(Problem) {
    _ = try request.query([])
    let name = try request.name()
    let createOnly = try request.createsOnly()
    try request.withDocument(ConnectorParser.fields) { request, fields throws(Problem) in
      try request.requireStreams(of: fields)
      try request.afterChecking(fields.filter) { request throws(Problem) in
        try request.connectors().ensure(
          name, fields, createOnly: createOnly, at: request.runLocation, reply: responder(request))
      }
    }
  }

  static func get(_ request: Request) throws(Problem) {
    _ = try request.query([])
    let connector = try request.connector()
    try request.connectors().show(connector, at: request.runLocation, reply: responder(request))
  }

  static func change(_ request: Request) throws(Problem) {
    _ = try request.query([])
    let connector = try request.connector()
    try request.withDocument(
      types: Request.patchTypes, ConnectorParser.fields
    ) { request, fields throws(Problem) in
      try request.requireStreams(of: fields)
      let revision = try request.expectedRevision(of: connector.version, .connector)
      try request.afterChecking(fields.filter) { request throws(Problem) in
        try request.connectors().change(
          connector, fields, ifRevision: revision, at: request.runLocation,
          reply: responder(request))
      }
    }
  }

  static func delete(_ request: Request) throws(Problem) {
    _ = try request.query([])
    let connector = try request.connector()
    let revision = try request.expectedRevision(of: connector.version, .connector)
    let confined = request.confined
    request.engine.deleteConnector(connector.name, ifRevision: revision, on: request.executor) {
      switch $0 {
      case .success: confined.value.respond(204, Headers(), nil)
      case .failure(let error): confined.value.fail(Problem(error, of: .connector))
      }
    }
  }

  static func pause(_ request: Request) throws(Problem) { try command(.pause, request) }
  static func resume(_ request: Request) throws(Problem) { try command(.resume, request) }
  static func restart(_ request: Request) throws(Problem) { try command(.restart, request) }
  static func reset(_ request: Request) throws(Problem) { try command(.reset, request) }

  private static func command(
    _ command: Connectors.Command, _ request: Request
  ) throws(Problem) {
    _ = try request.query([])
    let connector = try request.connector()
    try request.requireNoFields()
    try request.connectors().command(
      command, connector, at: request.runLocation, reply: responder(request))
  }

  /// Returns a callback that responds with the connector's settings and status.
  private static func responder(_ request: Request) -> Connectors.Reply<Connectors.Shown> {
    let confined = request.confined
    return { result in
      let request = confined.value
      let shown: Connectors.Shown
      switch result {
      case .failure(let error): return request.fail(Problem(error))
      case .success(let success): shown = success
      }
      withView(of: shown.connector, request) { request, view in
        let name = shown.connector.name
        let tag = EntityTags.tag(of: shown.connector.version)
        var headers = [("etag", tag), ("cache-control", "no-store")]
        if shown.isNew { headers.append(("location", "/v1/connectors/\(name)")) }
        request.respond(
          request.document(shown, view), status: shown.isNew ? 201 : 200, headers: headers)
      }
    }
  }

  private static func withView(
    of connector: Connector, _ request: Request,
    _ body: @escaping @Sendable (Request, ConnectorView?) -> Void
  ) {
    let confined = request.confined
    guard let connectors = request.loop.gateway.attachedConnectors else {
      return body(request, nil)
    }
    connectors.view(of: connector) { view in
      confined.executor.run { body(confined.value, view) }
    }
  }

  /// `GET /v1/connectors/{connector}/state`: returns the checkpoint from which the connector resumes.
  static func state(_ request: Request) throws(Problem) {
    _ = try request.query([])
    let connector = try request.connector()
    let confined = request.confined
    try request.connectors().checkpoint(of: connector, on: request.executor) { result in
      let request = confined.value
      switch result {
      case .failure(let error): request.fail(Problem(error))
      case .success(let checkpoint):
        // The checkpoint is copied verbatim, because `JSONValue` cannot represent every number.
        request.respondJSON(headers: Request.noStore) { buffer in
          buffer.writeStaticString("{\"checkpoint\":")
          buffer.writeImmutableBuffer(checkpoint ?? ByteBuffer(string: "null"))
          buffer.writeStaticString("}")
        }
      }
    }
  }

  // MARK: Listing

  static func list(_ request: Request) throws(Problem) {
    let query = try request.query(["page_size", "page_token", "prefix"])
    let page = try Page(query)
    guard page.after.map(ResourceName.isValid) ?? true else { throw Page.invalidToken }
    let found = request.engine.connectors(
      prefix: query["prefix"] ?? "", after: page.after, limit: page.size + 1)
    let listing = Listing(
      Array(found.prefix(page.size)), page,
      next: found.count > page.size ? found[page.size - 1].name : nil)
    listing.proceed(request, try request.connectors())
  }

  /// Collects the documents of a page one at a time, because each connector runs on its own executor.
  private final class Listing {
    private let connectors: [Connector]
    private let page: Page
    private let next: String?
    private var documents: [JSONObject] = []

    init(_ connectors: [Connector], _ page: Page, next: String?) {
      self.connectors = connectors
      self.page = page
      self.next = next
    }

    func proceed(_ request: Request, _ source: Connectors) {
      guard documents.count < connectors.count else {
        return request.respond(page, documents, next: next) { $0 }
      }
      let connector = connectors[documents.count]
      let listing = Confined(self, to: request.executor)
      let confined = request.confined
      source.show(connector, at: request.runLocation) { result in
        guard case .success(let shown) = result else {
          if case .failure(let error) = result { confined.value.fail(Problem(error)) }
          return
        }
        withView(of: connector, confined.value) { request, view in
          listing.value.documents.append(request.document(shown, view))
          listing.value.proceed(request, source)
        }
      }
    }
  }
}

extension Request {
  /// Checks that the client may access the streams that it assigns to the connector.
  /// - Throws: `forbidden`.
  fileprivate func requireStreams(of fields: ConnectorFields) throws(Problem) {
    if case .set(let streams) = fields.streams {
      for stream in streams { try require(.appendToStreams, on: stream.stream) }
    }
    if case .set(let stream) = fields.stream { try require(.readStreams, on: stream) }
  }

  fileprivate func document(_ shown: Connectors.Shown, _ view: ConnectorView?) -> JSONObject {
    ConnectorDocument.value(
      shown, view, node: loop.configuration.nodeName, now: loop.gateway.clock.now)
  }
}

extension Problem {
  init(_ error: ConnectorError) {
    switch error {
    case .catalog(let error): self.init(error, of: .connector)
    case .unknownType(let name):
      self.init(
        .connectorTypeNotFound,
        "The connector type \"\(name)\" is not registered on this server. "
          + "GET /v1/connector_types lists the registered types.",
        facts: [("connector_type", .text(name))])
    case .busy:
      self.init(.overloaded, "Too many connector commands are running. Retry shortly.")
    case .program(let failure):
      self.init(.connectorProgramFailed, failure.message)
      isFinal = failure.kind == .configuration
    case .secretMissing(let pointer):
      self.init(
        .secretMissing,
        "\(pointer) is \"\(Specification.mask)\", which means \"keep the existing secret\", but no "
          + "secret is stored. Provide the value.",
        facts: [("pointer", .text(pointer))])
    }
  }
}

extension Request {
  /// Returns the connector named by the first path parameter.
  func connector() throws(Problem) -> Connector {
    let name = try name()
    guard let connector = engine.connector(named: name) else {
      throw Problem(missing: .connector, name)
    }
    if route?.traits.contains(.usesStreams) == true { try requireStreams(of: connector) }
    return connector
  }

  /// - Throws: `forbidden` unless the client may write the streams of a source, or read those of a sink.
  func requireStreams(of connector: Connector) throws(Problem) {
    for use in connector.spec.streams {
      try require(connector.isSource ? .appendToStreams : .readStreams, on: use.name)
    }
  }

  /// Returns the connector runtime.
  func connectors() throws(Problem) -> Connectors {
    guard let connectors = loop.gateway.attachedConnectors else { throw Problem.stopping }
    return connectors
  }

  /// The event loop on which to run a one-off connector command for this request.
  var runLocation: RunExecutor { RunExecutor(executor, loop.eventLoop) }
}
