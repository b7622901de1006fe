// Tests the owner under rare conditions: slow reads, journal failures, ownership moves and truncated logs.
import NIOCore
import Testing
import Wire

@testable import Engine
@testable import EngineCore
@testable import StorageEmbedded
@testable import SubscriptionRuntime

struct OwnerHazardTests {
  @Test func `arbitrary page tokens do not trap`() throws {
    let fixture = try EngineFixture()
    try fixture.stream("s")
    let subscription = try fixture.subscription("sub", "s") { $0.maxDeliveries = .set(1) }
    try fixture.append(["1", "2"], to: "s")
    let messages = try fixture.pull("sub")
    try fixture.settle("sub", Settlement(nak: [.init(messages[0].ackID)]))
    let numbers = ["\(Int.max)", "\(Int.min)", "-1", "0", "\(UInt64.max)", "x"]
    for after in numbers + numbers.map({ "0:" + $0 }) {
      let deadLetters: Result<ListPage<DeadLetter, String>, SubscriptionError> = try fixture.call {
        fixture.engine.deadLetters(
          of: subscription, after: after, limit: 10, on: fixture.client, reply: $0)
      }
      #expect(try deadLetters.get().items.count <= 1)
      let inFlight: Result<ListPage<MessageInFlight, String>, SubscriptionError> = try fixture.call
      {
        fixture.engine.inFlight(
          of: subscription, after: after, limit: 10, on: fixture.client, reply: $0)
      }
      #expect(try inFlight.get().items.count <= 1)
      let consumers: Result<ListPage<ConsumerInfo, String>, SubscriptionError> = try fixture.call {
        fixture.engine.consumers(
          of: subscription, after: after, limit: 10, on: fixture.client, reply: $0)
      }
      #expect(try consumers.get().items.count <= 1)
    }
  }

  @Test func `a batch that could not be journaled is delivered after the journal recovers`()
    throws
  {
    let fixture = try EngineFixture()
    try fixture.stream("s")
    try fixture.webhook("hook", "s")
    try fixture.append(["1", "2"], to: "s")
    let consumer = try fixture.attach("hook", .webhook) { options in
      options.units = ConsumerOptions.Units(recordsMax: 2, linger: .zero)
      options.credit = 0
    }
    let hold = try consumer.hold()
    fixture.disk.setFault { operation, path in
      operation == "write" && path.contains("wal") ? .full : nil
    }
    fixture.scheduler.on(fixture.client) { hold.credit(1) }
    #expect(consumer.deliveries().isEmpty)
    fixture.disk.setFault(nil)
    fixture.scheduler.advance(by: .seconds(60))
    let batch = try #require(consumer.deliveries().first, "its credit is lost")
    #expect(batch.messages.map(\.value) == ["1", "2"])
    fixture.scheduler.on(fixture.client) { hold.settle(batch.lease, .delivered) }
    #expect(try fixture.status("hook").counts.acked == 2)
  }

