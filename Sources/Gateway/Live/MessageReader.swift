// One consumer over server-sent events: it is given its share, and what it has not settled goes back when it leaves.
import Engine
import NIOCore
import Wire

/// What a reader of messages asked for.
struct MessageQuery {
  /// Shown in `consumers`.
  var consumer = ""
  /// nil: a fair share of the subscription's `max_in_flight`.
  var share: Int?
}

/// From the request on: attaches to the subscription, begins the answer once it is attached, and writes each delivery
/// as it comes. A few deliveries may be on their way; whatever its client does not take holds the next ones back.
final class MessageReader: LiveReader {
  var listSlot = 0
  private let request: Request
  private let exchange: any Exchange
  private let subscription: Subscription
  private let query: MessageQuery
  private let hub: MessageHub
  private var text: MessageEncoder
  private var phase = Phase.attaching
  /// Deliveries that the client has taken, or will soon, without the subscription having been told so.
  private var unreportedCredit = 0
  private var lastWriteTick: Int

  private enum Phase {
    case attaching
    case attached(Attachment)
    case closed
  }

  /// Frame bytes of one delivery: what a socket may be given at once.
  static let deliveryBytesMax = 256 << 10
  /// How many may be between the subscription and the client's socket.
  static let deliveriesMax = 8

  init(_ request: Request, _ subscription: Subscription, _ query: MessageQuery) {
    self.request = request
    exchange = request.exchange
    self.subscription = subscription
    self.query = query
    hub = request.loop.messages
    text = MessageEncoder(.events, salt: subscription.incarnation)
    lastWriteTick = hub.heartbeat.tick
  }

  func start() {
    hub.add(self)
    exchange.onClose = { [self] in close() }
    var options = ConsumerOptions(
      name: query.consumer, kind: .sse, share: query.share, credit: Self.deliveriesMax)
    options.bytesMax = Self.deliveryBytesMax
    let reader = Confined(self, to: hub.executor)
    request.engine.attach(subscription, options, on: hub.executor) {
      reader.value.receive($0)
    } reply: {
      reader.value.receive($0)
    }
  }

  private func receive(_ result: Result<Attachment, SubscriptionError>) {
    switch (result, phase) {
    case (.success(let attachment), .attaching):
      phase = .attached(attachment)
      begin()
    case (.success(let attachment), _):
      // The client, or the server, did not wait for it.
      attachment.close()
    case (.failure(let error), .attaching):
      close()
      MessageHandlers.fail(request, Problem(error))
    case (.failure, _): break
    }
  }

  private func begin() {
    request.start(200, ReadFormat.events.liveHeaders)
    exchange.onDrain = { [self] in grantCredit() }
    let name = subscription.name
    let consumer = query.consumer
    let settings = hub.settings
    send(
      BodyChunk { buffer in
        buffer.writeStaticString("event: open\ndata: {\"subscription\":")
        JSONText.writeEscapedString(name, into: &buffer)
        buffer.writeStaticString(",\"consumer\":")
        JSONText.writeEscapedString(consumer, into: &buffer)
        buffer.writeStaticString(",\"heartbeat_ms\":")
        JSONText.writeDecimal(UInt64(settings.heartbeatInterval.milliseconds), into: &buffer)
        buffer.writeStaticString("}\n")
        SSEText.writeRetry(after: settings.reconnectDelay, into: &buffer)
        SSEText.endEvent(into: &buffer)
      })
  }

  // MARK: Messages

  private func receive(_ event: ConsumerEvent) {
    guard case .attached = phase else { return }
    switch event {
    case .delivery(let delivery):
      send(
        BodyChunk(bytesHint: MessageEncoder.bytesHint(delivery)) { text.write(delivery, into: &$0) }
      )
      unreportedCredit += 1
      grantCredit()
    case .ended(let reason): end(reason)
    }
  }

  private var isSlow: Bool { exchange.unsentBytes > hub.settings.unsentBytesMax }

  /// Asks for more once the client has taken half of what may be on its way: a word for each delivery would cost more.
  private func grantCredit() {
    guard unreportedCredit >= Self.deliveriesMax / 2, !isSlow,
      case .attached(let attachment) = phase
    else { return }
    attachment.more(unreportedCredit)
    unreportedCredit = 0
  }

  private func send(_ chunk: BodyChunk) {
    lastWriteTick = hub.heartbeat.tick
    exchange.write(chunk)
  }

  func ticked() {
    guard case .attached = phase else { return }
    // The transport says when it has drained; this is for what it never held.
    grantCredit()
    guard !isSlow, hub.heartbeat.isDue(since: lastWriteTick) else { return }
    send(LiveEventEncoder.heartbeat(.events(EventFormat())))
  }

  // MARK: Ending

  func end() { end(.stopping) }

  /// The subscription has no more for it, or the server stops.
  func end(_ reason: ConsumerEnd) {
    if case .attaching = phase {
      close()
      return MessageHandlers.fail(request, .stopping)
    }
    guard case .attached = phase else { return }
    switch reason {
    case .deleted: finish("deleted")
    case .streamReplaced: finish("stream_deleted")
    case .wrongDelivery: finish("delivery_changed")
    case .stopping:
      fail(
        Problem(
          .stopping, "The server is shutting down. Reconnect after the delay in the retry field."))
    case .failed(let reason): fail(Problem(.storageFailed, reason))
    }
  }

