// The table of error codes, with the HTTP status, title and retryability of each.
import NIOCore

/// The stable error codes of the API. A test checks that `openapi.yaml` lists the same codes.
package enum ErrorCode: String, CaseIterable, Sendable {
  // Invalid requests.
  case malformedRequest = "malformed_request"
  case tlsRequired = "tls_required"
  case badName = "bad_name"
  case unknownField = "unknown_field"
  case missingField = "missing_field"
  case wrongType = "wrong_type"
  case badValue = "bad_value"
  case badParameter = "bad_parameter"
  case badHeader = "bad_header"
  case badJSON = "bad_json"
  case badEncoding = "bad_encoding"
  case badCloudEvent = "bad_cloudevent"
  case badCursor = "bad_cursor"
  case badPageToken = "bad_page_token"
  case emptyBody = "empty_body"
  case keyNotFound = "key_not_found"
  case columnMismatch = "column_mismatch"
  case tooManyShards = "too_many_shards"
  case unauthenticated
  case forbidden
  case foreignOrigin = "foreign_origin"
  case foreignHost = "foreign_host"
  case notFound = "not_found"
  case methodNotAllowed = "method_not_allowed"
  case notAcceptable = "not_acceptable"
  case opaqueValues = "opaque_values"
  case requestTimeout = "request_timeout"
  case unsupportedMediaType = "unsupported_media_type"
  case unsupportedEncoding = "unsupported_encoding"
  case unknownExpectation = "unknown_expectation"
  case unsupportedMethod = "unsupported_method"
  case unsupportedTransferCoding = "unsupported_transfer_coding"
  case unsupportedHTTPVersion = "unsupported_http_version"
  // Limits.
  case recordTooLarge = "record_too_large"
  case bodyTooLarge = "body_too_large"
  case batchTooLarge = "batch_too_large"
  case headersTooLarge = "headers_too_large"
  case uriTooLong = "uri_too_long"
  // Streams.
  case streamNotFound = "stream_not_found"
  case shardNotFound = "shard_not_found"
  case recordNotFound = "record_not_found"
  case existsDifferently = "exists_differently"
  case alreadyExists = "already_exists"
  case revisionMismatch = "revision_mismatch"
  case fixedField = "fixed_field"
  case catalogFull = "catalog_full"
  case catalogFailed = "catalog_failed"
  case streamReplaced = "stream_replaced"
  case streamInUse = "stream_in_use"
  case columnInUse = "column_in_use"
  case forceRequired = "force_required"
  case streamClosed = "stream_closed"
  case contentTypeMismatch = "content_type_mismatch"
  case staleStreamSeq = "stale_stream_seq"
  case tierNotConfigured = "tier_not_configured"
  case erasureNotFound = "erasure_not_found"
  // Subscriptions.
  case subscriptionNotFound = "subscription_not_found"
  case wrongDelivery = "wrong_delivery"
  case attemptNotFound = "attempt_not_found"
  case tooManyConsumers = "too_many_consumers"
  case badAckID = "bad_ack_id"

  case connectorNotFound = "connector_not_found"
  case connectorTypeNotFound = "connector_type_not_found"
  case connectorRefused = "connector_refused"
  case connectorProgramFailed = "connector_program_failed"
  case secretMissing = "secret_missing"
  // Inboxes.
  case inboxNotFound = "inbox_not_found"
  case invalidSignature = "invalid_signature"
  // SQL.
  case invalidSQL = "invalid_sql"
  case sqlUnknownStream = "sql_unknown_stream"
  case sqlFailed = "sql_failed"
  case sqlLimitExceeded = "sql_limit_exceeded"
  case sqlBusy = "sql_busy"
  case sqlUnavailable = "sql_unavailable"
  case queryNotFound = "query_not_found"
  case viewNotFound = "view_not_found"
  case rowNotFound = "row_not_found"
  case viewStopped = "view_stopped"
  case rowRecomputed = "row_recomputed"
  // Tokens.
  case tokenNotFound = "token_not_found"
  case lastAdmin = "last_admin"
  // Offsets.
  case trimmed
  case beyondTail = "beyond_tail"
  case tailMoved = "tail_moved"
  // Deduplication.
  case sequenceReused = "sequence_reused"
  case sequenceTooOld = "sequence_too_old"
  case sequenceGap = "sequence_gap"
  case staleProducer = "stale_producer"
  case producersFull = "producers_full"
  case idempotencyMismatch = "idempotency_mismatch"
  case idempotencyInProgress = "idempotency_in_progress"
  case idempotencyFull = "idempotency_full"
  // The cluster.
  case backupRunning = "backup_running"
  case keptElsewhere = "kept_elsewhere"

  case nodeNotFound = "node_not_found"
  case lastNode = "last_node"
  case featureUnsupported = "feature_unsupported"
  case nodeUnreachable = "node_unreachable"
  // The server.
  case overloaded
  case rateLimited = "rate_limited"
  case quotaFull = "quota_full"
  case tooManyConnections = "too_many_connections"
  case ownerMoved = "owner_moved"
  case ownerUnavailable = "owner_unavailable"
  case deadlineExceeded = "deadline_exceeded"
  case stopping
  case notReady = "not_ready"
  case diskFull = "disk_full"
  case storageFailed = "storage_failed"
  case storageUnavailable = "storage_unavailable"
  case damaged
  case partlyApplied = "partly_applied"
  case internalError = "internal"
}

