// Reports the status of the erasures in a stream, and in the deleted streams that had its name.
import Engine
import Wire

struct ErasureReports {
  static let unlistedWarning =
    "This ID is no longer listed, so the server cannot confirm that it belonged to an erasure. "
    + "The state is inferred from the later erasures that have completed."
  private static let clockSkewMax = Duration.seconds(60)

  static func deletionWarning(_ kinds: Set<ResourceKind>, _ engine: Engine) -> String {
    let subject = kinds.map(\.rawValue).sorted().joined(separator: " or ")
    return "A \(subject) was deleted before its erased records were removed, so the removal cannot "
      + "be confirmed. "
      + (engine.isClustered
        ? "The bytes can remain in the NATS pool that it shared with other streams, until any "
          + "later cascade is done."
        : "The server removes a deleted \(subject) from all of its files within a minute.")
  }

  private let request: Request
  /// Newest first, and never empty.
  private let incarnations: [(history: ErasureHistory, cascades: CascadeStatus)]

  /// - Parameter isCascade: False if the caller only asks about an erasure that is not a cascade.
  nonisolated(nonsending) static func load(of stream: Stream, isCascade: Bool, _ request: Request)
    async throws(Problem) -> ErasureReports
  {
    if isCascade { try await request.catchUpWithCatalog() }
    let sweeps = isCascade ? try await pendingSweeps(request) : PendingSweeps()
    return ErasureReports([ErasureHistory(of: stream)], sweeps, request)
  }

  private init(_ histories: [ErasureHistory], _ sweeps: PendingSweeps, _ request: Request) {
    self.request = request
    incarnations = histories.map { ($0, CascadeStatus(of: $0, sweeps: sweeps, request)) }
  }

  private nonisolated(nonsending) static func pendingSweeps(_ request: Request)
    async throws(Problem) -> PendingSweeps
  {
    do {
      return try await request.engine.pendingSweeps()
    } catch {
      throw Problem(.catalogFailed, "The status of the cascades cannot be read: \(error)")
    }
  }

  /// - Throws: `stream_not_found` if the stream of the path neither exists nor has left erasures.
  nonisolated(nonsending) static func load(_ request: Request) async throws(Problem)
    -> ErasureReports
  {
    let (name, engine) = (try request.name(), request.engine)
    // This includes a stream that has expired, but is not deleted yet.
    let live = engine.stream(named: name)
    var histories = try await deletedHistories(request)
    if let live, live.erasures != nil || !engine.hasExpired(live) {
      histories.insert(ErasureHistory(of: live), at: 0)
    }
    guard !histories.isEmpty else { throw Problem(missing: .stream, name) }
    return ErasureReports(histories, try await pendingSweeps(request), request)
  }

  /// Returns the deleted streams and views that had the name in the path, newest first.
  nonisolated(nonsending) static func deletedHistories(_ request: Request) async throws(Problem)
    -> [ErasureHistory]
  {
    let (name, engine) = (try request.name(), request.engine)
    do {
      try await engine.erasureHistories.load(for: name)
    } catch {
      throw Problem(.catalogFailed, "The erasures of deleted streams cannot be read: \(error)")
    }
    try await request.catchUpWithCatalog()
    return engine.deletedErasureHistories(for: name)
  }

  /// The unfinished and the recent erasures.
  var ids: Set<UInt64> {
    Set(
      incarnations.flatMap { $0.history.erasures.map(\.id) + $0.cascades.unfinishedIDs }
        + (incarnations[0].history.stream?.erasures?.copies.ids ?? []))
  }

  /// Like `document`, but with `readers_behind`.
  nonisolated(nonsending) func find(_ id: UInt64?) async throws(Problem) -> JSONObject {
    let (newest, request) = (incarnations[0].history, request)
    guard let id, var result = document(id) else {
      throw Problem(
        .erasureNotFound,
        "The stream \"\(newest.name)\" has no erasure with this ID. List its erasures with "
          + "GET /v1/streams/\(newest.name)/erasures.")
    }
    guard let stream = newest.stream else { return result }
    let behind: [any JournaledReader] = await request.wait {
      request.engine.findReadersBehind(erasure: id, of: stream, on: request.executor, reply: $0)
    }
    result["readers_behind"] = readers(
      behind.prefix(100).map { "\($0.resourceKind.rawValue) \($0.name)" })
    return result
  }

  /// An ID is the time of its request, on the clock of any node.
  static func isPossible(_ id: UInt64, inStreamCreatedAt time: Timestamp) -> Bool {
    time - Timestamp(milliseconds: Int64(clamping: id)) <= clockSkewMax
  }

  /// Returns nil if there is no such erasure.
  func document(_ id: UInt64) -> JSONObject? {
    let listed = incarnations.first { history, cascades in
      history.erasures.contains { $0.id == id } || cascades.unfinishedIDs.contains(id)
        || history.stream?.erasures?.copies.ids.contains(id) == true
    }
    // A stream removes its records in order, so that is done for an erasure that has left the history.
    let later = incarnations.last { history, _ in
      history.hasOlder && id < history.erasures.first?.id ?? 0
        && Self.isPossible(id, inStreamCreatedAt: history.createdAt)
    }
    guard let (history, cascades) = listed ?? later else { return nil }
    let parts = cascades.waitingFor(id)
    let stateOfParts = JSONValue.string(parts.isEmpty ? "done" : "removing")
    var result: JSONObject = ["id": "\(id)", "state": stateOfParts, "waiting_for": .texts(parts)]
    if listed == nil { result["warning"] = .string(Self.unlistedWarning) }
    // This follows the search for pending parts, so that a part that is deleted in between is not missed.
    var deleted = cascades.deletedParts(of: id, request.engine)
    if let erasure = history.erasures.first(where: { $0.id == id }) {
      let status = history.stream.flatMap { request.engine.erasureStatus(of: $0) }
      result = ErasureHandlers.document(erasure, waitingFor: status?.waitingFor, parts: parts)
      result["missed_by"] = readers(erasure.missedBy)
      if history.stream == nil, erasure.completedAt == nil { deleted.insert(.stream) }
    }
    if !deleted.isEmpty {
      result["warning"] = .string(Self.deletionWarning(deleted, request.engine))
    }
    if let erasure = history.erasures.first(where: { $0.id == id }),
      erasure.completedAt != nil || history.stream == nil
    {
      let warnings =
        [result["warning"]?.asString].compactMap { $0 }
        + StateWarnings.all(about: erasure, of: history, request)
      if !warnings.isEmpty { result["warning"] = .string(warnings.joined(separator: " ")) }
    }
    if history.stream == nil {
      result["stream_deleted"] = true
      result["state"] = history.openCascades.contains(id) ? "incomplete" : stateOfParts
    }
    if !deleted.isEmpty, result["state"] == "done" { result["state"] = "incomplete" }
    IncompleteErasures.addCopies(of: id, in: history.stream, to: &result, request)
    return result
  }

  /// Returns nil if there are none. A reader that the client may not see has no name.
  /// - Parameter labels: For example `subscription mirror`.
  private func readers(_ labels: [String]) -> JSONValue? {
    guard !labels.isEmpty else { return nil }
    let (catalog, scopes) = (request.engine.catalog, request.access.scopes)
    return .array(
      labels.map { label in
        let type = String(label.prefix { $0 != " " })
        let name = String(label.dropFirst(type.count + 1))
        let reader = ResourceKind(rawValue: type).flatMap { catalog.user($0, named: name) }
        guard reader?.isVisible(to: scopes) == true else { return ["type": .string(type)] }
        return ["type": .string(type), "name": .string(name)]
      })
  }
}
