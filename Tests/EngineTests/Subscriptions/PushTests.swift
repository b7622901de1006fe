// Tests push consumers: credit, shares, disconnects and webhook batches.
import Testing
import Wire

@testable import Engine
@testable import EngineCore

struct PushTests {
  @Test func `an attached consumer receives records up to its share`() throws {
    let fixture = try EngineFixture()
    try fixture.stream("s")
    try fixture.subscription("sub", "s")
    try fixture.append(["1", "2", "3"], to: "s")
    let consumer = try fixture.attach("sub", share: 2)
    let first = consumer.messages()
    #expect(first.map(\.value) == ["1", "2"])
    try fixture.ack("sub", [first[0]])
    #expect(consumer.messages().map(\.value) == ["3"])
    try fixture.append(["4"], to: "s")
    #expect(consumer.messages() == [])
    try fixture.ack("sub", [first[1]])
    #expect(consumer.messages().map(\.value) == ["4"])
  }

  @Test func `closing a connection releases its records immediately`() throws {
    let fixture = try EngineFixture()
    try fixture.stream("s")
    try fixture.subscription("sub", "s")
    try fixture.append(["1", "2"], to: "s")
    let first = try fixture.attach("sub")
    #expect(first.messages().map(\.value) == ["1", "2"])
    let second = try fixture.attach("sub")
    #expect(second.messages() == [])
    let hold = try first.hold()
    fixture.scheduler.on(fixture.client) { hold.close() }
    let again = second.messages()
    #expect(again.map(\.value) == ["1", "2"])
    #expect(again.map(\.delivery) == [2, 2])
  }

  @Test func `credit limits the number of deliveries`() throws {
    let fixture = try EngineFixture()
    try fixture.stream("s")
    try fixture.subscription("sub", "s")
    try fixture.append(["1", "2", "3"], to: "s")
    let consumer = try fixture.attach("sub") { options in
      options.recordsMax = 1
      options.credit = 0
    }
    #expect(consumer.messages() == [])
    let hold = try consumer.hold()
    fixture.scheduler.on(fixture.client) { hold.credit(2) }
    #expect(consumer.messages().map(\.value) == ["1", "2"])
    fixture.scheduler.on(fixture.client) { hold.more(1) }
    #expect(consumer.messages().map(\.value) == ["3"])
  }

  @Test func `a slow consumer holds only its own share`() throws {
    let fixture = try EngineFixture()
    try fixture.stream("s")
    try fixture.subscription("sub", "s") { $0.maxInFlight = .set(4) }
    let slow = try fixture.attach("sub")
    let quick = try fixture.attach("sub")
    try fixture.append((0..<12).map(String.init), to: "s")
    var messages: [EngineFixture.Message] = []
    while case let some = quick.messages(), !some.isEmpty {
      messages += some
      try fixture.ack("sub", some)
    }
    let kept = slow.messages()
    #expect(kept.count <= 2)
    #expect(messages.count + kept.count == 12)
  }

  @Test func `a webhook batch is journaled before delivery and is retried unchanged`() throws {
    let fixture = try EngineFixture()
    try fixture.stream("s")
    try fixture.webhook("hook", "s")
    try fixture.append(["1", "2", "3"], to: "s")
    func attach(_ fixture: EngineFixture) throws -> PushRecorder {
      try fixture.attach("hook", .webhook) { options in
        options.units = ConsumerOptions.Units(recordsMax: 10, linger: .milliseconds(100))
        options.credit = 1
      }
    }
    let consumer = try attach(fixture)
    #expect(consumer.messages() == [])
    try fixture.append(["4"], to: "s")
    fixture.scheduler.advance(by: .milliseconds(150))
    let unit = try #require(consumer.deliveries().first)
    #expect(unit.isUnit)
    #expect(unit.messages.map(\.value) == ["1", "2", "3", "4"])
    let hold = try consumer.hold()
    fixture.scheduler.on(fixture.client) {
      hold.settle(unit.lease, .retry(after: .seconds(5), countsAsFailure: true))
      hold.credit(1)
    }
    try fixture.append(["5"], to: "s")
    let again = try fixture.crashed()
    let after = try attach(again)
    again.scheduler.advance(by: .milliseconds(150))
    #expect(after.messages().map(\.value) == ["5"])
    let heldAgain = try after.hold()
    again.scheduler.on(again.client) { heldAgain.credit(1) }
    again.scheduler.advance(by: .seconds(6))
    let repeated = try #require(after.deliveries().first)
    #expect(repeated.messages.map(\.value) == ["1", "2", "3", "4"])
    #expect(repeated.messages.map(\.delivery) == [2, 2, 2, 2])
    let status = Box<Result<SettleStatus, SubscriptionError>>()
    again.scheduler.on(again.client) {
      heldAgain.settle(repeated.lease, .delivered) { status.set($0) }
    }
    #expect(try status.value?.get() == .ok)
    #expect(try again.crashed().status("hook").shards[0].floor == Offset(4))
  }

  @Test func `stopping ends attached consumers, and the wrong consumer kind is rejected`() throws {
    let fixture = try EngineFixture()
    try fixture.stream("s")
    try fixture.subscription("sub", "s")
    try fixture.webhook("hook", "s")
    let rejected = try fixture.beginPull("hook")
    #expect(throws: SubscriptionError.wrongDelivery) { try rejected.value?.get() }
    let wrong = try fixture.attach("sub", .webhook)
    #expect(throws: SubscriptionError.wrongDelivery) { try wrong.hold() }
    let consumer = try fixture.attach("sub")
    let waiting = try fixture.beginPull("sub")
    let stopped = Box<Bool>()
    fixture.scheduler.on(fixture.client) {
      fixture.engine.stop(on: fixture.client) { stopped.set(true) }
    }
    fixture.scheduler.advance(by: .seconds(1))
    #expect(stopped.value == true)
    #expect(consumer.end == .stopping)
    #expect(throws: SubscriptionError.stopping) { try waiting.value?.get() }
    let late = try fixture.beginPull("sub")
    #expect(throws: SubscriptionError.stopping) { try late.value?.get() }
  }
}

extension EngineFixture {
  func webhook(_ name: String, _ stream: String) throws {
    try subscription(name, stream) { fields in
      fields.backoff = .absent
      fields.delivery = .set(
        {
          var delivery = DeliveryFields()
          delivery.kind = .set(.webhook)
          delivery.webhook.url = .set("https://example.com/hook")
          return delivery
        }())
    }
  }
}
