// The deprecated public enumeration of error codes. New codes belong in ErrorCode.swift.

/// This list never changes, so that exhaustive `switch` statements keep compiling.
@available(*, deprecated, message: "Use Problem.codeName, which also has the newer codes.")
public enum ProblemCode: String, CaseIterable, Sendable {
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
  case recordTooLarge = "record_too_large"
  case bodyTooLarge = "body_too_large"
  case batchTooLarge = "batch_too_large"
  case headersTooLarge = "headers_too_large"
  case uriTooLong = "uri_too_long"
  case streamNotFound = "stream_not_found"
  case shardNotFound = "shard_not_found"
  case existsDifferently = "exists_differently"
  case alreadyExists = "already_exists"
  case revisionMismatch = "revision_mismatch"
  case fixedField = "fixed_field"
  case catalogFull = "catalog_full"
  case catalogFailed = "catalog_failed"
  case streamReplaced = "stream_replaced"
  case streamInUse = "stream_in_use"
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
  case tokenNotFound = "token_not_found"
  case lastAdmin = "last_admin"
  case trimmed
  case beyondTail = "beyond_tail"
  case tailMoved = "tail_moved"
  case sequenceReused = "sequence_reused"
  case sequenceTooOld = "sequence_too_old"
  case sequenceGap = "sequence_gap"
  case staleProducer = "stale_producer"
  case producersFull = "producers_full"
  case idempotencyMismatch = "idempotency_mismatch"
  case idempotencyInProgress = "idempotency_in_progress"
  case idempotencyFull = "idempotency_full"
  case backupRunning = "backup_running"
  case keptElsewhere = "kept_elsewhere"
  case nodeNotFound = "node_not_found"
  case lastNode = "last_node"
  case nodeUnreachable = "node_unreachable"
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
  case damaged
  case partlyApplied = "partly_applied"
  case internalError = "internal"
}

@available(*, deprecated, message: "Use Problem.codeName, which also has the newer codes.")
extension Problem {
  @_disfavoredOverload
  public init(
    _ code: ProblemCode, _ detail: String, applied: Applied = .no,
    facts: [(name: String, value: Fact)] = []
  ) {
    self.init(ErrorCode(code), detail, applied: applied, facts: facts)
  }

  /// A code that `ProblemCode` lacks is reported as a general one of the same kind.
  public var code: ProblemCode {
    get {
      if let code = ProblemCode(rawValue: codeName) { return code }
      return switch status {
      case 401: .unauthenticated
      case 404: .notFound
      case 429: .overloaded
      case 503: .notReady
      case 500...: .internalError
      default: .badValue
      }
    }
    set { errorCode = ErrorCode(newValue) }
  }
}

@available(*, deprecated)
extension ErrorCode {
  /// Traps if an error code was removed, which the API never does.
  fileprivate init(_ code: ProblemCode) { self.init(rawValue: code.rawValue)! }
}
