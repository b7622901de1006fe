// Posts records to one URL as the server's webhooks do: signed, in order for each key, and with retries.
import Glibc
import NIOCore
import Wire

final class Forwarder {
  struct Settings {
    var target: ServerEndpoint
    var secret: SigningSecret
    var subscription: String
    var incarnation: UInt64
    var stream: String
    var streamIncarnation: UInt64
    var format = Format.record
    /// The subscription's additional request headers.
    var headers: [(name: String, value: String)] = []
    var timeout = Duration.seconds(15)
    var attemptsMax = 5
  }

  enum Format: String { case record, cloudevents, batch }

  private static let concurrency = 8
  /// Reading pauses while this many records are queued.
  private static let waitingMax = 1000
  private static let pauses: [Duration] = [.seconds(1), .seconds(2), .seconds(5), .seconds(10)]
  /// The longest `Retry-After` that is honoured.
  private static let pauseMax = Duration.seconds(3600)

  private let client: Client
  private let settings: Settings
  private let signer: WebhookSigner
  private let source: EventSource
  private var waiting: [Delivery] = []
  /// The keys that have a request in flight.
  private var busyKeys: Set<String> = []
  private var inFlight = 0
  private let output = Terminal.output

  private final class Delivery {
    let id: String
    let record: StoredRecord
    let headers: [(name: String, value: String)]
    let body: ByteBuffer
    /// The number of non-2xx responses so far.
    var rejections = 0
    var attempts = 0
    var due = Duration.zero
    var isInFlight = false

    init(
      id: String, _ record: StoredRecord, _ headers: [(name: String, value: String)],
      _ body: ByteBuffer
    ) {
      (self.id, self.record, self.headers, self.body) = (id, record, headers, body)
    }
  }

  init(_ client: Client, _ settings: Settings) {
    self.client = client
    self.settings = settings
    signer = WebhookSigner(secrets: [settings.secret])
    source = EventSource(stream: settings.stream, incarnation: settings.streamIncarnation)
  }

  var isFull: Bool { waiting.count >= Self.waitingMax }
  var isIdle: Bool { waiting.isEmpty }

  func add(_ record: StoredRecord) {
    var headers: [(name: String, value: String)] = settings.headers
    let id = id(of: record)
    headers.append(("webhook-id", id))
    headers += DeliveryText.place(
      subscription: settings.subscription, stream: settings.stream, shard: record.shard,
      Offset(record.offset), delivery: 1)
    var body = ByteBuffer()
    record.withView { view in
      if settings.format == .batch {
        headers.append(("millrace-records", "1"))
        headers.append(("content-type", DeliveryText.structuredBatch))
        body.writeStaticString("[")
        EventText.write(view, shard: record.shard, of: source, into: &body)
        body.writeStaticString("]")
      } else {
        DeliveryText.write(
          view, shard: record.shard, of: source, isStructured: settings.format == .cloudevents,
          into: &body
        ) { headers.append(($0, $1)) }
      }
    }
    waiting.append(Delivery(id: id, record, headers, body))
  }

  /// The webhook ID, which is the same for every attempt and run. It differs from the server's, which is derived from
  /// internal shard IDs.
  private func id(of record: StoredRecord) -> String {
    let position =
      "\(settings.incarnation) \(settings.streamIncarnation) \(record.shard) \(record.offset)"
    let digest = Array(position.utf8).withUnsafeBytes { Digest.sha256($0) }
    return DeliveryText.idPrefix + digest[..<18].withUnsafeBytes { Base64.encode($0, .url) }
  }

  /// Starts the deliveries that are due.
  /// - Returns: the time at which the next retry is due, if there is one.
  func step(_ now: Duration) -> Duration? {
    var next: Duration?
    var seenKeys: Set<String> = []
    for delivery in waiting {
      guard inFlight < Self.concurrency else { break }
      if delivery.isInFlight { continue }
      // Records without a key are not ordered.
      if let key = delivery.record.key, !key.isEmpty {
        let isFirst = seenKeys.insert(key).inserted
        if !isFirst || busyKeys.contains(key) { continue }
      }
      if delivery.due > now {
        next = min(next ?? delivery.due, delivery.due)
      } else {
        begin(delivery, now)
      }
    }
    return next
  }

