// The interface between a subscription and the consumers that it pushes records to.
import EngineCore
import Wire

/// The settings of a push consumer.
package struct ConsumerOptions: Sendable {
  package enum Kind: String, Sendable { case pull, sse, webhook }
  /// Webhook batching. A batch (unit) is settled as a whole, and its membership is journaled before it is delivered.
  package struct Units: Sendable, Equatable {
    package var recordsMax: Int
    /// How long an incomplete batch waits for more records.
    package var linger: Duration
    package init(recordsMax: Int, linger: Duration) {
      self.recordsMax = recordsMax
      self.linger = linger
    }
  }
  /// The name in the list of consumers. It does not need to be unique.
  package var name: String
  package var kind: Kind
  /// The maximum number of records in flight. If it is nil, only the consumer's fair share applies.
  package var share: Int?
  /// The maximum number of records in one delivery.
  package var recordsMax = 100
  /// The approximate maximum size of one delivery. A delivery always contains at least one record.
  package var bytesMax = 1 << 20
  package var units: Units?
  /// The number of deliveries that the consumer accepts before it grants more credit.
  package var credit: Int
  package init(name: String, kind: Kind, share: Int? = nil, credit: Int) {
    self.credit = credit
    self.name = name
    self.kind = kind
    self.share = share
  }
}

package enum ConsumerEvent: Sendable {
  case delivery(Delivery)
  /// The last event. The consumer's unsettled records are redelivered to other consumers.
  case ended(ConsumerEnd)
}

package enum ConsumerEnd: Sendable, Equatable {
  /// The stream is closed and all of its records are settled.
  case closed
  /// The subscription was deleted.
  case deleted
  /// The subscription's stream was deleted.
  case streamReplaced
  /// The Engine is stopping.
  case stopping
  /// The subscription's delivery type changed and no longer matches the consumer.
  case wrongDelivery
  /// The subscription cannot continue on this node, for the given reason.
  case failed(String)
}

/// A push consumer's handle to its subscription. The methods can be called from any thread.
package struct Attachment: Sendable {
  enum Command: Sendable {
    case credit(Int, newFirst: Bool)
    case more(Int)
    case settle(
      LeaseID, DeliveryOutcome, reply: @Sendable (Result<SettleStatus, SubscriptionError>) -> Void)
    case close
  }
  let send: @Sendable (Command) -> Void
  /// Whether the stream was closed and all of its records were settled when the consumer attached.
  package var isFinished = false

  init(send: @escaping @Sendable (Command) -> Void) { self.send = send }

  /// Sets the number of deliveries that the consumer accepts from now on.
  /// - Parameter newFirst: Whether records that were never delivered take priority over redeliveries.
  package func credit(_ deliveries: Int, newFirst: Bool = false) {
    send(.credit(deliveries, newFirst: newFirst))
  }

  /// Increases the credit. A consumer that calls this once for each finished delivery never has more outstanding
  /// deliveries than its initial credit.
  package func more(_ deliveries: Int) { send(.more(deliveries)) }

  /// Settles a whole delivery. Replies on the consumer's executor after the commit, or with `.stale` if the consumer no
  /// longer holds the lease.
  package func settle(
    _ lease: LeaseID, _ verdict: DeliveryOutcome,
    reply: @escaping @Sendable (Result<SettleStatus, SubscriptionError>) -> Void = { _ in }
  ) {
    send(.settle(lease, verdict, reply: reply))
  }

  /// Detaches the consumer and releases its unsettled records. A delivery that was already sent may still arrive.
  package func close() { send(.close) }
}

/// A handle to cancel a pull request from any thread.
package struct PullTicket: Sendable {
  let abandon: @Sendable () -> Void
  /// Suppresses the reply and releases any records that were leased for the request. After the reply this has no
  /// effect, so use `Engine.giveBack` instead.
  package func cancel() { abandon() }
}

extension ConsumerEnd {
  init(_ error: SubscriptionError) {
    switch error {
    case .notFound: self = .deleted
    case .streamReplaced: self = .streamReplaced
    case .stopping: self = .stopping
    case .wrongDelivery: self = .wrongDelivery
    default: self = .failed("\(error)")
    }
  }
}
