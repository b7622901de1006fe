// Simulates one server from one seed: it repeatedly crashes and restarts while clients check every response.
import Engine
import Wire

public final class Simulation {
  /// The default run length, which covers several restarts and takes at most about a second.
  public static let turnsUsual = 6_000
  /// The shorter run length used by unit tests.
  public static let turnsInTests = 2_500
  /// Seeds that are a multiple of this number test connectors.
  private static let connectorsEvery: UInt64 = 4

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
  private let time: SimTime
  private let injector: FaultInjector
  private var machine: Machine
  private var clients: [Client] = []
  private var auditor: Auditor!
  private let director: SimExecutor
  private var lifeCount = 0
  private var crash = Crash.never
  private var isCrashDue = false

  /// The trigger of the next power loss.
  private enum Crash {
    case never
    /// After this many turns of client activity.
    case turns(Int)
    /// After this many disk operations.
    case operations(Int)
    /// This many disk operations after the first failed sync, while the data of that sync is missing from the disk.
    case failedSync(Int)
    /// Right after this many acknowledgements, each of which must already be durable.
    case acknowledged(Int)
    /// Right after this many chunks were delivered to readers.
    case shown(Int)
    /// Right after this many dead letters were read, when the journal may not have recorded them yet.
    case buried(Int)
    /// Right after a seek succeeded. It must already be journaled, although nothing has been redelivered.
    case sought
    /// Right after the first connector commit that follows an append with an unknown outcome.
    case resumed

    var takesFailedSync: Bool {
      switch self {
      case .failedSync, .resumed: true
      default: false
      }
    }
  }

  enum Happening { case acknowledged, shown, buried, sought, resumed }

  /// Whether the next crash waits for a seek. Seeks are rare, so the client then seeks back over settled records.
  var awaitsSeek: Bool { if case .sought = crash { true } else { false } }

