// Handles the cluster routes: status, nodes, pools, draining and events.
import Engine
import NIOCore
import Wire

enum ClusterHandlers {
  /// `GET /v1/cluster`.
  nonisolated(nonsending) static func get(_ request: Request) async throws(Problem) {
    guard try request.query(["unreadable"]).flag("unreadable") == true else {
      return request.respond(status(request))
    }
    let (answers, missing) = await request.askNodes(.unreadableShards(request.access.scopes))
    var document = status(request)
    document["unreadable"] = [
      "items": .array(answers.flatMap { $0.answer["items"]?.asArray ?? [] }),
      "total": .integer(answers.reduce(0) { $0 + ($1.answer["total"]?.asInteger ?? 0) }),
      "missing_nodes": request.missingNodes(missing, period: .zero),
    ]
    request.respond(document)
  }

  private static func status(_ request: Request) -> JSONObject {
    let report = request.loop.gateway.cluster.report
    let ownership = request.loop.gateway.monitor.shardOwnership(request.engine, here: report.node)
    let pools = PoolReport(request.loop.gateway)
    let catchingUp = (request.engine.logServers?.catchingUp ?? [:]).sorted { $0.key < $1.key }
    let warnings =
      request.engine.warnings + (pools?.warnings ?? [])
      + request.engine.outdatedNodes.map(ServerHealth.describeOutdated)
      + catchingUp.map { ServerHealth.describeCatchingUp($0.key, logs: $0.value) }
    let remarks =
      request.engine.rehearsalNotices + request.engine.remarks + [pools?.refusal].compactMap { $0 }
    let lastBackup = request.loop.gateway.attachedBackups?.lastCompletion
    return [
      "id": report.name.map(JSONValue.string) ?? .null,
      "store": .string(report.store.rawValue),
      "node": .string(report.node.text),
      "view": report.view.map { view in
        ["id": .string(view.id), "nodes": .array(view.nodes.map { .string($0.text) })]
      } ?? .null,
      "shards": .int(ownership.total.shards),
      "without_owner": .object(document(of: ownership.nowhere)),
      "reason": ownership.reason.map(JSONValue.string) ?? .null,
      "unready": request.engine.unreadyOrFenced.map(JSONValue.string) ?? .null,
      "warnings": .array(warnings.map(JSONValue.string)),
      "remarks": .array(remarks.map(JSONValue.string)),
      "format": [
        "version": .int(request.engine.storeFormat), "latest": .int(StoreFormat.latest),
        "waiting_for": .texts(request.engine.upgrade?.waitingFor.map(\.text) ?? []),
      ],
      "log_servers": request.engine.logServers.map { servers in
        var document: JSONObject = [
          "total": servers.total.map { .int($0) } ?? .null,
          "copies": .int(servers.copies),
          "absent": .array(servers.absent.map(JSONValue.string)),
        ]
        if !catchingUp.isEmpty {
          document["catching_up"] = .array(catchingUp.map { .string($0.key) })
        }
        return JSONValue.object(document)
      } ?? .null,
      "pools": pools?.document ?? .null,
      "last_backup_at": lastBackup.map(JSONValue.time) ?? .null,
    ]
  }

  /// `POST /v1/cluster:enable-pools`.
  nonisolated(nonsending) static func enablePools(_ request: Request) async throws(Problem) {
    _ = try request.query([])
    guard request.engine.poolStatus != nil else {
      throw Problem(
        .featureUnsupported,
        "Only a cluster has pools, and this is a single server. Send the request to a cluster node."
      )
    }
    if let refusal = PoolReport(request.loop.gateway)?.refusal {
      throw Problem(.featureUnsupported, HealthProblem.sentence(refusal))
    }
    if request.engine.upgrade?.allowsRollback == true, request.engine.poolStatus?.isEnabled == false
    {
      throw Problem(
        .featureUnsupported,
        "Pools cannot be enabled during an upgrade. Upgrade the remaining nodes, and then retry.")
    }
    let result: Result<Void, CatalogError> = await request.wait {
      request.engine.enablePools(on: request.executor, reply: $0)
    }
    if case .failure(let error) = result {
      throw Problem(error, noun: "cluster", notFound: .nodeNotFound)
    }
    request.respond(status(request))
  }

