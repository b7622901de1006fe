// Finds the current problems of this node and of the subscriptions, queries, views and connectors that it owns.
import IO
import NIOPosix
import Synchronization
import Wire

/// Subscriptions and connectors are checked only when a client asks, and all clients share the result for a time that
/// grows with their number. The cost therefore does not depend on how many consoles are open.
final class NodeProblems: Sendable {
  static let listedMax = 1000

  private struct Findings: Sendable {
    var problems: [HealthProblem] = []
    /// The subscriptions whose state could not be determined.
    var unknown: [String] = []
  }
  private typealias Reply = @Sendable (Findings) -> Void
  private struct State {
    var findings = Findings()
    /// The monotonic time until which `findings` is used.
    var validUntil: Duration?
    /// Not empty while a check is running.
    var waiting: [Reply] = []
    var onsets = ProblemOnsets()
  }

  private let state = Mutex(State())
  private let queryHealth = Mutex(QueryHealth())
  private let serverOnsets = Mutex(ProblemOnsets())

  /// The problems that do not belong to a subscription or connector. Finding them is cheap.
  func ofServer(_ gateway: Gateway) -> [HealthProblem] {
    serverOnsets.withLock { $0.update(ServerHealth(gateway).problems) }
  }

  /// Replies on any thread with this node's answer to `NodeQuestion.problems`, which omits shared problems.
  func answer(
    for scopes: Scopes, _ gateway: Gateway, on executor: any Executor,
    reply: @escaping @Sendable (JSONValue) -> Void
  ) {
    findings(gateway, on: executor) { [self] findings in
      NIOThreadPool.singleton.submit { [self] _ in
        let shards = ShardHealth.problems(visibleTo: scopes, gateway)
        let visible = (ofServer(gateway) + shards + findings.problems)
          .filter { !$0.isShared && $0.isVisible(to: scopes) }
          .sorted { ($0.severity.rawValue, $0.since) < ($1.severity.rawValue, $1.since) }
        let isPartial =
          !gateway.engine.ownership.isServing
          || findings.unknown.contains { scopes.allow(.anyOfSubscriptions, on: $0) }
        reply([
          "items": .array(visible.prefix(Self.listedMax).map { $0.document(for: scopes) }),
          "total": .int(visible.count), "partial": .bool(isPartial),
          "full_streams": QuotaHealth.localRejections(visibleTo: scopes, gateway),
          "rejections": RejectionHealth.localRejections(visibleTo: scopes, gateway),
          "rejecting_inboxes": InboxHealth.localRejections(visibleTo: scopes, gateway),
        ])
      }
    }
  }

  /// Makes the next request check the resources again.
  func discardFindings() { state.withLock { $0.validUntil = nil } }

  private func findings(_ gateway: Gateway, on executor: any Executor, reply: @escaping Reply) {
    let (cached, startsCheck): (Findings?, Bool) = state.withLock { state in
      if let end = state.validUntil, gateway.clock.monotonic < end {
        return (state.findings, false)
      }
      state.waiting.append(reply)
      return (nil, state.waiting.count == 1)
    }
    if let cached { return reply(cached) }
    guard startsCheck else { return }
    NIOThreadPool.singleton.submit { [self] _ in check(gateway, on: executor) }
  }

  private func check(_ gateway: Gateway, on executor: any Executor) {
    let engine = gateway.engine
    let subscriptions = Self.all(engine.subscriptions, name: \.name)
    let connectors = Self.all(engine.connectors, name: \.name)
      .filter { engine.home(of: $0.journal) == .here }
    // Checking one resource takes some microseconds, so this lifetime keeps the cost below 1 % of a core.
    let lifetime = Duration.milliseconds(min(2 * (subscriptions.count + connectors.count), 120_000))
    SubscriptionHealth.collect(subscriptions, gateway, on: executor) { [self] healths in
      Self.checkConnectors(connectors, gateway) { [self] connectorProblems in
        NIOThreadPool.singleton.submit { [self] _ in
          let now = gateway.clock.now
          let unknown = healths.filter { !$0.isStreamDeleted && $0.summary?.lacksAge ?? true }
          finish(
            Findings(
              problems: healths.flatMap { $0.problems(now: now) } + connectorProblems
                + checkQueries(gateway) + StreamHealth.problems(in: gateway, now: now),
              unknown: unknown.map(\.subscription.name)),
            validUntil: gateway.clock.monotonic + max(lifetime, .milliseconds(500)))
        }
      }
    }
  }

  private func finish(_ found: Findings, validUntil: Duration) {
    let (findings, waiting) = state.withLock { state in
      defer { state.waiting = [] }
      state.findings = Findings(
        problems: state.onsets.update(found.problems), unknown: found.unknown)
      state.validUntil = validUntil
      return (state.findings, state.waiting)
    }
    for reply in waiting { reply(findings) }
  }

  /// Lists in slices, so that the catalog is never locked for long.
  static func all<Entry>(
    _ page: (_ prefix: String, _ after: String?, _ limit: Int) -> [Entry], name: (Entry) -> String
  ) -> [Entry] {
    var entries: [Entry] = []
    while case let slice = page("", entries.last.map(name), 500), !slice.isEmpty {
      entries += slice
    }
    return entries
  }

  private func checkQueries(_ gateway: Gateway) -> [HealthProblem] {
    let statuses = gateway.engine.allQueries.compactMap { query in
      gateway.attachedQueries?.localStatus(of: query).map { (query, $0) }
    }
    return queryHealth.withLock {
      $0.problems(
        of: statuses, gateway.engine, now: gateway.clock.monotonic, wall: gateway.clock.now)
    }
  }

  private static func checkConnectors(
    _ connectors: [Connector], _ gateway: Gateway,
    reply: @escaping @Sendable ([HealthProblem]) -> Void
  ) {
    guard let runtime = gateway.attachedConnectors else { return reply([]) }
    gatherInBatches(
      connectors, on: { $0.journal.executor }, each: { runtime.currentView(of: $0, reply: $1) },
      then: { (views: [ConnectorView?]) in
        let now = gateway.clock.now
        reply(
          zip(connectors, views).flatMap { HealthProblem.all(of: $0, $1, gateway.engine, now: now) }
        )
      })
  }
}
