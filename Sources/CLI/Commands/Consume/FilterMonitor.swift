// Prints the warnings about a subscription's SQL filter on standard error while `consume` runs.
import Wire

/// Warnings are part of the subscription's status, because pull responses do not contain them. A failed status request
/// is ignored, so that it never interrupts the consumer.
final class FilterMonitor {
  private static let interval = Duration.seconds(10)

  private let client: Client
  private let subscription: String
  private let hasFilter: Bool
  private var reporter = FilterReporter()
  private var nextCheck: Duration?

  /// - Parameter document: The subscription as the server returned it.
  init(_ client: Client, subscription: String, document: JSONValue) {
    self.client = client
    self.subscription = subscription
    hasFilter = document["where"] != nil || document["select"] != nil
  }

  /// Whether the next pull should wait only briefly, so that a filter that matches nothing is reported soon.
  var awaitsFirstPull: Bool { hasFilter && nextCheck == nil }

  private var request: ClientRequest {
    ClientRequest("GET", ClientRequest.path("subscriptions", subscription))
  }

  /// Call after each pull. Starts a check if one is due, and prints its result during a later poll of the client.
  func pulled() {
    guard hasFilter, nextCheck ?? .zero <= Clock.now else { return }
    nextCheck = Clock.now + Self.interval
    _ = client.begin(request) { [self] in report(try? $0.get()) }
  }

  /// Checks once more before a normal exit.
  func finish() throws(CommandError) {
    guard hasFilter else { return }
    for response in try client.sendConcurrently([request]) { report(response) }
  }

  private func report(_ response: Response?) {
    guard let response, response.isSuccess,
      let warnings = JSONValue.parsing(response.body)?.at("status.warnings")?.asArray
    else { return }
    reporter.report(warnings: warnings.compactMap(\.asString), of: subscription)
  }
}
