// Tests the owner's durability, its handling of disk failures, and the cost of many subscriptions.
import Testing
import Wire

@testable import Engine
@testable import EngineCore
@testable import Storage

struct OwnerTests {
  @Test func `a thousand acks of many requests cost one sync`() throws {
    let fixture = try EngineFixture()
    try fixture.stream("s")
    let subscription = try fixture.subscription("sub", "s") { $0.maxInFlight = .set(2000) }
    for start in stride(from: 0, to: 1000, by: 100) {
      try fixture.append((start..<(start + 100)).map(String.init), to: "s")
    }
    var messages: [EngineFixture.Message] = []
    while messages.count < 1000 { messages += try fixture.pull("sub", max: 1000) }
    try fixture.ack("sub", [])
    fixture.disk.forgetOperations()
    let tail = subscription.journal.tail
    let responses = Countdown(100)
    fixture.scheduler.on(fixture.client) {
      for start in stride(from: 0, to: 1000, by: 10) {
        let ids = messages[start..<(start + 10)].map(\.ackID)
        fixture.engine.settle(subscription, Settlement(ack: ids), on: fixture.client) { result in
          if case .success(let statuses) = result, statuses.allSatisfy({ $0 == .ok }) {
            _ = responses.isOver()
          }
        }
      }
    }
    #expect(responses.left == 0)
    #expect(subscription.journal.tail == tail + 1)
    #expect(fixture.disk.operations.count { $0.hasPrefix("sync ") } == 1)
  }

  @Test func `a snapshot trims the journal and preserves the state`() throws {
    var settings = EngineSettings()
    settings.subscriptions.snapshotAfterBytes = 8 << 10
    let fixture = try EngineFixture(settings: settings)
    try fixture.stream("s")
    let subscription = try fixture.subscription("sub", "s") { $0.maxInFlight = .set(1_000_000) }
    var values: [String] = []
    for index in 0..<200 { values.append(String(index)) }
    var settled: Set<UInt64> = []
    var lasting: [UInt64] = []
    for round in 0..<24 {
      try fixture.append(values, to: "s")
      let some = try fixture.pull("sub", max: 200)
      // Acknowledge every second record to create many ranges. The naks create attempts that must be stored.
      try fixture.settle(
        "sub",
        Settlement(
          ack: some.filter { $0.offset % 2 == 0 }.map(\.ackID),
          nak: some.filter { $0.offset % 2 == 1 }.map {
            Settlement.Nak($0.ackID, delay: .seconds(3600))
          }))
      for message in some where message.offset % 2 == 0 { settled.insert(message.offset) }
      lasting += some.filter { $0.offset % 2 == 1 }.map(\.offset)
      if round % 8 == 7 { fixture.fixture.makeCheckpoint() }
    }
    #expect(subscription.journal.earliest > .zero)
    let again = try fixture.crashed()
    #expect(try again.status("sub").shards[0].settledAbove == settled.count - 1)
    #expect(try again.pull("sub", max: 1).isEmpty)
    again.scheduler.advance(by: .seconds(4000))
    var remaining: [EngineFixture.Message] = []
    while case let some = try again.pull("sub", max: 10_000), !some.isEmpty { remaining += some }
    #expect(remaining.map(\.offset).sorted() == lasting)
    #expect(remaining.allSatisfy { $0.delivery == 2 })
  }