  /// `POST /v1/cluster:finish-upgrade`.
  nonisolated(nonsending) static func finishUpgrade(_ request: Request) async throws(Problem) {
    _ = try request.query([])
    do throws(ClusterUpgrade.FinishError) {
      try await request.engine.upgrade?.finish()
    } catch {
      switch error {
      case .nodesRunning(let nodes):
        let names = nodes.map(\.text).joined(separator: ", ")
        throw Problem(
          .featureUnsupported,
          "These nodes still run the previous version: \(names). Upgrade or stop them, and retry.")
      case .failed(let reason):
        throw Problem(
          .catalogFailed, "The upgrade has not finished: \(reason). Retry the request.",
          applied: .maybe)
      }
    }
    request.respond(status(request))
  }

  /// `GET /v1/cluster/nodes`.
  nonisolated(nonsending) static func nodes(_ request: Request) async throws(Problem) {
    let page = try Page(try request.query(["page_size", "page_token"]))
    let report = request.loop.gateway.cluster.report
    let ownership = request.loop.gateway.monitor.shardOwnership(request.engine, here: report.node)
    let found = report.nodes.filter { node in page.after.map { node.id.text > $0 } ?? true }
    let (listed, next) = page.cut(found) { $0.id.text }
    let loading =
      report.nodes.contains(where: \.isDraining)
      ? await loadingQueries(request, here: report.node) : [:]
    request.respond(page, listed, next: next) { node in
      var document = document(of: node, ownership)
      if let count = loading[node.id.text] { document["queries_loading"] = .int(count) }
      return document
    }
  }

  /// Counts the queries and views that are still loading their state, by node.
  nonisolated(nonsending) private static func loadingQueries(_ request: Request, here: NodeID) async
    -> [String: Int]
  {
    guard let queries = request.loop.gateway.attachedQueries else { return [:] }
    let all = request.engine.allQueries
    let summaries = await request.wait {
      queries.summaries(of: all, on: request.executor, reply: $0)
    }
    let nodes = all.filter { summaries[$0.incarnation]?.isLoading == true }
      .compactMap { request.engine.home(of: $0.journal).name(here.text) }
    return Dictionary(nodes.map { ($0, 1) }, uniquingKeysWith: +)
  }

  /// `GET /v1/cluster/nodes/{node}/shards`.
  nonisolated(nonsending) static func shards(_ request: Request) async throws(Problem) {
    let page = try Page(try request.query(["page_size", "page_token"]))
    guard page.after.map(ResourceName.isStream) ?? true else { throw Page.invalidToken }
    let (node, report) = (NodeID(try request.name()), request.loop.gateway.cluster.report)
    guard report[node] != nil else { throw Problem(.unknown, node) }
    let home: Engine.Home = node == report.node ? .here : .node(node)
    let (engine, scopes) = (request.engine, request.access.scopes)
    // A node that owns few shards requires a scan of all streams.
    let found = try await request.compute { () throws(Problem) in
      var found: [(stream: String, shards: [Int])] = []
      var after = page.after
      repeat {
        let streams = scopes.visible(
          .anyOfStreams, prefix: "", after: after, limit: 500, name: \.name, page: engine.streams)
        for stream in streams where found.count <= page.size {
          let owned = stream.shards.filter { engine.home(of: $0) == home }
          if !owned.isEmpty { found.append((stream.name, owned.map(\.index))) }
        }
        after = streams.last?.name
      } while after != nil && found.count <= page.size
      return found
    }
    let (listed, next) = page.cut(found) { $0.stream }
    request.respond(page, listed, next: next) {
      ["stream": .string($0.stream), "shards": .array($0.shards.map(JSONValue.int))]
    }
  }

