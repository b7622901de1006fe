// Simulates one server from one seed: it repeatedly crashes and restarts while clients check every response.
import Engine
import Wire

package final class Simulation {
  /// The default run length, which covers several restarts and takes at most about a second.
  package static let stepsDefault = 6_000
  /// The shorter run length used by unit tests.
  package static let stepsInTests = 2_500
  /// Seeds that are a multiple of this number test connectors.
  private static let connectorsEvery: UInt64 = 4
  /// Seeds that leave a remainder of 2 when divided by this number test continuous queries and views.
  private static let queriesEvery: UInt64 = 8
  /// One seed in this many also tests streams that close and expire.
  private static let shortStreamsEvery: UInt64 = 3

  let world: World
  let settings: Settings
  let model: Model
  private(set) var streamAdmin: StreamAdmin!
  /// The subscription client, or nil in runs without subscriptions.
  private(set) var subscriptionAdmin: SubscriptionAdmin?
  private(set) var deadLetterReader: DeadLetterReader!
  /// Whether clients should only finish their operations and start no new ones.
  private(set) var isWindingDown = false

  private let seed: UInt64
  private var random: Random
  let time: SimTime
  private let injector: FaultInjector
  private var machine: Machine
  private var clients: [Client] = []
  private var auditor: Auditor!
  private let director: SimExecutor
  private var startCount = 0
  private var crash = Crash.never
  private var isCrashDue = false

  /// The trigger of the next power loss.
  private enum Crash {
    case never
    /// After this many steps of client activity.
    case steps(Int)
    /// After this many disk operations.
    case operations(Int)
    /// This many disk operations after the first failed sync, while the data of that sync is missing from the disk.
    case failedSync(Int)
    /// Right after this many acknowledgements, each of which must already be durable.
    case acknowledged(Int)
    /// Right after this many chunks were delivered to readers.
    case shown(Int)
    /// Right after this many dead letters were read, when the journal may not have recorded them yet.
    case deadLettered(Int)
    /// Right after a seek succeeded. It must already be journaled, although nothing has been redelivered.
    case seeked
    /// Right after the first connector commit that follows an append with an unknown outcome.
    case resumed

    var takesFailedSync: Bool {
      switch self {
      case .failedSync, .resumed: true
      default: false
      }
    }
  }

  enum CrashTrigger { case acknowledged, shown, deadLettered, seeked, resumed }

  /// Whether the next crash waits for a seek. Seeks are rare, so the client then seeks back over settled records.
  var awaitsSeek: Bool { if case .seeked = crash { true } else { false } }

  /// - Parameter bug: A bug to plant, to prove that the simulation detects it.
  /// - Parameter isTiered: Whether the server has a bucket, which most streams then use.
  package init(seed: UInt64, trace: Trace, bug: PlantedBug? = nil, isTiered: Bool = false) {
    self.seed = seed
    random = Random(seed: seed)
    world = World(seed: seed, trace: trace)
    var settings = Settings.draw(&random)
    settings.bug = bug
    if bug?.needsQueries ?? (seed % Self.queriesEvery == 2) {
      settings.addQueries()
    } else if seed % Self.connectorsEvery == 0 {
      settings.addConnectors(&random)
    }
    self.settings = settings
    injector = FaultInjector(seed: seed)
    time = SimTime(world)
    model = Model(
      world, injector, time, keysKept: settings.engine.shardLimits.idempotencyKept,
      clockNeverJumps: !settings.hasClockJumps)
    machine = Machine(seed: seed)
    director = SimExecutor(world.makeThread("faults", mayBlock: false))
    if isTiered || bug?.needsTier == true {
      machine.tier = SimTier(world, injector, seed: seed, bug: bug)
      model.hasBucket = true
    }
    makeClients()
  }

  private func makeClients() {
    let names = (0..<settings.streamCount).map { "s\($0)" }
    streamAdmin = StreamAdmin("keeper", self, seed: random.next(), names: names)
    auditor = Auditor("auditor", self, seed: random.next())
    clients = [streamAdmin]
    for index in 0..<settings.appenders {
      let mode: Appender.Mode
      switch index % 4 {
      case 0: mode = .producer(window: 1 + random.below(4))
      case 1: mode = .plain
      case 2: mode = .keyed
      default: mode = .producer(window: 1)
      }
      clients.append(Appender("a\(index)", self, seed: random.next(), mode: mode))
    }
    for index in 0..<settings.followers {
      clients.append(Follower("f\(index)", self, seed: random.next()))
    }
    for index in 0..<settings.visitors {
      clients.append(RandomReader("v\(index)", self, seed: random.next()))
    }
    if let first = settings.connectorStreams.first {
      let streams = settings.connectorStreams
      clients += [
        SimSource("source", self, seed: random.next(), streamNames: streams),
        SimSink("sink", self, seed: random.next(), streamNames: [first]),
      ]
    }
    if settings.hasQueries { clients.append(QueryClient("queries", self, seed: random.next())) }
    if seed % Self.shortStreamsEvery == 0 {
      clients.append(ShortStreamWriter("chat", self, seed: random.next()))
    }
    makeSubscribers()
  }

  private func makeSubscribers() {
    deadLetterReader = DeadLetterReader("undertaker", self, seed: random.next())
    guard settings.subscriptions > 0 else { return }
    let names = (0..<settings.subscriptions).map { "b\($0)" }
    let subscriptionAdmin = SubscriptionAdmin("registrar", self, seed: random.next(), names: names)
    self.subscriptionAdmin = subscriptionAdmin
    clients += [
      deadLetterReader, subscriptionAdmin, WebhookConsumer("push", self, seed: random.next()),
    ]
    for index in 0..<settings.pullers {
      clients.append(PullConsumer("p\(index)", self, seed: random.next()))
    }
    for index in 0..<settings.attachers {
      clients.append(SSEConsumer("l\(index)", self, seed: random.next()))
    }
  }

  // MARK: Client interface

  var tier: SimTier? { machine.tier }

  func pickShard(_ random: inout Random) -> ShardModel? {
    let shards = streamAdmin.streams.flatMap(\.shards)
    return shards.isEmpty ? nil : shards[random.below(shards.count)]
  }

  func occurred(_ happening: CrashTrigger) {
    switch (crash, happening) {
    case (.acknowledged(let left), .acknowledged):
      crash = .acknowledged(left - 1)
      if left <= 1 { isCrashDue = true }
    case (.shown(let left), .shown):
      crash = .shown(left - 1)
      if left <= 1 { isCrashDue = true }
    case (.deadLettered(let left), .deadLettered):
      crash = .deadLettered(left - 1)
      if left <= 1 { isCrashDue = true }
    case (.seeked, .seeked), (.resumed, .resumed): isCrashDue = true
    default: break
    }
  }

  // MARK: Running

  /// Runs clients and faults for about `steps` steps. Then stops the faults, and checks that every operation completes.
  package func run(steps: Int) -> Outcome {
    world.note("seed \(seed)")
    scheduleRateChange()
    let stepsMax = 400 + steps / 5
    while world.steps < steps && world.violation == nil { live(stepsMax, drawCrash(stepsMax)) }
    // A crash right after a seek is rare, so one extra process is dedicated to it.
    if subscriptionAdmin != nil, settings.hasSeeks, world.violation == nil {
      live(2 * stepsMax, .seeked)
    }
    if settings.hasFaults, world.violation == nil { liveOnFullDisk() }
    if world.violation == nil { finish() }
    if world.violation == nil {
      OperationalScenarios(world, settings, seed: seed, isTiered: tier != nil).run()
    }
    return makeOutcome()
  }

  private func makeOutcome() -> Outcome {
    if let tier { model.counts += tier.counts }
    let options = (tier == nil ? "" : " TIERED=1") + (settings.bug.map { " BUG=\($0)" } ?? "")
    let outcome = Outcome(
      seed: seed, options: options, violation: world.violation, steps: world.steps,
      traceHash: world.trace.hash, traceLines: world.trace.lineCount,
      lastLines: world.trace.lastLines, counts: model.counts)
    world.kill { _ in true }
    return outcome
  }

  /// Runs one server process with faults, until it crashes or shuts down.
  private func live(_ stepsMax: Int, _ end: Crash) {
    crash = end
    guard let process = open() else { return }
    // A failed start resets the trigger, so set it again.
    if case .seeked = end { crash = end }
    let isStopped = random.oneIn(5)
    if end.takesFailedSync {
      injector.change(FaultRates(syncFaults: 2 + random.below(12), only: "lanes"), world)
    } else if settings.hasFaults && random.oneIn(2) {
      injector.change(drawFaultRates(), world)
    }
    let lastStep = world.steps + 200 + random.below(stepsMax)
    advance { self.world.steps >= lastStep }
    if isStopped && !isCrashDue && world.violation == nil {
      injector.change(.fair, world)
      stopServer(process)
      let maxWait = world.steps + 50_000
      advance { process.isStopped || self.world.steps >= maxWait }
    }
    self.end(process)
  }

  private func drawCrash(_ stepsMax: Int) -> Crash {
    var kinds = [0, 1, 2, 3, 4]
    if settings.hasFaults { kinds.append(5) }
    if settings.hasFaults, !settings.connectorStreams.isEmpty { kinds += [8, 8] }
    if subscriptionAdmin != nil { kinds.append(6) }
    if subscriptionAdmin != nil, settings.hasSeeks { kinds.append(7) }
    switch kinds[random.below(kinds.count)] {
    case 0: return .operations(random.below(40))
    case 1: return .operations(random.below(stepsMax / 8))
    case 2: return .acknowledged(1 + random.below(stepsMax / 40))
    case 3: return .shown(1 + random.below(stepsMax / 40))
    case 5: return .failedSync(random.below(8))
    case 6: return .deadLettered(1 + random.below(3))
    case 7: return .seeked
    case 8: return .resumed
    default: return .never
    }
  }

  private func drawFaultRates() -> FaultRates {
    FaultRates.draw(&random, usedBytes: machine.medium.usedBytes(open: []))
  }

  /// Starts the server, retrying after faults, audits its data, and connects the clients. Returns nil after a crash or
  /// a violation.
  private func open() -> ServerProcess? {
    for attempt in 0... {
      startCount += 1
      model.process = startCount
      model.isStopping = false
      // Active faults count from the start, because low disk space affects the store before any fault is injected.
      model.faultsBefore = injector.faultCount - (injector.faultRates.isFair ? 0 : 1)
      if !settings.hasFaults || attempt > 2 { injector.change(.fair, world) }
      let disk = DiskState(machine.medium, injector, world)
      let lanes = 1 + random.below(settings.lanesMax)
      let process = ServerProcess(startCount, lanes: lanes, disk, world)
      world.note("process \(startCount) with \(lanes) lanes")
      disk.onLastOperation = { [unowned self] in isCrashDue = true }
      switch crash {
      case .operations(let count): disk.operationsLeft = count
      case .failedSync(let count): disk.operationsAfterFailedSync = count
      default: break
      }
      process.open(machine, settings, time)
      let maxWait = world.steps + 100_000
      advance { process.started != nil || process.startError != nil || self.world.steps > maxWait }
      if world.violation != nil || isCrashDue {
        end(process)
        return nil
      }
      if process.started != nil {
        audit(process)
        if world.violation == nil && !isCrashDue {
          for client in clients { client.begin(process) }
          return process
        }
        end(process)
        return nil
      }
      model.counts.opensFailed += 1
      if !model.hadFaults {
        world.violate(
          "the store opens after any crash", process.startError ?? "it did not finish starting")
        return nil
      }
      world.note("did not open: \(process.startError ?? "no response")")
      end(process)
    }
    return nil
  }

  private func audit(_ process: ServerProcess) {
    injector.change(.fair, world)
    tier?.stopFaults()
    streamAdmin.compare(process.engine)
    subscriptionAdmin?.compare(process.engine)
    auditor.reset()
    auditor.begin(process)
    let maxWait = world.steps + 200_000
    advance { self.auditor.isDone || self.world.steps > maxWait }
    if !auditor.isDone && !isCrashDue && world.violation == nil {
      world.violate("everything completes", auditor.waitsFor)
    }
    auditor.end()
  }

  private func end(_ process: ServerProcess) {
    let survival = SimFileSystem.CrashSurvival.draw(&random)
    world.note("power loss: \(survival)")
    isCrashDue = false
    crash = .never
    process.end()
    for client in clients { client.end() }
    auditor.end()
    model.crashed()
    machine.medium.crash(survival)
  }

  /// Runs steps until `isOver` returns true, a crash is due, or an invariant is violated.
  private func advance(until isOver: () -> Bool) {
    while world.violation == nil && !isCrashDue && !isOver() {
      guard world.step() else {
        if !isOver() { world.violate("everything completes", "nothing is left to wait for") }
        return
      }
    }
  }

  // MARK: A full disk

  var isDiskFilled: Bool { injector.faultRates.isFilled }

  /// Another program fills the disk under load. Trimming, deleting and restarting must still work.
  private func liveOnFullDisk() {
    injector.hold(.fair, world)
    defer { injector.hold(nil, world) }
    crash = .never
    guard let process = open() else { return }
    runFor(steps: 100 + random.below(300))
    fillDisk(open: process.disk.open.map(\.file))
    runFor(steps: random.below(300))
    let reclaimer = SpaceReclaimer("reclaimer", self, seed: random.next(), medium: machine.medium)
    reclaimer.begin(process)
    let maxWait = world.steps + 100_000
    advance { reclaimer.isSettled || self.world.steps > maxWait }
    if !reclaimer.isSettled { world.violate(SpaceReclaimer.invariant, reclaimer.waitsFor) }
    end(process)
    // The second restart finds the spare log file used by the first.
    for _ in 0..<2 where world.violation == nil {
      restartOnFullDisk(lanes: process.loops.count - 1)
    }
  }

  private func restartOnFullDisk(lanes: Int) {
    fillDisk(open: [])
    startCount += 1
    model.process = startCount
    let process = ServerProcess(
      startCount, lanes: lanes, DiskState(machine.medium, injector, world), world)
    process.open(machine, settings, time)
    let maxWait = world.steps + 100_000
    advance { process.started != nil || process.startError != nil || self.world.steps > maxWait }
    if process.started == nil {
      world.violate(
        "the store opens on a full disk", process.startError ?? "it did not finish opening")
    }
    end(process)
  }

  private func fillDisk(open files: [SimFileSystem.File]) {
    injector.hold(
      FaultRates(capacity: machine.medium.usedBytes(open: files), isFilled: true), world)
  }

  private func runFor(steps: Int) {
    let end = world.steps + steps
    advance { self.world.steps >= end }
  }

  // MARK: Liveness

  /// Checks that every operation completes once faults stop, and that data is intact after a graceful shutdown.
  private func finish() {
    injector.change(.fair, world)
    crash = .never
    guard let process = open() else { return }
    let end = world.steps + 1000
    advance { self.world.steps >= end }
    // Inject faults and then stop them, to check that the server recovers without a restart.
    if settings.hasFaults {
      injector.change(drawFaultRates(), world)
      let end = world.steps + 1500
      advance { self.world.steps >= end }
      injector.change(.fair, world)
    }
    isWindingDown = true
    tier?.stopFaults()
    world.note("winding down")
    let maxWait = world.steps + 300_000
    advance { self.clients.allSatisfy(\.isSettled) || self.world.steps > maxWait }
    for client in clients where !client.isSettled {
      world.violate("everything completes", "\(client.name) waits for \(client.waitsFor)")
    }
    // The server only checks periodically whether the disk has space again.
    advance { process.engine.unready == nil || self.world.steps > maxWait }
    if let reason = process.engine.unready {
      world.violate("everything completes", "not ready: \(reason)")
    }
    awaitTier(of: process)
    stop(process)
    guard world.violation == nil, let last = open() else { return }
    stop(last)
  }

  private func awaitTier(of process: ServerProcess) {
    guard let tier else { return }
    let maxWait = world.steps + 300_000
    while world.violation == nil,
      let work = tier.pendingWork(of: streamAdmin.streams, in: process.engine)
    {
      if world.steps > maxWait { world.violate(SimTier.invariant, work) }
      runFor(steps: 500)
    }
  }

  private func stop(_ process: ServerProcess) {
    guard world.violation == nil else { return }
    stopServer(process)
    let maxWait = world.steps + 100_000
    advance { process.isStopped || self.world.steps > maxWait }
    if !process.isStopped { world.violate("everything completes", "the stop") }
    // Reads that were in flight may finish after the shutdown.
    let last = world.steps + 2_000
    advance { process.disk.open.isEmpty || self.world.steps > last }
    if !process.disk.open.isEmpty {
      world.violate("a shutdown closes all files", "\(process.disk.open.map(\.path))")
    }
    end(process)
  }

  private func stopServer(_ process: ServerProcess) {
    world.note("requests a shutdown")
    model.isStopping = true
    process.stop()
  }

  // MARK: Corruption

  /// Calls `run`, and then `trials` times flips a bit or truncates a file in a copy of the stored data. Checks that the
  /// server either reports the corruption or returns correct data.
  package func runWithCorruption(steps: Int, trials: Int) -> Outcome {
    let outcome = run(steps: steps)
    guard outcome.violation == nil else { return outcome }
    let sound = machine
    auditor.expectsCorruption = true
    for _ in 0..<trials where world.violation == nil {
      machine = Machine(copying: sound)
      damage(machine.medium)
      openCorrupted()
    }
    machine = sound
    return makeOutcome()
  }

  private func damage(_ medium: SimFileSystem) {
    let paths = medium.names.keys.sorted().filter { (medium.file(at: $0)?.cached.count ?? 0) > 0 }
    guard !paths.isEmpty else { return }
    let path = paths[random.below(paths.count)]
    let file = medium.file(at: path)!
    if random.oneIn(5) {
      let size = random.below(file.cached.count)
      world.note("cut \(path) off at \(size)")
      medium.cutOff(file, at: size)
    } else {
      let bit = random.below(8 * file.cached.count)
      world.note("flip bit \(bit) of \(path)")
      medium.rot(file, bit: bit)
    }
  }

  private func openCorrupted() {
    startCount += 1
    model.process = startCount
    model.isStopping = false
    let disk = DiskState(machine.medium, injector, world)
    let process = ServerProcess(startCount, lanes: 1 + random.below(settings.lanesMax), disk, world)
    process.open(machine, settings, time)
    advance { process.started != nil || process.startError != nil }
    if process.started != nil {
      audit(process)
      model.counts.corruptOpened += 1
    } else {
      world.note("did not open: \(process.startError ?? "")")
      if process.startError?.contains("file") != true {
        world.violate("corruption errors name the file", process.startError ?? "nothing")
      }
      model.counts.corruptRejected += 1
    }
    end(process)
  }

  // MARK: Fault schedule

  private func scheduleRateChange() {
    let simulation = Held(self)
    director.schedule(after: .milliseconds(5 + random.below(80))) {
      simulation.value.changeFaultRates()
    }
  }

  private func changeFaultRates() {
    scheduleRateChange()
    if settings.hasClockJumps && random.oneIn(4) {
      time.jump(milliseconds: Int64(random.below(4000)) - 2000)
    }
    guard settings.hasFaults, !isWindingDown, auditor.process == nil else { return }
    injector.change(random.oneIn(2) ? .fair : drawFaultRates(), world)
    tier?.changeFaults()
  }
}
