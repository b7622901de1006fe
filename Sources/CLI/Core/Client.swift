// Requests to one server by libcurl: one after another, or several at once on one thread.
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
  /// Not to the client's server, and without its token.
  var elsewhere: Server?
  /// Below the server's URL, as `Request.path` makes it.
  var path: String
  var query: [(name: String, value: String)] = []
  var headers: [(name: String, value: String)] = []
  var body = Body.none
  /// For the whole answer; nil: it may go on for ever.
  var timeout: Duration? = .seconds(60)
  /// Sent twice it does the same as sent once, so a doubt whether it arrived does no harm.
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

  /// With a JSON body.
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

  /// `/v1/streams/orders`: whatever a name holds, it is one part of the path.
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
  /// Names in lower case.
  var headers: [(name: String, value: String)] = []
  /// Empty if the request's `receive` took it.
  var body: [UInt8] = []

  subscript(header: String) -> String? { headers.first { $0.name == header }?.value }
  var isSuccess: Bool { (200...299).contains(status) }
}

/// There is no answer, or no whole one.
struct TransferFault: Error {
  var reason: String
  /// The request did not get as far as the server.
  var isUnsent: Bool
  /// More tries would end the same: a certificate, say.
  var isLasting = false
}

// MARK: - Client

/// Belongs to the thread that made it. It keeps its connections.
final class Client {
  typealias Outcome = Result<Answer, TransferFault>

  let server: Server
  private let multi: UnsafeMutableRawPointer
  private var running: [UnsafeMutableRawPointer: Transfer] = [:]
  private var idle: [Transfer] = []
  /// An answer has come: the server is there, whatever happens later.
  private(set) var hasAnswered = false
  /// Called before something is said on standard error.
  var willSpeak: (() -> Void)?
  /// A signal was heard, and what is under way is still to end.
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

  /// Begins a request; `turn` calls `then` once there is an answer, or none.
  /// - Parameter receive: takes the body of a success as it comes, and returns whether it wants more.
  /// - Returns: what `cancel` takes, until `then` is called.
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

  /// Lets go of one request; nobody hears of it.
  func cancel(_ transfer: Transfer) {
    guard running.removeValue(forKey: transfer.easy) != nil else { return }
    curl_multi_remove_handle(multi, transfer.easy)
    _ = transfer.release()
    idle.append(transfer)
  }

  /// Moves all requests on, and waits for news up to `time`.
  /// - Parameter watching: a file or pipe whose having something to read is news, too.
  /// - Throws: when a signal asks the command to end.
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

  /// Tells of what has ended; false if nothing has.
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

  /// Lets go of everything that is under way; nobody hears of it.
  func cancelAll() {
    for transfer in running.values {
      curl_multi_remove_handle(multi, transfer.easy)
      _ = transfer.release()
      idle.append(transfer)
    }
    running.removeAll()
  }

  // MARK: One at a time

  /// The answer to one request, if it is a success. What may be tried again is, for as long as `patience` lasts.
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
      // What was given out already cannot be given out again.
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

  /// As `send`, for an answer that is JSON.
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

  /// Every item of a list, page by page.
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

  /// Says that it waits, and does, while other requests go on.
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

/// Time that never goes back.
enum Clock {
  static var now: Duration {
    var time = timespec()
    clock_gettime(CLOCK_MONOTONIC, &time)
    return .seconds(Int64(time.tv_sec)) + .nanoseconds(Int64(time.tv_nsec))
  }

  /// As calendars have it.
  static var today: Timestamp {
    var time = timespec()
    clock_gettime(CLOCK_REALTIME, &time)
    return Timestamp(milliseconds: Int64(time.tv_sec) * 1000 + Int64(time.tv_nsec) / 1_000_000)
  }
}

// MARK: - Trouble

/// Why a request has no success, whoever is to blame.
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

  /// Nobody took the request.
  var isUnsent: Bool { transfer?.isUnsent ?? false }

  /// Whether the same request may be sent again, and might then succeed.
  func mayPass(for request: Request) -> Bool {
    if let transfer { return !transfer.isLasting && (transfer.isUnsent || request.isRepeatable) }
    guard let problem = fault.problem, problem.isRetryable else { return false }
    return problem.applied == .no || request.isRepeatable
  }

  var retryAfter: Duration? { fault.problem?.retryAfter }
}

/// How long to go on trying, and how long to wait in between: longer each time, and as long as the server asks for.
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

  /// nil: it has lasted long enough.
  mutating func pause(after trouble: Trouble) -> Duration? {
    let now = Clock.now
    let began = since ?? now
    since = began
    let longest = Self.pauses[min(attempts, Self.pauses.count - 1)]
    attempts += 1
    // Many who were cut off at once do not come back at once.
    let share = 50 + Int(random.next(upperBound: UInt64(51)))
    let pause = max(longest * share / 100, trouble.retryAfter ?? .zero)
    return now + pause - began <= limit ? pause : nil
  }

  /// Something went well.
  mutating func renew() {
    since = nil
    attempts = 0
  }
}
