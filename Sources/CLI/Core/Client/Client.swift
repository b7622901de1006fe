// The HTTP client of the command line. It runs sequential or concurrent requests on one thread with libcurl.
import CCurl
import Glibc
import Wire

/// Reuses its connections. Only the thread that created it may use it.
package final class Client {
  package typealias Outcome = Result<Response, TransferError>

  package let server: ServerEndpoint
  private let multi: UnsafeMutableRawPointer
  private var running: [UnsafeMutableRawPointer: Transfer] = [:]
  private var idle: [Transfer] = []
  /// Whether the server has ever responded. Until then, a connection failure suggests a wrong URL and is not retried.
  package private(set) var hasResponded = false
  /// Called before a retry notice is written to standard error.
  package var willPrint: (() -> Void)?
  /// While this is set, signals are ignored so that the requests in flight can finish.
  package var isShuttingDown = false
  private var lastNoticeAt: Duration?

  package init(_ server: ServerEndpoint) {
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
  package func begin(
    _ request: ClientRequest, receive: (([UInt8]) -> Bool)? = nil,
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
  package func cancel(_ transfer: Transfer) {
    guard running.removeValue(forKey: transfer.easy) != nil else { return }
    curl_multi_remove_handle(multi, transfer.easy)
    _ = transfer.release()
    idle.append(transfer)
  }

  /// Advances all requests, and waits up to `time` for an event.
  /// - Parameter watching: a descriptor that also ends the wait when it becomes readable.
  /// - Throws: if the process received a termination signal.
  package func poll(for time: Duration = .seconds(1), watching: CInt? = nil) throws(CommandError) {
    if !isShuttingDown, let signal = Interruption.signal { throw .interrupted(by: signal) }
    var count: CInt = 0
    curl_multi_perform(multi, &count)
    guard !finish() else { return }
    var watched = [isShuttingDown ? nil : Interruption.watched, watching].compactMap(\.self).map {
      curl_waitfd(fd: $0, events: Int16(CURL_WAIT_POLLIN), revents: 0)
    }
    let milliseconds = max(0, min(time.milliseconds, 60_000))
    curl_multi_poll(multi, &watched, UInt32(watched.count), CInt(milliseconds), nil)
    if !isShuttingDown, let signal = Interruption.signal { throw .interrupted(by: signal) }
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
      if case .success = outcome { hasResponded = true }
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
  package func send(
    _ request: ClientRequest, retryPolicy: RetryPolicy = RetryPolicy(),
    receive: (([UInt8]) -> Bool)? = nil
  ) throws(CommandError) -> Response {
    var retryPolicy = retryPolicy
    while true {
      var outcome: Outcome?
      var hasStreamed = false
      let tracking = receive.map { receive in
        { (bytes: [UInt8]) in
          hasStreamed = true
          return receive(bytes)
        }
      }
      begin(request, receive: tracking) { outcome = $0 }
      while outcome == nil {
        do throws(CommandError) { try poll() } catch {
          cancelAll()
          throw error
        }
      }
      guard let outcome else { continue }
      if case .success(let response) = outcome, response.isSuccess { return response }
      let failure = RequestFailure(outcome, server)
      // A retry would pass the same bytes to `receive` again.
      guard !hasStreamed, failure.canRetry(for: request),
        hasResponded || !failure.isUnsent, let pause = retryPolicy.pause(after: failure)
      else { throw failure.fault }
      reportRetry(pause, because: failure)
      try wait(pause)
    }
  }

  /// Sends all requests at once, without retries. Returns nil for each request that failed.
  package func sendConcurrently(_ requests: [ClientRequest]) throws(CommandError) -> [Response?] {
    var responses = [Response?](repeating: nil, count: requests.count)
    for (index, request) in requests.enumerated() {
      begin(request) { responses[index] = (try? $0.get()).flatMap { $0.isSuccess ? $0 : nil } }
    }
    defer { cancelAll() }
    while runningCount > 0 { try poll() }
    return responses
  }

  /// Like `send`, but parses the response as JSON.
  package func json(_ request: ClientRequest, retryPolicy: RetryPolicy = RetryPolicy())
    throws(CommandError)
    -> JSONValue
  {
    let response = try send(request, retryPolicy: retryPolicy)
    return try parsed(response)
  }

  package func parsed(_ response: Response) throws(CommandError) -> JSONValue {
    if let document = JSONValue.parsing(response.body) { return document }
    throw CommandError(
      "the response from \(server.url) is not from a Millrace server",
      hint: "Check that --url (or MILLRACE_URL) has the correct host and port.")
  }

  /// Fetches all pages of a list.
  package func list(
    _ path: String, query: [(name: String, value: String)] = []
  ) throws(CommandError) -> [JSONValue] {
    var items: [JSONValue] = []
    var token: String?
    repeat {
      let pageToken = token.map { [(name: "page_token", value: $0)] } ?? []
      let page = try json(
        ClientRequest("GET", path, query: query + [("page_size", "1000")] + pageToken))
      items += page["items"]?.asArray ?? []
      token = page["next_page_token"]?.asString
    } while !(token ?? "").isEmpty
    return items
  }

  /// Waits while other requests continue.
  package func wait(_ pause: Duration) throws(CommandError) {
    let end = Clock.now + pause
    while Clock.now < end { try poll(for: end - Clock.now) }
  }

  /// Reports a long retry delay, at most once a second, because concurrent requests usually fail together.
  package func reportRetry(_ pause: Duration, because failure: RequestFailure) {
    let now = Clock.now
    guard pause >= .milliseconds(500), lastNoticeAt.map({ now - $0 > .seconds(1) }) ?? true else {
      return
    }
    lastNoticeAt = now
    willPrint?()
    let reason = failure.fault.reason
    Messages.notice(
      "\(reason.dropLast(reason.hasSuffix(".") ? 1 : 0)); retrying in \(Readable.time(pause))")
  }
}
