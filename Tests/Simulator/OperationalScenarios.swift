// Operational accidents that break the main model's assumptions: large clock steps, and a restore that loses records.
import Engine
import Wire

/// Runs scripted scenarios on a separate simulated machine. The seed chooses the sizes, the restarts and the
/// scheduling.
final class OperationalScenarios {
  /// Ends a scenario after a violation.
  private struct Violated: Error {}
  private final class Slot<Value> { var value: Value? }

  private static let day: Int64 = 86_400_000

  private let world: World
  private let injector: FaultInjector
  private let time: SimTime
  private var settings: Settings
  private var random: Random
  /// The timestamps of the frames that `upload` has appended, which tell them from those of another store.
  private var timestamps: [Offset: Timestamp] = [:]
  private var machine: Machine
  private var process: ServerProcess!
  private var startCount = 1000

  private var engine: Engine { process.engine }
  private var stream: Stream { engine.stream(named: "s")! }
  private var shard: Shard { stream.shards[0] }

  init(_ world: World, _ settings: Settings, seed: UInt64, isTiered: Bool) {
    self.world = world
    self.settings = settings
    self.settings.engine.retentionInterval = .milliseconds(10)
    self.settings.store.checkpointDelay = .milliseconds(4)
    random = Random(seed: seed ^ 0x6163_6369)
    injector = FaultInjector(seed: seed)
    time = SimTime(world)
    machine = Machine(seed: seed)
    if isTiered { machine.tier = SimTier(world, injector, seed: seed) }
  }

  func run() {
    do {
      try start()
      try createStream("s")
      try stepClock()
      try restoreBackup()
      if machine.tier != nil { try restoreAfterMerges() }
    } catch {}
    process.end()
  }

  // MARK: Scenarios

  private func stepClock() throws {
    // Earlier records keep retention from deleting a record that is written while the clock is behind.
    try append()
    let size = Int64(2 + random.below(400)) * Self.day * (random.oneIn(3) ? -1 : 1)
    try step(by: size)
    try append()
    try step(by: -size)
    try append()
    try pass(milliseconds: 2)
    let (first, now) = (shard.tail, time.now)
    try append()
    try pass(milliseconds: 30)
    try expect(shard.earliest == .zero, "a clock step deletes no records", "\(shard.earliest)")

    let shard = shard
    let outcome: ReadOutcome = try call {
      $0.read(shard, from: first, bytesMax: 1, on: $1, reply: $2)
    }
    var stamped = Timestamp(milliseconds: 0)
    if case .frames(let chunk) = outcome {
      chunk.forEachFrame { header, _ in stamped = header.timestamp }
    }
    try expect(
      stamped >= now && stamped <= time.now, "records get the time of a corrected clock",
      "\(stamped), not \(now)")
    let found: Result<Offset, LogError> = try call { $0.find(now, in: shard, on: $1, reply: $2) }
    try expect(
      (try? found.get()) == first, "a search by time ignores wrong timestamps",
      "\(found), not \(first)")
  }

  private func restoreBackup() throws {
    var fields = SubscriptionFields()
    fields.stream = .set("s")
    fields.start = .set(.tail)
    let _: Result<Engine.SubscriptionOutcome, CatalogError> = try call { [fields] in
      $0.ensureSubscription(
        "b", fields, createOnly: false, freshSecret: Self.secret, on: $1, reply: $2)
    }
    let kept = cursor()
    crash()
    let backup = Machine(copying: machine)
    try start()
    try append()
    let (lost, lostAck, lostStream) = (cursor(), try pull(), try createStream("later"))

    crash()
    machine = backup
    machine.tier?.restore()
    try start()
    let skipped = UInt32(truncatingIfNeeded: random.next())
    let error: CatalogError? = try call { $0.recordRestore(random: skipped, on: $1, reply: $2) }
    try expect(error == nil, "a restore is recorded", "\(error as Any)")
    while shard.tail < lost.positions[0] { try append() }
    let new = cursor()
    _ = try pull()
    var settlement = Settlement()
    settlement.ack = [lostAck]
    let subscription = engine.subscription(named: "b")!
    let settled: Result<[SettleStatus], SubscriptionError> = try call { [settlement] in
      $0.settle(subscription, settlement, on: $1, reply: $2)
    }
    try expect((try? settled.get()) == [.stale], "a lost ack ID settles nothing", "\(settled)")
    try expect(
      try createStream("later") != lostStream, "incarnations are not reused", "\(lostStream)")

    if random.oneIn(2) { try restart() }
    let verdicts = [kept, new, lost].map {
      stream.restores.validity(of: $0, incarnation: stream.incarnation)
    }
    try expect(
      verdicts == [.valid, .valid, .beyondRestore(restoredTails: kept.positions)],
      "exactly the cursors beyond a restore are rejected", "\(verdicts)")
    if machine.tier != nil { try readHistory() }
  }

  /// Each store merges the objects of its backup with later ones, and the next store reuses the later offsets.
  private func restoreAfterMerges() throws {
    for _ in 0..<3 {
      try upload(times: 1 + random.below(4))
      crash()
      let (backup, kept) = (Machine(copying: machine), timestamps)
      try start()
      try upload(times: 1 + random.below(6))
      crash()
      (machine, timestamps) = (backup, kept)
      machine.tier?.restore()
      try start()
      try upload(times: random.below(3))
      try readHistory()
    }
  }