  /// Runs jobs one at a time until `count` records are leased.
  private func run(_ fixture: EngineFixture, untilInFlight count: Int) throws {
    let subscription = try #require(
      fixture.engine.subscriptions(prefix: "", after: nil, limit: 1).first)
    while try fixture.inFlightNow(subscription) != count {
      try #require(fixture.scheduler.run(jobsMax: 1) == 1)
    }
  }

  @Test func `the status of an ack is accurate whenever the subscription moves to another node`()
    throws
  {
    var outcomes: Set<Bool> = []
    for jobs in 0... {
      let fixture = try EngineFixture()
      try fixture.stream("s")
      let subscription = try fixture.subscription("sub", "s")
      try fixture.append(["1"], to: "s")
      let id = try #require(fixture.pull("sub").first).ackID
      let response = Box<Result<[SettleStatus], SubscriptionError>>()
      fixture.scheduler.asCurrent(fixture.client) {
        fixture.engine.settle(subscription, Settlement(ack: [id]), on: fixture.client) {
          response.set($0)
        }
      }
      fixture.scheduler.run(jobsMax: jobs)
      if response.value != nil { break }
      fixture.scheduler.on(subscription.journal.executor) { subscription.local.owner?.moveAway() }
      let isSettled: Bool
      switch try #require(response.value, "it was not answered") {
      case .success(let statuses): isSettled = statuses == [.ok]
      case .failure(let error):
        #expect(error == .fenced)
        isSettled = false
      }
      // The next owner loads the journal.
      #expect(try fixture.pull("sub").isEmpty == isSettled, "moved after \(jobs) jobs")
      outcomes.insert(isSettled)
    }
    #expect(outcomes == [true, false])
  }

  @Test func `credit includes a batch that is being journaled`() throws {
    let fixture = try EngineFixture()
    try fixture.stream("s")
    try fixture.webhook("hook", "s")
    try fixture.append(["1", "2", "3", "4"], to: "s")
    let consumer = try fixture.attach("hook", .webhook) { options in
      options.units = ConsumerOptions.Units(recordsMax: 1, linger: .zero)
      options.credit = 0
    }
    let hold = try consumer.hold()
    fixture.scheduler.asCurrent(fixture.client) { hold.credit(1) }
    try run(fixture, untilInFlight: 1)
    fixture.scheduler.on(fixture.client) { hold.credit(2) }
    #expect(consumer.deliveries().count == 2)
  }

  @Test func `a batch that is reassigned before it is durable keeps its members`() throws {
    let fixture = try EngineFixture()
    try fixture.stream("s")
    try fixture.webhook("hook", "s")
    try fixture.append(["1", "2"], to: "s")
    func attach(bytesMax: Int) throws -> PushRecorder {
      try fixture.attach("hook", .webhook) { options in
        options.units = ConsumerOptions.Units(recordsMax: 2, linger: .zero)
        options.credit = 0
        options.bytesMax = bytesMax
      }
    }
    let first = try attach(bytesMax: 1000)
    let second = try attach(bytesMax: 1)
    let (hold, other) = (try first.hold(), try second.hold())
    fixture.scheduler.asCurrent(fixture.client) { hold.credit(1) }
    try run(fixture, untilInFlight: 2)
    fixture.scheduler.on(fixture.client) {
      other.credit(1)
      hold.close()
    }
    #expect(first.deliveries().isEmpty)
    #expect(second.deliveries().map { $0.messages.map(\.value) } == [["1", "2"]])
  }

  @Test func `a delivery is not sent if its lease expires during the read`() throws {
    let fixture = try EngineFixture { $0.cacheBytes = 0 }
    try fixture.stream("s")
    let subscription = try fixture.subscription("sub", "s") {
      $0.ackDeadline = .set(.milliseconds(100))
    }
    try fixture.append(["1"], to: "s")
    #expect(try fixture.pull("sub").count == 1)
    fixture.scheduler.advance(by: .seconds(1))
    fixture.clearChunkCache(subscription)
    let response = Box<Result<Pulled, SubscriptionError>>()
    fixture.scheduler.asCurrent(fixture.client) {
      _ = fixture.engine.pull(
        subscription, consumer: "c", max: 1, bytesMax: 1, wait: .seconds(20), on: fixture.client
      ) { response.set($0) }
    }
    try run(fixture, untilInFlight: 1)
    #expect(response.value == nil)
    fixture.scheduler.advance(by: .milliseconds(101))
    let messages = try #require(response.value).get().messages
    #expect(messages.map(\.delivery) == [3])
    #expect(try fixture.ack("sub", messages) == [.ok])
  }

  @Test func `a subscription that is ahead of a truncated stream continues at the tail`() throws {
    let fixture = try EngineFixture()
    try fixture.stream("s")
    try fixture.append((0..<5).map(String.init), to: "s")
    try fixture.subscription("sub", "s") { $0.start = .set(.tail) }
    // Keep the catalog, but start with empty logs.
    let lost = try EngineFixture(meta: fixture.meta)
    let waiting = try lost.beginPull("sub")
    #expect(waiting.value == nil)
    try lost.append(["a"], to: "s")
    let first = try #require(waiting.value).get().messages
    #expect(first.map(\.value) == ["a"])
    try lost.append(["b"], to: "s")
    try lost.ack("sub", try lost.pull("sub"))
    // The truncated state must survive a crash.
    let again = try lost.crashed()
    #expect(try again.status("sub").backlog.records == 1)
    #expect(try again.pull("sub").map(\.value) == ["a"])
  }

  @Test func `a replay after a restart includes settled records that were not fetched again`()
    throws
  {
    let fixture = try EngineFixture()
    try fixture.stream("s")
    try fixture.subscription("sub", "s") { $0.maxDeliveries = .set(1) }
    try fixture.append((0..<10).map(String.init), to: "s")
    let messages = try fixture.pull("sub")
    try fixture.ack("sub", Array(messages[1..<9]))
    try fixture.settle("sub", Settlement(nak: [.init(messages[9].ackID)]))
    for only in [ReplayRequest.Only.all, .failed] {
      let again = try fixture.crashed()
      let subscription = try again.subscription("sub")
      let result: Result<[SubscriptionStatus.Replay], SubscriptionError> = try again.call {
        again.engine.replay(
          subscription, ReplayRequest(from: .earliest, to: .tail, only: only), on: again.client,
          reply: $0)
      }
      #expect(try result.get().map(\.left) == [only == .all ? 10 : 1])
      var all: [EngineFixture.Message] = []
      while case let some = try again.pull("sub"), !some.isEmpty { all += some }
      #expect(Set(all.map(\.offset)) == (only == .all ? Set(0..<10) : [0, 9]))
    }
  }

  @Test func `a change that exceeds the journal's frame size is rejected, and delivery continues`()
    throws
  {
    let fixture = try EngineFixture { $0.walFileBytes = 8 << 10 }
    try fixture.stream("s")
    let subscription = try fixture.subscription("sub", "s") { fields in
      fields.maxInFlight = .set(10_000)
      fields.maxDeliveries = .set(1)
    }
    for _ in 0..<80 { try fixture.append((0..<100).map(String.init), to: "s") }
    var messages: [EngineFixture.Message] = []
    while case let some = try fixture.pull("sub", max: 1000), !some.isEmpty { messages += some }
    try fixture.settle(
      "sub", Settlement(nak: messages.filter { $0.offset % 2 == 1 }.map { .init($0.ackID) }))
    let result: Result<[SubscriptionStatus.Replay], SubscriptionError> = try fixture.call {
      fixture.engine.replay(
        subscription, ReplayRequest(from: .earliest, to: .tail, only: .failed), on: fixture.client,
        reply: $0)
    }
    #expect(throws: SubscriptionError.self) { try result.get() }
    fixture.scheduler.advance(by: .seconds(2))
    #expect(try fixture.pull("sub", max: 1).map(\.offset) == [0])
  }

  @Test func `a state that does not match the stream fails validation`() {
    let good = DispatchState(startOffsets: [Offset(3), Offset(4)])
    #expect(good.validationError(shardCount: 2) == nil)
    func undeliverable(_ shard: Int, _ serial: UInt64) -> Undeliverable {
      Undeliverable(
        serial: serial, cursor: nil, shardIndex: shard, offset: .zero, deliveries: 1, reason: "",
        at: Timestamp(milliseconds: 0))
    }
    let changes: [(inout DispatchState) -> Void] = [
      { $0.cursors.removeLast() }, { $0.cursors[0].end = Offset(9) },
      { $0.cursors[1].shardIndex = 0 },
      { $0.nextCursor = .max }, { $0.undeliverable = [undeliverable(2, 0)] },
      { $0.undeliverable = [undeliverable(0, 0)] },
      { $0.history.failed = [OffsetRanges(), OffsetRanges(), OffsetRanges()] },
      {
        $0.cursors.append(
          CursorState(cursor: CursorID(2), shardIndex: 7, end: Offset(9), only: nil, floor: .zero))
        $0.nextCursor = 3
      },
    ]
    for change in changes {
      var state = good
      change(&state)
      #expect(state.validationError(shardCount: 2) != nil)
    }
  }

  @Test func `a state is truncated to the tails of the logs`() throws {
    var state = DispatchState(startOffsets: [Offset(10), Offset(4)])
    state.cursors[1].settled = OffsetRanges(merging: [Offset(5)..<Offset(7), Offset(8)..<Offset(9)])
    state.cursors.append(
      CursorState(cursor: CursorID(2), shardIndex: 0, end: Offset(8), only: nil, floor: Offset(6)))
    state.batches = [
      BatchState(
        id: 0,
        members: [.init(cursor: CursorID(1), offsets: OffsetRanges(Offset(4)..<Offset(8)))],
        deliveries: 0, failures: 0, notBefore: Timestamp(milliseconds: 0))
    ]
    (state.nextCursor, state.nextBatch) = (3, 1)
    state.history.failed = [OffsetRanges(Offset(2)..<Offset(9))]
    #expect(state.truncated(to: [Offset(10), Offset(9)]) == nil)
    let cut = try #require(state.truncated(to: [Offset(5), Offset(6)]))
    #expect(cut.cursors.map(\.floor) == [Offset(5), Offset(4)])
    #expect(cut.cursors[1].settled == OffsetRanges(Offset(5)..<Offset(6)))
    #expect(cut.batches[0].members[0].offsets == OffsetRanges(Offset(4)..<Offset(6)))
    #expect(cut.history.failed == [OffsetRanges(Offset(2)..<Offset(5))])
  }

  @Test func `a backoff that was computed with a wrong clock is bounded`() throws {
    let day = Int64(86_400_000)
    for (years, isReady) in [(Int64(3), false), (-3, true)] {
      var state = DispatchState(startOffsets: [.zero])
      state.cursors[0].attempts = [
        CursorState.Attempt(
          offset: .zero, deliveries: 1, failures: 1,
          notBefore: Timestamp(milliseconds: years * 365 * day), isIsolated: false)
      ]
      let now = Instants(monotonic: .zero, wall: Timestamp(milliseconds: 0))
      var core = Dispatcher(DispatchPolicy(), epoch: 1, state: state, firstLease: 1, now: now)
      core.arrived(CursorID(0), .zero..<Offset(1), keys: [0], now: now)
      let consumer = core.join(share: nil)
      #expect((core.lease(consumer, max: 1, asBatch: false, now: now) != nil) == isReady)
      if !isReady { #expect(try #require(core.nextDue) <= .milliseconds(9 * day)) }
    }
  }
}
