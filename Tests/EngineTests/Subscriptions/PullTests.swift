// Tests pulling and acknowledging with a real store.
import Testing
import Wire

@testable import Engine
@testable import EngineCore
@testable import SubscriptionRuntime

struct PullTests {
  @Test func `records are delivered once and in order, and can be acknowledged once`() throws {
    let fixture = try EngineFixture()
    try fixture.stream("s")
    try fixture.subscription("sub", "s")
    try fixture.append(["1", "2", "3"], to: "s")
    let first = try fixture.pull("sub", max: 2)
    #expect(first.map(\.value) == ["1", "2"])
    #expect(first.map(\.delivery) == [1, 1])
    let second = try fixture.pull("sub")
    #expect(second.map(\.value) == ["3"])
    #expect(try fixture.pull("sub") == [])
    #expect(try fixture.ack("sub", first + second) == [.ok, .ok, .ok])
    #expect(try fixture.ack("sub", first) == [.stale, .stale])
    let status = try fixture.status("sub")
    #expect(status.backlog == Backlog(records: 0, oldestAge: nil))
    #expect(status.shards.map(\.floor) == [Offset(3)])
    #expect(status.counts.acked == 3)
  }

  @Test func `after a crash, only unacknowledged records are redelivered`() throws {
    let fixture = try EngineFixture()
    try fixture.stream("s")
    try fixture.subscription("sub", "s")
    try fixture.append((0..<10).map(String.init), to: "s")
    let messages = try fixture.pull("sub")
    let settled = messages.filter { $0.offset % 3 == 0 }
    try fixture.ack("sub", settled)
    let again = try fixture.crashed()
    let remaining = try again.pull("sub")
    #expect(remaining.map(\.offset) == [1, 2, 4, 5, 7, 8])
    // Ack IDs from before the crash belong to the previous owner.
    #expect(try again.ack("sub", [messages[1]]) == [.stale])
    try again.ack("sub", remaining)
    #expect(try again.crashed().pull("sub") == [])
  }

  @Test func `a long poll returns when a record arrives, and is empty after its timeout`() throws {
    let fixture = try EngineFixture()
    try fixture.stream("s")
    try fixture.subscription("sub", "s")
    let waiting = try fixture.beginPull("sub", wait: .seconds(5))
    fixture.scheduler.advance(by: .seconds(4))
    #expect(waiting.value == nil)
    try fixture.append(["x"], to: "s")
    #expect(try waiting.value?.get().messages.map(\.value) == ["x"])
    let idle = try fixture.beginPull("sub", wait: .seconds(5))
    fixture.scheduler.advance(by: .seconds(6))
    let empty = try #require(idle.value).get()
    #expect(empty.delivery == nil)
    #expect(empty.backlog.records == 1)
  }

  @Test func `waiting pulls are served in arrival order`() throws {
    let fixture = try EngineFixture()
    try fixture.stream("s")
    try fixture.subscription("sub", "s")
    let first = try fixture.beginPull("sub", as: "a", max: 1)
    let second = try fixture.beginPull("sub", as: "b", max: 1)
    try fixture.append(["1"], to: "s")
    try fixture.append(["2"], to: "s")
    #expect(try first.value?.get().messages.map(\.value) == ["1"])
    #expect(try second.value?.get().messages.map(\.value) == ["2"])
  }

  @Test func `a cancelled pull releases the records that were leased for it`() throws {
    let fixture = try EngineFixture()
    try fixture.stream("s")
    let subscription = try fixture.subscription("sub", "s")
    let response = Box<Result<Pulled, SubscriptionError>>()
    let ticket = Box<PullTicket>()
    fixture.scheduler.on(fixture.client) {
      ticket.set(
        fixture.engine.pull(
          subscription, consumer: "a", max: 10, bytesMax: 1 << 20, wait: .seconds(20),
          on: fixture.client
        ) { response.set($0) })
    }
    // Cancel the request after the record is leased but before the response arrives.
    let stream = try #require(fixture.engine.stream(named: "s"))
    var builder = FrameBuilder(valuesBytesHint: 16)
    [UInt8](arrayLiteral: 49).withUnsafeBytes { builder.appendPlain($0) }
    let draft = builder.finish()
    fixture.scheduler.asCurrent(fixture.client) {
      fixture.engine.append(draft, to: stream.shards[0], if: .none, on: fixture.client) { _ in }
    }
    while try fixture.inFlightNow(subscription) == 0 {
      try #require(fixture.scheduler.run(jobsMax: 1) == 1)
    }
    fixture.scheduler.on(fixture.client) { ticket.value?.cancel() }
    #expect(response.value == nil)
    let next = try fixture.pull("sub")
    #expect(next.map(\.value) == ["1"])
    #expect(next.map(\.delivery) == [1])
  }

  @Test func `a response respects its byte limit, and the next pull returns the remainder`() throws
  {
    let fixture = try EngineFixture()
    try fixture.stream("s")
    try fixture.subscription("sub", "s")
    for index in 0..<4 { try fixture.append(["\"\(index)\(filler(3000))\""], to: "s") }
    let first = try fixture.pull("sub", bytesMax: 7000)
    #expect(first.map(\.offset) == [0, 1])
    #expect(try fixture.pull("sub", bytesMax: 10).map(\.offset) == [2])
    let last = try fixture.pull("sub")
    #expect(last.map(\.offset) == [3])
    #expect(last.map(\.delivery) == [1])
  }

