// Finds the unfinished parts of the cascades that began in one stream, and reports those that are overdue.
import Engine
import IO
import Wire

struct CascadeStatus {
  private struct Part {
    var origins: [ErasureOrigin]
    /// For example "stream orders".
    var subject: String
    var reason: String
    var isVisible: Bool
    /// The times of the original requests for the work that comes from an erasure list.
    var replayed: [Timestamp] = []

    var text: String {
      isVisible ? "In \(subject): \(reason)" : "A resource that the token cannot see is not done."
    }
  }

  private static let partsShownMax = 20

  /// The sentences for each unfinished cascade, by the ID of its first erasure.
  private var reasons: [UInt64: [String]] = [:]
  private var replayedParts: [Part] = []
  private let history: ErasureHistory

  var unfinishedIDs: [UInt64] { Array(reasons.keys) }

  /// The catalog and `sweeps` must be at least as new as `history`, or a cascade that has just closed can lack parts.
  init(of history: ErasureHistory, sweeps: PendingSweeps, _ request: Request) {
    self.history = history
    let nextStep =
      history.stream != nil
      ? "If its request has failed, repeat it with the same keys."
      : "Its stream was deleted, so erase the keys in each stream and view that had received them."
    for id in history.openCascades {
      reasons[id] = ["The cascade has not reached every resource. \(nextStep)"]
    }
    var listed: [UInt64: Set<String>] = [:]
    let waiting = sweeps.origins
    let sweep = Part(
      origins: waiting, subject: "deleted resources",
      reason: sweeps.obstacle
        ?? "Any bytes that they have left are removed with the next batch (--erase-interval).",
      isVisible: true, replayed: waiting.compactMap(\.replayedThrough))
    for part in [sweep] + Self.parts(visibleTo: request.access.scopes, request.loop.gateway) {
      if !part.replayed.isEmpty { replayedParts.append(part) }
      let text = part.text
      for origin in part.origins where origin.stream == history.incarnation {
        if listed[origin.id, default: []].insert(text).inserted {
          reasons[origin.id, default: []].append(text)
        }
      }
    }
  }

  /// Empty if no part of the erasure is pending.
  func waitingFor(_ id: UInt64) -> [String] {
    var seen: Set<String> = []
    let all = ((reasons[id] ?? []) + possibleParts(of: id).map(\.text)).filter {
      seen.insert($0).inserted
    }
    let omitted = all.count - Self.partsShownMax
    return all.prefix(Self.partsShownMax) + (omitted > 0 ? ["\(omitted) more are not done."] : [])
  }

  /// Returns the kinds of the resources that were deleted before their part of the erasure was done.
  func deletedParts(of id: UInt64, _ engine: Engine) -> Set<ResourceKind> {
    let known = engine.deletedParts(of: ErasureOrigin(stream: history.incarnation, id: id))
    let possible = engine.deletedPartsOfReplays.filter { mayInclude($0.replayed, id) }
    return Set((known + possible).map(\.kind))
  }

  private func possibleParts(of id: UInt64) -> [Part] {
    guard !replayedParts.isEmpty else { return [] }
    let isPending =
      history.stream != nil && history.erasures.contains { $0.id == id && $0.completedAt == nil }
    return replayedParts.filter { part in
      // A pending erasure already reports the progress of its own stream.
      if isPending, part.subject == "stream \(history.name)" { return false }
      return mayInclude(part.replayed, id)
    }
  }

  /// The erasure list does not record cascades. A replayed part can therefore belong to any erasure that was requested
  /// before it and had not completed in this store by then.
  private func mayInclude(_ replayed: [Timestamp], _ id: UInt64) -> Bool {
    let listed = history.erasures.first { $0.id == id }
    // An erasure that has left the history completed no later than the oldest one in it.
    let (start, end) = (listed?.requestedAt, (listed ?? history.erasures.first)?.completedAt)
    return replayed.contains { (time: Timestamp) in (start ?? time) <= time && time <= (end ?? time)
    }
  }

