// Runs a node's cluster membership: turns gossip events into views, addresses and status reports, and handles draining.
import Engine
import Gateway
import Logging
import Membership
import NIOCore
import Wire

/// Confined to its event loop.
final class ClusterLifecycle {
  private static let preparationMax = Duration.seconds(600)

  private let state: MemberState
  private let keys: KeyWatch?
  private let events: ClusterEvents
  private let clock: any TimeSource
  private let logger: Logger
  private let executor: EventLoopExecutor
  private var loop: any EventLoop { executor.eventLoop }
  private let keeper: SnapshotKeeper
  private var setup: MemberSetup
  private var attributes: NodeAttributes!
  private var hooks: ClusterHooks!
  private var show: ((ClusterReport) -> Void)!
  /// Retained after it has stopped, because the driver reports its own stop through a callback.
  private var started: MemberDriver?
  private var isOver = false
  /// Nil before the node has joined and after it has left.
  private var driver: MemberDriver? { isOver ? nil : started }
  private var viewChanges = 0
  private var settled: ClusterView?
  private var addresses: [NodeID: PeerAddress] = [:]
  private var homes: ShardOwnership?
  private var left: [() -> Void] = []
  /// The monotonic time at which the pending move goes ahead, even if some state has not been loaded.
  private var moveDeadline = Duration.zero
  private var isPollingMove = false
  private var whenMoved: [() -> Void] = []
  /// The last state of each other node that was reported as an event.
  private var drainingNodes: Set<NodeID> = []
  /// For how many seconds the store's reachability has differed from what this node announces.
  private var secondsOfStoreMismatch = 0
  private var rejectionsSeen: UInt64 = 0
  private var rejectionsLoggedAt: Duration?

  init(
    _ setup: MemberSetup, _ state: MemberState, keys: KeyWatch?, events: ClusterEvents,
    clock: any TimeSource, logger: Logger, on executor: EventLoopExecutor
  ) {
    self.setup = setup
    self.state = state
    self.keys = keys
    self.events = events
    self.clock = clock
    self.logger = logger
    self.executor = executor
    keeper = SnapshotKeeper(
      state.file, written: setup.firstSnapshot, on: executor.eventLoop, logger: logger)
  }

  /// - Parameter show: Receives the status report whenever it may have changed.
  func begin(
    _ endpoints: NodeAddresses, _ hooks: ClusterHooks, show: @escaping (ClusterReport) -> Void
  ) throws(StartFailure) {
    self.hooks = hooks
    self.show = show
    attributes = endpoints.attributes
    // A node takes over queries only after it has loaded their state.
    if hooks.hasQueries() { (attributes.isDraining, attributes.isPreparingMove) = (true, true) }
    moveDeadline = clock.monotonic + Self.preparationMax
    setup.metadata = attributes.metadata
    do throws(SocketFailure) {
      let sockets = try BoundSockets(endpoints.bind)
      if var host = endpoints.gossipHost {
        host.port = sockets.address.port
        setup.advertised = Endpoint(host)
      }
      logAddress(sockets.address)
      started = MemberDriver(
        setup, sockets: sockets, on: loop, logger: logger,
        hooks: MemberHooks(
          event: { [unowned self] in handle($0) }, persist: { [unowned self] in keeper.keep($0) },
          stopped: { [unowned self] in stopped($0) }))
    } catch {
      throw StartFailure(error, bind: endpoints.gossip, flag: "--gossip")
    }
    // A node without peers gets its first view while the driver is still being initialized.
    publish(isNewView: driver?.core.view != nil)
    tick()
  }

  private func logAddress(_ address: SocketAddress) {
    let host = ListenAddress(host: address.ipAddress ?? "", port: address.port ?? 0)
    logger.notice(
      "joining the cluster",
      metadata: [
        "node": "\(setup.id)", "gossip": "\(setup.advertised?.description ?? "\(host)")",
        "http": "\(attributes.address)", "join": "\(setup.join.map(\.description))",
      ])
  }

  // MARK: Membership events

