// Simulates one server that erases keys and removes trimmed journal records, with faults, crashes and power losses.
//
// `Simulation` expects a record at every offset, so erasure has a model and clients of its own.
import Engine
import Wire

package final class ErasureSimulation {
  package static let stepsDefault = 6_000
  /// The number of steps within which an operation must complete while no faults are injected.
  private static let stepsToComplete = 200_000

  private let seed: UInt64
  private let world: World
  private let time: SimTime
  private let injector: FaultInjector
  private let machine: Machine
  private let model: ErasureModel
  private let pacer: SimExecutor
  private var settings: Settings
  private var random: Random
  private var process: ServerProcess!
  private var workload: ErasureWorkload!
  private var isCrashDue = false
  /// Whether the process ends as soon as it has reported that bytes are gone.
  private var crashesAfterRemoval = false
  /// The records in each object of the bucket. A name identifies an object's contents.
  private var recordsByObject: [String: Set<Int>] = [:]

  /// - Parameter isTiered: Whether the server has a bucket, which the erased stream then usually uses.
  package init(seed: UInt64, trace: Trace, bug: PlantedBug? = nil, isTiered: Bool = false) {
    self.seed = seed
    random = Random(seed: seed)
    world = World(seed: seed, trace: trace)
    settings = Settings.draw(&random)
    settings.bug = bug
    settings.engine.eraseInterval = .milliseconds([0, 0, 5, 30][random.below(4)])
    // Without periodic passes, only the removals themselves overwrite the log.
    if random.oneIn(2) { settings.store.erasureDelay = nil }
    time = SimTime(world)
    injector = FaultInjector(seed: seed)
    machine = Machine(seed: seed)
    if isTiered { machine.tier = SimTier(world, injector, seed: seed) }
    model = ErasureModel(world, shardCount: settings.shardsMax)
    pacer = SimExecutor(world.makeThread("pacer", mayBlock: false))
  }

  /// Runs clients and faults for about `steps` steps. Then stops the faults, and checks that every erasure completes.
  package func run(steps: Int) -> Outcome {
    world.note("seed \(seed)")
    start()
    workload.createStreams(tier: machine.tier)
    awaitWorkload()
    workload.subscribe()
    awaitWorkload()
    while world.violation == nil, world.steps < steps {
      crashesAfterRemoval = random.oneIn(2)
      if random.oneIn(3) { process.disk.operationsLeft = random.below(300) }
      work(steps: 300 + random.below(steps / 3))
      restart()
    }
    if world.violation == nil { finish() }
    process.end()
    defer { world.kill { _ in true } }
    if let tier = machine.tier { model.counts += tier.counts }
    let options = [" ERASURE=1", machine.tier.map { _ in " TIERED=1" }]
    return Outcome(
      seed: seed,
      options: options.compactMap { $0 }.joined() + (settings.bug.map { " BUG=\($0)" } ?? ""),
      violation: world.violation, steps: world.steps, traceHash: world.trace.hash,
      traceLines: world.trace.lineCount, lastLines: world.trace.lastLines, counts: model.counts)
  }

  // MARK: Phases

  private func work(steps: Int) {
    workload.follow()
    let end = world.steps + steps
    while world.violation == nil, !isCrashDue, world.steps < end {
      if settings.hasFaults, random.oneIn(25) {
        let used = machine.medium.usedBytes(open: [])
        injector.change(random.oneIn(2) ? .fair : .draw(&random, usedBytes: used), world)
        machine.tier?.changeFaults()
      }
      workload.act()
      pass(.microseconds(random.below(random.oneIn(20) ? 20_000 : 1500)))
    }
  }

  /// The server must recover from the last faults without a restart.
  private func finish() {
    work(steps: 1000)
    stopFaults()
    awaitWorkload()
    complete("an erasure completes once faults stop") { [self] in
      // An erasure that could not read the undelivered records waits for the subscription, because they may be deletes.
      let erasures = process.engine.stream(named: ErasureModel.stream)?.erasures
      if erasures?.pending.first?.keptDeletes != nil { workload.pull() }
      return status?.waitingFor
    }
    complete("a subscription delivers every record that is not erased") { [self] in
      workload.pull()
      return model.firstUndelivered?.label
    }
    restart()
  }

  private func stopFaults() {
    injector.change(.fair, world)
    machine.tier?.stopFaults()
  }

  // MARK: The server

  /// After a crash without a power loss, the next process sees changes that are not durable.
  private func restart() {
    guard world.violation == nil else { return }
    process.end()
    model.crashed()
    (isCrashDue, crashesAfterRemoval) = (false, false)
    if random.oneIn(4) {
      world.note("the process crashes")
    } else {
      let survival = SimFileSystem.CrashSurvival.draw(&random)
      world.note("power loss: \(survival)")
      machine.medium.crash(survival)
    }
    searchStorage()
    stopFaults()
    start()
    guard world.violation == nil else { return }
    workload.audit()
    awaitWorkload()
  }

  private func start() {
    // A start can fail once for each file with a failed sync that no process has seen.
    for _ in 0..<5 {
      model.process += 1
      let disk = DiskState(machine.medium, injector, world)
      disk.onLastOperation = { [unowned self] in isCrashDue = true }
      let lanes = 1 + random.below(settings.lanesMax)
      world.note("process \(model.process) with \(lanes) lanes")
      process = ServerProcess(model.process, lanes: lanes, disk, world)
      process.open(machine, settings, time)
      while process.started == nil, process.startError == nil, world.step() {}
      if process.started != nil {
        workload = ErasureWorkload(process, model, world, seed: random.next())
        workload.onRemoval = { [unowned self] in removed() }
        return
      }
      model.counts.opensFailed += 1
      process.end()
    }
    world.violate("the store opens after any crash", process.startError ?? "no response")
  }

  private var status: ErasureStatus? {
    process.engine.stream(named: ErasureModel.stream).flatMap(process.engine.erasureStatus)
  }

  // MARK: Time

  private func pass(_ duration: Duration) {
    let end = world.nanoseconds + duration.nanoseconds
    pacer.schedule(after: duration) {}
    while world.violation == nil, !isCrashDue, world.nanoseconds < end, world.step() {
      let erasures = process.engine.stream(named: ErasureModel.stream)?.erasures
      guard let id = erasures?.completedThrough, id > model.completedThrough else { continue }
      world.note("erasures are done through \(id)")
      model.completedThrough = id
      model.counts.erasureBatches += 1
      removed()
    }
  }

  private func awaitWorkload() {
    complete("everything completes") { [self] in workload.unfinished.min() }
  }

  /// Runs until `obstacle` returns nil.
  private func complete(_ invariant: String, obstacle: () -> String?) {
    let end = world.steps + Self.stepsToComplete
    while world.violation == nil, let reason = obstacle() {
      if world.steps > end { world.violate(invariant, reason) }
      pass(.milliseconds(3))
    }
  }

  // MARK: Stored bytes

  private func removed() {
    searchStorage()
    if crashesAfterRemoval { isCrashDue = true }
  }

  /// Searches every object, and every file as it is now and as any power loss could leave it.
  private func searchStorage() {
    for (path, file) in machine.medium.recoverableFiles {
      model.checkStored(Set(file.cached.withUnsafeBytes(RecordMarker.numbers)), in: path)
      guard file.durable != file.cached else { continue }
      model.checkStored(
        Set(file.durable.withUnsafeBytes(RecordMarker.numbers)), in: "the synced state of \(path)")
    }
    guard let bucket = machine.tier?.bucket else { return }
    for name in bucket.names {
      if recordsByObject[name] == nil {
        var numbers: Set<Int> = []
        try! ObjectFormat.decode(TierObject(name: name)!, bucket.contents(of: name)) { chunk in
          for buffer in chunk.buffers {
            numbers.formUnion(buffer.withUnsafeReadableBytes(RecordMarker.numbers))
          }
        }
        recordsByObject[name] = numbers
      }
      model.checkStored(recordsByObject[name]!, in: name)
    }
  }
}
