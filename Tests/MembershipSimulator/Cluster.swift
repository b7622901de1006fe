// The simulated driver of all members: it delivers packets, fires timers and runs actions.
import Membership
import NIOCore
import Wire

/// A machine's address and the process that listens on it.
struct Host {
  let endpoint: Endpoint
  var process: Process?
  /// The machine is powered off, so it does not even refuse connections.
  var isOff = false
}

final class Cluster {
  /// The maximum lateness of a timer on an idle machine, in nanoseconds.
  private static let timerSlack = 1_000_000
  /// Datagrams that would wait longer are dropped, as by a full socket buffer.
  private static let lagMax = 3 * Settings.second
  private static let timersForgottenAfter = 20 * Settings.second
  /// More steps than this at one instant indicate a livelock.
  private static let stepsInMomentMax = 10_000

  let world: World
  let checker: InvariantChecker
  var conditions = NetworkConditions()
  var partitions = Partitions()
  private(set) var hosts: [Host] = []
  var processes: [Process] { checker.allProcesses }
  var random: Random
  let bug: PlantedBug?
  private var hostOf: [Endpoint: Int] = [:]
  /// The recent keys, which planted bugs use to forge packets.
  var recentKeys: Keyring?
  /// Buffers that are reused between steps.
  private var actions: [Action] = []
  private var events: [Event] = []
  private var forger = PacketRewriter(session: 0xdead)
  private var stepsInMoment = 0
  private var lastStepAt: Int64 = -1
  /// A sample of recent datagrams, for replays.
  private(set) var captured: [(bytes: ByteBuffer, from: Int, to: Int)] = []
  private static let capturedMax = 64

  init(_ world: World, _ checker: InvariantChecker, seed: UInt64, bug: PlantedBug?) {
    self.world = world
    self.checker = checker
    self.bug = bug
    random = Random(seed: seed)
  }

  // MARK: Hosts and processes

  func addHost() -> Int {
    let number = hosts.count
    // Every fourth host uses IPv6.
    let text =
      number % 4 == 3
      ? "[2001:db8::\(String(number + 1, radix: 16))]:7000"
      : "10.\(number / 65_536).\(number / 256 % 256).\(number % 256):7000"
    guard let endpoint = Endpoint(text) else {
      preconditionFailure("\(text) is not a valid endpoint")
    }
    hosts.append(Host(endpoint: endpoint))
    hostOf[endpoint] = number
    return number
  }

  func host(at endpoint: Endpoint) -> Int? { hostOf[endpoint] }

  func setOff(_ host: Int, _ isOff: Bool) { hosts[host].isOff = isOff }

  var running: [Process] { processes.filter(\.isRunning) }

  /// Starts a process on the node's host. `make` creates the state machine and its initial actions.
  func start(
    _ member: Int, _ node: Node, watched: Bool,
    _ make: (Instant, inout [Action]) -> Swim
  ) -> Process {
    precondition(hosts[node.host].process == nil, "host \(node.host) is in use")
    hosts[node.host].isOff = false
    var initialActions: [Action] = []
    let swim = make(node.clock.instant(at: world.now), &initialActions)
    let process = Process(
      number: processes.count, member: member, host: node.host,
      endpoint: hosts[node.host].endpoint, clock: node.clock, startedAt: world.now, swim: swim)
    if watched { process.observation = Observation(members: checker.nodes.count, at: world.now) }
    if let bug { process.bugInjector = BugInjector(bug, id: node.id, seed: random.next()) }
    checker.allProcesses.append(process)
    hosts[node.host].process = process
    node.process = process
    world.note("start \(checker.name(process)) at \(process.endpoint) \(swim.claim)")
    execute(process, &initialActions)
    return process
  }

  /// Simulates SIGKILL, after which the kernel closes the streams, or a power loss, after which nothing closes them.
  func end(_ process: Process, isPowerLoss: Bool) {
    world.note("\(isPowerLoss ? "power loss" : "kill") \(checker.name(process))")
    stop(process, with: isPowerLoss ? nil : random.oneIn(2) ? .reset : .ended)
    if isPowerLoss { hosts[process.host].isOff = true }
  }

  private func stop(_ process: Process, with end: StreamEnd?) {
    process.isRunning = false
    process.backlog = []
    hosts[process.host].process = nil
    for stream in process.streams.keys.sorted() {
      guard let (connection, side) = process.streams[stream] else { continue }
      connection.ends[side].isOpen = false
      if let end { append(.end(end), to: connection, from: side) }
    }
    process.streams = [:]
    checker.ended(process)
  }

  func freeze(_ process: Process, for span: Int64) {
    guard process.isRunning, !process.isFrozen else { return }
    process.isFrozen = true
    process.frozenAt = world.now
    process.accusationsBefore = process.swim.counters.accusations
    checker.exempt(process)
    world.add(.thaw(process), after: span)
  }