  /// For good: whoever comes back gets the status that says so, and a browser gives up on that.
  private func finish(_ reason: StaticString) {
    close()
    exchange.write(
      BodyChunk { buffer in
        buffer.writeStaticString("event: end\ndata: {\"reason\":\"")
        buffer.writeStaticString(reason)
        buffer.writeStaticString("\"}\n\n")
      })
    exchange.finish()
  }

  private func fail(_ problem: Problem) {
    close()
    exchange.finish(problem, retry: hub.settings.errorRetryDelay)
  }

  /// Lets go of everything; what it has not settled goes back at once.
  private func close() {
    switch phase {
    case .closed: return
    case .attaching: break
    case .attached(let attachment): attachment.close()
    }
    phase = .closed
    hub.remove(self)
    exchange.onDrain = nil
    exchange.onClose = nil
  }
}

// MARK: - All of a loop
//
// The consumers of one event loop: pulls that wait and readers of messages, with their heartbeat.

final class MessageHub: LiveReaders<MessageReader> {
  private var pulls = SlotList<PullResponse>()

  init(on executor: any Executor, metrics: LoopMetrics, settings: TailSettings) {
    super.init(.messages, on: executor, metrics: metrics, settings: settings)
  }

  func add(_ pull: PullResponse) {
    pulls.compact()
    pulls.add(pull)
    metrics.countLive(.pull, 1)
  }

  func remove(_ pull: PullResponse) {
    pulls.remove(pull)
    metrics.countLive(.pull, -1)
  }

  /// Answers pulls that wait, too.
  override func drain() {
    super.drain()
    for slot in 0..<pulls.end { pulls[slot]?.end() }
  }
}

// MARK: - Text
//
// A delivered record in its envelope, as JSON text: the one encoder behind pull answers and server-sent messages.

/// Writes `{"ack_id":"a…","delivery":1,"deadline":"2026-01-01T00:00:30.000Z","record":{…}}`; the record is as in reads.
/// Never writes CR or LF. For one subscription.
struct MessageEncoder {
  /// What stands before and after each message, and between two.
  struct Framing {
    let prefix: StaticString
    let separator: StaticString
    let suffix: StaticString

    /// Elements of an array.
    static let array = Framing(prefix: "", separator: ",", suffix: "")
    /// Events, each for itself. They have no id: the place is the server's, not the client's.
    static let events = Framing(prefix: "event: message\ndata: ", separator: "", suffix: "\n\n")
  }

  private let salt: UInt64
  private let framing: Framing
  private let head: [UInt8]
  /// One a shard, made when the shard first comes.
  private var records: [RecordEncoder?] = []
  /// Of the delivery being written: `,"deadline":"…"`, or nothing.
  private var deadline: [UInt8] = []
  /// `","delivery":1,"deadline":"…","record":`, of this count: most messages share it.
  private var middle: (delivery: UInt32, text: [UInt8]) = (0, [])

  /// - Parameter salt: the subscription's incarnation.
  init(_ framing: Framing, salt: UInt64) {
    self.salt = salt
    self.framing = framing
    head = framing.prefix.withUTF8Buffer { Array($0) } + Array("{\"ack_id\":\"".utf8)
  }

  /// About how many bytes `delivery` takes.
  static func bytesHint(_ delivery: Delivery) -> Int {
    delivery.pieces.reduce(160 * delivery.recordCount) { sum, piece in
      let chunkRecords = max(1, piece.chunk.end.distance(from: piece.chunk.start))
      return sum + piece.chunk.byteCount / chunkRecords * piece.picks.count
    }
  }

  /// Writes every record of `delivery`, in its order.
  mutating func write(_ delivery: Delivery, into buffer: inout ByteBuffer) {
    prepare(delivery)
    var isFirst = true
    for piece in delivery.pieces {
      var record = recordText(piece.shardIndex)
      var written = 0
      piece.forEachRecord { view, pick in
        if !isFirst { buffer.writeStaticString(framing.separator) }
        isFirst = false
        if pick.delivery != middle.delivery { prepare(count: pick.delivery) }
        buffer.writeBytes(head)
        delivery.ackID(pick, in: piece).write(into: &buffer, salt: salt)
        buffer.writeBytes(middle.text)
        record.write(view, into: &buffer)
        buffer.writeInteger(UInt8(ascii: "}"))
        buffer.writeStaticString(framing.suffix)
        written += 1
        return true
      }
      precondition(written == piece.picks.count, "a chunk lacks records that were picked from it")
      records[piece.shardIndex] = record
    }
  }

  private mutating func recordText(_ shard: Int) -> RecordEncoder {
    if shard >= records.count {
      records.append(contentsOf: repeatElement(nil, count: shard + 1 - records.count))
    }
    defer { records[shard] = nil }
    return records[shard] ?? RecordEncoder(shard: shard)
  }

  private mutating func prepare(_ delivery: Delivery) {
    guard let time = delivery.deadline else {
      deadline = []
      return prepare(count: 1)
    }
    var text = ByteBuffer()
    text.writeStaticString(",\"deadline\":\"")
    RFC3339.write(time, into: &text)
    text.writeStaticString("\"")
    deadline = Array(text.readableBytesView)
    prepare(count: 1)
  }

  private mutating func prepare(count: UInt32) {
    middle = (
      count, Array("\",\"delivery\":\(count)".utf8) + deadline + Array(",\"record\":".utf8)
    )
  }
}