  @Test func `a dead letter is appended exactly once despite repeated crashes`() throws {
    var fixture = try EngineFixture()
    try fixture.stream("s")
    try fixture.stream("dead", shards: 2)
    try fixture.subscription("sub", "s") { fields in
      fields.deadLetter = .set("dead")
      fields.maxDeliveries = .set(2)
    }
    try fixture.append((0..<9).map(String.init), to: "s")
    var crashes = 0
    // Crash repeatedly, each time after a few more jobs.
    let started = try fixture.pull("sub")
    #expect(started.count == 9)
    let termed = try fixture.settle(
      "sub", Settlement(term: started.map { .init($0.ackID, reason: "bad") }))
    #expect(termed.allSatisfy { $0 == .ok })
    let subscription = try fixture.subscription("sub")
    fixture.scheduler.asCurrent(fixture.client) {
      _ = fixture.engine.pull(
        subscription, consumer: "x", max: 1, bytesMax: 1, wait: .zero, on: fixture.client
      ) { _ in }
    }
    var steps = 0
    while crashes < 12 {
      // The journal marks the records as undeliverable, and each crash interrupts their append at another step.
      fixture = try fixture.crashed()
      let current = try fixture.subscription("sub")
      fixture.scheduler.asCurrent(fixture.client) {
        _ = fixture.engine.pull(
          current, consumer: "x", max: 1, bytesMax: 1, wait: .zero, on: fixture.client
        ) { _ in }
      }
      steps += 3
      fixture.scheduler.run(jobsMax: steps)
      crashes += 1
    }
    fixture = try fixture.crashed()
    #expect(try fixture.pull("sub") == [])
    fixture.scheduler.advance(by: .seconds(60))
    let deadLetters = try fixture.values("dead", shard: 0) + fixture.values("dead", shard: 1)
    #expect(deadLetters.sorted() == (0..<9).map(String.init))
    let status = try fixture.status("sub")
    #expect(status.counts.deadLetters == 9)
    #expect(status.shards[0].floor == Offset(9))
    let list: Result<ListPage<DeadLetter, String>, SubscriptionError> = try fixture.call {
      fixture.engine.deadLetters(
        of: try! fixture.subscription("sub"), after: nil, limit: 4, on: fixture.client, reply: $0)
    }
    let page = try list.get()
    #expect(page.items.map(\.offset.rawValue) == [0, 1, 2, 3])
    #expect(page.items.allSatisfy { $0.place != nil && $0.reason == "bad" })
    #expect(page.next == "3")
  }

  @Test func `after max deliveries a record is dead-lettered or dropped, and its key continues`()
    throws
  {
    let fixture = try EngineFixture()
    try fixture.stream("s")
    try fixture.stream("dead")
    try fixture.subscription("keeps", "s") { fields in
      fields.deadLetter = .set("dead")
      fields.maxDeliveries = .set(2)
    }
    try fixture.subscription("drops", "s") { $0.maxDeliveries = .set(1) }
    try fixture.append(["1", "2"], key: "k", to: "s")
    for name in ["keeps", "drops"] {
      for _ in 0..<(name == "drops" ? 1 : 2) {
        let first = try fixture.pull(name, max: 1)
        #expect(first.map(\.value) == ["1"])
        try fixture.settle(name, Settlement(nak: [.init(first[0].ackID)]))
      }
      #expect(try fixture.pull(name).map(\.value) == ["2"])
    }
    #expect(try fixture.values("dead") == ["1"])
    #expect(try fixture.status("drops").counts.dropped == 1)
    #expect(try fixture.status("keeps").counts.deadLetters == 1)
  }

  @Test func `a missing dead-letter stream is reported, and the append is retried`() throws {
    let fixture = try EngineFixture()
    try fixture.stream("s")
    try fixture.stream("dead")
    try fixture.subscription("sub", "s") { $0.deadLetter = .set("dead") }
    try fixture.append(["1", "2"], to: "s")
    let deleted: Result<Void, CatalogError> = try fixture.call {
      fixture.engine.deleteStream(
        "dead", ifRevision: nil, force: true, on: fixture.client, reply: $0)
    }
    try deleted.get()
    let messages = try fixture.pull("sub")
    try fixture.settle("sub", Settlement(term: [.init(messages[0].ackID, reason: "bad")]))
    try fixture.ack("sub", [messages[1]])
    fixture.scheduler.advance(by: .seconds(10))
    let status = try fixture.status("sub")
    #expect(status.blockedBy == .deadLetter("the dead-letter stream dead does not exist"))
    #expect(status.shards[0].floor == .zero)
    try fixture.stream("dead")
    fixture.scheduler.advance(by: .seconds(40))
    #expect(try fixture.values("dead") == ["1"])
    #expect(try fixture.status("sub").shards[0].floor == Offset(2))
    #expect(try fixture.status("sub").blockedBy == nil)
  }

