// Handles `/v1/problems`, `/v1/history` and `/v1/whoami`.
import Engine
import Wire

extension Rights {
  static let manageReaders: Rights = [.manageSubscriptions, .manageQueries, .connectors]
}

enum MonitoringHandlers {
  /// `GET /v1/problems`.
  nonisolated(nonsending) static func problems(_ request: Request) async throws(Problem) {
    _ = try request.query([])
    let (gateway, scopes) = (request.loop.gateway, request.access.scopes)
    let (answers, unanswered) = await request.askNodes(.problems(scopes))
    var missing = unanswered
    var items = gateway.monitor.problems.ofServer(gateway)
      .filter { $0.isShared && $0.isVisible(to: scopes) }.map { $0.document(for: scopes) }
    var combined = await InboxHealth.problems(from: answers.map(\.answer), request)
    combined += await QuotaHealth.problems(from: answers.map(\.answer), request)
    combined += await RejectionHealth.problems(from: answers.map(\.answer), request)
    combined += request.engine.expiryLosses.all.map { HealthProblem($0, isSubscriptionKept: false) }
      .filter { $0.isVisible(to: scopes) }
    items += combined.map { $0.document(for: scopes) }
    var total = items.count
    for (node, answer) in answers {
      items += answer["items"]?.asArray ?? []
      total += Int(answer["total"]?.asInteger ?? 0)
      if answer["partial"] == true { missing[node] = .notReady }
    }
    // "critical" sorts before "warning", and RFC 3339 times in UTC sort chronologically.
    let keyed = items.map { item in
      let parts = [item["severity"], item["since"], item["resource"]?["name"], item["kind"]]
      return (key: parts.map { $0?.asString ?? "" }.joined(separator: " "), item: item)
    }
    let listed = keyed.sorted { $0.key < $1.key }.prefix(NodeProblems.listedMax).map(\.item)
    request.respond([
      "items": .array(listed), "total": .int(total),
      "missing_nodes": request.missingNodes(missing),
    ])
  }

  /// `POST /v1/problems:dismiss`.
  nonisolated(nonsending) static func dismiss(_ request: Request) async throws(Problem) {
    let query = try request.query(["type", "name", "missed", "failed"])
    guard let kind = query["type"].flatMap({ ResourceKind(rawValue: $0) }),
      ResourceKind.protectingStreams.contains(kind)
    else {
      throw Query.invalid("type", "The value must be subscription, query, view or connector.")
    }
    guard let name = query["name"], !name.isEmpty else {
      throw Query.invalid("name", "The name of the resource is required.")
    }
    let totals = 1...1_000_000_000_000_000
    let missed = try query.integer("missed", in: totals)
    let failed = try query.integer("failed", in: totals)
    switch kind {
    case .subscription: try request.require(.manageSubscriptions, on: name)
    case .connector: try request.require(.connectors, on: nil)
    default: try request.require(.manageQueries, on: name)
    }
    let (engine, executor) = (request.engine, request.executor)
    let error: CatalogError?
    if missed == nil, failed == nil {
      let rows = kind == .view ? engine.stream(named: name)?.rows : nil
      if let query = kind == .query ? engine.query(.query, named: name) : rows {
        try await request.change(kind) { (reply: @escaping CatalogReply<Void>) in
          engine.changeErasures(in: query, on: executor, reply: reply) { $0.lostRecordsAt = nil }
        }
      }
      let failure: MetaError? = await request.wait {
        engine.expiryLosses.dismiss(kind, name, on: executor, then: $0)
      }
      error = failure.map { .failed("the dismissal cannot be stored: \($0)", applied: .maybe) }
    } else if let failed, missed == nil, kind == .query || kind == .view {
      let kind: ContinuousQuery.Kind = kind == .query ? .query : .view
      guard let query = engine.query(kind, named: name) else { throw request.missing(kind, name) }
      let status = await request.askNodes(.queries([query.incarnation])).answers.lazy
        .compactMap { $0.answer[String(query.incarnation)] }.first
      try check(failed, "failed", isAtMost: ["records_rejected"], in: status)
      _ = try await request.change(ResourceKind(kind)) {
        engine.dismissRejections(upTo: failed, of: query, on: executor, reply: $0)
      }
      error = nil
    } else {
      guard kind == .subscription else {
        throw Query.invalid(
          "type", "Only a subscription takes the parameter missed, and a connector takes no total.")
      }
      let wanted = engine.subscription(named: name).map { [($0.name, $0.incarnation)] } ?? []
      let counts = await request.askNodes(.subscriptions(wanted)).answers.lazy
        .compactMap { $0.answer[0]?[1] }.first
      try check(missed, "missed", isAtMost: ["missed"], in: counts)
      try check(failed, "failed", isAtMost: ["dead_letters", "dropped"], in: counts)
      let result: Result<Subscription, CatalogError> = await request.wait {
        engine.dismissLosses(
          ofSubscription: name, missed: missed, failed: failed, on: executor, reply: $0)
      }
      error = result.failure
    }
    if let error { throw Problem(error, of: .subscription) }
    request.loop.gateway.monitor.problems.discardFindings()
    request.respond(204, Headers(), nil)
  }

