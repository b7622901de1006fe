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
  var isStoreAway: @Sendable () -> Bool = { false }
  /// Returns the current ownership of shards, subscriptions and connectors.
  var homes: @Sendable () -> ShardHomes
  /// Asks another node to start or stop draining.
  var setDraining: @Sendable (NodeID, _ isDraining: Bool, any Executor, @escaping Reply) -> Void
}

/// Runs gossip on a dedicated thread, so that a busy server is not declared dead.
final class ClusterMember: ClusterSource {
  var events: ClusterEvents? { heard }
  let node: NodeID
  private let heard: ClusterEvents
  /// The cluster keys at startup, primary key first. If there are none, gossip is unencrypted.
  let keys: [[UInt8]]
  private let executor: EventLoopExecutor
  private let life: Confined<ClusterLife>
  private let shown: Mutex<ClusterReport>
  private let wasSuperseded = Atomic<Bool>(false)

  /// Whether a newer process uses this node's name.
  var isSuperseded: Bool { wasSuperseded.load(ordering: .acquiring) }

  /// Loads the keys and saved state, and locks the data directory. Blocks, and does not contact other nodes yet.
  init(
    _ configuration: Configuration, _ store: NATSPlace, clock: any TimeSource, logger: Logger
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
    heard = events
    node = NodeID(id.text)
    shown = Mutex(
      ClusterReport(
        name: store.name, store: .nats, node: node, view: nil, viewChanges: 0, nodes: []))
    executor = EventLoopExecutor(MultiThreadedEventLoopGroup(numberOfThreads: 1).next())
    life = Confined(
      ClusterLife(
        setup, state, keys: keyFile.map { KeyWatch($0, logger: logger) }, events: events,
        clock: clock, logger: logger, on: executor.eventLoop),
      to: executor)
  }

  /// Announces this node to the cluster. Call this once, after the HTTP server is listening on `port`.
  func join(
    _ configuration: Configuration, port: Int, hooks: ClusterHooks
  ) async throws(StartFailure) {
    let places = try ClusterPlaces(configuration, port: port)
    let life = life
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
          try life.value.begin(places, hooks) { [self] report in shown.withLock { $0 = report } }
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
    let life = life
    await withCheckedContinuation { continuation in
      executor.execute { life.value.leave { continuation.resume() } }
    }
  }

  // MARK: ClusterSource

  var report: ClusterReport { shown.withLock { $0 } }

  func setDraining(
    _ isDraining: Bool, of node: NodeID, on executor: any Executor,
    reply: @escaping ClusterHooks.Reply
  ) {
    let life = life
    self.executor.execute {
      life.value.setDraining(isDraining, of: node, on: executor, reply: reply)
    }
  }

  /// Moves all of this node's work to other nodes, if any can accept it.
  /// - Parameter letGo: Calls back once this node has released everything that it no longer owns.
  /// - Returns: False if work remained when the time ran out.
  func handOver(
    within time: Duration, letGo: (any Executor, @escaping @Sendable () -> Void) -> Void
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
    return await withCheckedContinuation { continuation in
      let race = Race { continuation.resume(returning: $0) }
      let timer = executor.schedule(after: time) { race.end(false) }
      letGo(executor) {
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

  func end(_ answer: Bool) {
    let reply = reply.withLock { reply in
      defer { reply = nil }
      return reply
    }
    reply?(answer)
  }
}

/// The addresses that a node binds to and announces.
struct ClusterPlaces: Sendable {
  var gossip: ListenAddress
  var bind: SocketAddress
  /// The gossip address to announce, or nil to announce the bound address.
  var gossipHost: SocketAddress?
  var facts: NodeFacts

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
          remedy:
            "Specify an address of this machine, with the port at which its HTTP API is reachable.")
      }
      gossipHost = host
    }
    facts = NodeFacts(
      address: PeerAddress(http, isTLS: configuration.tlsCert != nil),
      zone: configuration.cluster.zone, version: Version.number)
  }
}

extension Keyring {
  /// The raw keys, with which nodes also authenticate HTTP calls to each other. Never log them.
  var secrets: [[UInt8]] { keys.compactMap { Base64.decode($0.text) } }
}

// MARK: - Cluster node
//
// Connects membership and the peer clients to the Engine and the Gateway.

/// The components that a cluster node has in addition to those of a single server.
final class NodeOfCluster: Sendable {
  private let member: ClusterMember
  private let peers: PeerClients
  private let configuration: Configuration
  private let clock: any TimeSource
  private let logger: Logger

  init(
    _ configuration: Configuration, _ store: NATSPlace, lanes: [EventLoopExecutor],
    clock: any TimeSource, logger: Logger
  ) throws(StartFailure) {
    self.configuration = configuration
    self.clock = clock
    self.logger = logger
    member = try ClusterMember(configuration, store, clock: clock, logger: logger)
    peers = PeerClients(
      as: member.node, secret: Self.secret(member.keys, of: store.name), on: lanes, logger: logger)
  }

  /// Without a key file there is no real secret, which the settings allow only on loopback. The cluster name still
  /// keeps different clusters apart.
  private static func secret(_ keys: [[UInt8]], of name: String) -> PeerSecret {
    PeerSecret(clusterKeys: keys.isEmpty ? [Array("millrace cluster \(name)".utf8)] : keys)
  }

