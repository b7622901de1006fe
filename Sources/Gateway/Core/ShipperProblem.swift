// Adapts the temporary errors of an append to the retry rules of log shippers, which ignore `retryable`.
import Wire

extension Problem {
  /// Replaces a status after which the sender would discard its batch. Only the parameters for shippers select this, so
  /// other clients keep their statuses.
  func adaptedToShipper(of head: RequestHead) -> Problem {
    func hasParameter(_ prefixes: String...) -> Bool {
      (head.query ?? "").split(separator: "&").contains { parameter in
        let text = PercentCoding.decoded(String(parameter), plusIsSpace: false) ?? ""
        return prefixes.contains(where: text.hasPrefix)
      }
    }
    var problem = self
    switch errorCode {
    case .idempotencyInProgress:
      // Shippers do not retry 409, although the earlier attempt may never complete.
      if hasParameter("deduplicate=body") { problem.errorCode = .overloaded }
    case .diskFull, .storageFailed:
      // OpenTelemetry exporters retry only 429, 502, 503 and 504.
      if hasParameter("split=/resourceLogs", "split=/resourceSpans", "split=/resourceMetrics") {
        problem.errorCode = .storageUnavailable
      }
    default: break
    }
    return problem
  }
}