  @Test func `a record is redelivered after its deadline with a higher delivery count`() throws {
    let fixture = try EngineFixture()
    try fixture.stream("s")
    try fixture.subscription("sub", "s") { $0.ackDeadline = .set(.seconds(3)) }
    try fixture.append(["1"], to: "s")
    let first = try fixture.pull("sub")
    let waiting = try fixture.beginPull("sub")
    fixture.scheduler.advance(by: .seconds(2))
    #expect(waiting.value == nil)
    fixture.scheduler.advance(by: .seconds(2))
    let second = try #require(waiting.value).get().messages
    #expect(second.map(\.value) == ["1"])
    #expect(second.map(\.delivery) == [2])
    #expect(try fixture.ack("sub", first) == [.stale])
    #expect(try fixture.ack("sub", second) == [.ok])
    // The delivery count survives a crash.
    try fixture.append(["2"], to: "s")
    _ = try fixture.pull("sub")
    fixture.scheduler.advance(by: .seconds(4))
    #expect(try fixture.crashed().pull("sub").map(\.delivery) == [2])
  }

  @Test func `records that were evicted from the cache are read again`() throws {
    let fixture = try EngineFixture()
    try fixture.stream("s")
    try fixture.subscription("sub", "s") { $0.maxInFlight = .set(1000) }
    for index in 0..<60 { try fixture.append(["\"\(index) \(filler(4000))\""], to: "s") }
    var all: [EngineFixture.Message] = []
    while all.count < 60 {
      let some = try fixture.pull("sub", max: 1000, bytesMax: 8 << 20)
      try #require(!some.isEmpty)
      all += some
    }
    fixture.clearChunkCache(try fixture.subscription("sub"))
    try fixture.settle(
      "sub", Settlement(nak: [Settlement.Nak(all[3].ackID), .init(all[50].ackID)]))
    let again = try fixture.pull("sub")
    #expect(again.map(\.offset) == [3, 50])
    #expect(again.map(\.value) == [all[3].value, all[50].value])
  }

  @Test func `a paused subscription accepts acks and delivers nothing`() throws {
    let fixture = try EngineFixture()
    try fixture.stream("s")
    let subscription = try fixture.subscription("sub", "s")
    try fixture.append(["1", "2"], to: "s")
    let first = try fixture.pull("sub", max: 1)
    let paused: Result<Subscription, CatalogError> = try fixture.call {
      fixture.engine.setState(of: subscription, to: .paused, on: fixture.client, reply: $0)
    }
    _ = try paused.get()
    let waiting = try fixture.beginPull("sub", wait: .seconds(1))
    #expect(try fixture.ack("sub", first) == [.ok])
    fixture.scheduler.advance(by: .seconds(2))
    let empty = try #require(waiting.value).get()
    #expect(empty.delivery == nil)
    #expect(empty.state == .paused)
    let last = try fixture.beginPull("sub")
    let resumed: Result<Subscription, CatalogError> = try fixture.call {
      fixture.engine.setState(
        of: try! fixture.subscription("sub"), to: .active, on: fixture.client, reply: $0)
    }
    _ = try resumed.get()
    #expect(try last.value?.get().messages.map(\.value) == ["2"])
  }

  @Test func `trimmed records are reported as a gap, and delivery continues`() throws {
    let fixture = try EngineFixture()
    try fixture.stream("s")
    try fixture.subscription("sub", "s")
    for index in 0..<10 { try fixture.append([String(index)], to: "s") }
    try fixture.trim("s", before: 4)
    #expect(try fixture.pull("sub").map(\.offset) == [4, 5, 6, 7, 8, 9])
    let status = try fixture.status("sub")
    #expect(status.gaps.map(\.offsets) == [Offset(0)..<Offset(4)])
    #expect(status.counts.missed == 4)
    #expect(try fixture.crashed().status("sub").counts.missed == 4)
  }

  @Test func `deleting a subscription or its stream fails the waiting pulls`() throws {
    let fixture = try EngineFixture()
    try fixture.stream("s")
    let subscription = try fixture.subscription("sub", "s")
    let other = try fixture.subscription("other", "s")
    let waiting = try fixture.beginPull("sub")
    let also = try fixture.beginPull("other")
    let deleted: Result<Void, CatalogError> = try fixture.call {
      fixture.engine.deleteSubscription("sub", ifRevision: nil, on: fixture.client, reply: $0)
    }
    try deleted.get()
    #expect(throws: SubscriptionError.notFound) { try waiting.value?.get() }
    let late: Result<[SettleStatus], SubscriptionError> = try fixture.call {
      fixture.engine.settle(subscription, Settlement(), on: fixture.client, reply: $0)
    }
    #expect(throws: SubscriptionError.notFound) { try late.get() }
    let gone: Result<Void, CatalogError> = try fixture.call {
      fixture.engine.deleteStream(
        "s", ifRevision: nil, force: true, on: fixture.client, reply: $0)
    }
    try gone.get()
    #expect(throws: SubscriptionError.streamReplaced) { try also.value?.get() }
    try fixture.stream("s")
    let after: Result<SubscriptionStatus, SubscriptionError> = try fixture.call {
      fixture.engine.status(of: other, on: fixture.client, reply: $0)
    }
    #expect(throws: SubscriptionError.streamReplaced) { try after.get() }
  }
}

func filler(_ count: Int) -> String { String(repeating: "x", count: count) }

extension EngineFixture {
  /// Empties the chunk cache, as the owner does when the node's budget is exceeded.
  func clearChunkCache(_ subscription: Subscription) {
    scheduler.asCurrent(subscription.journal.executor as? TestExecutor) {
      (subscription.local.owner as? SubscriptionOwner)?.active?.session.cache.clear()
    }
  }

  /// Returns the number of leased records without running any jobs.
  func inFlightNow(_ subscription: Subscription) throws -> Int {
    scheduler.asCurrent(subscription.journal.executor as? TestExecutor) {
      (subscription.local.owner as? SubscriptionOwner)?.active?.session.dispatcher.inFlight ?? 0
    }
  }
}
