// Handles ack, nak, extend and term requests. The response is sent once the result is durable.
import GatewayCore
import NIOCore
import SubscriptionRuntime
import Wire

package enum AckHandlers {
  static let entriesMax = 10_000

  /// `POST /v1/subscriptions/{subscription}:ack`.
  package static func ack(_ request: Request) throws(Problem) {
    _ = try request.query([])
    let subscription = try request.subscription()
    let body = try RequestJSON(of: request)
    try request.withBody(longFrom: 64 << 10) { () throws(Problem) in
      guard let bytes = try body.bytes() else {
        throw Problem(
          .emptyBody,
          "The body is empty. It must have the form "
            + "{\"ack\":[…],\"nak\":[…],\"extend\":[…],\"term\":[…]}.")
      }
      return try bytes.withUnsafeReadableBytes { bytes throws(Problem) in
        try SettlementParser.read(bytes, salt: subscription.incarnation, entriesMax: entriesMax)
      }
    } then: { request, settlement in
      settle(request, subscription, settlement)
    }
  }

  private static func settle(
    _ request: Request, _ subscription: Subscription, _ settlement: Settlement
  ) {
    let confined = request.confined
    request.engine.settle(subscription, settlement, on: request.executor) { result in
      let request = confined.value
      switch result {
      case .success(let statuses): respond(request, subscription, settlement, statuses)
      case .failure(let error): request.fail(Problem(error))
      }
    }
  }

  /// Encodes the IDs again instead of keeping their text, which is safe because each ID has exactly one encoding.
  private static func respond(
    _ request: Request, _ subscription: Subscription, _ settlement: Settlement,
    _ statuses: [SettleStatus]
  ) {
    let ids = AckIDs(settlement)
    precondition(ids.count == statuses.count, "\(statuses.count) results for \(ids.count) entries")
    let salt = subscription.incarnation
    request.respondJSON(
      headers: [("cache-control", "no-store")], bytesHint: 72 * statuses.count + 32
    ) { buffer in
      buffer.writeStaticString("{\"results\":[")
      var index = 0
      ids.forEach { id in
        buffer.writeStaticString(index == 0 ? "{\"ack_id\":\"" : ",{\"ack_id\":\"")
        id.write(into: &buffer, salt: salt)
        switch statuses[index] {
        case .ok: buffer.writeStaticString("\",\"status\":\"ok\"}")
        case .stale: buffer.writeStaticString("\",\"status\":\"stale\"}")
        }
        index += 1
      }
      buffer.writeStaticString("]}")
    }
  }

  /// The IDs of a settlement, in the order of the response.
  private struct AckIDs {
    let settlement: Settlement
    init(_ settlement: Settlement) { self.settlement = settlement }

    var count: Int {
      settlement.ack.count + settlement.nak.count + settlement.extend.count
        + settlement.term.count
    }

    func forEach(_ body: (AckID) -> Void) {
      for id in settlement.ack { body(id) }
      for entry in settlement.nak { body(entry.id) }
      for entry in settlement.extend { body(entry.id) }
      for entry in settlement.term { body(entry.id) }
    }
  }
}
