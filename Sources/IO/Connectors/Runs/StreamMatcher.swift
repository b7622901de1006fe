// Matches the stream that a source names in a record or state to one of the streams that were requested from it.

/// Sources do not always repeat the namespace from their catalog: Airbyte's Python CDK omits it from records. A name
/// without its namespace therefore matches if only one requested stream can be meant.
package struct StreamMatcher {
  enum Match: Equatable {
    /// The index of the requested stream.
    case requested(Int)
    case notRequested
    /// Requested streams have this name, but the namespace does not identify one of them.
    case ambiguous([Int])
  }

  let requested: [StreamName]
  private let offered: Set<StreamName>
  private let indicesByName: [String: [Int]]

  /// - Parameter offered: every stream in the source's catalog.
  package init(requested: [StreamName], offered: Set<StreamName>) {
    self.requested = requested
    self.offered = offered
    indicesByName = Dictionary(grouping: requested.indices) { requested[$0].name }
  }

  func match(_ stream: StreamName) -> Match {
    guard let candidates = indicesByName[stream.name] else { return .notRequested }
    if let exact = candidates.last(where: { requested[$0] == stream }) { return .requested(exact) }
    if offered.contains(stream) { return .notRequested }
    let lacksNamespace = [stream, requested[candidates[0]]].contains {
      $0.namespace?.isEmpty != false
    }
    return candidates.count == 1 && lacksNamespace
      ? .requested(candidates[0]) : .ambiguous(candidates)
  }

  /// Returns `streams` and their names without a namespace, where those match them.
  package func withAliases(_ streams: Set<StreamName>) -> Set<StreamName> {
    let aliases = streams.flatMap { stream in
      [nil, ""].map { StreamName(namespace: $0, name: stream.name) }
        .filter { match($0) == match(stream) }
    }
    return streams.union(aliases)
  }
}
