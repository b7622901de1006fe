// Closed-loop append load over HTTP/1.1 or RESP: each connection waits for a response before it sends the next request.
//
// With the option `rate`, requests follow a schedule and use any idle connection. Latency then counts from the
// scheduled time, so it includes the wait for a connection and avoids coordinated omission.
import Glibc

enum ResponseStatus {
  case incomplete
  case complete(bytes: Int, isSuccess: Bool)
}

/// Finds the end of a response.
protocol ResponseFraming {
  static func response(in bytes: UnsafeRawBufferPointer) -> ResponseStatus
}

/// A request's bytes, with the positions of its five-digit stream number and of each record's eight-digit key.
struct RequestTemplate {
  let bytes: [UInt8]
  /// The position of the stream number, or nil if all requests go to one stream.
  let digitsAt: Int?
  /// The positions of the keys. It is empty if all records are identical.
  var keysAt: [Int] = []
  /// The position of `uniqueDigits` hexadecimal digits that differ in every request, or nil if there are none.
  var uniqueAt: Int?
  /// Bodies of the same size as the one in `bytes`, which replace it in turn.
  var bodies: [[UInt8]] = []

  /// As many digits as a UUID has.
  static let uniqueDigits = 32
}

struct ClosedLoop<Framing: ResponseFraming> {
  private struct Connection {
    var descriptor: CInt
    let request: UnsafeMutablePointer<UInt8>
    let input: UnsafeMutableRawPointer
    var received = 0
    var sent = 0
    var startedAt: UInt64 = 0
    var isWriting = false
  }
  private static var inputBytes: Int { 64 * 1024 }

  private let ports: [Int]
  private let template: RequestTemplate
  private let streams: Int
  private let requestsMax: Int
  private let keys: Int
  private var random: UInt64 = 0x9E37_79B9_7F4A_7C15
  /// Distinguishes this run's unique values from those of earlier runs against the same server.
  private let runID = now()
  private let poller = Poller()
  private var connections: [Connection] = []
  private var nextStream = 0
  private var schedule: Schedule?
  /// The connections that wait for the schedule.
  private var idle: [Int] = []

  private var started = 0
  private var responses = 0
  private var rejected = 0
  private var reconnects = 0
  private var firstRejection = ""
  private var latency = Histogram()
  private var time: UInt64 = 0

  /// Reads the options `port` (one or several), `connections`, `streams`, `keys` and `requests` (0 for a timed run).
  init(_ options: Options, template: RequestTemplate) {
    ports = options.ports()
    streams = options.integer("streams", 1)
    keys = options.integer("keys", 0)
    let limit = options.integer("requests", 0)
    requestsMax = limit == 0 ? .max : limit
    self.template = template
    for index in 0..<options.integer("connections", 64) {
      let request = UnsafeMutablePointer<UInt8>.allocate(capacity: template.bytes.count)
      request.update(from: template.bytes, count: template.bytes.count)
      let descriptor = connectLoopback(port: ports[index % ports.count])
      poller.add(descriptor, index: index)
      connections.append(
        Connection(
          descriptor: descriptor, request: request,
          input: .allocate(byteCount: Self.inputBytes, alignment: 16)))
    }
  }

  /// - Parameter recordsPerRequest: The number of records that each response acknowledges.
  mutating func run(_ options: Options, recordsPerRequest: Int) -> Report {
    var window = Window(options)
    let limited = requestsMax != .max
    if limited { window = .opened(options) }
    let timerIndex = connections.count
    if case let rate = options.integer("rate", 0), rate != 0 {
      guard !limited else { fail("--rate cannot be combined with --requests") }
      let schedule = Schedule(rate: rate, endsAt: window.endsAt)
      poller.add(schedule.timer, index: timerIndex)
      self.schedule = schedule
    }
    time = now()
    for index in connections.indices { release(index) }
    while true {
      _ = poller.wait(milliseconds: 100) { index, isWritable in
        if index == timerIndex {
          schedule?.clearTimer()
        } else if isWritable {
          send(index)
        } else {
          receive(index)
        }
      }
      time = now()
      while !idle.isEmpty, let dueAt = schedule?.takeDue(at: time) {
        start(idle.removeLast(), at: dueAt)
      }
      if limited {
        if responses >= requestsMax { break }
      } else if time >= window.endsAt {
        // Every scheduled request counts, because the unfinished ones may be the slowest.
        if schedule == nil || idle.count == connections.count { break }
      } else if window.opens(at: time) {
        responses = 0
        rejected = 0
        latency = Histogram()
      }
    }
    var report = Report()
    let (seconds, server) = window.close(into: &report)
    report.add("answers", responses)
    report.add("answers_per_second", Double(responses) / seconds)
    report.add("records_per_second", Double(responses * recordsPerRequest) / seconds)
    report.add("answers_per_server_second", Double(responses) / server)
    report.add("refused", rejected)
    report.add("first_refusal", firstRejection)
    report.add("reconnects", reconnects)
    report.add("latency", latency)
    return report
  }

