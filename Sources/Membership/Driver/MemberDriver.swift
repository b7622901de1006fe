// Runs the membership state machine on an event loop, with real sockets and timers.
import Logging
import NIOCore
import Wire

/// The startup parameters of a member.
package struct MemberSetup: Sendable {
  package var id: MemberID
  /// The address that other members use. Nil means the bound address.
  package var advertised: Endpoint?
  package var metadata = Metadata()
  package var label = ""
  /// Nil disables encryption.
  package var keyring: Keyring?
  package var join: [JoinTarget] = []
  /// The snapshot from the previous run, if any.
  package var remembered: Snapshot?
  /// The wall-clock time in milliseconds.
  package var startedAt: UInt64
  /// The seed for all randomness.
  package var seed: UInt64
  /// The encryption session ID. It must never be reused with the same key.
  package var session: UInt64
  package var swim = SwimConfiguration()
  package var streams = StreamPortLimits()
  /// Injected network faults, for tests and benchmarks.
  package var impairment: Impairment?

  package init(id: MemberID, startedAt: UInt64, seed: UInt64, session: UInt64) {
    self.id = id
    self.startedAt = startedAt
    self.seed = seed
    self.session = session
  }

  /// The generation for this run. It increases even if either the snapshot is lost or the clock was set back.
  package var generation: UInt64 { max((remembered?.generation ?? 0) + 1, startedAt) }
}

/// Callbacks from the driver to its owner.
package struct MemberHooks {
  package var event: (Event) -> Void
  /// Saves a snapshot. A new generation must be durable before this returns.
  package var persist: (Snapshot) -> Void
  /// Called once, when the driver closes its sockets.
  package var stopped: (StopReason) -> Void

  package init(
    event: @escaping (Event) -> Void, persist: @escaping (Snapshot) -> Void,
    stopped: @escaping (StopReason) -> Void
  ) {
    self.event = event
    self.persist = persist
    self.stopped = stopped
  }
}

/// Transport counters, which complement `SwimCounters`.
package struct DriverCounters: Sendable {
  /// Datagrams that the kernel rejected, for example because of a missing route, a firewall or a full buffer.
  package var sendsFailed: UInt64 = 0
  /// ICMP "port unreachable" errors.
  package var refusals: UInt64 = 0
  /// Datagrams that the impairment dropped or delayed.
  package var impaired: UInt64 = 0
  package var streamsAccepted: UInt64 = 0
  package var streamsOpened: UInt64 = 0
  /// Streams that were closed by a limit on frame size, time or count.
  package var streamsCutOff: UInt64 = 0
  package var streamsOpen = 0
  var streamBytesReceived: UInt64 = 0
  var streamBytesSent: UInt64 = 0
  package var timersLate: UInt64 = 0
}

