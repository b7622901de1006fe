// Appends at a fixed rate, and measures the time from each scheduled append to its webhook delivery.
// Optional live readers of the stream and of a view are timed in the same way.
//
// The appender and the receiver share one process, so the timestamps in records need no clock synchronisation.
import CLinux
import Glibc

/// A webhook endpoint that reads the marker in each request body and responds with 204.
private struct Receiver {
  private struct Client {
    let descriptor: CInt
    let input = UnsafeMutableRawPointer.allocate(byteCount: Receiver.inputBytes, alignment: 16)
    var received = 0
  }
  private static let inputBytes = 64 * 1024
  private static let response = Array("HTTP/1.1 204 No Content\r\n\r\n".utf8)

  let listener: CInt
  private var clients: [Int: Client] = [:]
  private(set) var connectionsMax = 0
  private(set) var deliveries = 0
  private(set) var repeats = 0
  private var seen: [Bool] = []
  var latency = Histogram()

  init(port: Int) { listener = listenLoopback(port: port) }

  /// Accepts a pending connection, or returns nil if there is none.
  mutating func accept() -> CInt? {
    let descriptor = Glibc.accept(listener, nil, nil)
    guard descriptor >= 0 else { return nil }
    configureSocket(descriptor)
    clients[Int(descriptor)] = Client(descriptor: descriptor)
    connectionsMax = max(connectionsMax, clients.count)
    return descriptor
  }

  mutating func receive(_ descriptor: Int) {
    guard var client = clients[descriptor] else { return }
    let count = recv(
      client.descriptor, client.input + client.received, Self.inputBytes - client.received, 0)
    guard count > 0 else {
      if count < 0, errno == EAGAIN { return }
      close(client.descriptor)
      client.input.deallocate()
      clients[descriptor] = nil
      return
    }
    let time = now()
    client.received += count
    let bytes = UnsafeRawBufferPointer(start: client.input, count: client.received)
    // The response parser also works for a request, because only the head's end and Content-Length are used.
    if let head = HTTP1.head(in: bytes) {
      guard let length = head.contentLength else { fail("a webhook without Content-Length") }
      if bytes.count == head.bytes + length {
        recordDelivery(UnsafeRawBufferPointer(rebasing: bytes[head.bytes...]), at: time)
        client.received = 0
        Self.response.withUnsafeBytes { writeAll(client.descriptor, $0) }
      }
    }
    clients[descriptor] = client
  }

  private mutating func recordDelivery(_ body: UnsafeRawBufferPointer, at time: UInt64) {
    guard let start = body.baseAddress, body.count >= Mark.bytes,
      let found = memmem(start, body.count - Mark.bytes + 10, Mark.name, Mark.name.count)
    else { fail("a webhook without its mark: \(String(decoding: body, as: UTF8.self))") }
    let digits = UnsafeRawPointer(found) + Mark.name.count
    let number = Mark.decimal(digits + 20, 10)
    while seen.count <= number { seen.append(false) }
    if seen[number] { repeats += 1 }
    seen[number] = true
    deliveries += 1
    latency.record(time - min(time, UInt64(Mark.decimal(digits, 19))))
  }
}

/// The marker in each record: `"mark":"T`, a 19-digit timestamp, `N`, and a 10-digit sequence number.
private enum Mark {
  static let name = Array("\"mark\":\"T".utf8)
  static let bytes = 9 + 19 + 1 + 10

  static func decimal(_ digits: UnsafeRawPointer, _ count: Int) -> Int {
    var value = 0
    for place in 0..<count {
      value = value * 10 + Int(digits.load(fromByteOffset: place, as: UInt8.self) &- 48)
    }
    return value
  }
}

/// Appends one record per request, using any idle connection.
private struct Appender {
  private var clients: [HTTPClient] = []
  private var dueAt: [UInt64] = []
  private var free: [Int] = []
  private let path: String
  private let recordBytes: Int
  private let keys: Int
  private(set) var appended = 0
  private(set) var unsent = 0
  var latency = Histogram()

  init(_ options: Options) {
    path = options.text("path")
    recordBytes = options.integer("record-bytes", 1024)
    keys = options.integer("keys", 10_000)
    for index in 0..<options.integer("connections", 64) {
      clients.append(HTTPClient(port: options.integer("port")))
      dueAt.append(0)
      free.append(index)
    }
  }

  var descriptors: [CInt] { clients.map(\.descriptor) }
  var isIdle: Bool { free.count == clients.count }

