// The error type of all requests (RFC 9457), and its mapping from the errors of lower layers.
import NIOCore
import Wire

/// An error response: a problem details document as defined by RFC 9457.
package struct Problem: Error, Sendable {
  package enum Fact: Sendable, Equatable {
    case text(String)
    case number(Int)
    case list([String])
    /// JSON text that is written verbatim.
    case json(String)
    /// Encodes a 64-bit number as a decimal string, which JavaScript can read without losing precision.
    package static func long(_ value: UInt64) -> Fact { .text(String(value)) }
  }

  package var errorCode: ErrorCode
  package var detail: String
  package var applied: Applied
  /// The extension members of the document, in order, such as `tail` or `pointer`.
  package var facts: [(name: String, value: Fact)]
  /// Marks this problem as not retryable, even though its code usually is.
  package var isFinal = false
  /// The delay before a retry, if known. Otherwise the status determines a default.
  package var retryAfter: Duration?
  /// Additional response headers, such as `Allow`.
  package var headers: [(name: String, value: String)] = []

  package init(
    _ code: ErrorCode, _ detail: String, applied: Applied = .no,
    facts: [(name: String, value: Fact)] = []
  ) {
    errorCode = code
    self.detail = detail
    self.applied = applied
    self.facts = facts
    precondition(
      applied != .maybe || [500, 502, 503, 504].contains(code.row.status),
      "only a server's failure leaves a request undecided")
  }

  package static let stopping = Problem(
    .stopping, "The server is shutting down. The request was not applied; retry it.")

  /// The `code` member of the document, such as "stream_not_found".
  package var codeName: String { errorCode.rawValue }
  package var status: Int { errorCode.row.status }
  package var retryable: Bool { errorCode.row.retryable && !isFinal }
  /// The value of the `Retry-After` header, or nil to omit it.
  var retryAfterSeconds: Int? {
    if let retryAfter { return Int(clamping: max(1, (retryAfter.milliseconds + 999) / 1000)) }
    return switch status {
    case 429, 503: 1
    case 507: 10
    default: nil
    }
  }

  package var type: String { "urn:millrace:problem:\(errorCode.rawValue)" }

  package var responseHeaders: Headers {
    var fields: [(name: String, value: String)] = [
      ("content-type", "application/problem+json"), ("cache-control", "no-store"),
    ]
    if let seconds = retryAfterSeconds { fields.append(("retry-after", String(seconds))) }
    return Headers(fields + headers)
  }

  /// Writes the problem document as one line of JSON.
  package func write(into buffer: inout ByteBuffer, requestID: String) {
    buffer.writeString("{\"type\":\"\(type)\",\"title\":")
    JSONText.writeEscapedString(errorCode.row.title, into: &buffer)
    buffer.writeString(",\"status\":\(status),\"code\":\"\(errorCode.rawValue)\",\"detail\":")
    JSONText.writeEscapedString(detail, into: &buffer)
    buffer.writeString(",\"retryable\":\(retryable),\"applied\":\"\(applied.rawValue)\"")
    buffer.writeString(",\"request_id\":")
    JSONText.writeEscapedString(requestID, into: &buffer)
    for (name, value) in facts {
      buffer.writeString(",\"\(name)\":")
      switch value {
      case .text(let text): JSONText.writeEscapedString(text, into: &buffer)
      case .number(let number): buffer.writeString(String(number))
      case .json(let text): buffer.writeString(text)
      case .list(let items):
        buffer.writeString("[")
        for (index, item) in items.enumerated() {
          if index > 0 { buffer.writeString(",") }
          JSONText.writeEscapedString(item, into: &buffer)
        }
        buffer.writeString("]")
      }
    }
    buffer.writeString("}")
  }

  package func answer(requestID: String) -> BufferedResponse {
    BufferedResponse(status, responseHeaders, document(requestID: requestID))
  }

  package func document(requestID: String) -> ByteBuffer {
    var buffer = ByteBufferAllocator().buffer(capacity: 512)
    write(into: &buffer, requestID: requestID)
    buffer.writeStaticString("\n")
    return buffer
  }
}

// MARK: Append, read and transport errors

extension Problem {
  /// - Parameter shard: The shard that rejected the append, or the one that coordinates the idempotency key. It
  ///   provides the retry delay if its deduplication table is full.
  package init(_ error: AppendError, by shard: Shard, now: Timestamp) {
    self.init(error)
    guard error.isForWantOfRoom, shard.roomAt > now else { return }
    retryAfter = .milliseconds(shard.roomAt.milliseconds - now.milliseconds)
  }