  @Test func `a full disk is reported and retried with backoff until there is space`() throws {
    let fixture = try EngineFixture()
    try fixture.stream("s")
    let subscription = try fixture.subscription("sub", "s")
    try fixture.append(["1", "2"], to: "s")
    let messages = try fixture.pull("sub", max: 1)
    fixture.disk.setFault { operation, path in
      operation == "write" && path.contains("wal") ? .full : nil
    }
    let failed: Result<[SettleStatus], SubscriptionError> = try fixture.call {
      fixture.engine.settle(
        subscription, Settlement(ack: [messages[0].ackID]), on: fixture.client, reply: $0)
    }
    #expect(throws: SubscriptionError.diskFull) { try failed.get() }
    let waiting = try fixture.beginPull("sub", max: 1)
    #expect(waiting.value == nil)
    if case .journal = try fixture.status("sub").blockedBy {} else { Issue.record("not blocked") }
    fixture.disk.forgetOperations()
    for _ in 0..<60 {
      fixture.scheduler.advance(by: .seconds(1))
      if let pulled = try waiting.value?.get(), let first = pulled.messages.first {
        let _: Box<Result<[SettleStatus], SubscriptionError>> = fixture.begin {
          fixture.engine.settle(
            subscription, Settlement(ack: [first.ackID]), on: fixture.client, reply: $0)
        }
        break
      }
    }
    // Retries must back off while the disk is full.
    #expect(fixture.disk.operations.count { $0.hasPrefix("write") } < 50)
    fixture.disk.setFault(nil)
    fixture.scheduler.advance(by: .seconds(60))
    var left: [EngineFixture.Message] = []
    for _ in 0..<3 { left += try fixture.pull("sub") }
    #expect(Set(left.map(\.value)).isSubset(of: ["1", "2"]))
    fixture.scheduler.advance(by: .seconds(40))
    left = try fixture.pull("sub")
    try fixture.ack("sub", left)
    #expect(try fixture.status("sub").backlog.records == 0)
  }

  @Test func `the error for a corrupt journal names the subscription and the offset`() throws {
    let fixture = try EngineFixture()
    try fixture.stream("s")
    let subscription = try fixture.subscription("sub", "s")
    var builder = FrameBuilder(valuesBytesHint: 16)
    [UInt8](arrayLiteral: 1, 9).withUnsafeBytes { builder.appendPlain($0) }
    let draft = builder.finish()
    let written: Result<Appended, AppendError> = try fixture.call {
      fixture.engine.append(
        draft, to: subscription.journal, if: .none, on: fixture.client, reply: $0)
    }
    _ = try written.get()
    let result: Result<SubscriptionStatus, SubscriptionError> = try fixture.call {
      fixture.engine.status(of: subscription, on: fixture.client, reply: $0)
    }
    guard case .failure(.storage(let what, .no)) = result else {
      Issue.record("\(result)")
      return
    }
    #expect(what.contains("subscription sub"))
    #expect(what.contains("corrupt at offset 0"))
  }

  @Test func `deleted streams and subscriptions are released from memory`() throws {
    let fixture = try EngineFixture()
    weak var stream: Stream?
    weak var shard: Shard?
    weak var subscription: Subscription?
    weak var journal: Shard?
    for _ in 0..<2 {
      try fixture.stream("s", shards: 2)
      try fixture.append(["1", "2"], key: "k", to: "s")
      let made = try fixture.subscription("sub", "s")
      try fixture.ack("sub", try fixture.pull("sub", max: 1))
      (subscription, journal) = (made, made.journal)
      stream = fixture.engine.stream(named: "s")
      shard = try #require(stream?.shards.first)
      let deleted: Result<Void, CatalogError> = try fixture.call {
        fixture.engine.deleteSubscription("sub", ifRevision: nil, on: fixture.client, reply: $0)
      }
      try deleted.get()
      let removed: Result<Void, CatalogError> = try fixture.call {
        fixture.engine.deleteStream(
          "s", ifRevision: nil, force: false, on: fixture.client, reply: $0)
      }
      try removed.get()
      // A caller that still holds the shard reads from it again.
      if let shard {
        let read: ReadOutcome = try fixture.call {
          fixture.engine.read(shard, from: .zero, bytesMax: 100, on: fixture.client, reply: $0)
        }
        _ = read
      }
    }
    fixture.scheduler.advance(by: .seconds(120))
    #expect(stream == nil && shard == nil)
    #expect(subscription == nil && journal == nil)
  }

