// Finds the streams that reject appends because of their `stored_bytes` limit.
import Engine
import Wire

/// Any node can reject an append, so the node that responds to the client combines what all have seen. Starting from
/// the rejections avoids measuring every stream.
enum QuotaHealth {
  /// This node's recent rejections, for the response to `NodeQuestion.problems`.
  static func localRejections(visibleTo scopes: Scopes, _ gateway: Gateway) -> JSONValue {
    .array(
      gateway.quotaRejections.expire(at: gateway.clock.now).compactMap {
        name, entry -> JSONValue? in
        guard scopes.allow(.anyOfStreams, on: name),
          gateway.engine.stream(named: name)?.incarnation == entry.incarnation
        else { return .none }
        return [
          "name": .string(name), "since": .integer(entry.first.milliseconds),
          "bytes": .int(entry.bytes),
        ]
      })
  }

  /// - Parameter answers: Every node's answer to `NodeQuestion.problems`.
  nonisolated(nonsending) static func problems(from answers: [JSONValue], _ request: Request) async
    -> [HealthProblem]
  {
    let rejections = Dictionary(grouping: answers.flatMap { $0["full_streams"]?.asArray ?? [] }) {
      $0["name"]?.asString ?? ""
    }
    let streams = rejections.keys.compactMap { request.engine.stream(named: $0) }
    // If an owner does not respond, the last known sizes are used.
    try? await request.refreshShards(streams.flatMap(\.shards), within: .seconds(1))
    return streams.compactMap { problem(of: $0, rejections[$0.name] ?? []) }
  }

  private static func problem(of stream: Stream, _ rejections: [JSONValue]) -> HealthProblem? {
    guard !stream.isClosed, let limit = stream.quota?.limits[.storedBytes],
      let since = rejections.compactMap({ $0["since"]?.asInteger }).min()
    else { return nil }
    let stored = stream.shards.reduce(0) { $0 + $1.bytes }
    // An append that exceeds the whole limit says nothing about the free space.
    let needed = rejections.compactMap { $0["bytes"]?.asInteger }.filter { $0 <= limit }.max() ?? 1
    guard needed > limit - stored else { return nil }
    return HealthProblem(
      kind: .streamFull, severity: .warning, resource: .init(kind: .stream, name: stream.name),
      since: Timestamp(milliseconds: since),
      message:
        "The stream rejects appends, because it uses \(stored) of the \(limit) bytes of its "
        + "storage quota.",
      nextStep: "Trim the stream, shorten its retention, or raise `limits.stored_bytes`.")
  }
}
