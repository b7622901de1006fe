// Handles the health probes, `/metrics` and `/openapi.yaml`.
import CDocuments
import NIOCore
import Synchronization
import Wire

enum OperationHandlers {
  /// Succeeds whenever the event loop is responsive.
  static func livez(_ request: Request) throws(Problem) {
    _ = try request.query([])
    respondOK(request)
  }

  /// Succeeds if the server can accept appends. The response includes warnings about conditions that could change that.
  static func readyz(_ request: Request) throws(Problem) {
    _ = try request.query([])
    let gateway = request.loop.gateway
    if let reason = gateway.shutdownReason ?? request.engine.unreadyOrFenced
      ?? gateway.startupReason
    {
      let warnings = request.engine.warnings.map { "; warning: \($0)" }
      throw Problem(.notReady, reason + warnings.joined())
    }
    respondOK(request, warnings: request.engine.warnings + request.engine.rehearsalNotices)
  }

  private static func respondOK(_ request: Request, warnings: [String] = []) {
    var document: JSONObject = ["status": "ok"]
    if !warnings.isEmpty { document["warnings"] = .array(warnings.map(JSONValue.string)) }
    request.respond(document)
  }

  nonisolated(nonsending) static func metrics(_ request: Request) async throws(Problem) {
    _ = try request.query([])
    let gateway = request.loop.gateway
    let text = await request.wait { gateway.metricsPage.get(of: gateway, $0) }
    request.respond(
      200, Headers([("content-type", PrometheusText.contentType)] + Request.noStore), text)
  }

  /// Renders all metrics. Do not call this on an event loop, because it visits every subscription.
  static func writeMetrics(_ gateway: Gateway, _ transport: [MetricSample]) -> ByteBuffer {
    var buffer = ByteBufferAllocator().buffer(capacity: 16 << 10)
    let cluster =
      clusterSamples(gateway) + (PoolReport(gateway)?.samples ?? []) + snapshotSamples(gateway)
    let rejections =
      gateway.records.inboxCounts.withLock { $0 }.samples + gateway.rejections.samples
    gateway.metrics.write(
      transport + gateway.engine.metrics + gateway.audit.samples
        + (gateway.attachedWebhooks?.metrics ?? []) + gateway.compressionPool.samples
        + rejections
        + (gateway.attachedConnectors?.metrics ?? [])
        + (gateway.signedTokens?.metrics ?? [])
        + cluster + gateway.serviceMetrics, into: &buffer)
    return buffer
  }

  private static func snapshotSamples(_ gateway: Gateway) -> [MetricSample] {
    guard let time = gateway.engine.snapshotStatus.lastSuccess else { return [] }
    return [
      MetricSample(
        "millrace_tier_snapshot_age_seconds", .gauge,
        "Time since this node last stored a catalog snapshot in the bucket.",
        value: Double(max(0, (gateway.clock.now - time).components.seconds)))
    ]
  }

  /// Always returns every series, even with the value zero, so that alert rules have data from the start.
  private static func clusterSamples(_ gateway: Gateway) -> [MetricSample] {
    let report = gateway.cluster.report
    let ownership = ShardOwnership(gateway.engine, here: report.node)
    func kinds(_ name: String, _ help: String, _ counts: ShardOwnership.Counts) -> [MetricSample] {
      [
        ("shard", counts.shards), ("subscription", counts.subscriptions),
        ("connector", counts.connectors),
      ].map { kind, count in
        MetricSample(name, .gauge, help, labels: [("kind", kind)], value: Double(count))
      }
    }
    return NodeReport.Status.allCases.map { status in
      MetricSample(
        "millrace_cluster_nodes", .gauge, "Nodes known to this node, including itself, by status.",
        labels: [("status", status.rawValue)],
        value: Double(report.nodes.count { $0.status == status }))
    } + [
      MetricSample(
        "millrace_cluster_view_nodes", .gauge, "Nodes that shards are distributed across.",
        value: Double(report.view?.nodes.count ?? 0)),
      MetricSample(
        "millrace_cluster_view_changes_total", .counter,
        "Cluster view changes since the server started.",
        value: Double(report.viewChanges)),
    ]
      + kinds(
        "millrace_cluster_owned", "Resources owned by this node, by kind.", ownership[report.node])
      + kinds(
        "millrace_cluster_without_owner", "Resources that currently have no owner node, by kind.",
        ownership.nowhere)
  }

  static func openapi(_ request: Request) throws(Problem) {
    _ = try request.query([])
    request.respond(
      200, Headers([("content-type", "application/yaml"), ("cache-control", "no-cache")]),
      specification)
  }

  private static let specification = ByteBuffer(bytes: millrace_openapi.bytes)
}

extension TransportCounters {
  /// The transport's samples for `/metrics`.
  var samples: [MetricSample] {
    func counter(_ name: String, _ help: String, _ value: Int) -> MetricSample {
      MetricSample("millrace_\(name)_total", .counter, help, value: Double(value))
    }
    func requests(_ version: String, _ value: Int) -> MetricSample {
      MetricSample(
        "millrace_http_received_total", .counter, "Requests received, by HTTP version.",
        labels: [("version", version)], value: Double(value))
    }
    return [
      MetricSample(
        "millrace_connections", .gauge, "Open connections.", value: Double(connectionsOpen)),
      MetricSample(
        "millrace_held_body_bytes", .gauge,
        "Bytes of request bodies held in memory while awaiting a response.",
        value: Double(heldBodyBytes)),
      MetricSample(
        "millrace_held_answer_bytes", .gauge,
        "Bytes of large responses that clients have not read yet.",
        value: Double(heldAnswerBytes)),
      counter("connections_accepted", "Connections accepted.", connectionsTotal),
      counter(
        "connections_refused", "Connections rejected because of the connection limit.",
        connectionsRefused),
      counter(
        "connections_broken", "Connections closed before a response was complete.",
        connectionsBroken),
      counter("tls_handshakes_failed", "Failed TLS handshakes.", tlsHandshakesFailed),
      requests("1", requestsHTTP1), requests("2", requestsHTTP2),
      counter("requests_refused", "Requests rejected by the HTTP transport.", requestsRefused),
      counter("streams_reset", "HTTP/2 streams reset by the peer.", streamsReset),
      counter("received_bytes", "Bytes received.", bytesIn),
      counter("sent_bytes", "Bytes sent.", bytesOut),
    ]
  }
}
