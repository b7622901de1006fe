// Connects membership and the peer clients to the Engine and the Gateway.
import Engine
import Gateway
import IO
import Logging
import NIOCore
import Synchronization
import Wire

/// The components that a cluster node has in addition to those of a single server.
final class ClusterParticipant: Sendable {
  private let member: ClusterMember
  private let peers: PeerClients
  private let configuration: Configuration
  private let clock: any TimeSource
  private let logger: Logger
  private let refusal = Mutex<StartFailure?>(nil)

  init(
    _ configuration: Configuration, _ store: NATSLocation, lanes: [EventLoopExecutor],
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

  /// The reason that the node had to stop after it had joined.
  var failure: StartFailure? { refusal.withLock { $0 } }

  func engineConfiguration(upgrade: ClusterUpgrade?) -> ClusterConfiguration {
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
    upgrade?.adapt(&engine)
    return engine
  }

  /// - Parameter stop: Called if the node cannot take part in this cluster. `failure` then has the reason.
  func start(_ upgrade: ClusterUpgrade, in engine: Engine, stop: @escaping @Sendable () -> Void) {
    upgrade.start(in: engine) { [self] node in
      let version = member.report.nodes.first { $0.id == node }?.version ?? "an unknown version"
      let failure = StartFailure(
        reason: "node \(node) runs Millrace \(version), but \(Version.number) can only run beside "
          + "nodes of version \(PreviousRelease.name)",
        hint: "The store is unchanged. To upgrade, stop all nodes and then start them with this "
          + "version. Or first upgrade every node to \(PreviousRelease.name).")
      refusal.withLock { $0 = failure }
      stop()
    }
  }

  /// Starts serving calls from other nodes, and forwarding requests to the nodes that own their resources.
  func attach(to gateway: Gateway, _ engine: Engine) {
    gateway.attach(member)
    let host = NodeServer(engine, member)
    gateway.attach(peers: peers, host: engine.upgrade?.translating(host) ?? host) {
      engine.home(of: $0)
    }
  }

  /// Announces this node to the cluster. The HTTP server must already be listening on `port`.
  func join(
    _ engine: Engine, _ queries: Queries, port: Int, superseded: @escaping @Sendable () -> Void
  ) async throws(StartFailure) {
    guard case .nats(let store) = configuration.storeLocation else {
      preconditionFailure("a cluster shares its store")
    }
    let (peers, node) = (peers, member.node)
    try await member.join(
      configuration, port: port,
      hooks: ClusterHooks(
        update: { engine.apply($0) },
        addresses: { peers.know($0) },
        keys: { peers.use(Self.secret($0, of: store.name)) }, superseded: superseded,
        isStoreUnavailable: { engine.isStoreUnavailable },
        homes: { ShardOwnership(engine, here: node) }, hasQueries: { !engine.allQueries.isEmpty },
        prepareMove: { queries.prepareMove(draining: $0, on: $1, reply: $2) },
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
    if PositionSurvey(engine: engine).answers(message, on: executor, reply: reply) { return }
    guard var body = PeerMessageType.drain.body(of: message) else {
      return engine.answer(message, on: executor, reply: reply)
    }
    let isDraining = body.readInteger(as: UInt8.self) == 1
    member.setDraining(isDraining, of: member.node, on: executor) { result in
      reply(ByteBuffer(integer: DrainResponse(result).rawValue))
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
    var message = PeerMessageType.drain.emptyMessage
    message.writeInteger(UInt8(isDraining ? 1 : 0))
    peers.call(node, message, within: .seconds(5), on: executor) { result in
      switch result {
      case .success(let answer):
        let word = answer.getInteger(at: answer.readerIndex, as: UInt8.self)
        reply(
          word.flatMap(DrainResponse.init)?.result
            ?? .failure(.unreachable("unexpected response \(answer)")))
      case .failure(.unreachable(let reason)), .failure(.lost(let reason)):
        reply(.failure(.unreachable(reason)))
      }
    }
  }
}

/// The one-byte response to a drain request.
private enum DrainResponse: UInt8 {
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
