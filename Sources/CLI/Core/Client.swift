// The HTTP client of the command line. It runs sequential or concurrent requests on one thread with libcurl.
import CCurl
import Glibc
import NIOCore
import Wire

struct Request {
  enum Body {
    case none
    case bytes(ByteBuffer)
    /// As it comes: filled piece by piece until nothing is put in. It may wait, and everything else with it.
    case pieces((UnsafeMutableRawBufferPointer) -> Int)
  }

  var method = "GET"
  /// Sends the request to this server instead of the client's, without the client's token.
  var elsewhere: Server?
  /// The escaped path that follows the server's URL.
  var path: String
  var query: [(name: String, value: String)] = []
  var headers: [(name: String, value: String)] = []
  var body = Body.none
  /// The time limit for the complete response, or nil for no limit.
  var timeout: Duration? = .seconds(60)
  /// Whether the request is idempotent, so that it can be retried when its outcome is unknown.
  var isRepeatable: Bool

  init(
    _ method: String = "GET", _ path: String, query: [(name: String, value: String)] = [],
    isRepeatable: Bool? = nil
  ) {
    self.method = method
    self.path = path
    self.query = query
    self.isRepeatable = isRepeatable ?? ["GET", "PUT", "DELETE"].contains(method)
  }

  /// Creates a request with a JSON body.
  init(
    _ method: String, _ path: String, json: JSONValue, type: String = "application/json",
    isRepeatable: Bool? = nil
  ) {
    self.init(method, path, isRepeatable: isRepeatable)
    var text = ByteBuffer()
    json.write(into: &text)
    body = .bytes(text)
    headers = [("content-type", type)]
  }

  /// Builds a path such as `/v1/streams/orders`. Each part is escaped, so a name cannot add path segments.
  static func path(_ parts: String...) -> String {
    "/v1/" + parts.map { escaped($0, keeping: ":") }.joined(separator: "/")
  }

  static func escaped(_ text: String, keeping: String = "") -> String {
    var result: [UInt8] = []
    let digits = Array("0123456789ABCDEF".utf8)
    for byte in text.utf8 {
      switch byte {
      case UInt8(ascii: "0")...UInt8(ascii: "9"), UInt8(ascii: "a")...UInt8(ascii: "z"),
        UInt8(ascii: "A")...UInt8(ascii: "Z"), UInt8(ascii: "-"), UInt8(ascii: "."),
        UInt8(ascii: "_"), UInt8(ascii: "~"):
        result.append(byte)
      case _ where keeping.utf8.contains(byte): result.append(byte)
      default: result += [UInt8(ascii: "%"), digits[Int(byte >> 4)], digits[Int(byte & 15)]]
      }
    }
    return String(decoding: result, as: UTF8.self)
  }
}

struct Answer {
  var status: Int
  /// Header names are in lower case.
  var headers: [(name: String, value: String)] = []
  /// Empty if the body was streamed to a `receive` callback.
  var body: [UInt8] = []

  subscript(header: String) -> String? { headers.first { $0.name == header }?.value }
  var isSuccess: Bool { (200...299).contains(status) }
}

/// A request that got no response, or an incomplete one.
struct TransferFault: Error {
  var reason: String
  /// Whether the request certainly did not reach the server.
  var isUnsent: Bool
  /// Whether a retry would fail in the same way, as with an invalid certificate.
  var isLasting = false
}

/// Reuses its connections. Only the thread that created it may use it.
final class Client {
  typealias Outcome = Result<Answer, TransferFault>

  let server: Server
  private let multi: UnsafeMutableRawPointer
  private var running: [UnsafeMutableRawPointer: Transfer] = [:]
  private var idle: [Transfer] = []
  /// Whether the server has ever responded. Until then, a connection failure suggests a wrong URL and is not retried.
  private(set) var hasAnswered = false
  /// Called before a retry notice is written to standard error.
  var willSpeak: (() -> Void)?
  /// While this is set, signals are ignored so that the requests in flight can finish.
  var isEnding = false

  init(_ server: Server) {
    self.server = server
    guard let multi = curl_multi_init() else {
      preconditionFailure("libcurl could not allocate memory")
    }
    self.multi = multi
    _ = Interruption.watched
  }

  deinit {
    for transfer in running.values {
      curl_multi_remove_handle(multi, transfer.easy)
      transfer.close()
    }
    for transfer in idle { transfer.close() }
    curl_multi_cleanup(multi)
  }

  var runningCount: Int { running.count }

