// A condition that needs an operator's attention, as listed by `/v1/problems`.
import Wire

struct HealthProblem: Sendable {
  /// The raw values are part of the API.
  enum Kind: String, Sendable, CaseIterable {
    case webhookFailing = "webhook_failing"
    case subscriptionDisabled = "subscription_disabled"
    case subscriptionStreamDeleted = "subscription_stream_deleted"
    case subscriptionBlocked = "subscription_blocked"
    case subscriptionStuck = "subscription_stuck"
    case lagGrowing = "lag_growing"
    case deadLetters = "dead_letters"
    case recordsDropped = "records_dropped"
    case recordsMissed = "records_missed"
    case filterMatchesNothing = "filter_matches_nothing"
    case queryFailed = "query_failed"
    case queryRetrying = "query_retrying"
    case queryLagging = "query_lagging"
    case queryRejecting = "query_rejecting"
    case queryInputPaused = "query_input_paused"
    case queryColumnChanged = "query_column_changed"
    case tableIncomplete = "table_incomplete"
    case inboxRejecting = "inbox_rejecting"
    case inboxStreamUnusable = "inbox_stream_unusable"
    case connectorFailed = "connector_failed"
    case connectorRetrying = "connector_retrying"
    case connectorBlocked = "connector_blocked"
    case connectorLagging = "connector_lagging"
    case copyDiffers = "copy_differs"
    case diskFull = "disk_full"
    case diskFilling = "disk_filling"
    case dataCorrupt = "data_corrupt"
    case checkpointsFailing = "checkpoints_failing"
    case storageWarning = "storage_warning"
    case clockStep = "clock_step"
    case jwtKeysStale = "jwt_keys_stale"
    case nodeNotReady = "node_not_ready"
    case nodeDown = "node_down"
    case nodeUnreachable = "node_unreachable"
    case upgradeUnfinished = "upgrade_unfinished"
    case natsServerDown = "nats_server_down"
    case natsServerCatchingUp = "nats_server_catching_up"
    case natsVersionUnsafe = "nats_version_unsafe"
    case shardUnreadable = "shard_unreadable"
    case poolMissing = "pool_missing"
    case poolsFull = "pools_full"
    case poolsDegraded = "pools_degraded"
    case bucketUnavailable = "bucket_unavailable"
    case bucketFenced = "bucket_fenced"
    case takeoverFailed = "takeover_failed"
    case uploadsUnrecovered = "uploads_unrecovered"
    case retentionSuspended = "retention_suspended"
    case tierFailing = "tier_failing"
    case tierSnapshotFailing = "tier_snapshot_failing"
    case streamFull = "stream_full"
    case streamRejecting = "stream_rejecting"
    case tokenAtQuota = "token_at_quota"
    case tokenRevoked = "token_revoked"
    case erasureStuck = "erasure_stuck"
    case erasureIncomplete = "erasure_incomplete"
  }

  enum Severity: String, Sendable { case critical, warning }

  struct Resource: Sendable, Hashable {
    enum Kind: String, Sendable {
      case subscription, connector, node
      case query, view, inbox, stream, token
      case natsServer = "nats_server"
    }
    var kind: Kind
    var name: String

    var document: JSONValue { ["type": .string(kind.rawValue), "name": .string(name)] }
  }

  /// Identifies a problem for as long as it lasts.
  struct Identity: Hashable, Sendable {
    var kind: Kind
    var resource: Resource
  }

  var kind: Kind
  var severity: Severity
  var resource: Resource
  var since: Timestamp
  var message: String
  var nextStep: String
  var action: ProblemAction?
  /// Replaces `message` for a client that may read the records that it can quote.
  var quoting: (message: String, isAllowed: @Sendable (Scopes) -> Bool)?
  /// Whether every node observes this problem. Only the node that responds to the client then reports it.
  var isShared = false
  /// The stream of an inbox, or the system stream that a subscription reads.
  var stream: String?

  static let hiddenDetail =
    "The error can quote records, so it requires the scope streams:read for the input."

  var identity: Identity { Identity(kind: kind, resource: resource) }

  func isVisible(to scopes: Scopes) -> Bool { resource.isVisible(to: scopes, stream: stream) }

  func document(for scopes: Scopes) -> JSONValue {
    let message = quoting.flatMap { $0.isAllowed(scopes) ? $0.message : nil } ?? message
    var document: JSONObject = [
      "kind": .string(kind.rawValue), "severity": .string(severity.rawValue),
      "resource": resource.document,
      "since": .time(since), "message": .string(message), "next_step": .string(nextStep),
    ]
    if let action { document["action"] = action.document }
    return .object(document)
  }

  /// Formats a duration in its largest unit, such as "3 hours".
  static func text(_ duration: Duration) -> String {
    let seconds = Int(max(0, duration.components.seconds))
    let units = [(86_400, "day"), (3600, "hour"), (60, "minute")]
    let (size, name) = units.first { seconds >= 2 * $0.0 } ?? (1, "second")
    return count(seconds / size, name)
  }

  static func count(_ count: Int, _ noun: String) -> String {
    "\(count) \(noun)\(count == 1 ? "" : "s")"
  }

  /// Turns a reason from another component into one sentence of limited length.
  static func sentence(_ text: String) -> String {
    let scalars = text.unicodeScalars
    guard scalars.count <= 500 else { return sentence(String(scalars.prefix(499)) + "…") }
    let end = text.last.map { ".!?…".contains($0) } == true ? "" : "."
    return text.prefix(1).uppercased() + text.dropFirst() + end
  }
}

/// Remembers when each current problem began, for problems whose source does not know that.
struct ProblemOnsets: Sendable {
  private var onsets: [HealthProblem.Identity: Timestamp] = [:]

  /// Returns `problems` with the earliest `since` that each has had, and forgets the problems that have ended.
  mutating func update(_ problems: [HealthProblem]) -> [HealthProblem] {
    var current: [HealthProblem.Identity: Timestamp] = [:]
    defer { onsets = current }
    return problems.map { problem in
      var problem = problem
      problem.since = min(problem.since, onsets[problem.identity] ?? problem.since)
      current[problem.identity] = problem.since
      return problem
    }
  }
}

extension HealthProblem.Resource {
  /// - Parameter stream: See `HealthProblem.stream`.
  func isVisible(to scopes: Scopes, stream: String? = nil) -> Bool {
    switch kind {
    case .subscription:
      scopes.allow(.anyOfSubscriptions, on: name)
        && stream.map { scopes.allow(.readStreams, on: $0) } ?? true
    case .query: scopes.allow(.manageQueries, on: name)
    case .view: scopes.allow(.anyOfViews, on: name)
    case .inbox: stream.map { scopes.allow(.anyOfStreams, on: $0) } ?? false
    case .stream: scopes.isAdmin || scopes.allow(.anyOfStreams, on: name)
    case .token: scopes.isAdmin
    case .connector: scopes.allow(.connectors)
    case .node, .natsServer: scopes.allow(.monitoring)
    }
  }
}