  private func handle(_ event: Event) {
    let now = clock.now
    switch event {
    case .joined(let member):
      guard let attributes = NodeAttributes(member.profile.metadata) else { break }
      drainingNodes.remove(NodeID(member.id.text))
      if attributes.wantsDraining { drainingNodes.insert(NodeID(member.id.text)) }
      add("joined", member, ["address": .string(attributes.address.description)])
    case .suspected(let member, let accuser):
      add("suspected", member, accuser.map { ["by": .string($0.text)] } ?? [:])
    case .refuted(let member): add("refuted", member)
    case .died(let member): add("died", member)
    case .left(let member): add("left", member)
    case .updated(let member):
      let node = NodeID(member.id.text)
      guard member.id != setup.id,
        let isDraining = NodeAttributes(member.profile.metadata)?.wantsDraining,
        isDraining != drainingNodes.contains(node)
      else { break }
      drainingNodes.formSymmetricDifference([node])
      add(isDraining ? "draining" : "resumed", member)
    case .view: viewChanges += 1
    case .superseded(let claim, let endpoint):
      events.add("superseded", NodeID(setup.id.text), ["by": .string("\(endpoint)")], at: now)
      logger.error(
        """
        a newer process is using this node's name, so this process is stopping. Give each node a \
        unique name (--node). If the node was moved, this is the old instance
        """,
        metadata: [
          "node": "\(setup.id)", "other": "\(endpoint)", "other_generation": "\(claim.generation)",
        ])
    }
    // The first events arrive while the driver is still being initialized.
    guard driver != nil else { return }
    if case .view = event { publish(isNewView: true) } else { publish() }
  }

  private func add(_ name: String, _ member: Member, _ attributes: JSONObject = [:]) {
    // Ignore members that serve no streams, such as `millrace member`.
    guard NodeAttributes(member.profile.metadata) != nil else { return }
    events.add(name, NodeID(member.id.text), attributes, at: clock.now)
    logger.notice("node \(name)", metadata: ["other": "\(member.id)"])
  }

  /// Publishes changed addresses and views to the other components, and refreshes the status report.
  private func publish(isNewView: Bool = false) {
    guard let driver else { return }
    let core = driver.core
    let snapshot = MembershipSnapshot(
      own: setup.id, members: Array(core.members), view: core.view)
    if snapshot.addresses != addresses {
      addresses = snapshot.addresses
      hooks.addresses(addresses)
    }
    if let view = snapshot.settled, isNewView || view != settled {
      if isNewView { logView(snapshot, view) }
      settled = view
      hooks.update(view)
    }
    pollMove()
    show(
      snapshot.report(
        cluster: setup.label, viewChanges: viewChanges, now: (MemberDriver.now, clock.now)))
  }

  private func logView(_ snapshot: MembershipSnapshot, _ view: ClusterView) {
    let nodes = view.nodes.map(\.id.text)
    events.add(
      "view", nil,
      [
        "id": .string(snapshot.view?.text ?? ""), "nodes": .array(nodes.map(JSONValue.string)),
      ], at: clock.now)
    logger.notice("cluster membership changed", metadata: ["nodes": "\(nodes)"])
  }

  // MARK: Periodic checks

  private func tick() {
    guard let driver else { return }
    if let keyring = keys?.poll(driver) { hooks.keys(keyring.secrets) }
    checkStore(driver)
    publish()
    publishOwnership()
    logRejections(driver)
    loop.assumeIsolated().scheduleTask(in: .seconds(1)) { [weak self] in self?.tick() }
  }

  /// Announces whether this node can reach the store, so that other nodes can take over its shards. The announcement is
  /// delayed in both directions, so that a NATS leader election moves no shards.
  private func checkStore(_ driver: MemberDriver) {
    secondsOfStoreMismatch =
      hooks.isStoreUnavailable() != attributes.isStoreUnavailable ? secondsOfStoreMismatch + 1 : 0
    guard secondsOfStoreMismatch >= (attributes.isStoreUnavailable ? 3 : 8) else { return }
    secondsOfStoreMismatch = 0
    attributes.isStoreUnavailable.toggle()
    driver.perform(.setMetadata(attributes.metadata))
    logger.warning(
      attributes.isStoreUnavailable
        ? "this node cannot reach the store; its shards will fail over to nodes that can"
        : "this node can reach the store again")
  }

  /// Warns at most once a minute about rejected gossip packets, which usually indicate mismatched keys.
  private func logRejections(_ driver: MemberDriver) {
    let refused = driver.core.counters.refused
    let reasons: [(PacketRefusal, String)] = [
      (.unknownKey, "they use a different --cluster-key"),
      (.forged, "they use a different --cluster-key"),
      (.sealed, "they use a --cluster-key, but this node has none"),
      (.clear, "they have no --cluster-key"), (.cluster, "they belong to a different cluster"),
    ]
    let total = reasons.reduce(0) { $0 + refused[$1.0] }
    defer { rejectionsSeen = total }
    let now = clock.monotonic
    guard total > rejectionsSeen, rejectionsLoggedAt.map({ now - $0 > .seconds(60) }) ?? true,
      let reason = reasons.first(where: { refused[$0.0] > 0 })?.1
    else { return }
    rejectionsLoggedAt = now
    logger.warning(
      "rejecting packets from other nodes: \(reason)", metadata: ["since_start": "\(total)"])
  }