  /// Starts a request. A later `poll` calls `then` with the response or the error.
  /// - Parameter receive: receives the body of a successful response in chunks, and returns false to stop.
  /// - Returns: a handle for `cancel`, which is valid until `then` is called.
  @discardableResult
  func begin(
    _ request: Request, receive: (([UInt8]) -> Bool)? = nil,
    then: @escaping (Outcome) -> Void
  ) -> Transfer {
    let transfer = idle.popLast() ?? Transfer(server)
    transfer.load(request, receive: receive, then: then)
    running[transfer.easy] = transfer
    let result = curl_multi_add_handle(multi, transfer.easy)
    precondition(result == CURLM_OK, "libcurl rejected a request: \(result.rawValue)")
    return transfer
  }

  /// Aborts a request without calling its completion handler.
  func cancel(_ transfer: Transfer) {
    guard running.removeValue(forKey: transfer.easy) != nil else { return }
    curl_multi_remove_handle(multi, transfer.easy)
    _ = transfer.release()
    idle.append(transfer)
  }

  /// Advances all requests, and waits up to `time` for an event.
  /// - Parameter watching: a descriptor that also ends the wait when it becomes readable.
  /// - Throws: if the process received a termination signal.
  func turn(for time: Duration = .seconds(1), watching: CInt? = nil) throws(Fault) {
    if !isEnding, let signal = Interruption.signal { throw .interrupted(by: signal) }
    var count: CInt = 0
    curl_multi_perform(multi, &count)
    guard !finish() else { return }
    var watched = [isEnding ? nil : Interruption.watched, watching].compactMap(\.self).map {
      curl_waitfd(fd: $0, events: Int16(CURL_WAIT_POLLIN), revents: 0)
    }
    let milliseconds = max(0, min(time.milliseconds, 60_000))
    curl_multi_poll(multi, &watched, UInt32(watched.count), CInt(milliseconds), nil)
    if !isEnding, let signal = Interruption.signal { throw .interrupted(by: signal) }
    curl_multi_perform(multi, &count)
    _ = finish()
  }

  /// Calls the handlers of the completed requests, and returns whether there were any.
  private func finish() -> Bool {
    var ended: [(Transfer, Outcome)] = []
    var left: CInt = 0
    while let message = curl_multi_info_read(multi, &left) {
      guard message.pointee.msg == CURLMSG_DONE, let easy = message.pointee.easy_handle,
        let transfer = running.removeValue(forKey: easy)
      else { continue }
      let outcome = transfer.outcome(millrace_curl_message_result(message))
      curl_multi_remove_handle(multi, easy)
      if case .success = outcome { hasAnswered = true }
      ended.append((transfer, outcome))
    }
    for (transfer, outcome) in ended {
      let then = transfer.release()
      idle.append(transfer)
      then(outcome)
    }
    return !ended.isEmpty
  }

  /// Aborts all requests without calling their completion handlers.
  func cancelAll() {
    for transfer in running.values {
      curl_multi_remove_handle(multi, transfer.easy)
      _ = transfer.release()
      idle.append(transfer)
    }
    running.removeAll()
  }

  // MARK: Blocking requests

  /// Returns the response if it is successful. Transient failures are retried according to the retry policy.
  func send(
    _ request: Request, patience: Patience = Patience(),
    receive: (([UInt8]) -> Bool)? = nil
  ) throws(Fault) -> Answer {
    var patience = patience
    while true {
      var outcome: Outcome?
      var hasReceived = false
      let taking = receive.map { receive in
        { (bytes: [UInt8]) in
          hasReceived = true
          return receive(bytes)
        }
      }
      begin(request, receive: taking) { outcome = $0 }
      while outcome == nil {
        do throws(Fault) { try turn() } catch {
          cancelAll()
          throw error
        }
      }
      guard let outcome else { continue }
      if case .success(let answer) = outcome, answer.isSuccess { return answer }
      let trouble = Trouble(outcome, server)
      // A retry would pass the same bytes to `receive` again.
      guard !hasReceived, trouble.mayPass(for: request),
        hasAnswered || !trouble.isUnsent, let pause = patience.pause(after: trouble)
      else { throw trouble.fault }
      try wait(pause, because: trouble)
    }
  }

  /// Sends all requests at once, without retries. Returns nil for each request that failed.
  func sendConcurrently(_ requests: [Request]) throws(Fault) -> [Answer?] {
    var responses = [Answer?](repeating: nil, count: requests.count)
    for (index, request) in requests.enumerated() {
      begin(request) { responses[index] = (try? $0.get()).flatMap { $0.isSuccess ? $0 : nil } }
    }
    defer { cancelAll() }
    while runningCount > 0 { try turn() }
    return responses
  }

  /// Like `send`, but parses the response as JSON.
  func json(_ request: Request, patience: Patience = Patience()) throws(Fault) -> JSONValue {
    let answer = try send(request, patience: patience)
    return try parsed(answer)
  }

