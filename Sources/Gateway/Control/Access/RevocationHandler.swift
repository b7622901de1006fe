// Handles `DELETE /v1/tokens/{token}`, which also stops the deliveries that the token has configured.
import Engine
import Wire

enum RevocationHandler {
  private static let listedMax = 1000

  nonisolated(nonsending) static func delete(_ request: Request) async throws(Problem) {
    let query = try request.query(["force", "hand_over_to", "disable_authentication"])
    let disables = try query.flag("disable_authentication") ?? false
    let force = try query.flag("force") ?? disables
    let (token, engine, executor) = (try request.token(), request.engine, request.executor)
    let revision = try request.expectedRevision(of: token.version, .token)
    let revocation = Revocation(
      of: token.name, successor: query["hand_over_to"], at: request.loop.gateway.clock.now)
    try check(revocation, disablesAuthentication: disables, request)
    guard force || !engine.catalog.tokenIndex.isLastAdmin(token) else {
      throw ResourceKind.token.problem(.lastAdmin)
    }
    try request.checkNotAbandoned()
    // These come first, because a request that fails after the deletion cannot be repeated.
    var affected = try await apply(revocation, request)
    try await setAuthentication(isRequired: !disables, request)
    try await request.change(.token) {
      engine.deleteToken(token.name, ifRevision: revision, force: force, on: executor, reply: $0)
    }
    try await request.change(.token) { engine.list(revocation, of: token, on: executor, reply: $0) }
    // The token can have configured more since the first pass.
    affected += try await apply(revocation, request)
    guard !affected.isEmpty else { return request.respond(204, Headers(), nil) }
    let items = affected.prefix(listedMax).map { user -> JSONValue in
      ["type": .string(user.resourceKind.rawValue), "name": .string(user.name)]
    }
    var response: JSONObject = ["count": .int(affected.count)]
    response[revocation.successor == nil ? "paused" : "handed_over"] = .array(items)
    request.respond(response)
  }

  nonisolated(nonsending) private static func setAuthentication(
    isRequired: Bool, _ request: Request
  ) async throws(Problem) {
    // The previous release would refuse a catalog with the flag. Another token remains, or `check` has failed.
    guard request.engine.upgrade?.allowsRollback != true else { return }
    let (layout, executor) = (request.engine.catalog.layout, request.executor)
    let error: MetaError? = await request.wait { reply in
      guard !isRequired else { return layout.set(.authentication, on: executor, reply: reply) }
      layout.allowAnonymousClients(on: executor, reply: reply)
    }
    if let error { throw ResourceKind.token.problem(.failed("\(error)", applied: .maybe)) }
  }

  nonisolated(nonsending) private static func apply(_ revocation: Revocation, _ request: Request)
    async throws(Problem) -> [any StreamUser]
  {
    try await request.catchUpWithCatalog()
    do {
      return try await request.engine.applyToDeliveries(revocation, on: request.executor)
    } catch {
      throw ResourceKind.token.problem(error)
    }
  }

  private static func check(
    _ revocation: Revocation, disablesAuthentication: Bool, _ request: Request
  ) throws(Problem) {
    if let successor = revocation.successor,
      successor == revocation.token || request.engine.tokens(behind: successor).isEmpty
    {
      throw Query.invalid("hand_over_to", "The value must be the name of another token.")
    }
    let hasOthers =
      request.engine.catalog.tokenIndex.hasSeveral
      || request.loop.configuration.alwaysRequiresAuthentication
    if !hasOthers, !disablesAuthentication, request.engine.upgrade?.allowsRollback == true {
      throw Problem(
        .forbidden,
        "Deleting the last token would turn authentication off while the cluster's upgrade is "
          + "unfinished. Create another token first.")
    }
    if hasOthers, disablesAuthentication {
      throw Query.invalid(
        "disable_authentication",
        "The server would still require authentication. First delete all other tokens, remove "
          + "admin-token-file and the JWT settings, and listen on loopback or set insecure.")
    }
  }
}

extension HealthProblem {
  /// Returns nil unless a revocation has paused the webhook or destination.
  static func revocation(
    of configurers: Configurers, _ resource: Resource, _ kind: ResourceKind, now: Timestamp
  ) -> HealthProblem? {
    configurers.revoked.map { token in
      HealthProblem(
        kind: .tokenRevoked, severity: .critical, resource: resource, since: now,
        message:
          "Delivery is paused, because the token \(token) had configured it and was revoked.",
        nextStep: "If its receiver may still get the records, run "
          + "`millrace \(kind.rawValue)s resume \(resource.name)`. Otherwise, delete it.",
        action: .resume(kind, resource.name))
    }
  }
}