  private func publishOwnership() {
    let now = hooks.homes()
    guard now != homes else { return }
    let before = homes
    homes = now
    func add(_ node: NodeID?, _ counts: ShardOwnership.Counts) {
      events.add(
        "ownership", node,
        [
          "shards": .integer(Int64(counts.shards)),
          "subscriptions": .integer(Int64(counts.subscriptions)),
          "connectors": .integer(Int64(counts.connectors)),
        ], at: clock.now)
    }
    let nodes = Set(now.nodes.keys).union(before.map { Set($0.nodes.keys) } ?? [])
    for node in nodes.sorted() where now[node] != before?[node] { add(node, now[node]) }
    if now.nowhere != before?.nowhere ?? ShardOwnership.Counts() { add(nil, now.nowhere) }
  }

  // MARK: Draining and leaving

  func setDraining(
    _ isDraining: Bool, of node: NodeID, on executor: any Executor,
    reply: @escaping ClusterHooks.Reply
  ) {
    func respond(_ result: Result<Void, DrainError>) { executor.execute { reply(result) } }
    guard let driver else { return respond(.failure(.notThere)) }
    let core = driver.core
    guard let id = MemberID(node.text), let member = core.member(id),
      let known = NodeAttributes(member.profile.metadata)
    else { return respond(.failure(.unknown)) }
    guard member.status.isPresent else { return respond(.failure(.notThere)) }
    if isDraining, !known.wantsDraining {
      let snapshot = MembershipSnapshot(
        own: setup.id, members: Array(core.members), view: core.view)
      let report = snapshot.report(
        cluster: setup.label, viewChanges: viewChanges, now: (MemberDriver.now, clock.now))
      guard report.hasHeir(of: node) else { return respond(.failure(.noHeir)) }
    }
    guard id == setup.id else { return hooks.setDraining(node, isDraining, executor, reply) }
    if attributes.wantsDraining != isDraining {
      attributes.isPreparingMove = attributes.isDraining != isDraining && hooks.hasQueries()
      if !attributes.isPreparingMove { attributes.isDraining = isDraining }
      moveDeadline = clock.monotonic + Self.preparationMax
      driver.perform(.setMetadata(attributes.metadata))
      events.add(isDraining ? "draining" : "resumed", node, at: clock.now)
      logger.notice(
        isDraining
          ? "draining: moving this node's work to other nodes"
          : "draining ended: this node is back in service")
      publish()
    }
    respond(.success(()))
  }

  /// Calls `done` once the pending move, if any, has been announced, which takes at most `time`.
  func whenMoved(within time: Duration, done: @escaping () -> Void) {
    guard driver != nil, attributes.isPreparingMove else { return done() }
    moveDeadline = min(moveDeadline, clock.monotonic + time)
    whenMoved.append(done)
  }

  /// Asks how many queries are not ready for the pending move, and announces the move when none remains.
  private func pollMove() {
    guard driver != nil, attributes.isPreparingMove else {
      while let done = whenMoved.popLast() { done() }
      return
    }
    guard settled != nil, !isPollingMove else { return }
    isPollingMove = true
    let (lifecycle, isDraining) = (Confined(self, to: executor), attributes.wantsDraining)
    hooks.prepareMove(isDraining, executor) {
      lifecycle.value.polledMove(isDraining, remaining: $0, lacksSpace: $1)
    }
  }

  private func polledMove(_ isDraining: Bool, remaining: Int, lacksSpace: Bool) {
    // A view would be unreadable on a node with a full disk, so only a shutdown moves it there.
    if lacksSpace, whenMoved.isEmpty { moveDeadline = clock.monotonic + Self.preparationMax }
    guard let driver, attributes.isPreparingMove, attributes.wantsDraining == isDraining,
      remaining == 0 || clock.monotonic >= moveDeadline
    else {
      loop.assumeIsolated().scheduleTask(in: .milliseconds(50)) { [self] in
        isPollingMove = false
        pollMove()
      }
      return
    }
    if remaining > 0 {
      logger.warning(
        "moving queries and views whose state has not been loaded in time",
        metadata: ["count": "\(remaining)"])
    }
    (attributes.isDraining, attributes.isPreparingMove, isPollingMove) = (isDraining, false, false)
    driver.perform(.setMetadata(attributes.metadata))
    publish()
  }

  func leave(done: @escaping () -> Void) {
    guard let driver else { return done() }
    left.append(done)
    driver.perform(.leave)
  }

  private func stopped(_ reason: StopReason) {
    keeper.flush()
    isOver = true
    pollMove()
    if reason == .superseded { hooks.superseded() }
    for done in left { done() }
    left = []
  }
}
