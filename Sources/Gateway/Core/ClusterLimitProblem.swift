// Rewords errors about storage limits on a cluster, where the limit belongs to NATS and not to the data directory.

extension Problem {
  /// Returns the problem with the NATS limit that caused it. Other problems, and those of a single server, are
  /// returned unchanged. The node that responds adds the limit, because errors between nodes carry only their code.
  func withClusterLimit(of engine: Engine) -> Problem {
    var problem = self
    if errorCode == .diskFull, let limit = engine.storageLimit {
      // Keep the progress report that uploads and trims put first.
      let progress = detail.firstRange(of: "No space is left").map { detail[..<$0.lowerBound] }
      problem.detail = "\(progress ?? "")NATS has no storage left for this request: \(limit)."
    } else if errorCode == .batchTooLarge, detail.contains("bytes of storage"),
      engine.storageLimit != nil
    {
      problem.detail += " To raise the limit, increase max_payload on every NATS server."
    }
    return problem
  }
}
