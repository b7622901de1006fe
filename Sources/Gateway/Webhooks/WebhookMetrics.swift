// The webhook metrics. The first subscriptions get their own series, and the others are summed.
import Engine
import Synchronization
import Wire

/// The metrics of one subscription. Written on its executor and read from any thread.
final class WebhookMetrics: Sendable {
  /// The class of a response status. `none` means that there was no response.
  enum StatusClass: String, CaseIterable, Sendable {
    case success = "2xx"
    case redirect = "3xx"
    case clientError = "4xx"
    case serverError = "5xx"
    case none
  }

  struct Values: Sendable {
    var attempts = [Int](repeating: 0, count: StatusClass.allCases.count)
    /// Nil while the webhook is inactive.
    var circuit: Circuit.State?
    var concurrency = 0
    var inFlight = 0
  }

  private let values = Mutex(Values())

  func count(_ status: StatusClass) {
    let index = StatusClass.allCases.firstIndex(of: status)!
    values.withLock { $0.attempts[index] += 1 }
  }

  func set(_ core: WebhookRetryController, isActive: Bool, now: Duration) {
    let circuit = isActive ? core.circuit.state(now: now) : nil
    values.withLock {
      $0.circuit = circuit
      $0.concurrency = core.concurrency.current
      $0.inFlight = core.inFlight
    }
  }

  func read() -> Values { values.withLock { $0 } }
}

/// The metrics of all webhooks together.
final class WebhookTotals: Sendable {
  private let latency = Mutex(LatencyHistogram())
  private let unstoredAttempts = Atomic(0)
  private let events = Atomic(0)

  func countUnstoredAttempts(_ count: Int) {
    unstoredAttempts.wrappingAdd(count, ordering: .relaxed)
  }
  func countEvents(_ count: Int) { events.wrappingAdd(count, ordering: .relaxed) }
  private let tokenRequests = Mutex((succeeded: 0, failed: 0))

  func countTokenRequest(succeeded: Bool) {
    tokenRequests.withLock { if succeeded { $0.succeeded += 1 } else { $0.failed += 1 } }
  }

  /// Records the time from a record's append to its 2xx response.
  func delivered(after duration: Duration) {
    latency.withLock { $0.record(max(duration, .zero)) }
  }

  /// - Parameter webhooks: sorted by name.
  func samples(_ webhooks: [(name: String, metrics: WebhookMetrics)]) -> [MetricSample] {
    let all = webhooks.map { (name: $0.name, values: $0.metrics.read()) }
    var samples: [MetricSample] = []
    var others = WebhookMetrics.Values()
    for (index, webhook) in all.enumerated() {
      if index < SubscriptionSeries.namedMax {
        samples += Self.attempts(webhook.values, of: webhook.name)
      } else {
        for status in others.attempts.indices {
          others.attempts[status] += webhook.values.attempts[status]
        }
      }
    }
    if all.count > SubscriptionSeries.namedMax { samples += Self.attempts(others, of: "_other") }
    for (name, values) in all.prefix(SubscriptionSeries.namedMax) {
      samples.append(
        MetricSample(
          "millrace_webhook_concurrency", .gauge,
          "Current limit on concurrent requests to the endpoint.",
          labels: [("subscription", name)], value: Double(values.concurrency)))
    }
    for (name, values) in all.prefix(SubscriptionSeries.namedMax) {
      samples.append(
        MetricSample(
          "millrace_webhook_circuit_open", .gauge,
          "1 while the circuit breaker is open and only probe requests are sent.",
          labels: [("subscription", name)],
          value: values.circuit == .open || values.circuit == .halfOpen ? 1 : 0))
    }
    for state in [Circuit.State.closed, .open, .halfOpen] {
      samples.append(
        MetricSample(
          "millrace_webhooks", .gauge, "Active webhooks, by circuit breaker state.",
          labels: [("circuit", state.rawValue)],
          value: Double(all.count { $0.values.circuit == state })))
    }
    samples.append(
      MetricSample(
        "millrace_webhook_requests_in_flight", .gauge, "Webhook requests in flight.",
        value: Double(all.reduce(0) { $0 + $1.values.inFlight })))
    samples.append(
      MetricSample(
        "millrace_webhook_attempts_unstored_total", .counter,
        "Webhook attempts missing from the durable history because the journal was unavailable.",
        value: Double(unstoredAttempts.load(ordering: .relaxed))))
    samples.append(
      MetricSample(
        "millrace_webhook_events_total", .counter, "Events written to _webhook_events.",
        value: Double(events.load(ordering: .relaxed))))
    samples.append(
      MetricSample(
        "millrace_webhook_delivery_seconds",
        "Time from appending a record to receiving a 2xx response for it.",
        latency.withLock { $0 }))
    let tokens = tokenRequests.withLock { $0 }
    for (status, count) in [("succeeded", tokens.succeeded), ("failed", tokens.failed)] {
      samples.append(
        MetricSample(
          "millrace_webhook_token_requests_total", .counter,
          "Requests of webhooks to OAuth 2 token endpoints.", labels: [("status", status)],
          value: Double(count)))
    }
    return samples
  }

  private static func attempts(
    _ values: WebhookMetrics.Values, of name: String
  ) -> [MetricSample] {
    WebhookMetrics.StatusClass.allCases.enumerated().map { index, status in
      MetricSample(
        "millrace_webhook_attempts_total", .counter,
        "Webhook requests by subscription and response status class.",
        labels: [("subscription", name), ("status", status.rawValue)],
        value: Double(values.attempts[index]))
    }
  }
}
