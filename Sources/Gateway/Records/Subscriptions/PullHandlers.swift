// Handles pull requests, and releases any messages that were leased to a client that has disconnected.
import GatewayCore
import NIOCore
import SubscriptionRuntime
import Wire

/// The body of a pull, in which every field is optional:
/// `{"max_messages":100,"max_bytes":"1048576","wait":"20s","consumer":"w1"}`.
struct PullQuery {
  var recordsMax = 100
  var bytesMax = ReadQuery.bytesMaxDefault
  var wait = Duration.zero
  var consumer = ""

  static let recordsMaxMax = 10_000
  static let bytesMaxMax = 16 << 20

  init(_ request: Request) throws(Problem) {
    _ = try request.query([])
    guard let body = try request.jsonBody() else { return }
    let fields = try JSONFields(body, known: ["max_messages", "max_bytes", "wait", "consumer"])
    if let records = try fields.integer("max_messages", in: 1...Self.recordsMaxMax) {
      recordsMax = records
    }
    if let text = try fields.text("max_bytes") {
      guard let bytes = Int(decimal: text), (1...Self.bytesMaxMax).contains(bytes) else {
        throw JSONFields.badValue(
          "/max_bytes",
          "the value must be a number of bytes as a string, from \"1\" to \"\(Self.bytesMaxMax)\".")
      }
      bytesMax = bytes
    }
    let waitMax = request.loop.configuration.waitMax
    if let wait = try fields.duration("wait", in: .zero...waitMax) {
      self.wait = min(wait, request.timeLeft ?? wait)
    }
    if let name = try fields.text("consumer") {
      guard ConsumerName.isValid(name) else {
        throw JSONFields.badValue("/consumer", ConsumerName.rule)
      }
      consumer = name
    }
  }
}

package enum PullHandlers {
  /// `POST /v1/subscriptions/{subscription}:pull`.
  package static func pull(_ request: Request) throws(Problem) {
    let subscription = try request.subscription()
    let query = try PullQuery(request)
    if query.wait > .zero { try request.countLive() }
    PullResponse(request, subscription, query).start()
  }

  package static func waits(_ request: Request) throws(Problem) -> Bool {
    try PullQuery(request).wait > .zero
  }
}

/// One pull in progress. Leased messages that do not reach the client are released for redelivery.
final class PullResponse: SlotListMember {
  var listSlot = 0
  private let request: Request
  private let subscription: Subscription
  private let query: PullQuery
  private let hub: MessageHub
  private var ticket: PullTicket?
  private var isFinished = false
  /// A client that half-closes this soon after its request still gets the messages that are already available.
  private static let halfCloseGrace = Duration.milliseconds(250)

  init(_ request: Request, _ subscription: Subscription, _ query: PullQuery) {
    self.request = request
    self.subscription = subscription
    self.query = query
    hub = request.loop.messages
  }

  func start() {
    request.exchange.onClose = { [self] in abandon() }
    if query.wait > .zero {
      let clock = request.loop.gateway.clock
      let graceEnd = clock.monotonic + Self.halfCloseGrace
      // A client that stops sending has usually left, and messages leased to it would be stuck until the lease expires.
      request.exchange.onInputEnd = { [self] in
        guard clock.monotonic < graceEnd else { return end() }
        ticket?.cancel()
        pull(wait: .zero)
      }
      request.staysOpen()
    }
    hub.add(self)
    pull(wait: query.wait)
    // Shutdown began just after the request was admitted.
    if hub.isDraining { end() }
  }

  private func pull(wait: Duration) {
    let response = Confined(self, to: request.executor)
    ticket = request.engine.pull(
      subscription, consumer: query.consumer, max: query.recordsMax, bytesMax: query.bytesMax,
      wait: wait, on: request.executor
    ) { response.value.receive($0) }
  }

  private func receive(_ result: Result<Pulled, SubscriptionError>) {
    switch result {
    case .success(let pulled):
      if isFinished {
        release(pulled)
      } else {
        close()
        if respond(pulled.delivery, pulled.backlog, pulled.state, isFinished: pulled.isFinished) {
          request.compressing?.whenLost { [self] in release(pulled) }
        } else {
          release(pulled)
        }
      }
    case .failure(let error):
      guard !isFinished else { return }
      close()
      request.fail(Problem(error))
    }
  }

  private func release(_ pulled: Pulled) {
    guard let delivery = pulled.delivery else { return }
    request.engine.giveBack(subscription, delivery.lease)
  }

  /// - Returns: False if the client will not receive the response.
  private func respond(
    _ delivery: Delivery?, _ backlog: Backlog?, _ state: SubscriptionSpec.State,
    isFinished: Bool = false
  ) -> Bool {
    let hint = delivery.map(MessageEncoder.bytesHint) ?? 0
    var buffer = request.loop.allocator.buffer(capacity: hint + 128)
    buffer.writeStaticString("{\"messages\":[")
    if let delivery {
      var text = MessageEncoder(.array, salt: subscription.incarnation)
      text.write(delivery, into: &buffer)
    }
    buffer.writeStaticString("],\"backlog\":")
    if let backlog {
      // Pulls are a hot path, so this does not use `JSONValue`.
      buffer.writeStaticString("{\"records\":")
      JSONText.writeDecimalString(UInt64(max(0, backlog.records)), into: &buffer)
      buffer.writeStaticString(",\"oldest_age\":")
      buffer.writeString(backlog.roundedAge.map { "\"\(DurationText.format($0))\"}" } ?? "null}")
    } else {
      buffer.writeStaticString("null")
    }
    buffer.writeStaticString(",\"state\":\"")
    buffer.writeStaticString(state.name)
    buffer.writeStaticString(isFinished ? "\",\"closed\":true}\n" : "\"}\n")
    return request.trySend(200, Self.headers, buffer)
  }

  private static let headers = Headers([
    ("content-type", "application/json"), ("cache-control", "no-store"),
  ])

  /// Cancels the pull and responds with no messages, because the server is stopping or the client has probably left.
  func end() {
    guard !isFinished else { return }
    abandon()
    _ = respond(nil, nil, subscription.spec.state)
  }

  private func abandon() {
    guard !isFinished else { return }
    close()
    ticket?.cancel()
  }

  private func close() {
    isFinished = true
    request.exchange.onClose = nil
    request.exchange.onInputEnd = nil
    hub.remove(self)
  }
}

/// Validates the name that identifies a consumer in status responses.
enum ConsumerName {
  static let bytesMax = 255
  static let rule =
    "a consumer name must be 1 to \(bytesMax) bytes long and contain no control characters."

  static func isValid(_ text: String) -> Bool {
    (1...bytesMax).contains(text.utf8.count)
      && text.unicodeScalars.allSatisfy { $0.value >= 0x20 && $0.value != 0x7f }
  }
}