  @Test func `repeated changes to a subscription do not grow the stack`() throws {
    let fixture = try EngineFixture()
    try fixture.stream("s")
    try fixture.subscription("sub", "s")
    let depths = Box<[UInt]>()
    depths.set([])
    fixture.engine.watchSubscriptions { _ in
      var here = 0
      let depth = withUnsafePointer(to: &here) { UInt(bitPattern: $0) }
      depths.set((depths.value ?? []) + [depth])
    }
    for number in 1...200 {
      var fields = SubscriptionFields()
      fields.maxInFlight = .set(number)
      let changed: Result<Subscription, CatalogError> = try fixture.call {
        fixture.engine.changeSubscription(
          "sub", fields, ifRevision: nil, freshSecret: .generate(), on: fixture.client, reply: $0)
      }
      #expect(try changed.get().spec.maxInFlight == number)
    }
    let addresses = try #require(depths.value)
    #expect(addresses.count == 200)
    #expect(addresses[0] - addresses[199] < 1024, "the stack grows downwards")
  }

  @Test func `a seek makes earlier deliveries stale and survives a crash`() throws {
    let fixture = try EngineFixture()
    try fixture.stream("s", shards: 2)
    let subscription = try fixture.subscription("sub", "s")
    for shard in 0..<2 { try fixture.append(["1", "2", "3"], to: "s", shard: shard) }
    var messages: [EngineFixture.Message] = []
    while messages.count < 6 { messages += try fixture.pull("sub") }
    try fixture.ack("sub", Array(messages[..<4]))
    let offsets: Result<[Offset], SubscriptionError> = try fixture.call {
      fixture.engine.seek(
        subscription, to: .offsets([0: Offset(1)]), on: fixture.client, reply: $0)
    }
    let floors = try offsets.get()
    #expect(floors[0] == Offset(1))
    #expect(try fixture.ack("sub", Array(messages[4...])) == [.stale, .stale])
    func all(_ fixture: EngineFixture) throws -> [EngineFixture.Message] {
      var all: [EngineFixture.Message] = []
      while case let some = try fixture.pull("sub"), !some.isEmpty { all += some }
      return all
    }
    for fixture in [try fixture.crashed(), fixture] {
      let remaining = try all(fixture)
      #expect(remaining.filter { $0.shard == 0 }.map(\.offset) == [1, 2])
      #expect(remaining.filter { $0.shard == 1 }.map(\.offset) == Array(floors[1].rawValue..<3))
    }
    let wrong: Result<[Offset], SubscriptionError> = try fixture.call {
      fixture.engine.seek(
        subscription, to: .offsets([1: Offset(4)]), on: fixture.client, reply: $0)
    }
    #expect(throws: SubscriptionError.badPlace(shard: 1, tail: Offset(3))) { try wrong.get() }
    let tail: Result<[Offset], SubscriptionError> = try fixture.call {
      fixture.engine.seek(subscription, to: .tail, on: fixture.client, reply: $0)
    }
    #expect(try tail.get() == [Offset(3), Offset(3)])
    #expect(try all(fixture) == [])
  }

