// The JSON representations of a webhook's attempts and status.
import NIOCore
import Wire

extension WebhookStatus {
  /// The `webhook` member of a subscription's status response.
  var document: JSONValue {
    var document: JSONObject = [
      "circuit": .string(circuit.rawValue), "concurrency": .int(concurrency),
      "in_flight": .int(inFlight), "consecutive_failures": .int(consecutiveFailures),
    ]
    if let heldUntil { document["held_until"] = .time(heldUntil) }
    if let lastSuccessAt { document["last_success_at"] = .time(lastSuccessAt) }
    if let failure = lastFailure {
      var error: JSONObject = ["at": .time(failure.startedAt)]
      if let status = failure.httpStatus { error["http_status"] = .int(status) }
      error["error"] = .string(failure.error ?? "")
      document["last_error"] = .object(error)
    }
    return .object(document)
  }
}

enum AttemptDocument {
  /// - Parameter withholdsAnswer: Whether the response body may quote an erased record.
  static func value(_ attempt: WebhookAttempt, withholdsAnswer: Bool = false) -> JSONValue {
    let records = attempt.records.map { run -> JSONValue in
      ["shard": .int(run.shard), "offsets": .array(run.offsets.map { .string("\($0.rawValue)") })]
    }
    // Round up, so that the latency is never shown as zero.
    let latency = attempt.latency + .microseconds(999)
    var document: JSONObject = [
      "id": .string(id(of: attempt)), "cause": .string(attempt.cause.rawValue),
      "status": .string(attempt.status.rawValue), "webhook_id": .string(attempt.webhookID),
      "records": .array(records), "delivery": .int(attempt.delivery),
      "started_at": .time(attempt.startedAt), "latency": .string("\(latency.milliseconds)ms"),
    ]
    if let status = attempt.httpStatus { document["http_status"] = .int(status) }
    if let error = attempt.error { document["error"] = .string(error) }
    if withholdsAnswer {
      document["answer_withheld"] = true
    } else if let body = attempt.answer {
      if let text = text(of: body) {
        document["answer"] = .string(text)
      } else {
        document["answer_base64"] = .string(body.withUnsafeReadableBytes { Base64.encode($0) })
      }
      if attempt.isCut { document["answer_cut"] = true }
    }
    if let next = attempt.nextAttemptAt { document["next_attempt"] = .time(next) }
    return .object(document)
  }

  /// The most bytes of a request body that `request` returns.
  private static let bodyBytesMax = 64 << 10

  /// Describes the request that sent `message` at `time`, with its credentials and signature masked.
  static func request(
    _ message: WebhookMessage, to url: String, at time: Timestamp, omitting hidden: [String]
  ) -> JSONObject {
    var headers = JSONObject()
    for (name, value) in message.headers.fields where !hidden.contains(name) {
      let isSecret = WebhookSpec.isSecret(header: name)
      headers[name] = .string(isSecret ? WebhookSpec.redacted : value)
    }
    headers["webhook-timestamp"] = .string(String(time.milliseconds / 1000))
    headers["webhook-signature"] = .string(WebhookSpec.redacted)
    var document: JSONObject = ["url": .string(url), "headers": .object(headers)]
    let body = ByteBuffer(bytes: message.body.readableBytesView.prefix(bodyBytesMax))
    let isCut = body.readableBytes < message.body.readableBytes
    if let text = isCut ? text(of: body) : String(validating: body.readableBytesView, as: UTF8.self)
    {
      document["body"] = .string(text)
    } else {
      document["body_base64"] = .string(body.withUnsafeReadableBytes { Base64.encode($0) })
    }
    document["body_cut"] = .bool(isCut)
    return document
  }

  /// Decodes a body that is UTF-8, ignoring a truncated last character.
  private static func text(of body: ByteBuffer) -> String? {
    for cut in 0...min(3, body.readableBytes) {
      let bytes = body.readableBytesView.dropLast(cut)
      if let text = String(validating: bytes, as: UTF8.self) { return text }
    }
    return nil
  }

  static func id(of attempt: WebhookAttempt) -> String { "\(attempt.epoch)-\(attempt.serial)" }

  /// Returns the serial number in `id`, or nil if the ID is malformed.
  static func serial(in id: String) -> UInt64? {
    let parts = id.split(separator: "-", omittingEmptySubsequences: false)
    guard parts.count == 2, UInt64(decimal: parts[0]) != nil else { return nil }
    return UInt64(decimal: parts[1]).flatMap { $0 < 1 << 62 ? $0 : nil }
  }
}