  private func upload(times: Int) throws {
    for _ in 0..<times {
      let first = shard.tail
      try append()
      try readFrames(from: first) { timestamps[$0.baseOffset] = $0.timestamp }
      try pass(milliseconds: 5 + random.below(80))
    }
  }

  /// Reads the objects of both the original and the restored store.
  private func readHistory() throws {
    try pass(milliseconds: 100)
    try readFrames(from: .zero) { header in
      guard let known = timestamps[header.baseOffset], known != header.timestamp else { return }
      world.violate("a restored store reads only its own records", "\(header.baseOffset)")
    }
  }

  private func readFrames(from start: Offset, _ body: (FrameHeader) -> Void) throws {
    var position = start
    while position < shard.tail {
      let outcome: ReadOutcome = try call { [shard, position] in
        $0.read(shard, from: position, bytesMax: 1000, on: $1, reply: $2)
      }
      guard case .frames(let chunk) = outcome, chunk.start == position else {
        return try expect(false, "a restore keeps the tier readable", "\(position): \(outcome)")
      }
      chunk.forEachFrame { header, _ in body(header) }
      position = chunk.end
    }
  }

  // MARK: Steps

  private static let secret = SigningSecret("whsec_MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3")!

  /// Moves the clock while the server runs or while it is down, and lets retention run.
  private func step(by milliseconds: Int64) throws {
    try pass(milliseconds: 20)
    let isDown = random.oneIn(2)
    if isDown { crash() }
    time.jump(milliseconds: milliseconds)
    if isDown { try start() }
    try pass(milliseconds: 30)
    if random.oneIn(3) { try restart() }
  }

  /// - Returns: the stream's incarnation.
  @discardableResult
  private func createStream(_ name: String) throws -> UInt64 {
    var fields = StreamFields()
    fields.retentionAge = .set(.seconds(3600))
    if machine.tier != nil { fields.tierLocal = .set(.milliseconds(1)) }
    let result: Result<Engine.EnsureOutcome, CatalogError> = try call { [fields] in
      $0.ensureStream(name, fields, createOnly: true, on: $1, reply: $2)
    }
    try expect(engine.stream(named: name) != nil, "everything completes", "\(result)")
    return engine.stream(named: name)!.incarnation
  }

  private func append() throws {
    let shard = shard
    for _ in 0...random.below(3) {
      var builder = FrameBuilder(extras: .none, valuesBytesHint: RecordContent.bytesMin)
      RecordContent(of: 0, index: 0, bytes: RecordContent.bytesMin).lend { builder.append($0, $1) }
      let draft = builder.finish()
      let result: Result<Appended, AppendError> = try call {
        $0.append(draft, to: shard, if: .none, on: $1, reply: $2)
      }
      try expect((try? result.get()) != nil, "everything completes", "\(result)")
    }
  }

  private func pull() throws -> AckID {
    let subscription = engine.subscription(named: "b")!
    let result: Result<Pulled, SubscriptionError> = try call {
      $0.pull(
        subscription, consumer: "c", max: 1, bytesMax: 1000, wait: .seconds(1), on: $1, reply: $2)
    }
    let delivery = (try? result.get())?.delivery
    try expect(delivery != nil, "new records are delivered", "\(result)")
    return delivery!.ackID(delivery!.pieces[0].picks[0], in: delivery!.pieces[0])
  }

  private func cursor() -> Cursor {
    stream.restores.cursor(incarnation: stream.incarnation, place: .shard(0, shard.tail))
  }

  // MARK: The server

  private func start() throws {
    startCount += 1
    if settings.bug != .ackIDsReused {
      settings.engine.ackNonce = UInt32(truncatingIfNeeded: random.next())
    }
    process = ServerProcess(startCount, lanes: 1, DiskState(machine.medium, injector, world), world)
    process.open(machine, settings, time)
    try advance { process.started != nil || process.startError != nil }
    try expect(process.started != nil, "the store opens after any crash", process.startError ?? "")
  }

  private func crash() {
    process.end()
    machine.medium.crash(SimFileSystem.CrashSurvival.draw(&random))
  }

  private func restart() throws {
    crash()
    try start()
  }

  private func call<Value: Sendable>(
    _ body: @escaping @Sendable (Engine, any Executor, @escaping @Sendable (Value) -> Void) -> Void
  ) throws -> Value {
    let (slot, engine, executor) = (Held(Slot<Value>()), engine, process.loops.last!)
    executor.execute { body(engine, executor) { slot.value.value = .some($0) } }
    try advance { slot.value.value != nil }
    return slot.value.value!
  }

  private func pass(milliseconds: Int) throws {
    let _: Bool = try call { _, executor, reply in
      executor.schedule(after: .milliseconds(milliseconds)) { reply(true) }
    }
  }

  private func advance(until isOver: () -> Bool) throws {
    let lastStep = world.steps + 100_000
    while !isOver() {
      try expect(
        world.steps < lastStep && world.step(), "everything completes", "an operational scenario")
    }
  }

  private func expect(_ holds: Bool, _ invariant: String, _ detail: @autoclosure () -> String)
    throws
  {
    if !holds { world.violate(invariant, detail()) }
    if world.violation != nil { throw Violated() }
  }
}