  /// Converts the error of a read.
  package init(_ error: LogError) {
    switch error {
    case .fenced:
      self.init(.ownerMoved, "The shard has moved to another node. Retry the request.")
    case .full:
      self.init(
        .diskFull, "No space is left in the data directory. Free some disk space, then retry.")
    case .device(let reason):
      self.init(.storageFailed, "A storage operation failed: \(reason)")
    case .damaged(let file, let position, let reason):
      self.init(
        .damaged, "\(file) is corrupt at byte \(position): \(reason). Run millrace verify.",
        facts: [("file", .text(file)), ("position", .text(String(position)))])
    case .lost(let cause) where error == .catalogOutdated:
      self.init(.catalogFailed, "The records cannot be read: \(cause). Retry the request.")
    case .lost(let cause):
      self.init(.storageFailed, "The storage backend did not respond: \(cause)")
    case .bucket(let reason):
      let end = reason.hasSuffix(".") ? "" : "."
      self.init(
        .storageUnavailable,
        "The storage that holds these records is unavailable: \(reason)\(end) Retry the request.")
    case .gone:
      self.init(.streamNotFound, "The stream was deleted.")
    }
  }

  /// Converts an error that the transport detected before any handler ran.
  package init(_ problem: TransportProblem) {
    switch problem {
    case .malformed(.target):
      self.init(
        .malformedRequest,
        "The request is malformed: \(Malformation.target.rawValue). Percent-encode spaces, <, >, "
          + "\", \\ and non-ASCII characters. \(Query.encodingHint)")
    case .malformed(let reason):
      self.init(.malformedRequest, "The request is malformed: \(reason.rawValue).")
    case .requestLineTooLong(let bytesMax):
      self.init(
        .uriTooLong, "The request line exceeds the limit of \(bytesMax) bytes. Shorten the URL.",
        facts: Self.limit("request_line_bytes_max", bytesMax))
    case .headersTooLarge(let bytesMax):
      self.init(
        .headersTooLarge,
        "The request headers exceed the limit of \(bytesMax) bytes. "
          + "Send smaller headers, or raise --header-bytes-max.",
        facts: Self.limit("header_bytes_max", bytesMax))
    case .tooManyHeaders(let countMax):
      self.init(
        .headersTooLarge,
        "The request exceeds the limit of \(countMax) headers. Send fewer headers.",
        facts: Self.limit("header_fields_max", countMax))
    case .bodyTooLarge(let bytesMax):
      self.init(
        .bodyTooLarge,
        "The request body exceeds the limit of \(bytesMax) bytes. Send a smaller body.",
        facts: Self.limit("body_bytes_max", bytesMax))
    case .unknownExpectation:
      self.init(
        .unknownExpectation, "The only supported value of the Expect header is 100-continue.")
    case .unsupportedVersion:
      self.init(.unsupportedHTTPVersion, "The server supports HTTP/1.0, HTTP/1.1 and HTTP/2.")
    case .unsupportedTransferCoding:
      self.init(.unsupportedTransferCoding, "The only supported transfer coding is chunked.")
    case .unsupportedMethod:
      self.init(.unsupportedMethod, "CONNECT is not supported, because this server is not a proxy.")
    case .headTimeout(let after):
      self.init(
        .requestTimeout,
        "The server did not receive all request headers within \(DurationText.format(after)).")
    case .bodyTimeout(let after):
      self.init(
        .requestTimeout,
        "The server received too little of the request body in \(DurationText.format(after)).")
    case .tooManyConnections(let countMax):
      self.init(
        .tooManyConnections,
        "The server has reached its limit of \(countMax) connections. "
          + "Retry later, or raise --connections-max.",
        facts: Self.limit("connections_max", countMax))
    case .tooManyBodies(let bytesMax):
      self.init(
        .overloaded,
        "Buffered request bodies have reached the memory limit of \(bytesMax) bytes. Retry later.",
        facts: Self.limit("held_body_bytes_max", bytesMax))
    case .tooManyAnswers(let bytesMax):
      self.init(
        .overloaded,
        "Responses that clients have not read yet have reached the memory limit of "
          + "\(bytesMax) bytes. Retry later.",
        facts: Self.limit("held_answer_bytes_max", bytesMax))
    case .plainTextOnTLSPort:
      self.init(.tlsRequired, "This port requires TLS. Use https:// instead of http://.")
    }
  }
}

extension ResourceKind {
  package var notFound: ErrorCode {
    switch self {
    case .stream: .streamNotFound
    case .subscription: .subscriptionNotFound
    case .connector: .connectorNotFound
    case .query: .queryNotFound
    case .view: .viewNotFound
    case .inbox: .inboxNotFound
    case .token: .tokenNotFound
    }
  }
}

