// Joins this server to a cluster, drains it, and makes it leave.
import Engine
import Gateway
import Logging
import Membership
import NIOCore
import NIOPosix
import Synchronization
import Wire

/// Callbacks from cluster membership to the rest of the server. They run on the gossip thread and must not block.
struct ClusterHooks: Sendable {
  typealias Reply = @Sendable (Result<Void, DrainError>) -> Void

  /// Receives the nodes that can own shards, after each stable view and whenever a node starts or stops draining.
  var update: @Sendable (ClusterView) -> Void
  /// Receives the addresses of the other nodes whenever they change.
  var addresses: @Sendable ([NodeID: PeerAddress]) -> Void
  /// Receives the cluster keys, primary key first, whenever they change.
  var keys: @Sendable ([[UInt8]]) -> Void
  /// Called when a newer process uses this node's name. This process must then stop.
  var superseded: @Sendable () -> Void
  /// Returns whether this node's writes to the store are failing.
  var isStoreUnavailable: @Sendable () -> Bool = { false }
  /// Returns the current ownership of shards, subscriptions and connectors.
  var homes: @Sendable () -> ShardOwnership
  var hasQueries: @Sendable () -> Bool
  /// Like `Queries.prepareMove`.
  var prepareMove:
    @Sendable (_ isDraining: Bool, any Executor, @escaping @Sendable (Int, Bool) -> Void) -> Void
  /// Asks another node to start or stop draining.
  var setDraining: @Sendable (NodeID, _ isDraining: Bool, any Executor, @escaping Reply) -> Void
}

/// Runs gossip on a dedicated thread, so that a busy server is not declared dead.
final class ClusterMember: ClusterSource {
  var events: ClusterEvents? { eventLog }
  let node: NodeID
  private let eventLog: ClusterEvents
  /// The cluster keys at startup, primary key first. If there are none, gossip is unencrypted.
  let keys: [[UInt8]]
  private let executor: EventLoopExecutor
  private let lifecycle: Confined<ClusterLifecycle>
  private let shown: Mutex<ClusterReport>
  private let wasSuperseded = Atomic<Bool>(false)

  /// Whether a newer process uses this node's name.
  var isSuperseded: Bool { wasSuperseded.load(ordering: .acquiring) }

  /// Loads the keys and saved state, and locks the data directory. Blocks, and does not contact other nodes yet.
  init(
    _ configuration: Configuration, _ store: NATSLocation, clock: any TimeSource, logger: Logger
  ) throws(StartFailure) {
    guard let id = MemberID(configuration.nodeName) else {
      preconditionFailure("the node name must have been validated with the settings")
    }
    let keyFile = configuration.cluster.clusterKey.map { KeyFile($0) }
    let keyring = try keyFile.map { file throws(StartFailure) in
      try file.read(for: "--cluster-key")
    }
    keys = keyring?.secrets ?? []
    let state = try MemberState(configuration.data, of: id, flag: "--data", logger: logger)
    var setup = MemberSetup(of: id)
    setup.label = store.name
    setup.keyring = keyring
    setup.join = configuration.joinTargets
    try state.begin(&setup)

    let events = ClusterEvents(startedAt: clock.now)
    eventLog = events
    node = NodeID(id.text)
    shown = Mutex(
      ClusterReport(
        name: store.name, store: .nats, node: node, view: nil, viewChanges: 0, nodes: []))
    executor = EventLoopExecutor(MultiThreadedEventLoopGroup(numberOfThreads: 1).next())
    lifecycle = Confined(
      ClusterLifecycle(
        setup, state, keys: keyFile.map { KeyWatch($0, logger: logger) }, events: events,
        clock: clock, logger: logger, on: executor),
      to: executor)
  }

  /// Announces this node to the cluster. Call this once, after the HTTP server is listening on `port`.
  func join(
    _ configuration: Configuration, port: Int, hooks: ClusterHooks
  ) async throws(StartFailure) {
    let endpoints = try NodeAddresses(configuration, port: port)
    let lifecycle = lifecycle
    let superseded = hooks.superseded
    var hooks = hooks
    hooks.superseded = { [self] in
      wasSuperseded.store(true, ordering: .releasing)
      superseded()
    }
    let result = await withCheckedContinuation {
      (continuation: CheckedContinuation<Result<Void, StartFailure>, Never>) in
      executor.execute { [self, hooks] in
        do throws(StartFailure) {
          try lifecycle.value.begin(endpoints, hooks) { [self] report in
            shown.withLock { $0 = report }
          }
          continuation.resume(returning: .success(()))
        } catch {
          continuation.resume(returning: .failure(error))
        }
      }
    }
    try result.get()
  }

