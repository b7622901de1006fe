// The owner of a shard over a real store: who is told what when a commit fails, and in which order loops are heard.
import Testing
import Wire

@testable import Engine
@testable import Storage

struct ShardOwnerTests {
  private func draft(_ value: String, _ extras: FrameExtras = .none) -> FrameDraft {
    var builder = FrameBuilder(extras: extras, valuesBytesHint: 16)
    Array(value.utf8).withUnsafeBytes { builder.appendPlain($0) }
    return builder.finish()
  }

  private func owner(on bench: StoreBench) -> (ShardOwner, TurnExecutor) {
    let executor = bench.executor(of: 1)
    let shard = Shard(
      id: ShardID(1), index: 0, shardCount: 1, executor: executor,
      summary: ShardSummary(earliest: .zero, tail: .zero, bytes: 0))
    let owner = ShardOwner(
      shard,
      OwnerServices(
        log: bench.store, time: bench.turns.time, epoch: Epoch(1), limits: ShardLimits(),
        mailboxes: Mailboxes([executor]), meters: Meters(), cluster: nil))
    return (owner, executor)
  }

  @Test
  func `a repeat is readyCount with the batch it repeats, whatever becomes of those behind it`()
    throws
  {
    let bench = try StoreBench.opened()
    let (owner, executor) = owner(on: bench)
    let (first, second, repeated) = (
      Box<Result<Appended, AppendError>>(), Box<Result<Appended, AppendError>>(),
      Box<Result<Appended, AppendError>>()
    )
    // The first commit goes through, the next one does not.
    bench.turns.on(executor) { owner.trim(before: .zero, on: executor) { _ in } }
    let commits = Countdown(1)
    bench.disk.setFault { operation, path in
      operation == "write" && path.contains("wal") && commits.isOver() ? .full : nil
    }
    bench.turns.asCurrent(executor) {
      owner.append(draft("1", .producer("p", 1)), if: .none, on: executor) { first.set($0) }
    }
    bench.turns.run(jobsMax: 1)  // the flush: the first group is on its way
    bench.turns.asCurrent(executor) {
      owner.append(draft("2"), if: .none, on: executor) { second.set($0) }
      owner.append(draft("1", .producer("p", 1)), if: .none, on: executor) { repeated.set($0) }
    }
    bench.turns.run()
    #expect(try first.value?.get() == Appended(offsets: Offset(0)..<Offset(1), isDuplicate: false))
    #expect(throws: AppendError.diskFull) { try second.value?.get() }
    #expect(
      try repeated.value?.get() == Appended(offsets: Offset(0)..<Offset(1), isDuplicate: true))
  }

  /// A batch is durable and another is staged when the producer is claimed.
  @Test(arguments: [false, true]) func `a claim waits for the producer's staged batch`(
    diskFails: Bool
  ) throws {
    let bench = try StoreBench.opened()
    let (owner, executor) = owner(on: bench)
    let claimed = Box<Result<ProducerPlace?, AppendError>>()
    let late = Box<Result<Appended, AppendError>>()
    bench.turns.on(executor) {
      owner.append(draft("1", .producer("p", 1)), if: .none, on: executor) { _ in }
    }
    if diskFails {
      bench.disk.setFault { $0 == "write" && $1.contains("wal") ? .full : nil }
    }
    bench.turns.asCurrent(executor) {
      owner.append(draft("2", .producer("p", 2)), if: .none, on: executor) { _ in }
      owner.claim("p", epoch: 2, on: executor) { claimed.set($0) }
      owner.append(draft("3", .producer("p", 3)), if: .none, on: executor) { late.set($0) }
    }
    #expect(claimed.value == nil)
    bench.turns.run()
    let offset = Offset(diskFails ? 0 : 1)
    let place = ProducerPlace(
      epoch: 1, sequence: diskFails ? 1 : 2, offsets: offset..<(offset + 1))
    #expect(try claimed.value?.get() == place)
    #expect(throws: AppendError.staleProducer(current: 2)) { try late.value?.get() }
  }

  /// A failed sync leaves the batch on the disk, where a crash would find it behind the back of whoever has claimed.
  @Test func `what nobody knows of is decided by a claim`() throws {
    let bench = try StoreBench.opened()
    let (owner, executor) = owner(on: bench)
    let claimed = Box<Result<ProducerPlace?, AppendError>>()
    bench.turns.on(executor) {
      owner.append(draft("1", .producer("p", 1)), if: .none, on: executor) { _ in }
    }
    bench.disk.setFault { $0 == "sync" && $1.contains("wal") ? .inputOutput : nil }
    bench.turns.on(executor) {
      owner.append(draft("2", .producer("p", 2)), if: .none, on: executor) { _ in }
    }
    bench.disk.setFault(nil)
    let before = bench.crashed()
    try before.open()
    #expect(before.values(1) == ["1", "2"])

    bench.turns.advance(by: .seconds(30))
    bench.turns.on(executor) { owner.claim("p", epoch: 2, on: executor) { claimed.set($0) } }
    #expect(try claimed.value?.get()?.sequence == 1)
    let after = bench.crashed()
    try after.open()
    #expect(after.values(1) == ["1"])
  }

  @Test func `nobody waits for a claim on a shard that is gone`() throws {
    let bench = try StoreBench.opened()
    let (owner, executor) = owner(on: bench)
    let (staged, later) = (
      Box<Result<ProducerPlace?, AppendError>>(), Box<Result<ProducerPlace?, AppendError>>()
    )
    bench.turns.on(executor) { owner.claim("p", epoch: 1, on: executor) { _ in } }
    bench.turns.on(executor) {
      owner.append(draft("1", .producer("p", 1)), if: .none, on: executor) { _ in }
      owner.claim("p", epoch: 1, on: executor) { staged.set($0) }
      owner.end(.gone)
      owner.claim("p", epoch: 1, on: executor) { later.set($0) }
    }
    #expect(throws: AppendError.gone) { try staged.value?.get() }
    #expect(throws: AppendError.gone) { try later.value?.get() }
  }

  @Test func `what is queued for a loop waits for what others posted there before`() {
    let turns = Turns()
    let (here, there) = (turns.executor("here"), turns.executor("there"))
    let mailboxes = Mailboxes([here, there])
    let heard = Box<[String]>()
    heard.set([])
    func say(_ messageType: String) -> @Sendable () -> Void {
      { heard.set(heard.value! + [messageType]) }
    }
    turns.asCurrent(there) { mailboxes.queue(to: here, say("settled there")) }
    turns.asCurrent(here) { mailboxes.queue(to: here, say("claimed here")) }
    #expect(heard.value == [])
    turns.run()
    #expect(heard.value == ["settled there", "claimed here"])
    turns.asCurrent(here) { mailboxes.queue(to: here, say("at once")) }
    #expect(heard.value?.last == "at once")
  }
}