extension Problem {
  /// Creates the 404 problem for a resource that does not exist.
  package init(missing kind: ResourceKind, _ name: String) {
    let noun = kind.rawValue
    let hint =
      kind == .stream ? Self.advice(onMissing: name) : "create it with PUT /v1/\(noun)s/\(name)"
    self.init(
      kind.notFound, "The \(noun) \"\(name)\" does not exist; \(hint).",
      facts: [(noun, .text(name))])
  }

  package init(_ error: CatalogError, of kind: ResourceKind) {
    self.init(error, noun: kind.rawValue, notFound: kind.notFound)
  }

  package init(_ error: CatalogError, noun: String, notFound: ErrorCode) {
    switch error {
    case .storeReplaced: self.init(AppendError.storeReplaced)
    case .notFound:
      self.init(notFound, "The \(noun) does not exist.")
    case .alreadyExists:
      self.init(
        .alreadyExists,
        "The \(noun) already exists, and the request has If-None-Match: * (create only). "
          + "Omit that header to accept an existing \(noun) with the same settings.")
    case .existsDifferently(let fields):
      self.init(
        .existsDifferently,
        "The \(noun) already exists, and its settings differ from the request "
          + "(\(fields.joined(separator: ", "))). Use the same settings, or choose another name.",
        facts: [("fields", .list(fields))])
    case .revisionMismatch(let version):
      let tag = EntityTags.tag(of: version)
      self.init(
        .revisionMismatch,
        "If-Match does not match the current ETag of the \(noun), which is \(tag). "
          + "Get the \(noun) again before you retry.", facts: [("etag", .text(tag))])
    case .fixed(let field):
      self.init(
        .fixedField, "The field \"\(field)\" cannot be changed after the \(noun) is created.",
        facts: [("pointer", .text(Self.pointer(to: field)))])
    case .missing(let field):
      self.init(
        .missingField, "The field \"\(field)\" is required for this \(noun).",
        facts: [("pointer", .text(Self.pointer(to: field)))])
    case .nameInUse(let reason):
      self.init(.streamInUse, reason)
    case .invalid(let field, let reason):
      self = JSONFields.badValue(Self.pointer(to: field), reason)
    case .noStream(let stream, let field):
      self.init(
        .streamNotFound,
        "The stream \"\(stream)\" does not exist; \(Self.advice(onMissing: stream)).",
        facts: [("stream", .text(stream)), ("pointer", .text(Self.pointer(to: field)))])
    case .inUse(let subscriptions, let connectors):
      let users = [
        Self.describe(subscriptions, "subscription"), Self.describe(connectors, "connector"),
      ]
      self.init(
        .streamInUse,
        "The stream is used by \(users.compactMap { $0 }.joined(separator: " and by ")). "
          + "To delete the stream anyway, add ?force=true.",
        facts: [
          ("subscriptions", .list(subscriptions.names)),
          ("subscription_count", .number(subscriptions.count)),
          ("connectors", .list(connectors.names)), ("connector_count", .number(connectors.count)),
        ])
    case .streamReplaced(let stream):
      self.init(
        .streamReplaced,
        "The stream \"\(stream)\" was deleted, and a subscription does not switch to a new stream "
          + "with the same name. Delete the subscription and create it again.",
        facts: [("stream", .text(stream))])
    case .notWebhook:
      self.init(
        .wrongDelivery,
        "This is a pull subscription. Only webhook subscriptions have a signing secret.")
    case .lastAdmin:
      self.init(
        .lastAdmin,
        "This is the last token with the scope admin. Create another admin token first, "
          + "or use DELETE with ?force=true to revoke this one anyway.")
    case .limit(let reason):
      self.init(.catalogFull, reason)
    case .failed(let reason, let applied):
      self.init(.catalogFailed, reason, applied: applied)
    case .stopping:
      self.init(.stopping, "The server is shutting down. Nothing was changed; retry the request.")
    }
  }

  /// Returns text such as "the subscriptions a, b and 3 more", or nil if `users` is empty.
  private static func describe(_ users: StreamUsers, _ kind: String) -> String? {
    guard users.count > 0 else { return nil }
    guard !users.names.isEmpty else {
      return "\(users.count) \(kind)\(users.count == 1 ? "" : "s")"
    }
    let others =
      users.count > users.names.count ? " and \(users.count - users.names.count) more" : ""
    let names = users.names.joined(separator: ", ")
    return "the \(kind)\(users.count == 1 ? "" : "s") \(names)\(others)"
  }

  /// Converts `delivery.url` to `/delivery/url`. Catalog field names need no escaping, as they contain no slash or
  /// tilde.
  private static func pointer(to field: String) -> String {
    "/" + field.split(separator: ".").joined(separator: "/")
  }
}