  private static func mark(of keys: [[UInt8]]) -> String {
    guard let key = keys.first else { return "none" }
    let digest = Digest.bodyDigest(of: ByteBuffer(bytes: Array("millrace presence ".utf8) + key))
    return String(digest.high >> 32, radix: 16)
  }

  /// Whether a newer process uses this node's name.
  var isSuperseded: Bool { member.isSuperseded }

  var engineConfiguration: ClusterConfiguration {
    var engine = ClusterConfiguration(node: member.node, peers: peers)
    engine.identity = NodeIdentity(
      gossip: configuration.gossipAddress.description, keyMark: Self.mark(of: member.keys))
    engine.moved = { [events = member.events, clock, logger] shard in
      events?.add(
        "moved", shard.node,
        ["stream": .string(shard.stream), "shard": .integer(Int64(shard.index))], at: clock.now)
      logger.notice(
        "moved a shard to a less loaded node",
        metadata: [
          "stream": "\(shard.stream)", "shard": "\(shard.index)", "to": "\(shard.node)",
        ])
    }
    return engine
  }

  /// Starts serving calls from other nodes, and forwarding requests to the nodes that own their resources.
  func attach(to gateway: Gateway, _ engine: Engine) {
    gateway.attach(member)
    gateway.attach(peers: peers, host: NodeServer(engine, member)) { engine.home(of: $0) }
  }

  /// Announces this node to the cluster. The HTTP server must already be listening on `port`.
  func join(
    _ engine: Engine, port: Int, superseded: @escaping @Sendable () -> Void
  ) async throws(StartFailure) {
    guard case .nats(let store) = configuration.storePlace else {
      preconditionFailure("a cluster shares its store")
    }
    let (peers, node) = (peers, member.node)
    try await member.join(
      configuration, port: port,
      hooks: ClusterHooks(
        update: { engine.apply($0) },
        addresses: { peers.know($0) },
        keys: { peers.use(Self.secret($0, of: store.name)) }, superseded: superseded,
        isStoreAway: { engine.isStoreAway }, homes: { ShardHomes(engine, here: node) },
        setDraining: { NodeServer.setDraining($0, isDraining: $1, by: peers, on: $2, reply: $3) }))
  }

  /// Moves this node's work to other nodes, if there are any. Returns false if work remained after `time`.
  func handOver(_ engine: Engine, within time: Duration) async -> Bool {
    await member.handOver(within: time) { engine.whenLetGo(on: $0, $1) }
  }

  /// Leaves the cluster and closes the connections to other nodes.
  func leave() async {
    await member.leave()
    await peers.stop()
  }
}

/// Serves calls from other nodes. It handles drain requests itself and passes everything else to the Engine.
private final class NodeServer: PeerHost {
  /// The first byte of a drain request, followed by 1 to drain or 0 to resume. The Engine's messages start with a small
  /// version number instead.
  private static let draining: UInt8 = 200
  private let engine: Engine
  private let member: ClusterMember

  init(_ engine: Engine, _ member: ClusterMember) {
    self.engine = engine
    self.member = member
  }

  func answer(
    _ message: ByteBuffer, on executor: any Executor,
    reply: @escaping @Sendable (ByteBuffer) -> Void
  ) {
    var message = message
    guard message.getInteger(at: message.readerIndex, as: UInt8.self) == Self.draining else {
      return engine.answer(message, on: executor, reply: reply)
    }
    message.moveReaderIndex(forwardBy: 1)
    let isDraining = message.readInteger(as: UInt8.self) == 1
    member.setDraining(isDraining, of: member.node, on: executor) { result in
      reply(ByteBuffer(integer: DrainAnswer(result).rawValue))
    }
  }

  func stream(
    _ message: ByteBuffer, on executor: any Executor,
    send: @escaping @Sendable (ByteBuffer?) -> Void
  ) -> PeerStream {
    engine.stream(message, on: executor, send: send)
  }

  static func setDraining(
    _ node: NodeID, isDraining: Bool, by peers: PeerClients, on executor: any Executor,
    reply: @escaping ClusterHooks.Reply
  ) {
    var message = ByteBuffer(integer: draining)
    message.writeInteger(UInt8(isDraining ? 1 : 0))
    peers.call(node, message, within: .seconds(5), on: executor) { result in
      switch result {
      case .success(let answer):
        let word = answer.getInteger(at: answer.readerIndex, as: UInt8.self)
        reply(
          word.flatMap(DrainAnswer.init)?.result
            ?? .failure(.unreachable("unexpected response \(answer)")))
      case .failure(.unreachable(let reason)), .failure(.lost(let reason)):
        reply(.failure(.unreachable(reason)))
      }
    }
  }
}

/// The one-byte response to a drain request.
private enum DrainAnswer: UInt8 {
  case done = 0
  case noHeir = 1
  case notThere = 2
  case unknown = 3

  init(_ result: Result<Void, DrainError>) {
    self =
      switch result {
      case .success: .done
      case .failure(.noHeir): .noHeir
      // `.unreachable` cannot occur, because a node always reaches itself.
      case .failure(.notThere), .failure(.unreachable): .notThere
      case .failure(.unknown): .unknown
      }
  }

  var result: Result<Void, DrainError> {
    switch self {
    case .done: .success(())
    case .noHeir: .failure(.noHeir)
    case .notThere: .failure(.notThere)
    case .unknown: .failure(.unknown)
    }
  }
}
