// The routes that create, list, show, change and delete inboxes, rotate their secrets and list their rejections.
import NIOCore
import Wire

enum InboxHandlers {
  private static let overlap = Duration.zero...Duration.seconds(365 * 86_400)
  /// A different key or delivery ID would defeat the deduplication of events that are still being retried.
  private static let fixedFields = ["scheme", "key_pointer", "delivery_id", "split"]

  nonisolated(nonsending) static func ensure(_ request: Request) async throws(Problem) {
    _ = try request.query([])
    let name = try request.name()
    let createOnly = try request.createsOnly()
    let existing = request.engine.inbox(named: name)
    // Comparing a secret reveals whether a guess is right, so it needs the same rights as a change.
    if let existing { try request.requireControl(of: existing) }
    let body = try request.jsonBody() ?? [:]
    let object = try JSONFields(body, known: ["stream", "secret"] + InboxSettings.fields)
    guard let stream = try object.name("stream") else {
      throw Problem(inbox: .missing(field: "stream"))
    }
    try request.require(.appendToStreams, on: stream)
    let document = try InboxSecrets.hashingVerifyToken(
      in: body.merging(["stream": .null, "secret": .null]))
    let settings = try InboxSettings(document)
    let given = try object.text("secret")
    let differences: @Sendable (Inbox) -> [String] = { inbox in
      let current = inbox.spec
      let isSameSecret = given.map { TokenSecret.areEqual($0, current.secrets[0].text) } ?? true
      return (current.stream == stream ? [] : ["stream"]) + (isSameSecret ? [] : ["secret"])
        + InboxSettings.fields.filter {
          current.settings[$0] != document[$0] && ($0 != "verify_token" || document[$0] != nil)
        }
    }
    // An existing inbox needs no secret in the request, even if only the provider can issue one.
    if let existing {
      if createOnly { throw Problem(inbox: .alreadyExists) }
      let fields = differences(existing)
      guard fields.isEmpty else { throw Problem(inbox: .existsDifferently(fields: fields)) }
      return show(existing, request)
    }
    if request.engine.stream(named: stream)?.view != nil { throw Problem(appendingToView: stream) }
    let secret = if let given { given } else { try InboxSecrets.generate(for: settings) }
    _ = try InboxSecrets.key(of: secret, settings)
    let verifyToken = settings.lacksVerifyToken ? InboxSecrets.randomText() : nil
    let generated = try InboxSecrets.hashingVerifyToken(
      in: verifyToken.map { ["verify_token": .string($0)] } ?? [:])
    let spec = InboxSpec(
      stream: stream, settings: document.merging(generated),
      secrets: [InboxSecret(secret, createdAt: request.loop.gateway.clock.now)],
      createdBy: request.access.holder)
    let outcome = try await request.change(.inbox) {
      request.engine.ensureInbox(
        name, spec, createOnly: createOnly, differences: differences, on: request.executor,
        reply: $0)
    }
    switch outcome {
    case .created(let inbox):
      show(
        inbox, request, isCreated: true, secret: given == nil ? secret : nil,
        verifyToken: verifyToken)
    case .exists(let inbox): show(inbox, request)
    }
  }

  static func get(_ request: Request) throws(Problem) {
    _ = try request.query([])
    let inbox = try request.inbox()
    try request.require(.anyOfStreams, onStreamOf: inbox)
    show(inbox, request)
  }

  static func list(_ request: Request) throws(Problem) {
    let query = try request.query(["page_size", "page_token", "prefix", "stream"])
    let (page, stream) = (try Page(ofNames: query), query["stream"])
    let visible = request.engine.inboxes(prefix: query["prefix"] ?? "", after: page.after).filter {
      (stream == nil || $0.spec.stream == stream) && request.may(.anyOfStreams, $0.spec.stream)
    }
    let (shown, next) = page.cut(visible) { $0.name }
    request.respond(page, shown, next: next) { document($0, request) }
  }

  nonisolated(nonsending) static func change(_ request: Request) async throws(Problem) {
    _ = try request.query([])
    let inbox = try request.inbox()
    try request.requireControl(of: inbox)
    let patch =
      try RequestJSON(of: request, types: Request.patchTypes, bytesMax: 64 << 10).value() ?? [:]
    guard patch["secret"] == nil else {
      throw JSONFields.badValue(
        "/secret", "change the secret with POST /v1/inboxes/\(inbox.name)/secrets:rotate.")
    }
    let object = try JSONFields(patch, known: ["stream"] + InboxSettings.fields)
    guard object["stream"] == nil || object["stream"] == .string(inbox.spec.stream) else {
      throw Problem(inbox: .fixed(field: "stream"))
    }
    let patched: @Sendable (InboxSpec) throws(Problem) -> InboxSpec = { spec throws(Problem) in
      var changed = spec
      changed.settings = spec.settings.merging(try InboxSecrets.hashingVerifyToken(in: patch))
        .merging(["stream": .null])
      for field in fixedFields where changed.settings[field] != spec.settings[field] {
        throw Problem(inbox: .fixed(field: field))
      }
      try InboxSettings(changed.settings).checkChange(from: InboxSettings(spec.settings))
      _ = try SenderVerifier(changed)
      return changed
    }
    _ = try patched(inbox.spec)
    let changed = try await edit(inbox, request) { spec throws(CatalogError) in
      guard let changed = try? patched(spec) else { throw modifiedConcurrently }
      spec = changed
    }
    show(changed, request)
  }