/// Confined to its event loop.
package final class MemberDriver: NIOScheduledCallbackHandler {
  package let setup: MemberSetup
  package let endpoint: Endpoint
  private let loop: any EventLoop
  private let hooks: MemberHooks
  private var swim: Swim
  private let startedAt: Instant
  private let poller: SocketPoller
  private var datagrams: DatagramPort!
  private var probeSockets: ProbeSockets!
  private var streams: StreamPort!
  private var impairment: Impairment?
  private var ownCounters = DriverCounters()

  private var actions: [Action] = []
  /// Inputs that arrived while actions were running. They are deferred so that events keep their order.
  private var deferredInputs: [(inout Swim, Instant, inout [Action]) -> Void] = []
  private var isPerforming = false
  private var timer: (at: Instant, callback: NIOScheduledCallback)?
  private var isRecheckingAfterStall = false
  private var resolver: JoinResolver!
  private var isStopped = false

  /// Takes ownership of the sockets and starts the member. It must be called on `loop`.
  package init(
    _ setup: MemberSetup, sockets: consuming BoundSockets, on loop: any EventLoop, logger: Logger,
    hooks: MemberHooks
  ) {
    loop.preconditionInEventLoop()
    let address = sockets.address
    guard let endpoint = setup.advertised ?? Endpoint(address), endpoint.isUnicast else {
      preconditionFailure("\(address) is not a unicast address; set an advertised address")
    }
    self.setup = setup
    self.loop = loop
    self.hooks = hooks
    self.endpoint = endpoint
    impairment = setup.impairment
    poller = SocketPoller(on: loop)
    startedAt = Self.now
    let targets = setup.join.filter { $0.endpoint != endpoint }
    let peers =
      targets.compactMap(\.endpoint) + (setup.remembered?.peers.map(\.endpoint) ?? [])
    var configuration = setup.swim
    // A node whose only join address is its own is the first member of the cluster.
    configuration.awaitsPeers = !targets.isEmpty
    swim = Swim(
      configuration, id: setup.id,
      profile: Profile(
        endpoint: endpoint, metadata: setup.metadata, keys: setup.keyring?.ids ?? []),
      generation: setup.generation, keyring: setup.keyring, label: setup.label, peers: peers,
      seed: setup.seed, session: setup.session, at: startedAt, into: &actions)
    open(sockets.detach(), address)
    resolver = JoinResolver(setup.join.filter { $0.endpoint == nil }, on: loop, logger: logger) {
      [unowned self] in
      isFound($0)
    } found: { [unowned self] endpoints in
      perform(.join(endpoints))
    }
    isPerforming = true
    runActions()
    resolver.resolve()
  }

  private func open(_ sockets: (datagrams: CInt, listener: CInt), _ address: SocketAddress) {
    let isIPv6 = address.protocol == .inet6
    datagrams = DatagramPort(
      sockets.datagrams, isIPv6: isIPv6, poller: poller,
      received: { [unowned self] in received($0, from: $1) }, refused: {})
    probeSockets = ProbeSockets(
      from: address, on: loop, poller: poller,
      received: { [unowned self] in received($0, from: $1) },
      refused: { [unowned self] in refused(by: $0) })
    streams = StreamPort(
      sockets.listener, address: address, limits: setup.streams, on: loop
    ) { [unowned self] id, event in
      feed { $0.stream(event, id, at: $1, into: &$2) }
    }
  }

  /// A timer that is later than this indicates a stall.
  private static let lateness = Duration.milliseconds(100)

  package static var now: Instant {
    Instant(nanoseconds: Int64(NIODeadline.now().uptimeNanoseconds))
  }

  // MARK: Commands and queries

  /// Has no effect after the member has stopped.
  package func perform(_ command: Command) {
    feed { $0.perform(command, at: $1, into: &$2) }
  }

  package func hint(_ evidence: Evidence, about member: MemberID) {
    feed { $0.hint(evidence, about: member, at: $1, into: &$2) }
  }

  /// The current state, for inspection. Do not retain it, because the next step would then copy its storage.
  package var core: Swim { swim }

  package var counters: DriverCounters {
    var counters = ownCounters
    counters.streamsAccepted = streams.counters.accepted
    counters.streamsOpened = streams.counters.opened
    counters.streamsCutOff = streams.counters.cutOff
    counters.streamsOpen = streams.openCount
    counters.streamBytesReceived = streams.counters.bytesIn
    counters.streamBytesSent = streams.counters.bytesOut
    return counters
  }

  // MARK: Inputs

  private func received(_ bytes: ByteBuffer, from address: SocketAddress) {
    guard let endpoint = Endpoint(address) else { return }
    feed { $0.receive(bytes.readableBytesView, from: endpoint, at: $1, into: &$2) }
  }

  private func refused(by endpoint: Endpoint) {
    ownCounters.refusals += 1
    feed { $0.refused(by: endpoint, at: $1, into: &$2) }
  }

  private func feed(_ input: @escaping (inout Swim, Instant, inout [Action]) -> Void) {
    guard !isStopped else { return }
    if isPerforming {
      deferredInputs.append(input)
      return
    }
    isPerforming = true
    input(&swim, Self.now, &actions)
    runActions()
  }

  private func runActions() {
    var done = 0
    while true {
      // Running an action never appends actions. Only the deferred inputs below do.
      while done < actions.count {
        perform(actions[done])
        done += 1
      }
      actions.removeAll(keepingCapacity: actions.capacity <= 256)
      done = 0
      if deferredInputs.isEmpty || isStopped { break }
      let inputs = deferredInputs
      deferredInputs = []
      for input in inputs { input(&swim, Self.now, &actions) }
    }
    isPerforming = false
    setTimer()
  }

  // MARK: Actions

  private func perform(_ action: Action) {
    switch action {
    case .send(let bytes, let endpoint): send(bytes) { [self] in datagrams.send($0, to: endpoint) }
    case .sendAsking(let bytes, let endpoint):
      send(bytes) { [self] in
        // If no connected socket is available, still send the ping from the main socket.
        guard let port = probeSockets.port(to: endpoint) else {
          return datagrams.send($0, to: endpoint)
        }
        let outcome = port.send($0)
        if outcome == .refused { refused(by: endpoint) }
        return outcome
      }
    case .openStream(let id, let endpoint): streams.open(id, to: endpoint)
    case .write(let id, let frame): streams.write(id, frame)
    case .closeStream(let id): streams.close(id)
    case .emit(let event): hooks.event(event)
    case .persist(let snapshot): hooks.persist(snapshot)
    case .stop(let reason): stop(reason)
    }
  }

  private func send(_ bytes: ByteBuffer, _ out: @escaping (ByteBuffer) -> DatagramPort.Outcome) {
    switch impairment?.decision(after: Self.now - startedAt) {
    case nil, .sent?: if case .failed = out(bytes) { ownCounters.sendsFailed += 1 }
    case .lost?: ownCounters.impaired += 1
    case .late(let delay)?:
      ownCounters.impaired += 1
      loop.assumeIsolated().scheduleTask(in: .nanoseconds(delay.nanoseconds)) { [self] in
        if !isStopped { _ = out(bytes) }
      }
    }
  }

  private func stop(_ reason: StopReason) {
    close()
    hooks.stopped(reason)
  }

  /// Stops without notifying other members, like a crash. `stopped` is not called.
  func close() {
    isStopped = true
    deferredInputs = []
    timer?.callback.cancel()
    timer = nil
    resolver.stop()
    datagrams.close()
    probeSockets.close()
    poller.close()
    streams.close()
  }

  // MARK: Timer

  private func setTimer() {
    guard !isStopped, let deadline = swim.nextDeadline else { return }
    // An early wake-up is cheaper than rescheduling the timer for every packet.
    if let timer, timer.at <= deadline { return }
    timer?.callback.cancel()
    schedule(deadline)
  }

  private func schedule(_ deadline: Instant) {
    let at = NIODeadline.uptimeNanoseconds(UInt64(max(0, deadline.nanoseconds)))
    do {
      timer = (deadline, try loop.assumeIsolated().scheduleCallback(at: at, handler: self))
    } catch {
      preconditionFailure("the event loop ended before its member: \(error)")
    }
  }

  package func handleScheduledCallback(eventLoop: some EventLoop) {
    guard !isStopped, let due = timer?.at else { return }
    // Read pending packets first, so that a member that has responded is not suspected.
    poller.readAll()
    guard !isStopped else { return }
    timer?.callback.cancel()
    timer = nil
    let now = Self.now
    let lateness = now - due
    if lateness > Self.lateness, !isRecheckingAfterStall {
      // The process stalled, possibly after the read above. Let the event loop read all sockets before timers run.
      isRecheckingAfterStall = true
      ownCounters.timersLate += 1
      schedule(now + .milliseconds(1))
      return
    }
    isRecheckingAfterStall = false
    guard let deadline = swim.nextDeadline, deadline <= now else {
      setTimer()
      return
    }
    feed { $0.advance(to: $1, into: &$2) }
  }

  /// Whether another present member has one of these addresses.
  private func isFound(_ endpoints: [Endpoint]) -> Bool {
    swim.members.contains {
      $0.status.isPresent && $0.id != setup.id && endpoints.contains($0.endpoint)
    }
  }
}