  /// - Parameter bug: A bug to plant, to prove that the simulation detects it.
  public init(seed: UInt64, trace: Trace, bug: PlantedBug? = nil) {
    self.seed = seed
    random = Random(seed: seed)
    world = World(seed: seed, trace: trace)
    var settings = Settings.draw(&random)
    settings.bug = bug
    if seed % Self.connectorsEvery == 0 { settings.addConnectors(&random) }
    self.settings = settings
    injector = FaultInjector(seed: seed)
    time = SimTime(world)
    model = Model(
      world, injector, time, keysKept: settings.engine.shardLimits.idempotencyKept,
      clockNeverJumps: !settings.hasClockJumps)
    machine = Machine(seed: seed)
    director = SimExecutor(world.makePlace("weather", mayBlock: false))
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

  func pickShard(_ random: inout Random) -> ShardModel? {
    let shards = streamAdmin.streams.flatMap(\.shards)
    return shards.isEmpty ? nil : shards[random.below(shards.count)]
  }

  func happened(_ happening: Happening) {
    switch (crash, happening) {
    case (.acknowledged(let left), .acknowledged):
      crash = .acknowledged(left - 1)
      if left <= 1 { isCrashDue = true }
    case (.shown(let left), .shown):
      crash = .shown(left - 1)
      if left <= 1 { isCrashDue = true }
    case (.buried(let left), .buried):
      crash = .buried(left - 1)
      if left <= 1 { isCrashDue = true }
    case (.sought, .sought), (.resumed, .resumed): isCrashDue = true
    default: break
    }
  }

  // MARK: Running

  /// Runs clients and faults for about `turns` turns. Then stops the faults, and checks that every operation completes.
  public func run(turns: Int) -> Outcome {
    world.note("seed \(seed)")
    scheduleWeather()
    let turnsMax = 400 + turns / 5
    while world.turns < turns && world.violation == nil { live(turnsMax, drawCrash(turnsMax)) }
    // A crash right after a seek is rare, so one extra process is dedicated to it.
    if subscriptionAdmin != nil, settings.hasSeeks, world.violation == nil {
      live(2 * turnsMax, .sought)
    }
    if settings.hasFaults, world.violation == nil { liveOnFullDisk() }
    if world.violation == nil { finish() }
    if world.violation == nil { OperationalScenarios(world, settings, seed: seed).run() }
    return makeOutcome()
  }

  private func makeOutcome() -> Outcome {
    let outcome = Outcome(
      seed: seed, options: settings.bug.map { " BUG=\($0)" } ?? "", violation: world.violation,
      turns: world.turns,
      traceHash: world.trace.hash, traceLines: world.trace.lineCount,
      lastLines: world.trace.lastLines, counts: model.counts)
    world.kill { _ in true }
    return outcome
  }

  /// Runs one server process with faults, until it crashes or shuts down.
  private func live(_ turnsMax: Int, _ end: Crash) {
    crash = end
    guard let life = open() else { return }
    // A failed start resets the trigger, so set it again.
    if case .sought = end { crash = end }
    let isStopped = random.oneIn(5)
    if end.takesFailedSync {
      injector.change(FaultRates(syncFaults: 2 + random.below(12), only: "lanes"), world)
    } else if settings.hasFaults && random.oneIn(2) {
      injector.change(drawWeather(), world)
    }
    let lastTurn = world.turns + 200 + random.below(turnsMax)
    advance { self.world.turns >= lastTurn }
    if isStopped && !isCrashDue && world.violation == nil {
      injector.change(.fair, world)
      stopServer(life)
      let maxWait = world.turns + 50_000
      advance { life.isStopped || self.world.turns >= maxWait }
    }
    self.end(life)
  }

  private func drawCrash(_ turnsMax: Int) -> Crash {
    var kinds = [0, 1, 2, 3, 4]
    if settings.hasFaults { kinds.append(5) }
    if settings.hasFaults, !settings.connectorStreams.isEmpty { kinds += [8, 8] }
    if subscriptionAdmin != nil { kinds.append(6) }
    if subscriptionAdmin != nil, settings.hasSeeks { kinds.append(7) }
    switch kinds[random.below(kinds.count)] {
    case 0: return .operations(random.below(40))
    case 1: return .operations(random.below(turnsMax / 8))
    case 2: return .acknowledged(1 + random.below(turnsMax / 40))
    case 3: return .shown(1 + random.below(turnsMax / 40))
    case 5: return .failedSync(random.below(8))
    case 6: return .buried(1 + random.below(3))
    case 7: return .sought
    case 8: return .resumed
    default: return .never
    }
  }

  private func drawWeather() -> FaultRates {
    FaultRates.draw(&random, usedBytes: machine.medium.usedBytes(open: []))
  }

  /// Starts the server, retrying after faults, audits its data, and connects the clients. Returns nil after a crash or
  /// a violation.
  private func open() -> ServerProcess? {
    for attempt in 0... {
      lifeCount += 1
      model.life = lifeCount
      model.isStopping = false
      // Active faults count from the start, because low disk space affects the store before any fault is injected.
      model.faultsBefore = injector.faultCount - (injector.faultRates.isFair ? 0 : 1)
      if !settings.hasFaults || attempt > 2 { injector.change(.fair, world) }
      let disk = DiskState(machine.medium, injector, world)
      let lanes = 1 + random.below(settings.lanesMax)
      let life = ServerProcess(lifeCount, lanes: lanes, disk, world)
      world.note("process \(lifeCount) with \(lanes) lanes")
      disk.onLastOperation = { [unowned self] in isCrashDue = true }
      switch crash {
      case .operations(let count): disk.operationsLeft = count
      case .failedSync(let count): disk.operationsAfterFailedSync = count
      default: break
      }
      life.open(machine, settings, time)
      let maxWait = world.turns + 100_000
      advance { life.started != nil || life.startError != nil || self.world.turns > maxWait }
      if world.violation != nil || isCrashDue {
        end(life)
        return nil
      }
      if life.started != nil {
        audit(life)
        if world.violation == nil && !isCrashDue {
          for client in clients { client.begin(life) }
          return life
        }
        end(life)
        return nil
      }
      model.counts.opensRefused += 1
      if !model.hadFaults {
        world.violate("the store opens after any crash", life.startError ?? "it never came back")
        return nil
      }
      world.note("did not open: \(life.startError ?? "no answer")")
      end(life)
    }
    return nil
  }

  private func audit(_ life: ServerProcess) {
    injector.change(.fair, world)
    streamAdmin.compare(life.engine)
    subscriptionAdmin?.compare(life.engine)
    auditor.reset()
    auditor.begin(life)
    let maxWait = world.turns + 200_000
    advance { self.auditor.isDone || self.world.turns > maxWait }
    if !auditor.isDone && !isCrashDue && world.violation == nil {
      world.violate("everything completes", auditor.waitsFor)
    }
    auditor.end()
  }

  private func end(_ life: ServerProcess) {
    let survival = SimFileSystem.CrashSurvival.draw(&random)
    world.note("power loss: \(survival)")
    isCrashDue = false
    crash = .never
    life.end()
    for client in clients { client.end() }
    auditor.end()
    model.crashed()
    machine.medium.crash(survival)
  }

  /// Runs turns until `isOver` returns true, a crash is due, or an invariant is violated.
  private func advance(until isOver: () -> Bool) {
    while world.violation == nil && !isCrashDue && !isOver() {
      guard world.turn() else {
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
    guard let life = open() else { return }
    runFor(turns: 100 + random.below(300))
    fillDisk(open: life.disk.open.map(\.file))
    runFor(turns: random.below(300))
    let reclaimer = SpaceReclaimer("reclaimer", self, seed: random.next(), medium: machine.medium)
    reclaimer.begin(life)
    let maxWait = world.turns + 100_000
    advance { reclaimer.isSettled || self.world.turns > maxWait }
    if !reclaimer.isSettled { world.violate(SpaceReclaimer.invariant, reclaimer.waitsFor) }
    end(life)
    // The second restart finds the spare log file used by the first.
    for _ in 0..<2 where world.violation == nil { restartOnFullDisk(lanes: life.loops.count - 1) }
  }

  private func restartOnFullDisk(lanes: Int) {
    fillDisk(open: [])
    lifeCount += 1
    model.life = lifeCount
    let life = ServerProcess(
      lifeCount, lanes: lanes, DiskState(machine.medium, injector, world), world)
    life.open(machine, settings, time)
    let maxWait = world.turns + 100_000
    advance { life.started != nil || life.startError != nil || self.world.turns > maxWait }
    if life.started == nil {
      world.violate(
        "the store opens on a full disk", life.startError ?? "it did not finish opening")
    }
    end(life)
  }

  private func fillDisk(open files: [SimFileSystem.File]) {
    injector.hold(
      FaultRates(capacity: machine.medium.usedBytes(open: files), isFilled: true), world)
  }

  private func runFor(turns: Int) {
    let end = world.turns + turns
    advance { self.world.turns >= end }
  }

  // MARK: Liveness

  /// Checks that every operation completes once faults stop, and that data is intact after a graceful shutdown.
  private func finish() {
    injector.change(.fair, world)
    crash = .never
    guard let life = open() else { return }
    let end = world.turns + 1000
    advance { self.world.turns >= end }
    // Inject faults and then stop them, to check that the server recovers without a restart.
    if settings.hasFaults {
      injector.change(drawWeather(), world)
      let end = world.turns + 1500
      advance { self.world.turns >= end }
      injector.change(.fair, world)
    }
    isWindingDown = true
    world.note("winding down")
    let maxWait = world.turns + 300_000
    advance { self.clients.allSatisfy(\.isSettled) || self.world.turns > maxWait }
    for client in clients where !client.isSettled {
      world.violate("everything completes", "\(client.name) waits for \(client.waitsFor)")
    }
    // The server only checks periodically whether the disk has space again.
    advance { life.engine.unready == nil || self.world.turns > maxWait }
    if let reason = life.engine.unready {
      world.violate("everything completes", "not ready: \(reason)")
    }
    stop(life)
    guard world.violation == nil, let last = open() else { return }
    stop(last)
  }

  private func stop(_ life: ServerProcess) {
    guard world.violation == nil else { return }
    stopServer(life)
    let maxWait = world.turns + 100_000
    advance { life.isStopped || self.world.turns > maxWait }
    if !life.isStopped { world.violate("everything completes", "the stop") }
    // Reads that were in flight may finish after the shutdown.
    let last = world.turns + 2_000
    advance { life.disk.open.isEmpty || self.world.turns > last }
    if !life.disk.open.isEmpty {
      world.violate("a shutdown closes all files", "\(life.disk.open.map(\.path))")
    }
    end(life)
  }

  private func stopServer(_ life: ServerProcess) {
    world.note("the server is told to stop")
    model.isStopping = true
    life.stop()
  }

  // MARK: Corruption

  /// Calls `run`, and then `trials` times flips a bit or truncates a file in a copy of the stored data. Checks that the
  /// server either reports the corruption or returns correct data.
  public func runDamaging(turns: Int, trials: Int) -> Outcome {
    let outcome = run(turns: turns)
    guard outcome.violation == nil else { return outcome }
    let sound = machine
    auditor.expectsDamage = true
    for _ in 0..<trials where world.violation == nil {
      machine = Machine(copying: sound)
      damage(machine.medium)
      openDamaged()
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

  private func openDamaged() {
    lifeCount += 1
    model.life = lifeCount
    model.isStopping = false
    let disk = DiskState(machine.medium, injector, world)
    let life = ServerProcess(lifeCount, lanes: 1 + random.below(settings.lanesMax), disk, world)
    life.open(machine, settings, time)
    advance { life.started != nil || life.startError != nil }
    if life.started != nil {
      audit(life)
      model.counts.damagedOpened += 1
    } else {
      world.note("did not open: \(life.startError ?? "")")
      if life.startError?.contains("file") != true {
        world.violate("corruption errors name the file", life.startError ?? "nothing")
      }
      model.counts.damagedRefused += 1
    }
    end(life)
  }

  // MARK: Fault schedule

  private func scheduleWeather() {
    let simulation = Held(self)
    director.schedule(after: .milliseconds(5 + random.below(80))) {
      simulation.value.changeWeather()
    }
  }

  private func changeWeather() {
    scheduleWeather()
    if settings.hasClockJumps && random.oneIn(4) {
      time.jump(milliseconds: Int64(random.below(4000)) - 2000)
    }
    guard settings.hasFaults, !isWindingDown, auditor.life == nil else { return }
    injector.change(random.oneIn(2) ? .fair : drawWeather(), world)
  }
}