  private static func document(of counts: ShardOwnership.Counts) -> JSONObject {
    var document: JSONObject = [
      "shards": .int(counts.shards),
      "subscriptions": .int(counts.subscriptions),
      "connectors": .int(counts.connectors),
    ]
    if counts.queries > 0 { document["queries"] = .int(counts.queries) }
    return document
  }

  private static func document(of node: NodeReport, _ ownership: ShardOwnership) -> JSONObject {
    var document: JSONObject = [
      "id": .string(node.id.text), "status": .string(node.status.rawValue),
      "draining": .bool(node.isDraining), "reaches_store": .bool(node.reachesStore),
      "address": node.address.map(JSONValue.string) ?? .null,
      "zone": node.zone.map(JSONValue.string) ?? .null,
      "version": node.version.map(JSONValue.string) ?? .null,
      "generation": .string(String(node.generation)),
      "incarnation": .string(String(node.incarnation)), "since": .time(node.since),
    ]
    for (name, count) in Self.document(of: ownership[node.id]) { document[name] = count }
    return document
  }

  // MARK: Draining

  /// `POST /v1/cluster/nodes/{node}:drain`.
  nonisolated(nonsending) static func drain(_ request: Request) async throws(Problem) {
    try await setDraining(true, request)
  }

  /// `POST /v1/cluster/nodes/{node}:resume`.
  nonisolated(nonsending) static func resume(_ request: Request) async throws(Problem) {
    try await setDraining(false, request)
  }

  nonisolated(nonsending) private static func setDraining(_ isDraining: Bool, _ request: Request)
    async throws(Problem)
  {
    _ = try request.query([])
    let node = NodeID(try request.name())
    let cluster = request.loop.gateway.cluster
    let result = await request.wait {
      cluster.setDraining(isDraining, of: node, on: request.executor, reply: $0)
    }
    if case .failure(let error) = result { throw Problem(error, node) }
    let report = cluster.report
    guard var listed = report[node] else { throw Problem(.unknown, node) }
    // Report the new state now, although gossip from the other node confirms it only later.
    listed.isDraining = isDraining
    if listed.status == .alive || listed.status == .leaving {
      listed.status = isDraining ? .leaving : .alive
    }
    request.respond(document(of: listed, ShardOwnership(request.engine, here: report.node)))
  }

  // MARK: Events

  /// `GET /v1/cluster/events`.
  static func events(_ request: Request) throws(Problem) {
    _ = try request.query([])
    guard ReadFormat.acceptsEvents(request.head.headers.all("accept")) else {
      throw Problem(
        .notAcceptable, "Cluster events are available only as \(ReadFormat.eventStream).",
        facts: [("offered", .text(ReadFormat.eventStream))])
    }
    let last = try request.header("last-event-id")
    // Status 204 stops a browser's EventSource from reconnecting.
    guard let events = request.loop.gateway.cluster.events else {
      return request.respond(204, Headers(), nil)
    }
    if request.isHead { return request.respondHead(200, ReadFormat.events.liveHeaders) }
    do throws(Problem) { try request.countLive() } catch { return request.refuse(error) }
    ClusterEventReader(request, events, after: last).start()
  }
}

extension Problem {
  fileprivate init(_ error: DrainError, _ node: NodeID) {
    let facts: [(name: String, value: Fact)] = [("node", .text(node.text))]
    switch error {
    case .unknown:
      self.init(
        .nodeNotFound, "Node \"\(node)\" does not exist. GET /v1/cluster/nodes lists the nodes.",
        facts: facts)
    case .notThere:
      self.init(
        .nodeNotFound,
        "Node \(node) is no longer an active member of the cluster and owns nothing.", facts: facts)
    case .noHeir:
      self.init(
        .lastNode, "No other node is available to take over from \(node).", facts: facts)
    case .unreachable(let reason):
      self.init(
        .nodeUnreachable, "Node \(node) did not respond: \(reason)", applied: .maybe, facts: facts)
    }
  }
}