  /// Makes a connection available for the next request.
  private mutating func release(_ index: Int) {
    if schedule == nil { start(index, at: time) } else { idle.append(index) }
  }

  private mutating func start(_ index: Int, at startedAt: UInt64) {
    guard started < requestsMax else { return }
    started += 1
    if let position = template.digitsAt {
      var rest = nextStream
      nextStream = nextStream + 1 == streams ? 0 : nextStream + 1
      let request = connections[index].request
      for digit in stride(from: 4, through: 0, by: -1) {
        request[position + digit] = UInt8(48 + rest % 10)
        rest /= 10
      }
    }
    if !template.bodies.isEmpty {
      let body = template.bodies[started % template.bodies.count]
      let start = connections[index].request + template.bytes.count - body.count
      start.update(from: body, count: body.count)
    }
    if keys > 0 { drawKeys(connections[index].request) }
    if let position = template.uniqueAt { writeUnique(connections[index].request + position) }
    connections[index].sent = 0
    connections[index].startedAt = startedAt
    send(index)
  }

  /// Gives each record a pseudo-random key. The sequence is the same in every run.
  private mutating func drawKeys(_ request: UnsafeMutablePointer<UInt8>) {
    for position in template.keysAt {
      random ^= random << 13
      random ^= random >> 7
      random ^= random << 17
      var rest = Int(random >> 1) % keys
      for digit in stride(from: 7, through: 0, by: -1) {
        request[position + digit] = UInt8(48 + rest % 10)
        rest /= 10
      }
    }
  }

  /// Writes the request's number and the run's ID. Multiplying by an odd constant scatters the numbers like random
  /// UUIDs, and never maps two of them to the same value.
  private func writeUnique(_ digits: UnsafeMutablePointer<UInt8>) {
    let scattered = UInt64(started) &* 0x9E37_79B9_7F4A_7C15
    for index in 0..<RequestTemplate.uniqueDigits {
      let digit = UInt8((index < 16 ? scattered : runID) >> (index % 16 * 4) & 15)
      digits[index] = digit + (digit < 10 ? 48 : 87)
    }
  }

  private mutating func send(_ index: Int) {
    let connection = connections[index]
    let rest = template.bytes.count - connection.sent
    let count = Glibc.send(
      connection.descriptor, connection.request + connection.sent, rest,
      CInt(MSG_NOSIGNAL))
    if count < 0 {
      if errno != EAGAIN { return reconnect(index) }
    } else {
      connections[index].sent += count
    }
    let isWriting = connections[index].sent < template.bytes.count
    if isWriting != connection.isWriting {
      connections[index].isWriting = isWriting
      poller.change(connection.descriptor, index: index, writing: isWriting)
    }
  }

  private mutating func receive(_ index: Int) {
    let connection = connections[index]
    let count = recv(
      connection.descriptor, connection.input + connection.received,
      Self.inputBytes - connection.received, 0)
    guard count > 0 else {
      if count < 0, errno == EAGAIN { return }
      return reconnect(index)
    }
    let received = connection.received + count
    connections[index].received = received
    let bytes = UnsafeRawBufferPointer(start: connection.input, count: received)
    guard case .complete(let length, let isSuccess) = Framing.response(in: bytes) else {
      if received == Self.inputBytes { fail("a response exceeds \(received) bytes") }
      return
    }
    guard length == received else { fail("more bytes than one response") }
    connections[index].received = 0
    time = now()
    if isSuccess {
      responses += 1
      latency.record(time - connection.startedAt)
    } else {
      rejected += 1
      if firstRejection.isEmpty { firstRejection = String(decoding: bytes, as: UTF8.self) }
      if rejected > 10_000 { fail("rejected: \(firstRejection)") }
      // In a run with a fixed number of requests, a rejected request is retried.
      if requestsMax != .max { started -= 1 }
    }
    release(index)
  }

  private mutating func reconnect(_ index: Int) {
    reconnects += 1
    if reconnects > 1000 { fail("the server closes connections") }
    close(connections[index].descriptor)
    connections[index].descriptor = connectLoopback(port: ports[index % ports.count])
    connections[index].received = 0
    connections[index].isWriting = false
    poller.add(connections[index].descriptor, index: index)
    guard !idle.contains(index) else { return }
    start(index, at: schedule == nil ? time : connections[index].startedAt)
  }
}
