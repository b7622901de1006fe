// Tests a shard owner on an embedded store: replies after failed commits, producer claims and mailbox order.
import Synchronization
import Testing
import Wire

@testable import Engine
@testable import EngineCore
@testable import Storage

struct ShardOwnerTests {
  private func draft(_ value: String, _ extras: FrameExtras = .none) -> FrameDraft {
    var builder = FrameBuilder(extras: extras, valuesBytesHint: 16)
    Array(value.utf8).withUnsafeBytes { builder.appendPlain($0) }
    return builder.finish()
  }

  private func owner(on fixture: StoreFixture) -> (ShardOwner, TestExecutor) {
    let executor = fixture.executor(of: 1)
    let shard = Shard(
      id: ShardID(1), index: 0, shardCount: 1, executor: executor,
      summary: ShardSummary(earliest: .zero, tail: .zero, bytes: 0))
    let owner = ShardOwner(
      shard,
      OwnerServices(
        log: fixture.store, time: fixture.scheduler.time, epoch: Epoch(1), limits: ShardLimits(),
        mailboxes: Mailboxes([executor]), meters: Meters(), cluster: nil))
    return (owner, executor)
  }

  @Test
  func `a duplicate succeeds with its original batch even if a later batch fails`()
    throws
  {
    let fixture = try StoreFixture.opened()
    let (owner, executor) = owner(on: fixture)
    let (first, second, repeated) = (
      Box<Result<Appended, AppendError>>(), Box<Result<Appended, AppendError>>(),
      Box<Result<Appended, AppendError>>()
    )
    // The first commit succeeds, and the second one fails.
    fixture.scheduler.on(executor) { owner.trim(before: .zero, on: executor) { _ in } }
    let commits = Countdown(1)
    fixture.disk.setFault { operation, path in
      operation == "write" && path.contains("wal") && commits.isOver() ? .full : nil
    }
    fixture.scheduler.asCurrent(executor) {
      owner.append(draft("1", .producer("p", 1)), if: .none, on: executor) { first.set($0) }
    }
    fixture.scheduler.run(jobsMax: 1)  // Runs the flush, which puts the first group in flight.
    fixture.scheduler.asCurrent(executor) {
      owner.append(draft("2"), if: .none, on: executor) { second.set($0) }
      owner.append(draft("1", .producer("p", 1)), if: .none, on: executor) { repeated.set($0) }
    }
    fixture.scheduler.run()
    #expect(try first.value?.get() == Appended(offsets: Offset(0)..<Offset(1), isDuplicate: false))
    #expect(throws: AppendError.diskFull) { try second.value?.get() }
    #expect(
      try repeated.value?.get() == Appended(offsets: Offset(0)..<Offset(1), isDuplicate: true))
  }

  @Test func `only appends that need the recovered keys wait for them`() throws {
    let jobs = Mutex<[@Sendable () -> Void]>([])
    var settings = EngineSettings()
    settings.inlineKeysMax = 0
    settings.keyLoading = { job in jobs.withLock { $0.append(job) } }
    var fixture = try EngineFixture(settings: settings)
    try fixture.stream("s")
    func append(_ extras: FrameExtras) throws -> Box<Result<Appended, AppendError>> {
      let shard = try #require(fixture.engine.stream(named: "s")).shards[0]
      return fixture.begin {
        fixture.engine.append(
          draft("1", extras), to: shard, if: .none, on: fixture.client, reply: $0)
      }
    }
    func appended(at offset: UInt64, isDuplicate: Bool = false) -> Appended {
      Appended(offsets: Offset(offset)..<Offset(offset + 1), isDuplicate: isDuplicate)
    }
    #expect(try append(.key("old")).value?.get() == appended(at: 0))
    fixture = try fixture.crashed()
    var keyedBatch = FrameExtras.producer("p", 0)
    keyedBatch.idempotencyKey = "new"
    let waiting = try [.key("old"), keyedBatch, .producer("p", 1)].map(append)
    #expect(try append(.none).value?.get() == appended(at: 1))
    #expect(try append(.producer("other", 0)).value?.get() == appended(at: 2))
    #expect(waiting.allSatisfy { $0.value == nil })
    for job in jobs.withLock({ $0 }) { job() }
    fixture.scheduler.run()
    let results = try waiting.map { try $0.value?.get() }
    #expect(results == [appended(at: 0, isDuplicate: true), appended(at: 3), appended(at: 4)])
  }

  /// One batch is durable and another is staged when the producer is claimed.
  @Test(arguments: [false, true]) func `a claim waits for the producer's staged batch`(
    diskFails: Bool
  ) throws {
    let fixture = try StoreFixture.opened()
    let (owner, executor) = owner(on: fixture)
    let claimed = Box<Result<ProducerPlace?, AppendError>>()
    let late = Box<Result<Appended, AppendError>>()
    fixture.scheduler.on(executor) {
      owner.append(draft("1", .producer("p", 1)), if: .none, on: executor) { _ in }
    }
    if diskFails {
      fixture.disk.setFault { $0 == "write" && $1.contains("wal") ? .full : nil }
    }
    fixture.scheduler.asCurrent(executor) {
      owner.append(draft("2", .producer("p", 2)), if: .none, on: executor) { _ in }
      owner.claim("p", epoch: 2, on: executor) { claimed.set($0) }
      owner.append(draft("3", .producer("p", 3)), if: .none, on: executor) { late.set($0) }
    }
    #expect(claimed.value == nil)
    fixture.scheduler.run()
    let offset = Offset(diskFails ? 0 : 1)
    let place = ProducerPlace(
      epoch: 1, sequence: diskFails ? 1 : 2, offsets: offset..<(offset + 1))
    #expect(try claimed.value?.get() == place)
    #expect(throws: AppendError.staleProducer(current: 2)) { try late.value?.get() }
  }

  /// A failed sync leaves the batch on disk. Unless the claim erases it, it would reappear after a crash.
  @Test func `a claim resolves a batch whose outcome is unknown`() throws {
    let fixture = try StoreFixture.opened()
    let (owner, executor) = owner(on: fixture)
    let claimed = Box<Result<ProducerPlace?, AppendError>>()
    fixture.scheduler.on(executor) {
      owner.append(draft("1", .producer("p", 1)), if: .none, on: executor) { _ in }
    }
    fixture.disk.setFault { $0 == "sync" && $1.contains("wal") ? .inputOutput : nil }
    fixture.scheduler.on(executor) {
      owner.append(draft("2", .producer("p", 2)), if: .none, on: executor) { _ in }
    }
    fixture.disk.setFault(nil)
    let before = fixture.crashed()
    try before.open()
    #expect(before.values(1) == ["1", "2"])

    fixture.scheduler.advance(by: .seconds(30))
    fixture.scheduler.on(executor) { owner.claim("p", epoch: 2, on: executor) { claimed.set($0) } }
    #expect(try claimed.value?.get()?.sequence == 1)
    let after = fixture.crashed()
    try after.open()
    #expect(after.values(1) == ["1"])
  }

  @Test func `claims on a deleted shard fail instead of waiting`() throws {
    let fixture = try StoreFixture.opened()
    let (owner, executor) = owner(on: fixture)
    let (staged, later) = (
      Box<Result<ProducerPlace?, AppendError>>(), Box<Result<ProducerPlace?, AppendError>>()
    )
    fixture.scheduler.on(executor) { owner.claim("p", epoch: 1, on: executor) { _ in } }
    fixture.scheduler.on(executor) {
      owner.append(draft("1", .producer("p", 1)), if: .none, on: executor) { _ in }
      owner.claim("p", epoch: 1, on: executor) { staged.set($0) }
      owner.end(.gone)
      owner.claim("p", epoch: 1, on: executor) { later.set($0) }
    }
    #expect(throws: AppendError.gone) { try staged.value?.get() }
    #expect(throws: AppendError.gone) { try later.value?.get() }
  }

  @Test func `a queued job runs after those that other loops posted earlier`() {
    let scheduler = TestScheduler()
    let (here, there) = (scheduler.executor("here"), scheduler.executor("there"))
    let mailboxes = Mailboxes([here, there])
    let received = Box<[String]>()
    received.set([])
    func say(_ messageType: String) -> @Sendable () -> Void {
      { received.set(received.value! + [messageType]) }
    }
    scheduler.asCurrent(there) { mailboxes.queue(to: here, say("settled there")) }
    scheduler.asCurrent(here) { mailboxes.queue(to: here, say("claimed here")) }
    #expect(received.value == [])
    scheduler.run()
    #expect(received.value == ["settled there", "claimed here"])
    scheduler.asCurrent(here) { mailboxes.queue(to: here, say("at once")) }
    #expect(received.value?.last == "at once")
  }
}