  /// Sends an append. Returns false if all connections are busy, in which case the caller must retry.
  mutating func append(dueAt due: UInt64) -> Bool {
    guard let index = free.popLast() else { return false }
    dueAt[index] = due
    var record =
      "{\"id\":\"k\(appended &* 7919 % keys)\",\"mark\":\"T\(padded(Int(due), 19))"
      + "N\(padded(appended, 10))\",\"note\":\""
    record += String(repeating: "x", count: recordBytes - record.utf8.count - 2) + "\"}"
    clients[index].send(
      HTTP1.request(
        "POST", path: path, contentType: "application/json", body: Array(record.utf8)
      ).bytes)
    appended += 1
    return true
  }

  mutating func receive(_ index: Int) {
    guard let response = clients[index].receive() else { return }
    guard response.status == 200 else { fail(String(decoding: response.body, as: UTF8.self)) }
    latency.record(now() - dueAt[index])
    // The connections take turns, because the server closes one that stays unused.
    free.insert(index, at: 0)
  }
}

/// The live readers that the options `stream-readers`, `stream-path`, `view-readers` and `view-path` describe.
private struct ReaderGroups {
  private var groups: [(name: String, readers: Readers)] = []

  init(_ options: Options) {
    for (name, greeting) in [("stream", "event: open"), ("view", "event: ready")] {
      guard case let count = options.integer("\(name)-readers", 0), count > 0 else { continue }
      let (port, path) = (options.integer("port"), options.text("\(name)-path"))
      groups.append((name, Readers(count: count, port: port, path: path, greeting: greeting)))
    }
  }

  var isEmpty: Bool { groups.isEmpty }

  mutating func receive() {
    for index in groups.indices { groups[index].readers.receive(milliseconds: 0) }
  }

  mutating func resetLatency() {
    for index in groups.indices { groups[index].readers.latency = Histogram() }
  }

  /// Returns the number of readers that have not received each appended record exactly once.
  func incomplete(appended: Int) -> Int {
    groups.reduce(0) { $0 + $1.readers.incomplete(published: appended) }
  }

  func addLatency(to report: inout Report) {
    for (name, readers) in groups { report.add(name, readers.latency) }
  }
}

enum WebhookLatency {
  static func run(_ options: Options) -> Report {
    var receiver = Receiver(port: options.integer("receiver-port"))
    var readers = ReaderGroups(options)
    var appender = Appender(options)
    let interval = UInt64(1e9 / Double(options.integer("rate")))
    let poller = Poller()
    // The appender's connections use poller indices above all file descriptors.
    let firstAppender = 1 << 20
    poller.add(receiver.listener, index: Int(receiver.listener))
    for (index, descriptor) in appender.descriptors.enumerated() {
      poller.add(descriptor, index: firstAppender + index)
    }
    func pollOnce(milliseconds: CInt) {
      readers.receive()
      // The readers have their own pollers, so waiting here would add to their latency.
      _ = poller.wait(milliseconds: readers.isEmpty ? milliseconds : 0) { index, _ in
        if index >= firstAppender {
          appender.receive(index - firstAppender)
        } else if index == Int(receiver.listener) {
          while let descriptor = receiver.accept() {
            poller.add(descriptor, index: Int(descriptor))
          }
        } else {
          receiver.receive(index)
        }
      }
    }

    var window = Window(options)
    var time = now()
    var dueAt = time
    while time < window.endsAt {
      if window.opens(at: time) {
        receiver.latency = Histogram()
        appender.latency = Histogram()
        readers.resetLatency()
      }
      // Measure from the scheduled time, not the send time, to avoid coordinated omission.
      while time >= dueAt, appender.append(dueAt: dueAt) { dueAt += interval }
      pollOnce(milliseconds: dueAt > time + 2_000_000 ? 1 : 0)
      time = now()
    }
    var report = Report()
    let (seconds, server) = window.close(into: &report)
    report.add("deliveries_per_second", Double(receiver.latency.count) / seconds)
    report.add("deliveries_per_server_second", Double(receiver.latency.count) / server)
    let deadline = now() + 10_000_000_000
    while receiver.deliveries - receiver.repeats < appender.appended || !appender.isIdle
      || readers.incomplete(appended: appender.appended) > 0,
      now() < deadline
    {
      pollOnce(milliseconds: 10)
    }
    report.add("latency", receiver.latency)
    report.add("append", appender.latency)
    readers.addLatency(to: &report)
    report.add("incomplete_readers", readers.incomplete(appended: appender.appended))
    report.add("appended", appender.appended)
    report.add("undelivered", appender.appended - (receiver.deliveries - receiver.repeats))
    report.add("repeats", receiver.repeats)
    report.add("connections", receiver.connectionsMax)
    return report
  }
}