  /// Rejects a total above the sum of the named counts, because it would hide a later loss.
  /// - Parameter status: Nil if the resource's node has not responded.
  private static func check(
    _ total: Int?, _ parameter: String, isAtMost names: [String], in status: JSONValue?
  ) throws(Problem) {
    guard let total, let status else { return }
    let current = names.reduce(0) { $0 + (status[$1]?.asString.flatMap { Int($0) } ?? 0) }
    guard total > current else { return }
    throw Query.invalid(
      parameter, "The value cannot exceed the current total, which is \(current).")
  }

  /// `GET /v1/history?window=15m`.
  nonisolated(nonsending) static func history(_ request: Request) async throws(Problem) {
    let windowMax = NodeHistory.interval * NodeHistory.pointsMax
    let window = try request.query(["window"]).duration("window", max: windowMax) ?? windowMax
    guard window >= NodeHistory.interval else {
      throw Query.invalid(
        "window", "The value must be at least \(DurationText.format(NodeHistory.interval)).")
    }
    let count = Int(window / NodeHistory.interval)
    let gateway = request.loop.gateway
    let now = gateway.clock.now
    let (answers, missing) = await request.askNodes(.history(points: count + 1))
    var merged = MergedHistory()
    for (_, answer) in answers { merged.add(answer, now: now) }
    let gone = gateway.cluster.report.nodes.filter { $0.status == .dead || $0.status == .left }
    let points = merged.points(
      count: count, lostUntil: missing.isEmpty ? gone.map(\.since).max() : now)
    request.respond([
      "interval": .duration(NodeHistory.interval), "points": .array(points.map(document)),
      "missing_nodes": request.missingNodes(missing, period: window),
    ])
  }

  private static func document(_ time: Timestamp, _ point: HistoryPoint) -> JSONValue {
    [
      "time": .time(time),
      "appended_records_per_second": .rate(perInterval: point.appendedRecords),
      "appended_bytes_per_second": .rate(perInterval: point.appendedBytes),
      "read_records_per_second": .rate(perInterval: point.readRecords),
      "read_bytes_per_second": .rate(perInterval: point.readBytes),
      "stored_bytes": "\(point.storedBytes)",
      "free_bytes": point.freeBytes.map { .string(String($0)) } ?? .null,
      "complete": .bool(point.isComplete),
    ]
  }

  /// `GET /v1/whoami`.
  static func whoami(_ request: Request) throws(Problem) {
    _ = try request.query([])
    let (gateway, access) = (request.loop.gateway, request.access)
    request.respond([
      "authentication": .bool(gateway.requiresAuthentication),
      "name": access.holder.map(JSONValue.string) ?? .null,
      "scopes": .array(access.scopes.all.map { .string($0.text) }),
      "expires_at": access.expiresAt.map(JSONValue.time) ?? .null,
      "server": [
        "version": gateway.configuration.version.map(JSONValue.string) ?? .null,
        "mode": request.engine.isClustered ? "cluster" : "standalone",
        "node": .string(gateway.configuration.nodeName), "time": .time(gateway.clock.now),
        "tiering": .bool(request.engine.tier != nil),
        "rehearsal": .bool(request.engine.settings.keepsExpiredData),
      ],
    ])
  }
}