  func parsed(_ answer: Answer) throws(Fault) -> JSONValue {
    if let document = JSONValue.parsing(answer.body) { return document }
    throw Fault(
      "the response from \(server.url) is not from a Millrace server",
      remedy: "Check that --url (or MILLRACE_URL) has the correct host and port.")
  }

  /// Fetches all pages of a list.
  func list(
    _ path: String, query: [(name: String, value: String)] = []
  ) throws(Fault) -> [JSONValue] {
    var items: [JSONValue] = []
    var token: String?
    repeat {
      let place = token.map { [(name: "page_token", value: $0)] } ?? []
      let page = try json(Request("GET", path, query: query + [("page_size", "1000")] + place))
      items += page["items"]?.asArray ?? []
      token = page["next_page_token"]?.asString
    } while !(token ?? "").isEmpty
    return items
  }

  /// Reports a retry and waits for its delay. Other requests continue in the meantime.
  func wait(_ pause: Duration, because trouble: Trouble) throws(Fault) {
    say(pause, because: trouble)
    try wait(pause)
  }

  func wait(_ pause: Duration) throws(Fault) {
    let end = Clock.now + pause
    while Clock.now < end { try turn(for: end - Clock.now) }
  }

  func say(_ pause: Duration, because trouble: Trouble) {
    guard pause >= .milliseconds(500) else { return }
    willSpeak?()
    var reason = Terminal.error.harmless(trouble.fault.reason, breakable: false)
    if reason.hasSuffix(".") { reason.removeLast() }
    Terminal.error.write("millrace: \(reason); retrying in \(Words.time(pause))\n")
  }
}

/// The system's clocks. `now` is monotonic.
enum Clock {
  static var now: Duration {
    var time = timespec()
    clock_gettime(CLOCK_MONOTONIC, &time)
    return .seconds(Int64(time.tv_sec)) + .nanoseconds(Int64(time.tv_nsec))
  }

  static var today: Timestamp {
    var time = timespec()
    clock_gettime(CLOCK_REALTIME, &time)
    return Timestamp(milliseconds: Int64(time.tv_sec) * 1000 + Int64(time.tv_nsec) / 1_000_000)
  }
}

/// A failed request: either an error response or a transport error.
struct Trouble {
  let fault: Fault
  private let transfer: TransferFault?

  init(_ outcome: Client.Outcome, _ server: Server) {
    switch outcome {
    case .success(let answer):
      fault = Problem(answer).fault(server)
      transfer = nil
    case .failure(let failure):
      transfer = failure
      let remedy =
        failure.isUnsent && !failure.isLasting
        ? """
        Check that the server is running. To use another server, set --url, MILLRACE_URL or \
        --profile.
        """
        : nil
      fault = Fault(
        "\(server.url): \(failure.reason)", remedy: remedy, code: ExitCodes.unreachable)
    }
  }

  /// Whether the request certainly did not reach the server.
  var isUnsent: Bool { transfer?.isUnsent ?? false }

  /// Whether it is safe and useful to retry `request`.
  func mayPass(for request: Request) -> Bool {
    if let transfer { return !transfer.isLasting && (transfer.isUnsent || request.isRepeatable) }
    guard let problem = fault.problem, problem.isRetryable else { return false }
    return problem.applied == .no || request.isRepeatable
  }

  var retryAfter: Duration? { fault.problem?.retryAfter }
}

/// Limits the total time of retries. The delays increase, and are never shorter than the server's `Retry-After`.
struct Patience {
  static let forever = Duration.seconds(100 * 365 * 86400)
  private static let pauses: [Duration] = [
    .milliseconds(100), .milliseconds(200), .milliseconds(500), .seconds(1), .seconds(2),
    .seconds(5),
  ]

  private let limit: Duration
  private var since: Duration?
  private var attempts = 0
  private var random = SystemRandomNumberGenerator()

  init(_ limit: Duration = .seconds(15)) { self.limit = limit }

  /// Returns the delay before the next attempt, or nil if the time limit would be exceeded.
  mutating func pause(after trouble: Trouble) -> Duration? {
    let now = Clock.now
    let began = since ?? now
    since = began
    let longest = Self.pauses[min(attempts, Self.pauses.count - 1)]
    attempts += 1
    // Jitter keeps clients that failed together from retrying together.
    let share = 50 + Int(random.next(upperBound: UInt64(51)))
    let pause = max(longest * share / 100, trouble.retryAfter ?? .zero)
    return now + pause - began <= limit ? pause : nil
  }

  /// Restarts the time limit and the delays after a success.
  mutating func renew() {
    since = nil
    attempts = 0
  }
}