  /// A view's part ends only after it has added the erasures of its stream, so the states are listed first.
  private static func parts(visibleTo scopes: Scopes, _ gateway: Gateway) -> [Part] {
    let engine = gateway.engine
    let states = StateErasureCalls.pending(gateway).map { state in
      Part(
        origins: state.origins, subject: "\(state.kind.rawValue) \(state.name)",
        reason: state.waitingFor,
        isVisible: state.kind == .query
          ? scopes.allow(.manageQueries, on: state.name) : scopes.maySee(stream: state.name),
        replayed: state.replayedRequest.map { [$0] } ?? [])
    }
    let streams = engine.streamsWithPendingErasures.map { stream in
      Part(
        origins: stream.erasures?.pending.flatMap(\.origins) ?? [],
        subject: "stream \(stream.name)",
        reason: engine.erasureStatus(of: stream)?.waitingFor ?? "",
        isVisible: scopes.maySee(stream: stream.name),
        replayed: stream.erasures?.replayedRequests ?? [])
    }
    let journals = engine.catalog.cleanups.pending.map { owner in
      Part(
        origins: owner.cleanup.requests.map(\.origin),
        subject: "\(owner.resourceKind.rawValue) \(owner.name)",
        reason: owner.cleanup.obstacle
          ?? "Its journal is cleaned with the next batch of erasures (--erase-interval).",
        isVisible: owner.isVisible(to: scopes),
        replayed: owner.cleanup.requests.compactMap(\.origin.replayedThrough))
    }
    let deleted = engine.erasuresAwaitingBucket.map { name, origins, replayed in
      Part(
        origins: origins, subject: "the deleted stream \(name)",
        reason: "The records are being removed from the bucket. Failures are listed as problems.",
        isVisible: scopes.maySee(stream: name), replayed: replayed)
    }
    return streams + deleted + states + journals
  }

  // MARK: Monitoring

  static func samples(_ engine: Engine) -> [MetricSample] {
    [
      MetricSample(
        "millrace_erasure_open_cascades", .gauge,
        "Cascading erasures whose request is in progress or must be repeated.",
        value: Double(
          engine.catalog.erasures.withOpenCascades.reduce(0) {
            $0 + ($1.erasures?.openCascades.ids.count ?? 0)
          })),
      MetricSample(
        "millrace_erasure_pending_journals", .gauge,
        "Subscriptions and connectors whose journals may still quote erased records.",
        value: Double(engine.catalog.cleanups.pending.count)),
      MetricSample(
        "millrace_erasure_pending_sweeps", .gauge,
        "Cascading erasures that wait for this node to remove the bytes of deleted resources.",
        value: Double(engine.deletionSweeper.ownRequests.origins.count)),
    ]
  }

  private static let requestTimeMax = Duration.seconds(600)

  /// Each problem is reported by the node that owns the resource.
  static func problems(in engine: Engine, removalTimeMax: Duration, now: Timestamp)
    -> [HealthProblem]
  {
    let open = engine.catalog.erasures.withOpenCascades.compactMap { stream -> HealthProblem? in
      // The ID of an erasure is the time of its request.
      guard engine.home(of: stream.shards[0]) == .here,
        let id = stream.erasures?.openCascades.ids.first,
        case let since = Timestamp(milliseconds: Int64(clamping: id)), now - since > requestTimeMax
      else { return nil }
      return HealthProblem(
        kind: .erasureStuck, severity: .warning, resource: .init(kind: .stream, name: stream.name),
        since: since, message: "The cascade of erasure \(id) has not reached every resource.",
        nextStep: "Repeat the request with the same keys.")
    }
    let journals = engine.catalog.cleanups.pending.compactMap { owner -> HealthProblem? in
      guard engine.home(of: owner.journal) == .here, let since = owner.cleanup.requests.first?.time,
        now - since > engine.settings.eraseInterval + removalTimeMax
      else { return nil }
      return HealthProblem(
        kind: .erasureStuck, severity: .warning,
        resource: .init(kind: owner is Connector ? .connector : .subscription, name: owner.name),
        since: since,
        message:
          "The journal may still quote erased records after \(HealthProblem.text(now - since)). "
          + (owner.cleanup.obstacle ?? "The removal has not started."),
        nextStep: "Fix the reported cause. The removal then continues automatically.")
    }
    return open + journals
  }

  static func overdueSweeps(
    on node: NodeID, _ engine: Engine, removalTimeMax: Duration, now: Timestamp
  )
    -> [HealthProblem]
  {
    let sweeps = engine.deletionSweeper.ownRequests
    guard let since = sweeps.since, let obstacle = sweeps.obstacle,
      now - since > engine.settings.eraseInterval + removalTimeMax
    else { return [] }
    return [
      HealthProblem(
        kind: .erasureStuck, severity: .warning,
        resource: .init(kind: .node, name: node.text), since: since,
        message: "A cascade waits for the bytes of deleted resources to be removed. \(obstacle)",
        nextStep: "Fix the reported cause. The removal then continues automatically.")
    ]
  }
}

extension Scopes {
  func maySee(stream name: String) -> Bool { allow([.anyOfStreams, .eraseStreams], on: name) }
}
