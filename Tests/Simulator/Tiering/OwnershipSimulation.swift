// Simulates the copies of one store that crash, are cloned, rehearse and take over their bucket.
import BucketControl
import Engine
import Wire

package final class OwnershipSimulation {
  package static let stepsDefault = 20_000

  private let world: World
  private let seed: UInt64
  private let bug: OwnershipBug?
  private let injector: FaultInjector
  private let bucket: SimBucket
  private let operatorThread: SimExecutor
  private var random: Random
  private var stores: [SimOwningStore] = []
  private var counts = Counts()
  private let model: OwnershipModel

  package init(seed: UInt64, trace: Trace, bug: OwnershipBug? = nil) {
    self.seed = seed
    self.bug = bug
    random = Random(seed: seed)
    world = World(seed: seed, trace: trace)
    injector = FaultInjector(seed: seed)
    bucket = SimBucket(world, injector, bug: nil)
    operatorThread = SimExecutor(world.makeThread("operator", mayBlock: false))
    model = OwnershipModel(world)
  }

  package func run(steps: Int) -> Outcome {
    start(add(MetaRows()), .serve)
    pass(.seconds(1))
    while world.violation == nil, world.steps < steps {
      act()
      pass(.milliseconds(random.below(1 << (1 + random.below(12)))))
    }
    checkHandover()
    checkIdleOwner()
    (counts.acknowledged, counts.moves) = (model.changes, model.fencedAt.count)
    defer { world.kill { _ in true } }
    return Outcome(
      seed: seed, options: " OWNERS=1" + (bug.map { " BUG=\($0)" } ?? ""),
      violation: world.violation, steps: world.steps, traceHash: world.trace.hash,
      traceLines: world.trace.lineCount, lastLines: world.trace.lastLines, counts: counts)
  }

  private func act() {
    let store = stores[random.below(stores.count)]
    let intents: [BucketOwner.Intent] = [.serve, .rehearse, .takeOver, .takeOver, .takeOverByForce]
    let intent = intents[random.below(intents.count)]
    switch random.below(10) {
    case 0: start(restore(store), intent)
    case 1:
      // These takeovers race with each other.
      for _ in 0..<2 { start(restore(store), intent) }
    case 2:
      let clone = add(store.rows.copy())
      (clone.settings, clone.isCloned, store.isCloned) = (store.settings, true, true)
      start(clone, intent)
    case 3: store.crash()
    case 4: shutDown(store)
    case 5: start(store, store.settings.intent)
    case 6: start(store, intent)
    case 7:
      var faults = random.oneIn(2) ? BucketFaults() : .draw(&random)
      faults.corruptResponses = 0
      bucket.change(faults)
      injector.change(FaultRates(metaFaults: random.oneIn(3) ? 4 : 0), world)
    case 8 where random.oneIn(3): checkHandover()
    default: pass(.seconds(3))
    }
  }

  /// Without faults, the copies agree on one owner, and a takeover from it needs the override exactly while it runs.
  private func checkHandover() {
    bucket.change(BucketFaults())
    injector.change(.fair, world)
    pass(.seconds(40)) { stores.allSatisfy { !$0.isOpening && !$0.isTakingOver } }
    pass(.seconds(5))
    let owners = stores.filter { $0.canDelete && $0.owner?.identity.isRehearsal == false }
    expect(owners.count <= 1, "the bucket has at most one owner")

    let first = restore(stores[random.below(stores.count)])
    let (rival, second) = (restore(first), restore(first))
    open(first, .takeOverByForce)
    pass(.seconds(5)) { first.canDelete }
    expect(first.canDelete, "a forced takeover succeeds")
    let marker = "\(first.owner?.identity.id ?? "")/marker"
    bucket.delete(marker, on: operatorThread) { _ in }
    pass(.milliseconds(10))
    if random.oneIn(2) { open(first, .serve) }
    open(rival, .takeOver)
    expect(rival.owner == nil, "a takeover from a running store needs the override")
    pass(.seconds(6))
    expect(first.canDelete, "a refused takeover changes nothing")
    expect(bucket.names.contains(marker), "a lost marker is repaired")

    for store in stores { if random.oneIn(2) { shutDown(store) } else { store.crash() } }
    open(second, .takeOver)
    open(first, first.settings.intent)
    pass(.seconds(5))
    expect(second.canDelete, "a takeover from a stopped store needs no override")
    expect(first.owner?.notice?.kind == .fenced, "a replaced store reports its fence")
  }

  /// With the default intervals, an idle store sends few requests, and still prevails over clones and takeovers.
  private func checkIdleOwner() {
    func idleCopy(of store: SimOwningStore) -> SimOwningStore {
      let copy = restore(store)
      copy.settings.claimInterval = .seconds(20)
      copy.settings.idleClaimInterval = .seconds(240)
      copy.settings.repairInterval = .seconds(3600)
      return copy
    }
    func rest(_ store: SimOwningStore) {
      store.isIdle = true
      pass(.seconds(150 + random.below(240)))
    }
    func expectWork(of store: SimOwningStore, within seconds: Int, _ invariant: String) {
      store.isIdle = false
      pass(.seconds(seconds)) { store.canDelete }
      expect(store.canDelete, invariant)
    }
    let owner = idleCopy(of: stores[stores.count - 1])
    for store in stores { store.crash() }
    open(owner, .takeOverByForce)
    rest(owner)
    let before = model.requests
    pass(.seconds(1200))
    expect(model.requests - before <= 14, "an idle store sends at most 1,000 requests a day")

    let clone = idleCopy(of: owner)
    (clone.settings, clone.isCloned) = (owner.settings, true)
    let changes = model.changes
    open(clone, .serve)
    pass(.seconds(300))
    expect(model.changes == changes, "the clone of an idle store changes no objects")
    clone.crash()
    let rival = idleCopy(of: owner)
    rival.isIdle = true
    open(rival, .takeOver)
    pass(.seconds(300))
    expect(rival.owner?.identity.isRehearsal != false, "a takeover from an idle store is refused")
    rival.crash()
    expectWork(of: owner, within: 12, "an idle store resumes its work at once")

    rest(owner)
    let isClean = random.oneIn(2)
    if isClean { shutDown(owner) } else { owner.crash() }
    open(owner, .serve)
    expectWork(
      of: owner, within: isClean ? 60 : 300, "an idle store owns the bucket after a restart")
  }

  private func expect(_ holds: Bool, _ invariant: String) {
    if !holds { world.violate(invariant, stores.map(\.description).joined(separator: "; ")) }
  }

  private func add(_ rows: MetaRows) -> SimOwningStore {
    if stores.count == 6 { stores.removeFirst().crash() }
    let store = SimOwningStore(rows, model)
    store.settings.catalogFile = "\(random.next())"
    store.settings.claimInterval = .milliseconds(500 << random.below(2))
    store.settings.repairInterval = .seconds(4)
    stores.append(store)
    return store
  }

  private func restore(_ store: SimOwningStore) -> SimOwningStore { add(store.rows.copy()) }

  private func start(_ store: SimOwningStore, _ intent: BucketOwner.Intent) {
    counts.crashes += 1
    store.start(intent, bucket, injector, name: "p\(counts.crashes)", seed: random.next(), bug: bug)
  }

  private func open(_ store: SimOwningStore, _ intent: BucketOwner.Intent) {
    start(store, intent)
    pass(.seconds(30)) { !store.isOpening }
  }

  private func shutDown(_ store: SimOwningStore) {
    store.release()
    pass(.milliseconds(20))
    store.crash()
  }

  private func pass(_ time: Duration, until isDone: () -> Bool = { false }) {
    let end = world.nanoseconds + time.nanoseconds
    operatorThread.schedule(after: time) {}
    while world.violation == nil, world.nanoseconds < end, !isDone(), world.step() {}
  }
}
