// The HTTP client of the command line. It runs sequential or concurrent requests on one thread with libcurl.
import CCurl
import Glibc
import Wire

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
  private var lastNoticeAt: Duration?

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
    for transfer in running.values { cancel(transfer) }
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
      say(pause, because: trouble)
      try wait(pause)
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

  /// Waits while other requests continue.
  func wait(_ pause: Duration) throws(Fault) {
    let end = Clock.now + pause
    while Clock.now < end { try turn(for: end - Clock.now) }
  }

  /// Reports a long retry delay, at most once a second, because concurrent requests usually fail together.
  func say(_ pause: Duration, because trouble: Trouble) {
    let now = Clock.now
    guard pause >= .milliseconds(500), lastNoticeAt.map({ now - $0 > .seconds(1) }) ?? true else {
      return
    }
    lastNoticeAt = now
    willSpeak?()
    let reason = trouble.fault.reason
    Messages.notice(
      "\(reason.dropLast(reason.hasSuffix(".") ? 1 : 0)); retrying in \(Words.time(pause))")
  }
}
