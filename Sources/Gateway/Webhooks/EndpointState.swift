// The part of a webhook runner's state that survives a restart or a move to another node.
import Wire

/// Stored as JSON in the subscription's journal. Missing and invalid members have their default values.
struct EndpointState: Sendable {
  var savedAt: Timestamp
  var nextSerial: UInt64
  /// The result of `WebhookRetryController.health`, or null while the webhook is inactive.
  var health: JSONValue
  /// The hash of the URL that `health` applies to.
  var urlHash: UInt64
  var lastSuccessAt: Timestamp?
  var failingSince: Timestamp?
  var lastFailure: WebhookAttempt?
  var reported: WebhookEventReporter.Progress
  var outages = WebhookEventReporter.Outages()

  var encoded: String {
    func time(_ time: Timestamp?) -> JSONValue { time.map { .integer($0.milliseconds) } ?? .null }
    var document: JSONObject = [
      "saved_at": time(savedAt), "next_serial": .integer(Int64(nextSerial)), "health": health,
      "url_hash": .string(String(urlHash)), "last_success_at": time(lastSuccessAt),
      "failing_since": time(failingSince), "reported_dead_letters": .int(reported.deadLetters),
      "reported_disabled_at": time(reported.disabledAt),
    ]
    if let since = outages.downSince { document["down_since"] = time(since) }
    if !outages.unreported.isEmpty {
      document["unreported_events"] = .array(outages.unreported.map(JSONValue.object))
    }
    if let failure = lastFailure {
      document["last_error"] = [
        "at": time(failure.startedAt), "error": .string(failure.error ?? ""),
        "http_status": failure.httpStatus.map(JSONValue.int) ?? .null,
      ]
    }
    return JSONValue.object(document).text()
  }
}

extension EndpointState {
  init?(decoding text: String) {
    func time(_ value: JSONValue?) -> Timestamp? {
      value?.asInteger.map(Timestamp.init(milliseconds:))
    }
    guard let document = Array(text.utf8).withUnsafeBytes({ try? JSONValue.parse($0) }),
      let savedAt = time(document["saved_at"])
    else { return nil }
    self.savedAt = savedAt
    nextSerial = UInt64(clamping: document["next_serial"]?.asInteger ?? 1)
    health = document["health"] ?? .null
    urlHash = document["url_hash"]?.asString.flatMap { UInt64($0) } ?? 0
    lastSuccessAt = time(document["last_success_at"])
    failingSince = time(document["failing_since"])
    reported = WebhookEventReporter.Progress(
      deadLetters: Int(document["reported_dead_letters"]?.asInteger ?? 0),
      disabledAt: time(document["reported_disabled_at"]))
    outages.downSince = time(document["down_since"])
    outages.unreported = document["unreported_events"]?.asArray?.compactMap(\.asObject) ?? []
    if let error = document["last_error"], let at = time(error["at"]) {
      lastFailure = WebhookAttempt(
        cause: .delivery, webhookID: "", records: [], delivery: 0, startedAt: at, latency: .zero,
        status: .failed, httpStatus: error["http_status"]?.asInteger.map { Int($0) },
        error: error["error"]?.asString)
    }
  }
}

/// Converts between monotonic times and their stored form: milliseconds relative to the time of the save.
struct RelativeTime {
  /// The monotonic time of the save.
  var origin: Duration

  func encode(_ time: Duration?) -> JSONValue {
    time.map { .integer(($0 - origin).milliseconds) } ?? .null
  }

  func decode(_ value: JSONValue?) -> Duration? {
    value?.asInteger.map { origin + .milliseconds($0) }
  }
}

/// A snapshot of a webhook's health.
package struct WebhookStatus: Sendable {
  package var circuit: Circuit.State
  package var concurrency: Int
  package var inFlight: Int
  package var consecutiveFailures: Int
  /// No request starts before this time.
  package var heldUntil: Timestamp?
  package var lastSuccessAt: Timestamp?
  package var lastFailure: WebhookAttempt?
  /// The start of the first failed delivery since the last successful one.
  package var failingSince: Timestamp?
}
