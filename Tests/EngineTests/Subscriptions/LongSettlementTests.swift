// Tests that a large settle request is applied in parts but is journaled and answered as one request.
import Testing
import Wire

@testable import Engine
@testable import EngineCore
@testable import SubscriptionRuntime

struct LongSettlementTests {
  private let fixture: EngineFixture
  private let subscription: Subscription
  private let messages: [EngineFixture.Message]

  init() throws {
    fixture = try EngineFixture()
    try fixture.stream("s")
    subscription = try fixture.subscription("sub", "s") { $0.maxInFlight = .set(10_000) }
    for start in stride(from: 0, to: 3500, by: 500) {
      try fixture.append((start..<(start + 500)).map(String.init), to: "s")
    }
    var messages: [EngineFixture.Message] = []
    while messages.count < 3500 { messages += try fixture.pull("sub", max: 3500) }
    self.messages = messages
  }

  private var executor: TestExecutor? { subscription.journal.executor as? TestExecutor }

  private var inFlight: Int {
    fixture.scheduler.asCurrent(executor) {
      (subscription.local.owner as? SubscriptionOwner)?.active?.session.dispatcher.inFlight ?? 0
    }
  }

  private func begin(
    _ settlement: Settlement
  ) -> Box<Result<[SettleStatus], SubscriptionError>> {
    let response = Box<Result<[SettleStatus], SubscriptionError>>()
    fixture.scheduler.asCurrent(fixture.client) {
      fixture.engine.settle(subscription, settlement, on: fixture.client) { response.set($0) }
    }
    return response
  }

  @Test func `each job settles at most one part, and the journal gets one record`() throws {
    let ids = messages.map(\.ackID)
    let tail = subscription.journal.tail
    // One ID appears twice. The second use is stale even though it is in another part.
    let response = begin(
      Settlement(
        ack: Array(ids[..<1500]), nak: ids[2500...].map { .init($0) } + [.init(ids[0])],
        extend: ids[1500..<2000].map { .init($0, by: .seconds(60)) },
        term: ids[2000..<2500].map { .init($0, reason: "bad") }))
    var (before, most) = (inFlight, 0)
    while fixture.scheduler.run(jobsMax: 1) == 1 {
      most = max(most, before - inFlight)
      before = inFlight
    }
    #expect(most == SettlementHandler.partSize)
    #expect(inFlight == 500)
    let statuses = try #require(response.value).get()
    #expect(statuses.count == 3501)
    #expect(statuses.indices.filter { statuses[$0] == .stale } == [2500])
    #expect(subscription.journal.tail == tail + 1)
    #expect(try fixture.crashed().status("sub").counts.dropped == 500)
  }

  @Test func `a seek during the request makes the remaining parts stale`() throws {
    let response = begin(Settlement(ack: messages.map(\.ackID)))
    fixture.scheduler.run(jobsMax: 1)
    let seekResult = Box<Result<[Offset], SubscriptionError>>()
    fixture.scheduler.on(fixture.client) {
      fixture.engine.seek(subscription, to: .earliest, on: fixture.client) { seekResult.set($0) }
    }
    #expect(try seekResult.value?.get() == [.zero])
    let statuses = try #require(response.value).get()
    #expect(statuses.count == 3500 && statuses.contains(.stale) && statuses.contains(.ok))
    #expect(try fixture.pull("sub", max: 1).map(\.value) == ["0"])
  }

  @Test func `a journal failure during the request fails the whole request`() throws {
    let early = begin(Settlement(ack: [messages[0].ackID]))
    fixture.disk.setFault { operation, path in
      operation == "write" && path.contains("wal") ? .full : nil
    }
    fixture.scheduler.run(jobsMax: 1)
    let response = begin(Settlement(ack: messages[1...].map(\.ackID)))
    fixture.scheduler.run()
    #expect(throws: SubscriptionError.self) { try early.value?.get() }
    #expect(throws: SubscriptionError.self) { try response.value?.get() }
    fixture.disk.setFault(nil)
    fixture.scheduler.advance(by: .seconds(60))
    #expect(try fixture.pull("sub", max: 1).map(\.value) == ["0"])
  }
}