  private func thaw(_ process: Process) {
    guard process.isRunning, process.isFrozen else { return }
    process.isFrozen = false
    process.observation?.exempt(at: world.now)
    if bug == .stallUnnoticed { return thawUnnoticed(process) }
    if let deadline = process.swim.nextDeadline,
      world.now - max(process.clock.moment(of: deadline), process.lastStepAt)
        > InvariantChecker.stall
    {
      process.thawedAt = world.now
    }
    if !checker.settings.readsFirst { advance(process) }
    // The real driver drains its sockets before it fires timers.
    for input in process.takeBacklog() where process.isRunning { take(input, process) }
    guard process.isRunning else { return }
    process.wakeAt = .max
    advance(process)
  }

  /// Hides the pause from the state machine: fires every timer on time, and only then delivers the queued input.
  private func thawUnnoticed(_ process: Process) {
    process.thawedAt = world.now
    var moment = process.frozenAt
    while moment < world.now {
      moment = min(world.now, moment + 20_000_000)
      let instant = process.clock.instant(at: moment)
      step(process) { $0.advance(to: instant, into: &$1) }
    }
    for input in process.takeBacklog() where process.isRunning { take(input, process) }
    process.wakeAt = .max
    rearm(process)
  }

  // MARK: Steps

  func handle(_ event: SimulationEvent) {
    switch event {
    case .wake(let process, let due): wake(process, due)
    case .input(let process, let input): handle(input, process)
    case .datagram(let bytes, let from, let to): deliver(bytes, from: from, to: to)
    case .unreachable(let process, let endpoint): arrive(.refused(endpoint), process)
    case .connectArrived(let connection): connectArrived(connection)
    case .established(let connection): establish(connection)
    case .connectFailed(let connection, let end): connectFailed(connection, end)
    case .line(let connection, let side): deliverFirst(of: connection, from: side)
    case .freeze(let process, let span): freeze(process, for: span)
    case .thaw(let process): thaw(process)
    case .boot, .injector: preconditionFailure("the simulation's own")
    }
  }

  /// Delivers an input, with a delay if the process is slow.
  func arrive(_ input: Input, _ process: Process) {
    guard process.isRunning else { return }
    if process.isFrozen { return process.queue(input) }
    guard process.lag > 0 || process.busyUntil > world.now else { return take(input, process) }
    let lag = process.lag > 0 ? Int64(random.below(Int(process.lag))) : 0
    if case .datagram = input, process.busyUntil - world.now > Self.lagMax { return }
    process.busyUntil = max(process.busyUntil, world.now) + lag
    world.add(.input(process, input), after: process.busyUntil - world.now)
  }

  private func handle(_ input: Input, _ process: Process) {
    guard process.isRunning else { return }
    if process.isFrozen { process.queue(input) } else { take(input, process) }
  }

  private func take(_ input: Input, _ process: Process) {
    world.trace.mix(UInt64(bitPattern: world.now))
    world.trace.mix(UInt64(process.number) << 32 | UInt64(input.bytes) << 8 | input.code)
    let now = process.clock.instant(at: world.now)
    switch input {
    case .datagram(let bytes, let from):
      let bytes = process.bugInjector?.incoming(bytes) ?? bytes
      step(process) { $0.receive(bytes.readableBytesView, from: from, at: now, into: &$1) }
    case .refused(let endpoint):
      step(process) { $0.refused(by: endpoint, at: now, into: &$1) }
    case .accepted(let id, let from):
      step(process) { $0.stream(.accepted(from: from), id, at: now, into: &$1) }
    case .connected(let id):
      step(process) { $0.stream(.connected, id, at: now, into: &$1) }
    case .frame(let id, let bytes):
      let bytes = process.bugInjector?.incoming(bytes) ?? bytes
      step(process) { $0.stream(.frame(bytes.readableBytesView), id, at: now, into: &$1) }
    case .closed(let id, let end):
      step(process) { $0.stream(.closed(end), id, at: now, into: &$1) }
    }
  }

  func perform(_ command: Command, _ process: Process) {
    let now = process.clock.instant(at: world.now)
    step(process) { $0.perform(command, at: now, into: &$1) }
  }

  func hint(_ evidence: Evidence, about id: MemberID, _ process: Process) {
    let now = process.clock.instant(at: world.now)
    step(process) { $0.hint(evidence, about: id, at: now, into: &$1) }
  }

  private func step(_ process: Process, _ body: (inout Swim, inout [Action]) -> Void) {
    stepsInMoment = lastStepAt == world.now ? stepsInMoment + 1 : 0
    lastStepAt = world.now
    if stepsInMoment > Self.stepsInMomentMax {
      world.violate("time moves on", "\(checker.name(process)) is in a livelock")
    }
    var actions = self.actions
    self.actions = []
    actions.removeAll(keepingCapacity: true)
    process.lastStepAt = world.now
    body(&process.swim, &actions)
    execute(process, &actions)
    self.actions = actions
  }

  // MARK: Timers

