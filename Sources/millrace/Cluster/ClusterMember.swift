// This server as one of several nodes: what it must have to take part, how it joins, drains and leaves.
import Engine
import Gateway
import Logging
import Membership
import NIOCore
import NIOPosix
import Synchronization
import Wire

/// What the other parts do for a node, and hear from it. Called on its thread, where nothing may block.
struct ClusterHooks: Sendable {
  typealias Reply = @Sendable (Result<Void, DrainError>) -> Void

  /// Who shards are shared out among: at each view that has settled, and when a node begins or ends to drain.
  var update: @Sendable (ClusterView) -> Void
  /// Where the other nodes are reached, whenever that changes.
  var addresses: @Sendable ([NodeID: PeerAddress]) -> Void
  /// The keys that all nodes share, the one in use first, whenever they change.
  var keys: @Sendable ([[UInt8]]) -> Void
  /// Another process has this node's name and came later: this one has to stop.
  var superseded: @Sendable () -> Void
  /// Whether the store does not take what this node writes.
  var isStoreAway: @Sendable () -> Bool = { false }
  /// Who serves what now.
  var homes: @Sendable () -> ShardHomes
  /// Tells another node to drain, or not to any more.
  var setDraining: @Sendable (NodeID, _ isDraining: Bool, any Executor, @escaping Reply) -> Void
}

/// Gossips on a thread of its own, so that a busy server is not held for dead.
final class ClusterMember: ClusterSource {
  var events: ClusterEvents? { heard }
  let node: NodeID
  private let heard: ClusterEvents
  /// The keys that the nodes share, as they were at the start, the one in use first; none speaks in clear.
  let keys: [[UInt8]]
  private let executor: EventLoopExecutor
  private let life: Confined<ClusterLife>
  private let shown: Mutex<ClusterReport>
  private let wasSuperseded = Atomic<Bool>(false)

  /// Another process has this node's name.
  var isSuperseded: Bool { wasSuperseded.load(ordering: .acquiring) }

  /// Reads keys and state, and takes the data directory for itself. Blocks; nobody hears of it yet.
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

  /// Tells the others that this node is here. To be called once, when its HTTP listens on `port`.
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

  /// Tells the others that this node goes, so that nobody takes it for a death. Takes a second at most.
  func leave() async {
    let life = life
    await withCheckedContinuation { continuation in
      executor.execute { life.value.leave { continuation.resume() } }
    }
  }

  // MARK: For the gateway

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

  /// Gives away all that this node serves, if there is anybody to take it.
  /// - Parameter letGo: calls back once nothing is open here that lives elsewhere.
  /// - Returns: false if something was left when the time was over.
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

/// Takes the first of two answers.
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

/// Where a node is bound and where others find it.
struct ClusterPlaces: Sendable {
  var gossip: ListenAddress
  var bind: SocketAddress
  /// Others reach its gossip there; nil: where it is bound.
  var gossipHost: SocketAddress?
  var facts: NodeFacts

  /// - Parameter port: of HTTP, the real one.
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
  /// The keys themselves, for what else the nodes prove to each other with them; not for logs.
  var secrets: [[UInt8]] { keys.compactMap { Base64.decode($0.text) } }
}

// MARK: - Node of cluster
//
// What a server has beyond a lone one: the other nodes, a way to them, and its place among them.

/// One node of several, joined to the parts that every server has.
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

  /// Without a key file nothing is secret between the nodes; settings allow that on loopback only. The name still keeps
  /// clusters apart.
  private static func secret(_ keys: [[UInt8]], of name: String) -> PeerSecret {
    PeerSecret(clusterKeys: keys.isEmpty ? [Array("millrace cluster \(name)".utf8)] : keys)
  }

  private static func mark(of keys: [[UInt8]]) -> String {
    guard let key = keys.first else { return "none" }
    let digest = Digest.bodyDigest(of: ByteBuffer(bytes: Array("millrace presence ".utf8) + key))
    return String(digest.high >> 32, radix: 16)
  }

  /// Another process has this node's name.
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

  /// From now on other nodes are answered, and requests about what they own are passed on.
  func attach(to gateway: Gateway, _ engine: Engine) {
    gateway.attach(member)
    gateway.attach(peers: peers, host: NodeServer(engine, member)) { engine.home(of: $0) }
  }

  /// Tells the others that this node is here. HTTP listens on `port` already.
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

  /// Gives what this node owns to others, if there are any. False if some was left when `time` was over.
  func handOver(_ engine: Engine, within time: Duration) async -> Bool {
    await member.handOver(within: time) { engine.whenLetGo(on: $0, $1) }
  }

  /// Says goodbye, and lets go of the other nodes.
  func leave() async {
    await member.leave()
    await peers.stop()
  }
}

/// Answers other nodes: what is about shards is the Engine's, the rest is said to the node itself.
private final class NodeServer: PeerHost {
  /// The first byte of what is said to the node itself; the Engine's messages begin with a small version. Behind it
  /// stands 1 to drain, 0 to end that.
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

/// What a node answers that was told to drain, as one byte.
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
      // A node always reaches itself.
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