  private func begin(_ delivery: Delivery, _ now: Duration) {
    delivery.attempts += 1
    delivery.isInFlight = true
    inFlight += 1
    if let key = delivery.record.key, !key.isEmpty { busyKeys.insert(key) }
    let seconds = Clock.today.milliseconds / 1000
    var request = ClientRequest("POST", "")
    request.destination = settings.target
    request.timeout = settings.timeout
    request.body = delivery.body
    request.headers = delivery.headers.map { name, value in
      (name, name == "millrace-delivery" ? String(delivery.attempts) : value)
    }
    request.headers += [
      ("webhook-timestamp", String(seconds)),
      (
        "webhook-signature",
        signer.signature(id: delivery.id, seconds: seconds, body: delivery.body)
      ), ("user-agent", "millrace"),
    ]
    client.begin(request) { [unowned self] outcome in finish(delivery, outcome, since: now) }
  }

  private func finish(_ delivery: Delivery, _ outcome: Client.Outcome, since start: Duration) {
    inFlight -= 1
    delivery.isInFlight = false
    if let key = delivery.record.key { busyKeys.remove(key) }
    let now = Clock.now
    let time = "\((now - start).milliseconds) ms"
    var pause = Self.pauses[min(delivery.attempts, Self.pauses.count) - 1]
    switch outcome {
    case .success(let response) where response.isSuccess:
      report(delivery, "\(response.status)", .green, time)
      waiting.removeAll { $0 === delivery }
      return
    case .success(let response):
      delivery.rejections += 1
      if let seconds = response["retry-after"].flatMap({ Int64($0) }), seconds > 0 {
        pause = min(.seconds(min(seconds, 1 << 20)), Self.pauseMax)
      }
      if delivery.rejections >= settings.attemptsMax {
        report(delivery, "\(response.status)", .red, time, "skipped after the last attempt")
        waiting.removeAll { $0 === delivery }
        return
      }
      report(delivery, "\(response.status)", .red, time, "retrying in \(Readable.time(pause))")
    // The endpoint is not running or is stopped at a breakpoint, which does not use up an attempt.
    case .failure(let failure):
      report(delivery, "---", .red, time, "\(failure.reason); retrying in \(Readable.time(pause))")
    }
    delivery.due = now + pause
  }

  /// Prints a line such as `12:00:00  204  12 ms  orders shard 0 offset 1044  key ada`.
  private func report(
    _ delivery: Delivery, _ status: String, _ colour: Terminal.Colour, _ time: String,
    _ more: String? = nil
  ) {
    var parts = [
      output.coloured(RecordPrinter.clockTime, .dim), output.coloured(status, colour), time,
      "\(settings.stream) shard \(delivery.record.shard) offset \(delivery.record.offset)",
    ]
    if let key = delivery.record.key, !key.isEmpty {
      parts.append("key " + output.coloured(output.escaped(key, keepingLineBreaks: false), .cyan))
    }
    if delivery.attempts > 1 { parts.append("attempt \(delivery.attempts)") }
    if let more { parts.append(output.escaped(more, keepingLineBreaks: false)) }
    output.write(parts.joined(separator: "  ") + "\n")
  }
}

extension StoredRecord {
  /// Calls `body` with the record in the frame format, which the shared webhook encoders require.
  fileprivate func withView(_ body: (RecordView) -> Void) {
    var all: [UInt8] = []
    func add(_ bytes: some Collection<UInt8>) -> Range<Int> {
      all += bytes
      return all.count - bytes.count..<all.count
    }
    let valueRange = add(bytes)
    let keyRange = key.map { add(Array($0.utf8)) }
    var typeRange: Range<Int>?
    if case .opaque(_, let type) = value { typeRange = add(Array(type.utf8)) }
    let headerRanges = headers.map { (add(Array($0.name.utf8)), add(Array($0.value.utf8))) }
    var builder = FrameBuilder(valuesBytesHint: bytes.count)
    all.withUnsafeBytes { raw in
      func part(_ range: Range<Int>) -> UnsafeRawBufferPointer {
        UnsafeRawBufferPointer(rebasing: raw[range])
      }
      var attributes = RecordAttributes()
      attributes.key = keyRange.map(part)
      attributes.contentType = typeRange.map(part)
      attributes.headers = headerRanges.map { (part($0.0), part($0.1)) }
      builder.append(part(valueRange), attributes)
    }
    let time = RFC3339.parse(time) ?? Timestamp(milliseconds: 0)
    let frame = builder.finish().seal(
      shard: ShardID(1), baseOffset: Offset(offset), epoch: Epoch(1), timestamp: time)
    FrameChunk([frame]).forEachRecord(from: Offset(offset)) { view in
      body(view)
      return false
    }
  }
}