extension ErrorCode {
  /// The kind of resource that was not found, or nil for other codes.
  package var missing: ResourceKind? {
    switch self {
    case .streamNotFound, .viewNotFound: .stream
    case .subscriptionNotFound: .subscription
    case .connectorNotFound: .connector
    case .tokenNotFound: .token
    default: nil
    }
  }

  /// The HTTP status and title of a code, and whether retrying the same request can succeed.
  struct Row {
    let status: Int
    let title: String
    let retryable: Bool
    init(_ status: Int, _ title: String, retryable: Bool = false) {
      self.status = status
      self.title = title
      self.retryable = retryable
    }
  }

  var row: Row {
    switch self {
    case .malformedRequest: Row(400, "Malformed HTTP request")
    case .tlsRequired: Row(400, "TLS required")
    case .badName: Row(400, "Invalid name")
    case .unknownField: Row(400, "Unknown field or parameter")
    case .missingField: Row(400, "Missing required field")
    case .wrongType: Row(400, "Invalid field type")
    case .badValue: Row(400, "Invalid field value")
    case .badParameter: Row(400, "Invalid query parameter")
    case .badHeader: Row(400, "Invalid header")
    case .badJSON: Row(400, "Invalid JSON")
    case .badEncoding: Row(400, "Body does not match its content encoding")
    case .badCloudEvent: Row(400, "Invalid CloudEvent")
    case .badCursor: Row(400, "Invalid cursor")
    case .badPageToken: Row(400, "Invalid page token")
    case .emptyBody: Row(400, "Empty request body")
    case .columnMismatch: Row(400, "Record does not fit the stream's columns")
    case .keyNotFound: Row(400, "Record key not found at key_pointer")
    case .tooManyShards: Row(400, "Too many shards to read in one request")
    case .unauthenticated: Row(401, "Authentication required")
    case .forbidden: Row(403, "Permission denied")
    case .foreignOrigin: Row(403, "Origin not allowed")
    case .foreignHost: Row(403, "Host not allowed")
    case .notFound: Row(404, "Path not found")
    case .methodNotAllowed: Row(405, "Method not allowed")
    case .notAcceptable: Row(406, "No acceptable response format")
    case .opaqueValues: Row(406, "Newline framing does not support non-JSON values")
    case .requestTimeout: Row(408, "Request timed out", retryable: true)
    case .unsupportedMediaType: Row(415, "Unsupported content type")
    case .unsupportedEncoding: Row(415, "Unsupported content encoding")
    case .unknownExpectation: Row(417, "Unsupported Expect header")
    case .unsupportedMethod: Row(501, "Unsupported method")
    case .unsupportedTransferCoding: Row(501, "Unsupported transfer coding")
    case .unsupportedHTTPVersion: Row(505, "Unsupported HTTP version")
    case .recordTooLarge: Row(413, "Record too large")
    case .bodyTooLarge: Row(413, "Request body too large")
    case .batchTooLarge: Row(413, "Batch too large")
    case .uriTooLong: Row(414, "Request line too long")
    case .headersTooLarge: Row(431, "Request headers too large")
    case .streamNotFound: Row(404, "Stream not found")
    case .shardNotFound: Row(404, "Shard not found")
    case .recordNotFound: Row(404, "Record not found")
    case .existsDifferently: Row(409, "Resource already exists with different settings")
    case .alreadyExists: Row(412, "Resource already exists")
    case .revisionMismatch: Row(412, "ETag does not match")
    case .fixedField: Row(409, "Field cannot be changed")
    case .catalogFull: Row(409, "Resource limit reached")
    case .catalogFailed: Row(503, "Metadata catalog unavailable", retryable: true)
    case .streamReplaced: Row(410, "Stream was deleted or recreated")
    case .streamInUse: Row(409, "Stream is in use")
    case .columnInUse: Row(409, "Column is in use")
    case .forceRequired: Row(409, "Request would lose or duplicate data")
    case .streamClosed: Row(409, "Stream is closed")
    case .contentTypeMismatch: Row(409, "Content type does not match the stream")
    case .staleStreamSeq: Row(409, "Stream-Seq is not greater than the previous one")
    case .tierNotConfigured: Row(409, "No bucket is configured")
    case .erasureNotFound: Row(404, "Erasure not found")
    case .subscriptionNotFound: Row(404, "Subscription not found")
    case .attemptNotFound: Row(404, "Webhook attempt not found")
    case .wrongDelivery: Row(409, "Operation not supported for this delivery type")
    case .tooManyConsumers: Row(429, "Too many consumers", retryable: true)
    case .badAckID: Row(400, "Invalid ack_id")
    case .connectorNotFound: Row(404, "Connector not found")
    case .connectorTypeNotFound: Row(404, "Connector type not found")
    case .connectorRefused: Row(422, "Connector rejected the configuration")
    case .connectorProgramFailed: Row(502, "Connector program failed", retryable: true)
    case .secretMissing: Row(422, "No stored secret to keep")
    case .invalidSQL: Row(422, "Invalid SQL")
    case .sqlUnknownStream: Row(422, "SQL names an unknown stream")
    case .sqlFailed: Row(422, "SQL raised an error")
    case .sqlLimitExceeded: Row(422, "SQL exceeded a limit")
    case .sqlBusy: Row(429, "Too many SQL statements or filters", retryable: true)
    case .sqlUnavailable: Row(503, "SQL worker unavailable", retryable: true)
    case .inboxNotFound: Row(404, "Inbox not found")
    case .invalidSignature: Row(401, "Webhook sender not verified")
    case .queryNotFound: Row(404, "Query not found")
    case .viewNotFound: Row(404, "View not found")
    case .rowNotFound: Row(404, "Row not found")
    case .viewStopped: Row(409, "View is paused or has failed")
    case .rowRecomputed: Row(409, "Row is computed from stored inputs")
    case .tokenNotFound: Row(404, "Token not found")
    case .lastAdmin: Row(409, "Cannot remove the last admin token")
    case .trimmed: Row(410, "Requested records were trimmed")
    case .beyondTail: Row(416, "Offset is beyond the tail")
    case .tailMoved: Row(412, "Shard tail does not match If-Match")
    case .sequenceReused: Row(422, "Sequence number reused for a different request")
    case .sequenceTooOld: Row(409, "Sequence number too old to deduplicate")
    case .sequenceGap: Row(409, "Sequence number out of order", retryable: true)
    case .staleProducer: Row(403, "Producer fenced by a newer epoch")
    case .producersFull: Row(429, "Too many producers", retryable: true)
    case .idempotencyMismatch: Row(422, "Idempotency key reused for a different request")
    case .idempotencyInProgress:
      Row(409, "Request with this idempotency key is still in progress", retryable: true)
    case .idempotencyFull: Row(429, "Too many idempotency keys", retryable: true)
    case .backupRunning: Row(409, "Backup already in progress", retryable: true)
    case .keptElsewhere: Row(409, "Records are not stored on this node")
    case .nodeNotFound: Row(404, "Node not found")
    case .featureUnsupported: Row(409, "Not all nodes support the feature")
    case .lastNode: Row(409, "No other node can take over")
    case .nodeUnreachable: Row(503, "Node unreachable", retryable: true)
    case .overloaded: Row(429, "Server overloaded", retryable: true)
    case .rateLimited: Row(429, "Rate limit exceeded", retryable: true)
    case .quotaFull: Row(429, "Quota exceeded", retryable: true)
    case .tooManyConnections: Row(503, "Too many connections", retryable: true)
    case .ownerMoved: Row(503, "Owner node changed", retryable: true)
    case .ownerUnavailable: Row(503, "Owner node unavailable", retryable: true)
    case .deadlineExceeded: Row(504, "Deadline exceeded", retryable: true)
    case .stopping: Row(503, "Server is shutting down", retryable: true)
    case .notReady: Row(503, "Server is not ready", retryable: true)
    case .diskFull: Row(507, "Disk full", retryable: true)
    case .storageFailed: Row(500, "Storage failure", retryable: true)
    case .storageUnavailable: Row(503, "Storage unavailable", retryable: true)
    case .damaged: Row(500, "Stored data is corrupt")
    case .partlyApplied: Row(503, "Batch was only partially appended", retryable: true)
    case .internalError: Row(500, "Internal server error")
    }
  }
}
