// Handles pull requests, and releases any messages that were leased to a client that has disconnected.
import Engine
import NIOCore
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

enum PullHandlers {
  /// `POST /v1/subscriptions/{subscription}:pull`.
  static func pull(_ request: Request) throws(Problem) {
    let subscription = try request.subscription()
    let query = try PullQuery(request)
    if query.wait > .zero { try request.countLive() }
    PullResponse(request, subscription, query).start()
  }

  static func waits(_ request: Request) throws(Problem) -> Bool {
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
  /// A client that half-closes right after its request still gets the messages that are available within this time.
  private static let halfCloseGrace = Duration.milliseconds(250)

  init(_ request: Request, _ subscription: Subscription, _ query: PullQuery) {
    self.request = request
    self.subscription = subscription
    self.query = query
    hub = request.loop.messages
  }

  func start() {
    let response = Confined(self, to: request.executor)
    request.exchange.onClose = { [self] in abandon() }
    if query.wait > .zero {
      let clock = request.loop.gateway.clock
      let graceEnd = clock.monotonic + Self.halfCloseGrace
      // A client that stops sending has usually left, and messages leased to it would be stuck until the lease expires.
      request.exchange.onInputEnd = { [self] in
        let grace = graceEnd - clock.monotonic
        if grace <= .zero { return end() }
        request.executor.schedule(after: grace) { response.value.end() }
      }
      request.staysOpen()
    }
    hub.add(self)
    ticket = request.engine.pull(
      subscription, consumer: query.consumer, max: query.recordsMax, bytesMax: query.bytesMax,
      wait: query.wait, on: request.executor
    ) { response.value.receive($0) }
    // Shutdown began just after the request was admitted.
    if hub.isDraining { end() }
  }

  private func receive(_ result: Result<Pulled, SubscriptionError>) {
    switch result {
    case .success(let pulled):
      if isFinished {
        release(pulled)
      } else {
        close()
        if !respond(pulled.delivery, pulled.backlog, pulled.state) { release(pulled) }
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
    _ delivery: Delivery?, _ backlog: Backlog?, _ state: SubscriptionSpec.State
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
      SubscriptionStatusDocument.write(backlog, into: &buffer)
    } else {
      buffer.writeStaticString("null")
    }
    buffer.writeStaticString(",\"state\":\"")
    buffer.writeStaticString(state.name)
    buffer.writeStaticString("\"}\n")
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

enum MessageHandlers {
  static let parameters = ["consumer", "max_in_flight"]

  /// `GET /v1/subscriptions/{subscription}/messages`.
  static func messages(_ request: Request) throws(Problem) {
    _ = try request.name()
    let query = try query(request)
    try checkAccept(request)
    if request.loop.messages.isDraining { return fail(request, .stopping) }
    let subscription = try request.subscription()
    if request.isHead { return request.respondHead(200, ReadFormat.events.liveHeaders) }
    do throws(Problem) { try request.countLive() } catch { return request.refuse(error) }
    MessageReader(request, subscription, query).start()
  }

  private static func query(_ request: Request) throws(Problem) -> MessageQuery {
    let parameters = try request.query(parameters)
    var query = MessageQuery()
    query.share = try parameters.integer("max_in_flight", in: SubscriptionLimits.maxInFlight)
    if let name = parameters["consumer"] {
      guard ConsumerName.isValid(name) else {
        throw Query.invalid("consumer", ConsumerName.rule)
      }
      query.consumer = name
    }
    return query
  }

  private static func checkAccept(_ request: Request) throws(Problem) {
    let accept = request.head.sharedHeaders.all("accept")
    guard ReadFormat.acceptsEvents(accept) else {
      throw Problem(
        .notAcceptable,
        "This endpoint returns only \(ReadFormat.eventStream). Use POST …:pull to receive JSON.",
        facts: [("offered", .text(ReadFormat.eventStream))])
    }
  }

  /// Sends a retryable error as an event, because a browser's EventSource stops reconnecting after any status but 200.
  static func fail(_ request: Request, _ problem: Problem) {
    guard problem.retryable else { return request.fail(problem) }
    request.start(200, ReadFormat.events.liveHeaders)
    request.exchange.finish(problem, retry: request.loop.messages.settings.errorRetryDelay)
  }
}

enum AckHandlers {
  static let entriesMax = 10_000

  /// `POST /v1/subscriptions/{subscription}:ack`.
  static func ack(_ request: Request) throws(Problem) {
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

/// Parses `{"ack":["a1"],"nak":[{"ack_id":"a2","delay":"5s"}],"extend":[{"ack_id":"a3","by":"60s"}],
/// "term":[{"ack_id":"a4","reason":"bad"}]}`. Any invalid entry rejects the entire request.
struct SettlementParser {
  private(set) var settlement = Settlement()
  private let salt: UInt64
  private let entriesMax: Int
  private var entries = 0

  static let delay = Duration.zero...Duration.seconds(7 * 86_400)
  static let extensions = SubscriptionLimits.ackDeadline
  static let reasonCharactersMax = 255
  private static let lists = ["ack", "nak", "extend", "term"]

  /// - Parameter salt: The subscription's incarnation. IDs from other subscriptions fail their checksum.
  /// - Throws: `bad_json`, `bad_ack_id`, `unknown_field`, `missing_field`, `wrong_type`, `bad_value`, or
  ///   `batch_too_large` for more than `entriesMax` entries.
  static func read(
    _ bytes: UnsafeRawBufferPointer, salt: UInt64, entriesMax: Int
  ) throws(Problem) -> Settlement {
    var reader = SettlementParser(salt: salt, entriesMax: entriesMax)
    try reader.read(try JSONBody(bytes).value)
    return reader.settlement
  }

  private init(salt: UInt64, entriesMax: Int) {
    self.salt = salt
    self.entriesMax = entriesMax
  }

  private mutating func read(_ body: UnsafeRawBufferPointer) throws(Problem) {
    var seen: Set<String> = []
    let isObject = try JSONScanner.forEachMember(in: body) { name, range throws(Problem) in
      guard Self.lists.contains(name) else {
        throw JSONFields.unknown(JSONFields.pointer("", name), known: Self.lists)
      }
      guard seen.insert(name).inserted else { throw Self.duplicate("/\(name)") }
      let list = UnsafeRawBufferPointer(rebasing: body[range])
      if name == "ack" { try readAcks(list) } else { try readEntries(list, name) }
      return true
    }
    guard isObject else { throw JSONFields.wrongType("", "an object") }
  }

  private mutating func readAcks(_ list: UnsafeRawBufferPointer) throws(Problem) {
    let isArray = try JSONScanner.forEachElement(in: list) { range throws(Problem) in
      try count()
      let text = UnsafeRawBufferPointer(rebasing: list[range])
      guard let id = ackID(text) else {
        throw Self.invalidID(text, "/ack/\(settlement.ack.count)")
      }
      settlement.ack.append(id)
      return true
    }
    guard isArray else { throw JSONFields.wrongType("/ack", "an array of ack_ids") }
  }

  /// Returns nil unless `value` is a valid ack ID of this subscription.
  @inline(__always)
  private func ackID(_ value: UnsafeRawBufferPointer) -> AckID? {
    guard value[0] == UInt8(ascii: "\"") else { return nil }
    if let text = JSONScanner.plainContent(of: value) {
      return try? AckID(text: text, salt: salt)
    }
    return JSONScanner.unescaped(value).withUnsafeBytes { try? AckID(text: $0, salt: salt) }
  }

  private mutating func count() throws(Problem) {
    entries += 1
    guard entries <= entriesMax else {
      throw Problem(
        .batchTooLarge, "A request can settle at most \(entriesMax) messages.",
        facts: Problem.limit("settle_entries_max", entriesMax))
    }
  }

  private static func invalidID(_ value: UnsafeRawBufferPointer, _ pointer: String) -> Problem {
    guard value[0] == UInt8(ascii: "\"") else { return JSONFields.wrongType(pointer, "an ack_id") }
    return Problem(
      .badAckID,
      "The value at \(pointer) is not a valid ack_id for this subscription. Send the ack_id of a "
        + "message that you received. No part of the request was applied.",
      facts: [("pointer", .text(pointer))])
  }

  private static func duplicate(_ pointer: String) -> Problem {
    Problem(
      .badJSON, "\(pointer) appears more than once.", facts: [("pointer", .text(pointer))])
  }

  // MARK: Entries of nak, extend and term

  private mutating func readEntries(
    _ list: UnsafeRawBufferPointer, _ name: String
  ) throws(Problem) {
    let detail = name == "nak" ? "delay" : name == "extend" ? "by" : "reason"
    var index = 0
    let isArray = try JSONScanner.forEachElement(in: list) { range throws(Problem) in
      try count()
      let pointer = "/\(name)/\(index)"
      let entry = UnsafeRawBufferPointer(rebasing: list[range])
      let (id, text) = try readEntry(entry, detail, at: pointer)
      try add(id, text, to: name, at: "\(pointer)/\(detail)")
      index += 1
      return true
    }
    guard isArray else { throw JSONFields.wrongType("/\(name)", "an array of objects") }
  }

  private func readEntry(
    _ entry: UnsafeRawBufferPointer, _ detail: String, at pointer: String
  ) throws(Problem) -> (AckID, String?) {
    var id: AckID?
    var text: String?
    let isObject = try JSONScanner.forEachMember(in: entry) { name, range throws(Problem) in
      let value = UnsafeRawBufferPointer(rebasing: entry[range])
      let memberPointer = JSONFields.pointer(pointer, name)
      switch name {
      case "ack_id":
        guard id == nil else { throw Self.duplicate(memberPointer) }
        guard let read = ackID(value) else { throw Self.invalidID(value, memberPointer) }
        id = read
      case detail:
        guard text == nil else { throw Self.duplicate(memberPointer) }
        guard value[0] == UInt8(ascii: "\"") else {
          throw JSONFields.wrongType(
            memberPointer, "a string", isNull: value[0] == UInt8(ascii: "n"))
        }
        text = String(decoding: JSONScanner.unescaped(value), as: UTF8.self)
      default: throw JSONFields.unknown(memberPointer, known: ["ack_id", detail])
      }
      return true
    }
    guard isObject else {
      throw JSONFields.wrongType(pointer, "an object such as {\"ack_id\":\"a…\"}")
    }
    guard let id else { throw Self.missing("\(pointer)/ack_id") }
    return (id, text)
  }

  private static func missing(_ pointer: String) -> Problem {
    Problem(.missingField, "\(pointer) is required.", facts: [("pointer", .text(pointer))])
  }

  private mutating func add(
    _ id: AckID, _ text: String?, to list: String, at pointer: String
  ) throws(Problem) {
    switch list {
    case "nak":
      let delay = try text.map { text throws(Problem) in
        try Self.duration(text, in: Self.delay, at: pointer)
      }
      settlement.nak.append(Settlement.Nak(id, delay: delay))
    case "extend":
      guard let text else { throw Self.missing(pointer) }
      let by = try Self.duration(text, in: Self.extensions, at: pointer)
      settlement.extend.append(Settlement.Extension(id, by: by))
    default:
      let reason = text ?? ""
      guard reason.unicodeScalars.count <= Self.reasonCharactersMax else {
        throw JSONFields.badValue(
          pointer, "a reason can have at most \(Self.reasonCharactersMax) characters.")
      }
      settlement.term.append(Settlement.Term(id, reason: reason))
    }
  }

  private static func duration(
    _ text: String, in range: ClosedRange<Duration>, at pointer: String
  ) throws(Problem) -> Duration {
    guard let value = DurationText.parse(text), range.contains(value) else {
      throw JSONFields.badValue(
        pointer,
        "the value must be a duration from \(DurationText.format(range.lowerBound)) to "
          + "\(DurationText.format(range.upperBound)), such as \"30s\".")
    }
    return value
  }
}