  private func wake(_ process: Process, _ due: Int64) {
    guard process.isRunning, process.wakeAt == due, !process.isFrozen else { return }
    if process.busyUntil > world.now && !process.isTimerQueued {
      // The timer queues after the pending inputs and before later ones.
      process.isTimerQueued = true
      process.wakeAt = process.busyUntil
      return world.queue.add(.wake(process, process.wakeAt), at: process.wakeAt)
    }
    process.isTimerQueued = false
    process.wakeAt = .max
    advance(process)
  }

  private func advance(_ process: Process) {
    let now = process.clock.instant(at: world.now)
    if let deadline = process.swim.nextDeadline, deadline <= now {
      step(process) { $0.advance(to: now, into: &$1) }
    } else {
      rearm(process)
    }
  }

  private func rearm(_ process: Process) {
    guard process.isRunning, !process.isFrozen, let deadline = process.swim.nextDeadline,
      !(bug == .timersForgotten && world.now - process.startedAt > Self.timersForgottenAfter)
    else { return }
    let due =
      max(world.now, process.clock.moment(of: deadline)) + Int64(random.below(Self.timerSlack))
    guard due < process.wakeAt else { return }
    process.wakeAt = due
    world.queue.add(.wake(process, due), at: due)
  }

  // MARK: Actions

  private func execute(_ process: Process, _ actions: inout [Action]) {
    events.removeAll(keepingCapacity: true)
    var stopped: StopReason?
    if bug == .hashOrder { shuffleByHash(&actions) }
    for action in actions {
      switch action {
      case .send(let bytes, let to): send(bytes, process, to: to, detectsRefusal: false)
      case .sendAsking(let bytes, let to): send(bytes, process, to: to, detectsRefusal: true)
      case .openStream(let id, let to): open(id, process, to: to)
      case .write(let id, let bytes): write(bytes, id, process)
      case .closeStream(let id): close(id, process)
      case .emit(let event): events.append(event)
      case .persist(let snapshot): checker.nodes[process.member].disk = snapshot
      case .stop(let reason): stopped = reason
      }
    }
    checker.check(process, process.bugInjector?.events(events) ?? events)
    if let stopped {
      stop(process, with: .ended)
      checker.stopped(process, stopped)
    } else {
      rearm(process)
    }
  }

  /// Reorders the actions by `Set` iteration order, which differs between processes.
  private func shuffleByHash(_ actions: inout [Action]) {
    actions = Set(actions.indices).map { actions[$0] }
  }

  // MARK: Datagrams

  private func send(
    _ bytes: ByteBuffer, _ process: Process, to endpoint: Endpoint, detectsRefusal: Bool
  ) {
    if bytes.readableBytes > InvariantChecker.datagramBytesMax {
      world.violate("datagrams are bounded", "\(checker.name(process)): \(bytes.readableBytes)")
    }
    guard let to = hostOf[endpoint] else { return }
    guard let bugInjector = process.bugInjector else {
      return transmit(bytes, process, to: to, detectsRefusal)
    }
    for bytes in bugInjector.outgoing(bytes) { transmit(bytes, process, to: to, detectsRefusal) }
  }

  private func transmit(_ bytes: ByteBuffer, _ process: Process, to: Int, _ detectsRefusal: Bool) {
    process.traffic.count(bytes.readableBytes, at: world.now)
    capture(bytes, from: process.host, to: to)
    if bug == .deadAnswered, hosts[to].process == nil, !hosts[to].isOff {
      return forgeAck(bytes, process, to: to)
    }
    guard !partitions.areCut(from: process.host, to: to, isStream: false),
      !conditions.loses(&random)
    else {
      return
    }
    let delay = conditions.drawDelay(&random)
    world.add(.datagram(bytes, from: process.host, to: to), after: delay)
    if conditions.doubles(&random) {
      world.add(
        .datagram(bytes, from: process.host, to: to), after: conditions.drawDelay(&random))
    }
    // If no process listens on the port, the kernel reports that to a connected socket.
    if detectsRefusal, hosts[to].process == nil, !hosts[to].isOff,
      !partitions.areCut(from: to, to: process.host, isStream: false), !conditions.loses(&random)
    {
      world.add(
        .unreachable(process, hosts[to].endpoint), after: delay + conditions.drawDelay(&random))
    }
  }

  private func forgeAck(_ bytes: ByteBuffer, _ process: Process, to: Int) {
    guard let node = checker.nodes.first(where: { $0.host == to }), let issued = node.issued,
      let forgedAck = forger.acknowledgement(of: bytes, generation: issued.generation)
    else { return }
    world.add(
      .datagram(forgedAck, from: to, to: process.host), after: conditions.drawDelay(&random))
  }

  private func capture(_ bytes: ByteBuffer, from: Int, to: Int) {
    guard bytes.readableBytes > 0 else { return }
    if captured.count < Self.capturedMax {
      captured.append((bytes, from, to))
    } else if random.oneIn(4) {
      captured[random.below(Self.capturedMax)] = (bytes, from, to)
    }
  }

  private func deliver(_ bytes: ByteBuffer, from: Int, to: Int) {
    guard let process = hosts[to].process else { return }
    arrive(.datagram(bytes, from: hosts[from].endpoint), process)
  }
}