  nonisolated(nonsending) private static func edit(
    _ inbox: Inbox, _ request: Request,
    by rule: @escaping @Sendable (inout InboxSpec) throws(CatalogError) -> Void
  ) async throws(Problem) -> Inbox {
    let revision = try request.expectedRevision(of: inbox.version, .inbox)
    return try await request.change(.inbox) {
      request.engine.changeInbox(
        inbox, ifRevision: revision, on: request.executor, reply: $0, by: rule)
    }
  }

  private static let modifiedConcurrently = CatalogError.failed(
    "the inbox was modified concurrently", applied: .no)

  nonisolated(nonsending) static func rotate(_ request: Request) async throws(Problem) {
    _ = try request.query([])
    let inbox = try request.inbox()
    try request.requireControl(of: inbox)
    let object = try JSONFields(try request.jsonBody() ?? [:], known: ["secret", "expire_after"])
    let overlap = try object.duration("expire_after", in: Self.overlap) ?? .seconds(86_400)
    let (settings, given) = (try inbox.verifier().settings, try object.text("secret"))
    let secret = if let given { given } else { try InboxSecrets.generate(for: settings) }
    _ = try InboxSecrets.key(of: secret, settings)
    let now = request.loop.gateway.clock.now
    let rotated = try await edit(inbox, request) { spec throws(CatalogError) in
      try spec.rotate(to: secret, overlap: overlap, at: now)
      guard (try? SenderVerifier(spec)) != nil else { throw modifiedConcurrently }
    }
    show(rotated, request, secret: given == nil ? secret : nil)
  }

  nonisolated(nonsending) static func delete(_ request: Request) async throws(Problem) {
    _ = try request.query([])
    let inbox = try request.inbox()
    try request.require(.deleteInboxes, onStreamOf: inbox)
    if !request.may(.manageStreams, inbox.spec.stream) { try request.requireControl(of: inbox) }
    try await request.delete(.inbox, inbox.version) {
      request.engine.deleteInbox(inbox, ifRevision: $0, on: request.executor, reply: $1)
    }
  }

  /// Responds with the counts and the latest rejections of all nodes, newest first.
  nonisolated(nonsending) static func rejections(_ request: Request) async throws(Problem) {
    _ = try request.query([])
    let inbox = try request.inbox()
    try request.require(.anyOfStreams, onStreamOf: inbox)
    let (answers, missing) = await request.askNodes(.inboxActivity(inbox.name))
    let reports = answers.map(\.answer)
    func sum(_ count: (JSONValue) -> JSONValue?) -> JSONValue {
      .integer(reports.reduce(0) { $0 + (count($1)?.asInteger ?? 0) })
    }
    let rejected = InboxRejection.Reason.allCases.map { reason in
      (reason.rawValue, sum { $0["rejected"]?[reason.rawValue] })
    }
    let items = reports.flatMap { $0["items"]?.asArray ?? [] }
      .sorted { ($0["time"]?.asString ?? "") > ($1["time"]?.asString ?? "") }
    request.respond([
      "accepted": sum { $0["accepted"] }, "duplicates": sum { $0["duplicates"] },
      "rejected": .object(JSONObject(rejected.filter { $0.1 != .integer(0) })),
      "items": .array(items), "missing_nodes": request.missingNodes(missing),
    ])
  }

  /// `secret` and `verifyToken` are generated values, which only this response shows.
  private static func show(
    _ inbox: Inbox, _ request: Request, isCreated: Bool = false, secret: String? = nil,
    verifyToken: String? = nil
  ) {
    var document = document(inbox, request)
    if let secret {
      document["secret"] = .string(secret)
      if let parameter = try? inbox.verifier().settings.secretParameter {
        let name = parameter.percentEncoded(keeping: "-._~")
        document["path"] = .string("/hooks/\(inbox.name)?\(name)=\(secret)")
      }
    }
    if let verifyToken { document["verify_token"] = .string(verifyToken) }
    request.show(document, of: .inbox, inbox.name, inbox.version, isCreated: isCreated)
  }

  private static func document(_ inbox: Inbox, _ request: Request) -> JSONObject {
    let (spec, now) = (inbox.spec, request.loop.gateway.clock.now)
    var document: JSONObject = [
      "name": .string(inbox.name), "stream": .string(spec.stream),
      "path": .string("/hooks/\(inbox.name)"),
    ]
    for field in InboxSettings.fields where field != "verify_token" {
      document[field] = spec.settings[field]
    }
    let secrets = spec.secrets.filter { $0.expiresAt.map { now < $0 } != false }
    document["secrets"] = .array(
      secrets.map {
        ["created_at": .time($0.createdAt), "expires_at": $0.expiresAt.map { .time($0) } ?? .null]
      })
    document["created_by"] = .some(spec.createdBy.map { JSONValue.string($0) } ?? JSONValue.null)
    document["created_at"] = .time(inbox.createdAt)
    return document
  }
}

extension Rights {
  static let deleteInboxes: Rights = [.appendToStreams, .manageStreams]
}

extension Request {
  /// - Throws: `forbidden`, which names the inbox's stream only to a client that may see the inbox.
  fileprivate func require(_ rights: Rights, onStreamOf inbox: Inbox) throws(Problem) {
    let stream = inbox.spec.stream
    // Only a scope for all names covers the placeholder, and such a scope would cover the stream.
    try require(rights, on: may(.anyOfStreams, stream) ? stream : "<stream>")
  }

  /// - Throws: `forbidden` unless the client may append to the inbox's stream, and either created the inbox or may
  ///   manage that stream. One producer therefore cannot disable the inbox of another.
  fileprivate func requireControl(of inbox: Inbox) throws(Problem) {
    try require(.appendToStreams, onStreamOf: inbox)
    if access.holder != inbox.spec.createdBy { try require(.manageStreams, onStreamOf: inbox) }
  }
}
