// Tests requests that a client makes from inside a reply, which runs immediately on the owner's executor.
import Testing

@testable import Engine
@testable import EngineCore

struct ReentrancyTests {
  private let fixture: EngineFixture
  private let attachment: SubscriptionAttachment
  private let leases: [LeaseID]
  private let subscription: Subscription

  init() throws {
    let fixture = try EngineFixture()
    try fixture.stream("s")
    let subscription = try fixture.subscription("sub", "s")
    try fixture.append(["1", "2"], to: "s")
    var options = ConsumerOptions(name: "c", kind: .sse, credit: 2)
    options.recordsMax = 1
    let (attached, leases) = (
      Box<Result<SubscriptionAttachment, SubscriptionError>>(), Box<[LeaseID]>()
    )
    fixture.scheduler.on(fixture.client) {
      fixture.engine.attach(subscription, options, on: subscription.journal.executor) {
        if case .delivery(let delivery) = $0 { leases.set((leases.value ?? []) + [delivery.lease]) }
      } reply: {
        attached.set($0)
      }
    }
    (self.fixture, self.subscription) = (fixture, subscription)
    attachment = try #require(attached.value).get()
    self.leases = try #require(leases.value)
  }

  /// Settles the first lease, and returns the result of acknowledging the second from inside that reply.
  private func acknowledge(after verdict: DeliveryOutcome) -> Result<
    SettleStatus, SubscriptionError
  >? {
    let result = Box<Result<SettleStatus, SubscriptionError>>()
    fixture.scheduler.on(subscription.journal.executor) { [attachment, leases] in
      attachment.settle(leases[0], verdict) { _ in
        attachment.settle(leases[1], .delivered) { result.set($0) }
      }
    }
    return result.value
  }

  @Test func `a request from a reply that needed no journal write gets its own reply`() {
    #expect(acknowledge(after: .retry(after: .zero, countsAsFailure: false)) == .success(.ok))
  }

  @Test func `a request from the reply to a failed journal write gets the same error`() {
    fixture.disk.setFault { operation, path in
      operation == "write" && path.contains("wal") ? .full : nil
    }
    #expect(acknowledge(after: .delivered) == .failure(.diskFull))
  }
}
