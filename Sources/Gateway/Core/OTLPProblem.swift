// Adapts the errors of an append to the retry rules of OpenTelemetry exporters.
import Wire

extension Problem {
  /// OTLP clients retry only 429, 502, 503 and 504, and would discard their batch when the disk is full or has failed.
  /// An append counts as OTLP if its `split` starts at one of that protocol's top-level members.
  func retriableByOTLP(ifSentAs head: RequestHead) -> Problem {
    guard errorCode == .diskFull || errorCode == .storageFailed, let query = head.query,
      query.split(separator: "&").contains(where: Self.isOTLPSplit)
    else { return self }
    var problem = self
    problem.errorCode = .storageUnavailable
    return problem
  }

  private static func isOTLPSplit(_ parameter: Substring) -> Bool {
    let text = PercentCoding.decoded(String(parameter), plusIsSpace: false) ?? ""
    return ["Logs", "Spans", "Metrics"].contains { text.hasPrefix("split=/resource\($0)") }
  }
}
