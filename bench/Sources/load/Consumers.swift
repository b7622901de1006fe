// Closed-loop consumers that share a subscription, receive by pull or server-sent events, and acknowledge.
import Glibc

/// The counters that all consumers of a run share.
struct ConsumerCounts {
  var tally: Tally
  var acks: AckQueue
  var acknowledged = 0
  var rejected = 0
  var emptyPulls = 0
  var pull = Histogram()
  var ack = Histogram()
  /// The number of deliveries to leave unacknowledged, so that they stay in flight.
  let held: Int
  private let records: Int

  init(_ options: Options, portion: Int) {
    let ordering = options.text("ordering", "none")
    guard let ordering = Tally.Ordering(rawValue: ordering) else { fail("--ordering \(ordering)") }
    tally = Tally(ordering)
    acks = AckQueue(batchMax: portion)
    held = options.integer("held", 0)
    records = options.integer("records")
  }

  /// Whether all records have been delivered.
  var isDrained: Bool { tally.messages >= records }
  var hasToAck: Bool { acks.hasBatch && acks.count > held }

  mutating func recordResponse(
    _ response: (status: Int, body: UnsafeRawBufferPointer), requested: Int
  ) {
    guard response.status == 200 else { fail(String(decoding: response.body, as: UTF8.self)) }
    let accepted = AckQueue.accepted(response.body)
    acknowledged += accepted
    rejected += requested - accepted
  }

  mutating func forget() {
    acknowledged = 0
    emptyPulls = 0
    pull = Histogram()
    ack = Histogram()
  }

  func add(to report: inout Report, seconds: Double, server: Double) {
    report.add("answers", acknowledged)
    report.add("answers_per_second", Double(acknowledged) / seconds)
    report.add("records_per_second", Double(acknowledged) / seconds)
    report.add("answers_per_server_second", Double(acknowledged) / server)
    report.add("delivered", tally.messages)
    report.add("refused", rejected)
    report.add("repeats", tally.repeats)
    report.add("out_of_order", tally.outOfOrder)
    report.add("empty_pulls", emptyPulls)
    report.add("held", acks.count)
  }
}

/// Pull consumers over HTTP/1.1. Each pulls a batch, acknowledges it in one request, and repeats.
enum PullHTTP1 {
  private struct Consumer {
    let client: HTTPClient
    let pull: [UInt8]
    /// The number of acks in the request in flight, or 0 if that request is a pull.
    var acking = 0
    var sentAt: UInt64 = 0
  }

  static func run(_ options: Options) -> Report {
    let path = "/v1/subscriptions/" + options.text("subscription")
    let batch = options.integer("batch", 100)
    let valueBytes = options.integer("record-bytes", 1024)
    let isKeyed = options.integer("keys", 0) > 0
    var counts = ConsumerCounts(options, portion: batch)
    let poller = Poller()
    var consumers = (0..<options.integer("consumers", 16)).map { index in
      let body = "{\"max_messages\":\(batch),\"wait\":\"1s\",\"consumer\":\"w\(index)\"}"
      let request = HTTP1.request(
        "POST", path: path + ":pull", contentType: "application/json", body: Array(body.utf8))
      let client = HTTPClient(port: options.integer("port"))
      poller.add(client.descriptor, index: index)
      return Consumer(client: client, pull: request.bytes)
    }
    var time = now()

    func send(_ index: Int) {
      consumers[index].sentAt = time
      if counts.hasToAck {
        let (request, count) = counts.acks.takeBatch(path: path + ":ack")
        consumers[index].acking = count
        consumers[index].client.send(request)
      } else {
        consumers[index].acking = 0
        consumers[index].client.send(consumers[index].pull)
      }
    }
    func receive(_ index: Int) {
      let consumer = consumers[index]
      guard let response = consumer.client.receive() else { return }
      time = now()
      if consumer.acking > 0 {
        counts.ack.record(time - consumer.sentAt)
        counts.recordResponse(response, requested: consumer.acking)
      } else {
        guard response.status == 200 else { fail(String(decoding: response.body, as: UTF8.self)) }
        let before = counts.tally.messages
        Message.scan(response.body, valueBytes: valueBytes, isKeyed: isKeyed) { message in
          counts.tally.record(message)
          counts.acks.append(message.ackID)
        }
        counts.acks.closeBatch()
        if counts.tally.messages == before { counts.emptyPulls += 1 }
        counts.pull.record(time - consumer.sentAt)
      }
      send(index)
    }

    for index in consumers.indices { send(index) }
    while counts.acks.count < counts.held, !counts.isDrained {
      _ = poller.wait(milliseconds: 100) { index, _ in receive(index) }
    }
    var window = Window(options)
    while time < window.endsAt, !counts.isDrained {
      _ = poller.wait(milliseconds: 100) { index, _ in receive(index) }
      time = now()
      if window.opens(at: time) { counts.forget() }
    }
    guard window.isOpen else { fail("\(counts.tally.messages) records were too few") }
    var report = Report()
    let (seconds, server) = window.close(into: &report)
    counts.add(to: &report, seconds: seconds, server: server)
    report.add("server_resident_bytes", ProcessUsage.residentBytes(window.processes))
    report.add("latency", counts.pull)
    report.add("ack", counts.ack)
    return report
  }
}