  /// Announces that this node is leaving, so that other nodes do not report a failure. Takes at most one second.
  func leave() async {
    let lifecycle = lifecycle
    await withCheckedContinuation { continuation in
      executor.execute { lifecycle.value.leave { continuation.resume() } }
    }
  }

  // MARK: ClusterSource

  var report: ClusterReport { shown.withLock { $0 } }

  func setDraining(
    _ isDraining: Bool, of node: NodeID, on executor: any Executor,
    reply: @escaping ClusterHooks.Reply
  ) {
    let lifecycle = lifecycle
    self.executor.execute {
      lifecycle.value.setDraining(isDraining, of: node, on: executor, reply: reply)
    }
  }

  /// Moves all of this node's work to other nodes, if any can accept it.
  /// - Parameter whenReleased: Calls back once this node has released everything that it no longer owns.
  /// - Returns: False if work remained when the time ran out.
  func handOver(
    within time: Duration, whenReleased: (any Executor, @escaping @Sendable () -> Void) -> Void
  ) async -> Bool {
    let executor = executor
    let isDraining = await withCheckedContinuation { continuation in
      setDraining(true, of: node, on: executor) { result in
        if case .success = result {
          continuation.resume(returning: true)
        } else {
          continuation.resume(returning: false)
        }
      }
    }
    guard isDraining else { return true }
    let (lifecycle, start) = (lifecycle, SystemTime().monotonic)
    await withCheckedContinuation { continuation in
      executor.execute { lifecycle.value.whenMoved(within: time / 2) { continuation.resume() } }
    }
    let time = time - (SystemTime().monotonic - start)
    return await withCheckedContinuation { continuation in
      let race = Race { continuation.resume(returning: $0) }
      let timer = executor.schedule(after: time) { race.end(false) }
      whenReleased(executor) {
        timer.cancel()
        race.end(true)
      }
    }
  }
}

/// Delivers only the first of several results.
private final class Race: Sendable {
  private let reply: Mutex<(@Sendable (Bool) -> Void)?>
  init(_ reply: @escaping @Sendable (Bool) -> Void) { self.reply = Mutex(reply) }

  func end(_ result: Bool) {
    let reply = reply.withLock { reply in
      defer { reply = nil }
      return reply
    }
    reply?(result)
  }
}

/// The addresses that a node binds to and announces.
struct NodeAddresses: Sendable {
  var gossip: ListenAddress
  var bind: SocketAddress
  /// The gossip address to announce, or nil to announce the bound address.
  var gossipHost: SocketAddress?
  var attributes: NodeAttributes

  /// - Parameter port: The port that the HTTP server is actually listening on.
  init(_ configuration: Configuration, port: Int) throws(StartFailure) {
    let listen = ListenAddress(host: configuration.listen.host, port: port)
    let http = configuration.cluster.advertise ?? listen
    gossip = configuration.gossipAddress
    bind = try gossip.resolved(for: "--gossip")
    if bind.isAnyAddress {
      let host = try http.resolved(for: "--advertise")
      guard Endpoint(host)?.isUnicast == true else {
        throw StartFailure(
          reason: "--advertise: other nodes cannot reach \(http)",
          hint:
            "Specify an address of this machine, with the port at which its HTTP API is reachable.")
      }
      gossipHost = host
    }
    attributes = NodeAttributes(
      address: PeerAddress(http, isTLS: configuration.tlsCert != nil),
      zone: configuration.cluster.zone, version: Version.number)
    attributes.hasBucket = configuration.tier.url != nil
  }
}

extension Keyring {
  /// The raw keys, with which nodes also authenticate HTTP calls to each other. Never log them.
  var secrets: [[UInt8]] { keys.compactMap { Base64.decode($0.text) } }
}
