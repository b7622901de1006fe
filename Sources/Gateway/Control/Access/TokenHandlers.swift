// The routes that create, list, show, update and rotate tokens.
import NIOCore
import Wire

enum TokenHandlers {
  // MARK: One token

  nonisolated(nonsending) static func ensure(_ request: Request) async throws(Problem) {
    _ = try request.query([])
    let name = try request.name()
    let createOnly = try request.createsOnly()
    let fields = try await request.document(bytesMax: request.limits.documentBytesMax) {
      body throws(Problem) in
      try TokenDocument.fields(of: body, isPatch: false)
    }
    let secret = TokenSecret.generate()
    let outcome = try await request.change(.token) {
      request.engine.ensureToken(
        name, fields, createOnly: createOnly, hash: secret.hash, on: request.executor, reply: $0)
    }
    switch outcome {
    case .created(let token): show(token, isCreated: true, secret: secret, request)
    case .exists(let token): show(token, request)
    }
  }

  static func get(_ request: Request) throws(Problem) {
    _ = try request.query([])
    show(try request.token(), request)
  }

  /// - Parameter secret: a new secret, which is shown only in this response.
  private static func show(
    _ token: Token, isCreated: Bool = false, secret: TokenSecret? = nil, _ request: Request
  ) {
    var document = TokenDocument.value(token, secret: secret)
    RelatedResources.add(createdBy: token.name, to: &document, request.engine)
    request.show(document, of: .token, token.name, token.version, isCreated: isCreated)
  }

  nonisolated(nonsending) static func change(_ request: Request) async throws(Problem) {
    _ = try request.query([])
    let token = try request.token()
    let fields = try await request.document(
      types: Request.patchTypes, bytesMax: request.limits.documentBytesMax
    ) { body throws(Problem) in
      try TokenDocument.fields(of: body, isPatch: true)
    }
    let revision = try request.expectedRevision(of: token.version, .token)
    let changed = try await request.change(.token) {
      request.engine.changeToken(
        token.name, fields, ifRevision: revision, on: request.executor, reply: $0)
    }
    show(changed, request)
  }

  private static let expireAfter = Duration.zero...Duration.seconds(365 * 86_400)

  /// `POST /v1/tokens/{token}/secrets:rotate {"expire_after":"24h"}` adds a new secret. The old one stays valid for
  /// `expire_after`.
  nonisolated(nonsending) static func rotate(_ request: Request) async throws(Problem) {
    _ = try request.query([])
    let token = try request.token()
    var expireAfter = Duration.seconds(86_400)
    if let body = try request.jsonBody() {
      let object = try JSONFields(body, known: ["expire_after"])
      expireAfter = try object.duration("expire_after", in: Self.expireAfter) ?? expireAfter
    }
    let revision = try request.expectedRevision(of: token.version, .token)
    let secret = TokenSecret.generate()
    let rotated = try await request.change(.token) {
      request.engine.rotateToken(
        token.name, hash: secret.hash, expireAfter: expireAfter, ifRevision: revision,
        on: request.executor, reply: $0)
    }
    show(rotated, secret: secret, request)
  }

  // MARK: Listing

  static func list(_ request: Request) throws(Problem) {
    let query = try request.query(["page_size", "page_token", "prefix"])
    let page = try Page(ofNames: query)
    let tokens = request.engine.tokens(
      prefix: query["prefix"] ?? "", after: page.after, limit: page.size + 1)
    let (shown, next) = page.cut(tokens) { $0.name }
    request.respond(page, shown, next: next) { TokenDocument.value($0) }
  }
}

extension Request {
  /// The token that the first path parameter names.
  func token() throws(Problem) -> Token {
    let name = try name()
    guard let token = engine.token(named: name) else {
      throw Problem(missing: .token, name)
    }
    return token
  }
}

// MARK: - JSON representation

enum TokenDocument {
  static func value(_ token: Token, secret: TokenSecret? = nil) -> JSONObject {
    func time(_ time: Timestamp?) -> JSONValue { time.map { .string(RFC3339.text($0)) } ?? .null }
    let labels = token.spec.labels.sorted { $0.key < $1.key }
      .map { ($0.key, JSONValue.string($0.value)) }
    var document: JSONObject = [
      "id": .string(token.name),
      "scopes": .array(token.spec.scopes.all.map { .string($0.text) }),
      "expires_at": time(token.spec.expiresAt), "labels": .object(JSONObject(labels)),
      "created_at": time(token.createdAt),
      "secrets": .array(
        token.spec.keys.map { key in
          ["created_at": time(key.createdAt), "expires_at": time(key.expiresAt)]
        }),
    ]
    if let limits = LimitsDocument.value(token.spec.limits) { document["limits"] = limits }
    if let secret { document["secret"] = .string(secret.text) }
    return document
  }

  /// Parses the body of a PUT or PATCH. In a PATCH, a null label is removed.
  static func fields(of body: JSONValue?, isPatch: Bool) throws(Problem) -> TokenFields {
    var fields = TokenFields()
    guard let body else { return fields }
    let object = try JSONFields(body, known: ["scopes", "expires_at", "labels", "limits"])
    fields.limits = try LimitsDocument.changes(in: object, LimitKind.allCases)
    if let value = object["scopes"] { fields.scopes = .set(try scopes(value)) }
    if let value = object["expires_at"] {
      guard value != .null else {
        fields.expiresAt = .set(nil)
        return try withLabels(object, fields, isPatch)
      }
      guard let time = value.asString.flatMap({ RFC3339.parse($0) }) else {
        throw JSONFields.badValue(
          "/expires_at", "the value must be a time such as \"2026-01-01T00:00:00Z\", or null.")
      }
      fields.expiresAt = .set(time)
    }
    return try withLabels(object, fields, isPatch)
  }

  private static func withLabels(
    _ object: JSONFields, _ fields: TokenFields, _ isPatch: Bool
  ) throws(Problem) -> TokenFields {
    var fields = fields
    if let labels = try object.object("labels", known: nil) {
      fields.labels = .set(try StreamDocument.labels(labels, allowsRemoval: isPatch))
    }
    return fields
  }

  private static func scopes(_ value: JSONValue) throws(Problem) -> Scopes {
    guard let texts = value.asTexts, !texts.isEmpty else {
      throw JSONFields.wrongType(
        "/scopes", "an array of scopes such as [\"streams:read:orders.*\"]")
    }
    guard texts.count <= Scopes.countMax,
      texts.reduce(0, { $0 + $1.utf8.count + 1 }) <= Scopes.bytesMax
    else {
      throw JSONFields.badValue(
        "/scopes",
        "a token can have at most \(Scopes.countMax) scopes, with a total size of at most "
          + "\(Scopes.bytesMax) bytes.")
    }
    var scopes: [Scope] = []
    for (index, text) in texts.enumerated() {
      guard let scope = Scope(text) else {
        let words = Rights.words.map { $0.isNamed ? "\($0.word):NAME" : $0.word }
        throw JSONFields.badValue(
          "/scopes/\(index)",
          "a scope must be one of \(words.joined(separator: ", ")). NAME may end with *.")
      }
      if !scopes.contains(scope) { scopes.append(scope) }
    }
    return Scopes(scopes)
  }
}
