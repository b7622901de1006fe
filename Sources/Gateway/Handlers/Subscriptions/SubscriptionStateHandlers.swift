// Handles the routes that show a subscription's status, and that pause and resume it.
import Engine
import NIOCore
import Wire

enum SubscriptionStateHandlers {
  /// `POST /v1/subscriptions/{subscription}:pause`.
  static func pause(_ request: Request) throws(Problem) { try set(.paused, request) }

  /// `POST /v1/subscriptions/{subscription}:resume`.
  static func resume(_ request: Request) throws(Problem) { try set(.active, request) }

  private static func set(
    _ state: SubscriptionSpec.State, _ request: Request
  ) throws(Problem) {
    _ = try request.query([])
    let subscription = try request.subscription()
    try request.requireNoFields()
    let confined = request.confined
    request.engine.setState(of: subscription, to: state, on: request.executor) {
      switch $0 {
      case .success(let changed): SubscriptionHandlers.show(changed, confined.value)
      case .failure(let error): confined.value.fail(Problem(error, of: .subscription))
      }
    }
  }

  /// `GET /v1/subscriptions/{subscription}`: returns the settings and the status. Never responds with 304, because the
  /// ETag does not cover the status.
  static func get(_ request: Request) throws(Problem) {
    _ = try request.query([])
    let subscription = try request.subscription()
    guard request.engine.source(of: subscription) != nil else {
      return show(subscription, nil, request)
    }
    let confined = request.confined
    request.engine.status(of: subscription, on: request.executor) { result in
      switch result {
      case .success(let status): show(subscription, status, confined.value)
      case .failure(.streamReplaced): show(subscription, nil, confined.value)
      case .failure(let error): confined.value.fail(Problem(error))
      }
    }
  }

  private static func show(
    _ subscription: Subscription, _ status: SubscriptionStatus?, _ request: Request
  ) {
    WebhookHandlers.withStatus(of: subscription, request) { request, writeWebhook in
      SubscriptionHandlers.show(subscription, request) { buffer in
        if let status {
          buffer.writeStaticString(",\"status\":")
          SubscriptionStatusDocument.write(status, into: &buffer)
        }
        writeWebhook(&buffer)
      }
    }
  }
}

enum DeliveryListHandlers {
  /// `GET /v1/subscriptions/{subscription}/consumers`.
  static func consumers(_ request: Request) throws(Problem) {
    let (subscription, page) = try parts(request)
    let reply = replier(request, page) { (item: ConsumerInfo, buffer: inout ByteBuffer) in
      SubscriptionStatusDocument.write(item, into: &buffer)
    }
    request.engine.consumers(
      of: subscription, after: page.after, limit: page.size, on: request.executor, reply: reply)
  }

  /// `GET /v1/subscriptions/{subscription}/in_flight`.
  static func inFlight(_ request: Request) throws(Problem) {
    let (subscription, page) = try parts(request, tokenParts: 2)
    let salt = subscription.incarnation
    let reply = replier(request, page) { (item: MessageInFlight, buffer: inout ByteBuffer) in
      SubscriptionStatusDocument.write(item, salt: salt, into: &buffer)
    }
    request.engine.inFlight(
      of: subscription, after: page.after, limit: page.size, on: request.executor, reply: reply)
  }

  /// `GET /v1/subscriptions/{subscription}/dead_letters`.
  static func deadLetters(_ request: Request) throws(Problem) {
    let (subscription, page) = try parts(request)
    let reply = replier(request, page) { (item: DeadLetter, buffer: inout ByteBuffer) in
      SubscriptionStatusDocument.write(item, into: &buffer)
    }
    request.engine.deadLetters(
      of: subscription, after: page.after, limit: page.size, on: request.executor, reply: reply)
  }

