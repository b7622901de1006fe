// One process of the simulated server, from its start to its crash or shutdown, and the machine that it runs on.
import Engine
import Wire

final class ServerProcess {
  let number: Int
  let disk: DiskState
  /// One event loop for each WAL lane, followed by one that has no lane.
  let loops: [SimExecutor]
  private let opener: SimExecutor
  private(set) var started: Engine?
  private(set) var startError: String?
  private(set) var isStopped = false
  private let threads: Held<ThreadGroup>

  /// All threads of the process, so that a crash can kill them.
  private final class ThreadGroup {
    var all: [SimThread] = []
    let world: World
    let prefix: String
    init(_ world: World, prefix: String) {
      self.world = world
      self.prefix = prefix
    }
    func make(_ name: String, mayBlock: Bool) -> SimExecutor {
      let thread = world.makeThread("\(prefix).\(name)", mayBlock: mayBlock)
      all.append(thread)
      return SimExecutor(thread)
    }
  }

  init(_ number: Int, lanes: Int, _ disk: DiskState, _ world: World) {
    self.number = number
    self.disk = disk
    let threads = ThreadGroup(world, prefix: "\(number)")
    self.threads = Held(threads)
    loops =
      (0..<lanes).map { threads.make("lane\($0)", mayBlock: false) }
      + [threads.make("loop", mayBlock: false)]
    opener = threads.make("opener", mayBlock: true)
  }

  var engine: Engine { started! }

  /// Starts the server in the same way as the executable. Later sets either `started` or `startError`.
  func open(_ machine: Machine, _ settings: Settings, _ time: SimTime) {
    let process = Held(self)
    let machine = Held(machine)
    opener.execute {
      do {
        try process.value.openNow(machine.value, settings, time)
      } catch {
        process.value.startError = "\(error)"
      }
    }
  }

  private func openNow(_ machine: Machine, _ settings: Settings, _ time: SimTime) throws {
    let lanes = Array(loops.dropLast())
    let real = SimDisk(disk)
    let files: any Disk = settings.bug.map { BuggyDisk(real, $0, settings.store) } ?? real
    var settings = settings
    settings.store.emergencyReserve = DiskReserve(on: files, fileCount: 6, fileBytes: 64 << 10)
    var meta: any MetaStore = SimMeta(
      machine.catalog, disk, on: threads.value.make("catalog", mayBlock: true),
      reserve: settings.store.emergencyReserve)
    if let bug = settings.bug { meta = BuggyMeta(meta, bug) }
    let contents = try CatalogContents.load(meta)
    var store = try openStore(machine, settings, time, on: files, live: contents.liveShards)
    if let tier = machine.tier {
      let codec = threads.value.make("codec", mayBlock: false)
      store = try tier.open(over: store, meta: meta, time: time, codec: codec)
    }
    let process = Held(self)
    let clock: any TimeSource = settings.bug.map { BuggyClock(base: time, bug: $0) } ?? time
    Engine.open(
      contents, meta: meta, log: store,
      time: settings.bug == .leasesNeverEnd ? BuggyTime(base: time) : clock, lanes: lanes,
      settings: settings.engine,
      on: loops[0]
    ) { result in
      switch result {
      case .success(let engine): process.value.started = engine
      case .failure(let error): process.value.startError = "\(error)"
      }
    }
  }

  private func openStore(
    _ machine: Machine, _ settings: Settings, _ time: SimTime, on files: any Disk,
    live: Set<ShardID>
  ) throws -> any LogStore {
    let bug = settings.bug
    let store = try EmbeddedStore.open(
      options: settings.store,
      disk: files,
      lanes: Array(loops.dropLast()),
      blocking: { self.threads.value.make($0, mayBlock: true) }, time: time,
      checkpoints: { lane in
        let real = SimCheckpoint(lane: lane, machine.checkpoint(lane), self.disk)
        return bug.map { BuggyCheckpoint(real, $0) } ?? real
      },
      liveShards: live)
    disk.note("opened: \(store.report)")
    guard let bug, !bug.needsErasure else { return store }
    let tier = Held(machine.tier)
    return BuggyLog(store, bug) { tier.value?.commits.entry(of: $0)?.end }
  }

  func stop() {
    let process = Held(self)
    engine.stop(on: loops[loops.count - 1]) { process.value.isStopped = true }
  }

  /// Kills the process without a graceful shutdown.
  func end() {
    disk.isDead = true
    let victims = threads.value.all
    threads.value.world.kill { thread in victims.contains { $0 === thread } }
    started = nil
  }
}

/// The state that survives a restart: the file system, the catalog and the checkpoint databases.
final class Machine {
  let medium: SimFileSystem
  let catalog: MetaRows
  /// Nil in runs without a bucket. Copies of the machine share it.
  var tier: SimTier?
  private var checkpoints: [Int: CheckpointRows] = [:]

  init(seed: UInt64) {
    medium = SimFileSystem(seed: seed)
    catalog = MetaRows()
  }

  /// Creates an independent copy, to corrupt or to use as a backup.
  init(copying other: Machine) {
    medium = other.medium.copy()
    catalog = other.catalog.copy()
    tier = other.tier
    checkpoints = other.checkpoints.mapValues { $0.copy() }
  }

  func checkpoint(_ lane: Int) -> CheckpointRows {
    if checkpoints[lane] == nil { checkpoints[lane] = CheckpointRows() }
    return checkpoints[lane]!
  }
}
