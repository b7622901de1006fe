// Handles the routes that create, list, change, control and delete connectors.
import IO
import NIOCore
import Wire

enum ConnectorHandlers {
  // MARK: One connector

  nonisolated(nonsending) static func ensure(_ request: Request) async throws(Problem) {
    let creation = try SourceStreamCreation(request)
    let name = try request.name()
    let createOnly = try request.createsOnly()
    var fields = try await request.document(ConnectorParser.fields)
    fields.createdBy = request.access.holder
    try request.requireStreams(of: fields)
    var stream = ""
    fields.stream.patch(&stream)
    try await request.check(fields.filter, reading: stream)
    if request.engine.connector(named: name) == nil {
      try await creation.createStreams(of: fields, type: nil, request)
    }
    try await respond(to: request) {
      $0.ensure(name, fields, createOnly: createOnly, at: request.runLocation, reply: $1)
    }
  }

  nonisolated(nonsending) static func get(_ request: Request) async throws(Problem) {
    _ = try request.query([])
    let connector = try request.connector()
    try await respond(to: request) { $0.show(connector, at: request.runLocation, reply: $1) }
  }

  nonisolated(nonsending) static func change(_ request: Request) async throws(Problem) {
    let creation = try SourceStreamCreation(request)
    let connector = try request.connector()
    var fields = try await request.document(types: Request.patchTypes, ConnectorParser.fields)
    fields.createdBy = request.access.holder
    try request.requireStreams(of: fields)
    let revision = try request.expectedRevision(of: connector.version, .connector)
    var stream = connector.spec.streams.first?.name ?? ""
    fields.stream.patch(&stream)
    try await request.check(fields.filter, reading: stream)
    try await creation.createStreams(
      of: fields, type: ConnectorSettings(connector.spec.settings)?.type, request)
    try await respond(to: request) {
      $0.change(connector, fields, ifRevision: revision, at: request.runLocation, reply: $1)
    }
  }

  nonisolated(nonsending) static func delete(_ request: Request) async throws(Problem) {
    var consequences = try Consequences(try request.query([Consequences.parameter]))
    let (connector, connectors) = (try request.connector(), try request.connectors())
    _ = try request.expectedRevision(of: connector.version, .connector)
    defer { connectors.endRelease(of: connector) }
    let obstacle: String? = await request.wait { connectors.release(connector, reply: $0) }
    if let obstacle {
      consequences.add(
        "The source could not remove what it has created in its database, which may then keep its "
          + "log until the disk is full. \(obstacle.hasSuffix(".") ? obstacle : obstacle + ".")")
    }
    try consequences.check()
    try await request.delete(.connector, connector.version) {
      request.engine.deleteConnector(
        connector.name, ifRevision: $0, on: request.executor, reply: $1)
    }
  }

  nonisolated(nonsending) static func pause(_ request: Request) async throws(Problem) {
    try await command(.pause, request)
  }
  nonisolated(nonsending) static func resume(_ request: Request) async throws(Problem) {
    try await command(.resume, request)
  }
  nonisolated(nonsending) static func restart(_ request: Request) async throws(Problem) {
    try await command(.restart, request)
  }
  nonisolated(nonsending) static func reset(_ request: Request) async throws(Problem) {
    let query = try request.query(["replace", Consequences.parameter])
    let replaces = try query.flag("replace") ?? false
    let connector = try request.connector()
    try request.requireNoFields()
    if replaces, connector.isSource {
      throw Query.invalid(
        "replace", "applies only to destinations. A source has the setting mirror.")
    }
    var consequences = try Consequences(query)
    try await consequences.addReset(of: connector, replacesRows: replaces, request)
    try consequences.check()
    try await respond(to: request) {
      guard replaces else {
        return $0.command(.reset, connector, at: request.runLocation, reply: $1)
      }
      $0.replaceRows(of: connector, at: request.runLocation, reply: $1)
    }
  }

  nonisolated(nonsending) static func dismiss(_ request: Request) async throws(Problem) {
    _ = try request.query([])
    let connector = try request.connector()
    try request.requireNoFields()
    try await respond(to: request) { $0.dismiss(connector, at: request.runLocation, reply: $1) }
  }

  nonisolated(nonsending) private static func command(
    _ command: Connectors.Command, _ request: Request
  ) async throws(Problem) {
    _ = try request.query([])
    let connector = try request.connector()
    try request.requireNoFields()
    try await respond(to: request) {
      $0.command(command, connector, by: request.access.holder, at: request.runLocation, reply: $1)
    }
  }

  /// Responds with the settings and status of the connector that `operation` replies with.
  nonisolated(nonsending) private static func respond(
    to request: Request,
    _ operation: (Connectors, @escaping Connectors.Reply<Connectors.Shown>) -> Void
  ) async throws(Problem) {
    let connectors = try request.connectors()
    let shown = try await request.call { operation(connectors, $0) }
    let document = await document(of: shown, connectors, request)
    request.show(
      document, of: .connector, shown.connector.name, shown.connector.version,
      isCreated: shown.isNew)
  }

  nonisolated(nonsending) private static func document(
    of shown: Connectors.Shown, _ connectors: Connectors, _ request: Request
  ) async -> JSONObject {
    let view: ConnectorView? = await request.wait { reply in
      connectors.view(of: shown.connector) { reply($0) }
    }
    return ConnectorDocument.value(
      shown, view?.shown(to: request.access.scopes, of: shown.connector),
      node: request.loop.configuration.nodeName, now: request.loop.gateway.clock.now)
  }

  /// `GET /v1/connectors/{connector}/state`: returns the checkpoint from which the connector resumes.
  nonisolated(nonsending) static func state(_ request: Request) async throws(Problem) {
    _ = try request.query([])
    let (connector, connectors) = (try request.connector(), try request.connectors())
    let checkpoint = try await request.call {
      connectors.checkpoint(of: connector, on: request.executor, reply: $0)
    }
    // The checkpoint is copied verbatim, because `JSONValue` cannot represent every number.
    request.respondJSON(headers: Request.noStore) { buffer in
      buffer.writeStaticString("{\"checkpoint\":")
      buffer.writeImmutableBuffer(checkpoint ?? ByteBuffer(string: "null"))
      buffer.writeStaticString("}")
    }
  }

  // MARK: Listing

  nonisolated(nonsending) static func list(_ request: Request) async throws(Problem) {
    let query = try request.query(["page_size", "page_token", "prefix"])
    let page = try Page(ofNames: query)
    let found = request.engine.connectors(
      prefix: query["prefix"] ?? "", after: page.after, limit: page.size + 1)
    let (listed, next) = page.cut(found) { $0.name }
    let connectors = try request.connectors()
    var documents: [JSONObject] = []
    for connector in listed {
      let shown = try await request.call {
        connectors.show(connector, at: request.runLocation, reply: $0)
      }
      documents.append(await document(of: shown, connectors, request))
    }
    request.respond(page, documents, next: next) { $0 }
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
    if case .set(let stream?) = fields.deadLetter { try require(.appendToStreams, on: stream) }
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
  /// Returns the connector runtime.
  func connectors() throws(Problem) -> Connectors {
    guard let connectors = loop.gateway.attachedConnectors else { throw Problem.stopping }
    return connectors
  }

  /// The event loop on which to run a one-off connector command for this request.
  var runLocation: RunExecutor { RunExecutor(executor, loop.eventLoop) }
}