/// Server-sent events consumers. Each has one connection for messages and another for acknowledgements.
enum ConsumeSSE {
  private struct Consumer {
    let events: HTTPClient
    let acks: HTTPClient
    var acking = 0
    var sentAt: UInt64 = 0
    var waiting: AckQueue
  }

  static func run(_ options: Options) -> Report {
    let path = "/v1/subscriptions/" + options.text("subscription")
    let portion = options.integer("batch", 100)
    let valueBytes = options.integer("record-bytes", 1024)
    let isKeyed = options.integer("keys", 0) > 0
    let port = options.integer("port")
    var counts = ConsumerCounts(options, portion: portion)
    let poller = Poller()
    let share = options.integer("share", 1000)
    let open = Array(
      ("GET \(path)/messages?max_in_flight=\(share) HTTP/1.1\r\nHost: 127.0.0.1\r\n"
        + "Accept: text/event-stream\r\n\r\n").utf8)
    var consumers = (0..<options.integer("consumers", 16)).map { index in
      let consumer = Consumer(
        events: HTTPClient(port: port), acks: HTTPClient(port: port),
        waiting: AckQueue(batchMax: portion))
      poller.add(consumer.events.descriptor, index: 2 * index)
      poller.add(consumer.acks.descriptor, index: 2 * index + 1)
      consumer.events.send(open)
      return consumer
    }
    var time = now()

    func acknowledge(_ index: Int) {
      guard consumers[index].acking == 0, consumers[index].waiting.hasBatch else { return }
      let (request, count) = consumers[index].waiting.takeBatch(path: path + ":ack")
      consumers[index].acking = count
      consumers[index].sentAt = time
      consumers[index].acks.send(request)
    }
    func takeEvents(_ index: Int) {
      consumers[index].events.receive { bytes in
        let totalBytes = completeEvents(bytes)
        let events = UnsafeRawBufferPointer(rebasing: bytes[..<totalBytes])
        Message.scan(events, valueBytes: valueBytes, isKeyed: isKeyed) { message in
          counts.tally.record(message)
          consumers[index].waiting.append(message.ackID)
        }
        return totalBytes
      }
      if counts.isDrained { consumers[index].waiting.closeBatch() }
      acknowledge(index)
    }
    func readResponse(_ index: Int) {
      guard let response = consumers[index].acks.receive() else { return }
      counts.ack.record(time - consumers[index].sentAt)
      counts.recordResponse(response, requested: consumers[index].acking)
      consumers[index].acking = 0
      acknowledge(index)
    }

    var window = Window(options)
    while time < window.endsAt, !counts.isDrained {
      _ = poller.wait(milliseconds: 100) { index, _ in
        time = now()
        if index & 1 == 0 { takeEvents(index / 2) } else { readResponse(index / 2) }
      }
      time = now()
      if window.opens(at: time) { counts.forget() }
    }
    guard window.isOpen else { fail("\(counts.tally.messages) records were too few") }
    var report = Report()
    let (seconds, server) = window.close(into: &report)
    counts.add(to: &report, seconds: seconds, server: server)
    report.add("latency", counts.ack)
    return report
  }

  /// Returns the number of bytes up to the end of the last complete event.
  private static func completeEvents(_ bytes: UnsafeRawBufferPointer) -> Int {
    var end = bytes.count
    while end >= 2 {
      if bytes[end - 1] == 10, bytes[end - 2] == 10 { return end }
      end -= 1
    }
    return 0
  }
}