  /// - Parameter tokenParts: The number of colon-separated integers in the list's page tokens.
  private static func parts(
    _ request: Request, tokenParts: Int = 1
  ) throws(Problem) -> (Subscription, Page) {
    let page = try Page(try request.query(["page_size", "page_token"]))
    if let after = page.after {
      let numbers = after.split(separator: ":", omittingEmptySubsequences: false)
      guard numbers.count == tokenParts, numbers.allSatisfy({ UInt64(decimal: $0) != nil }) else {
        throw Page.invalidToken
      }
    }
    return (try request.subscription(), page)
  }

  private static func replier<Item: Sendable>(
    _ request: Request, _ page: Page,
    _ writeItem: @escaping @Sendable (Item, inout ByteBuffer) -> Void
  ) -> @Sendable (Result<ListPage<Item, String>, SubscriptionError>) -> Void {
    let confined = request.confined
    return { result in
      let request = confined.value
      switch result {
      case .success(let list):
        request.respondJSON(
          headers: [("cache-control", "no-store")], bytesHint: 192 * list.items.count + 64
        ) { page.write(list.items, next: list.next, into: &$0, writeItem) }
      case .failure(let error): request.fail(Problem(error))
      }
    }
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

extension Problem {
  init(_ error: SubscriptionError) {
    switch error {
    case .notFound:
      self.init(.subscriptionNotFound, "The subscription was deleted.")
    case .streamReplaced:
      self.init(
        .streamReplaced,
        "The subscription's stream was deleted. A new stream with the same name is a different "
          + "stream, so delete and recreate the subscription."
      )
    case .stopping:
      self.init(.stopping, "The server is shutting down. The request was not applied.")
    case .busy(let reason):
      self.init(.overloaded, reason)
    case .tooManyConsumers(let max):
      self.init(
        .tooManyConsumers, "The subscription has reached its limit of \(max) concurrent consumers.",
        facts: Self.limit("consumers_max", max))
    case .wrongDelivery:
      self.init(
        .wrongDelivery,
        "This request requires a subscription with the delivery type pull."
      )
    case .fenced:
      self.init(
        .ownerMoved, "The subscription has moved to another node. The request was not applied.")
    case .diskFull:
      self.init(.diskFull, "No space is left in the data directory. The request was not applied.")
    case .storage(let reason, let applied):
      self.init(.storageFailed, reason, applied: applied)
    case .badPlace(let shard, let tail):
      guard let tail else {
        self.init(
          .shardNotFound, "The stream has no shard \(shard).",
          facts: [("shard", .text(String(shard)))])
        return
      }
      self.init(
        .beyondTail, "The offset is beyond the tail of shard \(shard), which is \(tail).",
        facts: [("shard", .text(String(shard))), ("tail", .long(tail.rawValue))])
    }
  }
}

enum SeekHandlers {
  /// `POST /v1/subscriptions/{subscription}:seek {"to":"earliest"|"tail"|"@TIME"|{"0":"120"}}`.
  static func seek(_ request: Request) throws(Problem) {
    _ = try request.query([])
    let subscription = try request.subscription()
    guard let body = try request.jsonBody(),
      let target = try target("to", try JSONFields(body, known: ["to"]))
    else { throw missing("/to") }
    let confined = request.confined
    request.engine.seek(subscription, to: target, on: request.executor) { result in
      let request = confined.value
      switch result {
      case .success(let offsets): respond(request, offsets)
      case .failure(let error): request.fail(Problem(error))
      }
    }
  }

  private static func respond(_ request: Request, _ offsets: [Offset]) {
    request.respondJSON(bytesHint: 48 * offsets.count + 32) { buffer in
      buffer.writeStaticString("{\"items\":[")
      SubscriptionStatusDocument.writeList(offsets.enumerated(), into: &buffer) { place, buffer in
        buffer.writeString("{\"shard\":\(place.offset),\"offset\":\"\(place.element)\"}")
      }
      buffer.writeStaticString("]}")
    }
  }

  // MARK: Replay

  /// `POST /v1/subscriptions/{subscription}:replay {"from":…,"to":…,"only":"failed|all"}`.
  static func replay(_ request: Request) throws(Problem) {
    _ = try request.query([])
    let subscription = try request.subscription()
    guard let body = try request.jsonBody() else { throw missing("/from") }
    let fields = try JSONFields(body, known: ["from", "to", "only"])
    guard let from = try target("from", fields) else { throw missing("/from") }
    var only = ReplayRequest.Only.all
    if let text = try fields.text("only") {
      guard let known = ReplayRequest.Only(rawValue: text) else {
        throw JSONFields.badValue("/only", "the value must be all or failed.")
      }
      only = known
    }
    let to = try target("to", fields) ?? .tail
    begin(ReplayRequest(from: from, to: to, only: only), of: subscription, request)
  }

  /// `POST /v1/subscriptions/{subscription}/dead_letters:replay`: replays all dead letters, or those in a range.
  static func replayDeadLetters(_ request: Request) throws(Problem) {
    _ = try request.query([])
    let subscription = try request.subscription()
    var replay = ReplayRequest(from: .earliest, to: .tail, only: .failed)
    if let body = try request.jsonBody() {
      let fields = try JSONFields(body, known: ["from", "to"])
      replay.from = try target("from", fields) ?? replay.from
      replay.to = try target("to", fields) ?? replay.to
    }
    begin(replay, of: subscription, request)
  }

  private static func begin(
    _ replay: ReplayRequest, of subscription: Subscription, _ request: Request
  ) {
    let confined = request.confined
    request.engine.replay(subscription, replay, on: request.executor) { result in
      let request = confined.value
      switch result {
      case .success(let replays):
        request.respondJSON(
          202, headers: [("location", "/v1/subscriptions/\(subscription.name)")],
          bytesHint: 128 * replays.count + 32
        ) { buffer in
          buffer.writeStaticString("{\"items\":[")
          SubscriptionStatusDocument.writeList(
            replays, into: &buffer, SubscriptionStatusDocument.write)
          buffer.writeStaticString("]}")
        }
      case .failure(let error): request.fail(Problem(error))
      }
    }
  }

  // MARK: Positions

  /// Parses a position in the stream. Returns nil if the field is absent.
  private static func target(
    _ name: String, _ fields: JSONFields
  ) throws(Problem) -> SeekTarget? {
    switch fields[name] {
    case nil: return nil
    case .object:
      guard let object = try fields.object(name, known: nil) else { return nil }
      return .offsets(try offsets(object))
    case .string(let text):
      switch text {
      case "earliest": return .earliest
      case "tail": return .tail
      default:
        guard text.hasPrefix("@"), let time = RFC3339.parse(String(text.dropFirst())) else {
          throw JSONFields.badValue("/\(name)", forms + TimeZoneHint.text(text))
        }
        return .time(time)
      }
    case .some(let other):
      throw JSONFields.wrongType(
        "/\(name)", "a string or an object of offsets", isNull: other == .null)
    }
  }

  private static let forms =
    "the value must be earliest, tail, a time such as \"@2026-01-01T00:00:00Z\", or offsets by "
    + "shard such as {\"0\":\"120\"}."

  private static func offsets(_ object: JSONFields) throws(Problem) -> [Int: Offset] {
    var offsets: [Int: Offset] = [:]
    try object.forEach { name, value, pointer throws(Problem) in
      guard let shard = Int(decimal: name) else {
        throw JSONFields.badValue(pointer, "each key must be a shard number such as \"0\".")
      }
      guard case .string(let text) = value else {
        throw JSONFields.wrongType(pointer, "an offset as a string, such as \"120\"")
      }
      guard let offset = UInt64(decimal: text) else {
        throw JSONFields.badValue(
          pointer, "an offset must be an integer in a string, such as \"120\".")
      }
      offsets[shard] = Offset(offset)
    }
    guard !offsets.isEmpty else {
      throw JSONFields.badValue(object.pointer, "the object must contain at least one shard.")
    }
    return offsets
  }

  private static func missing(_ pointer: String) -> Problem {
    Problem(.missingField, "\(pointer) is required: \(forms)", facts: [("pointer", .text(pointer))])
  }
}