  @Test func `a replay runs alongside normal delivery and reports its progress`() throws {
    let fixture = try EngineFixture()
    try fixture.stream("s")
    let subscription = try fixture.subscription("sub", "s") { $0.maxDeliveries = .set(1) }
    try fixture.append((0..<6).map(String.init), to: "s")
    let messages = try fixture.pull("sub")
    try fixture.settle(
      "sub",
      Settlement(
        ack: messages.filter { $0.offset % 2 == 0 }.map(\.ackID),
        nak: messages.filter { $0.offset % 2 == 1 }.map { .init($0.ackID) }))
    #expect(try fixture.status("sub").counts.dropped == 3)
    func replay(_ only: ReplayRequest.Only) throws -> [SubscriptionStatus.Replay] {
      let result: Result<[SubscriptionStatus.Replay], SubscriptionError> = try fixture.call {
        fixture.engine.replay(
          subscription, ReplayRequest(from: .earliest, to: .tail, only: only), on: fixture.client,
          reply: $0)
      }
      return try result.get()
    }
    let failed = try replay(.failed)
    #expect(failed.map(\.left) == [3])
    #expect(try replay(.failed) == [])
    try fixture.append(["6"], to: "s")
    let again = try fixture.crashed()
    #expect(try again.status("sub").replays.map(\.left) == [3])
    var remaining: [EngineFixture.Message] = []
    while case let some = try again.pull("sub"), !some.isEmpty { remaining += some }
    #expect(remaining.map(\.offset).sorted() == [1, 3, 5, 6])
    try again.ack("sub", remaining)
    #expect(try again.status("sub").replays == [])
    #expect(try again.pull("sub") == [])
  }

  @Test func `consumers are listed, and idle pull consumers are removed`() throws {
    let fixture = try EngineFixture()
    try fixture.stream("s")
    let subscription = try fixture.subscription("sub", "s")
    _ = try fixture.pull("sub", as: "w1")
    _ = try fixture.pull("sub", as: "w2")
    let attached = try fixture.attach("sub")
    func names() throws -> [String] {
      let page: Result<ListPage<ConsumerInfo, String>, SubscriptionError> = try fixture.call {
        fixture.engine.consumers(
          of: subscription, after: nil, limit: 10, on: fixture.client, reply: $0)
      }
      return try page.get().items.map(\.name)
    }
    #expect(try names() == ["w1", "w2", "pushed"])
    fixture.scheduler.advance(by: .seconds(70))
    #expect(try names() == ["pushed"])
    let hold = try attached.hold()
    fixture.scheduler.on(fixture.client) { hold.close() }
    #expect(try names() == [])
  }

  @Test func `ten thousand idle subscriptions need no timers, and an unused one is unloaded`()
    throws
  {
    let fixture = try EngineFixture(lanes: 2)
    try fixture.stream("s")
    for index in 0..<10_000 { try fixture.subscription("sub-\(index)", "s") }
    try fixture.append(["1"], to: "s")
    #expect(try fixture.pull("sub-77").map(\.value) == ["1"])
    fixture.scheduler.advance(by: .seconds(5))
    // Only the subscription in use has a timer.
    #expect(fixture.scheduler.timersWaiting < 20)
    let samples = fixture.engine.metrics.filter {
      $0.name.hasSuffix("subscription_backlog_records")
    }
    #expect(samples.count == 201)
    #expect(samples.last?.labels.first?.value == "_other")
    #expect(samples.reduce(0) { $0 + $1.value } == 10_000)
    fixture.scheduler.run()
    let ages = fixture.engine.metrics.filter { $0.name.hasSuffix("subscription_backlog_seconds") }
    #expect(ages.count == 201)
    #expect(ages.allSatisfy { $0.value >= 5 })
    fixture.scheduler.advance(by: .seconds(300))
    let owner = try fixture.subscription("sub-77").local
    fixture.scheduler.asCurrent(
      fixture.fixture.executor(of: try fixture.subscription("sub-77").incarnation)
    ) {
      #expect((owner.owner as? SubscriptionOwner)?.active == nil)
    }
    #expect(try fixture.pull("sub-77").map(\.delivery) == [2])
  }
}
