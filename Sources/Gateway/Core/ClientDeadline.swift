// Parses and enforces the client's timeout (`Prefer: wait=5`, RFC 7240).
import NIOCore
import Wire

struct ClientDeadline: Sendable {
  /// The time from the request's arrival to the start of its response.
  let timeout: Duration

  /// The header that carries the remaining timeout, in milliseconds, when a node forwards a request.
  static let forwardedHeader = "millrace-patience"

  /// Returns nil if the header is missing or invalid. RFC 7240 §2 requires servers to ignore invalid preferences.
  init?(_ headers: Headers, isForwarded: Bool) {
    for (name, value) in headers.fields {
      if isForwarded {
        guard name == Self.forwardedHeader, let remaining = Int(decimal: value) else { continue }
        timeout = .milliseconds(min(remaining, 3_600_000))
        return
      }
      guard name.utf8.count == 6, name == "prefer", let seconds = Self.wait(in: value) else {
        continue
      }
      timeout = .seconds(seconds)
      return
    }
    return nil
  }

  private static func wait(in preferences: String) -> Int64? {
    for preference in preferences.split(separator: ",") {
      let parts = preference.prefix { $0 != ";" }.split(separator: "=").map { $0.trimmed() }
      guard parts.count == 2, parts[0].lowercased() == "wait" else { continue }
      return Int(decimal: parts[1]).flatMap { (1...3600).contains($0) ? Int64($0) : nil }
    }
    return nil
  }

  /// The timeout for internal operations. It is slightly shorter, so that their result still reaches the client in
  /// time.
  var internalTimeout: Duration { timeout - min(timeout / 10, .milliseconds(100)) }
}

/// Wraps an exchange whose response must start before a timeout. After the timeout, the handler sees a closed
/// connection and its writes are discarded.
final class TimedExchange: ExchangeWrapper {
  let exchange: any Exchange
  /// Cancelled when the response starts or the client disconnects.
  private var timer: ScheduledJob?
  private var isClosed = false
  /// Whether the timeout response was sent in place of the handler's.
  private(set) var isExpired = false

  init(_ exchange: any Exchange) { self.exchange = exchange }

  /// - Parameter expired: Sends the timeout response.
  func begin(_ timeout: Duration, on executor: any Executor, expired: @escaping () -> Void) {
    let confined = Confined((exchange: self, expired: expired), to: executor)
    timer = executor.schedule(after: timeout) {
      let (timed, expired) = confined.value
      guard timed.timer != nil else { return }
      timed.timer = nil
      timed.close()
      expired()
      timed.isExpired = true
    }
    exchange.onClose = { [self] in
      timer?.cancel()
      timer = nil
      close()
    }
  }

  private func close() {
    isClosed = true
    let close = onClose
    onClose = nil
    exchange.onInputEnd = nil
    exchange.onDrain = nil
    close?()
  }

  private func beginResponse() -> Bool {
    if isExpired { return false }
    timer?.cancel()
    timer = nil
    return true
  }

  func respond(_ status: Int, _ headers: Headers, _ body: ByteBuffer?) -> Bool {
    beginResponse() && exchange.respond(status, headers, body)
  }
  func start(_ status: Int, _ headers: Headers) {
    if beginResponse() { exchange.start(status, headers) }
  }
  func write(_ chunk: BodyChunk) { if !isExpired { exchange.write(chunk) } }
  func finish() { if !isExpired { exchange.finish() } }
  func abort() { if !isExpired { exchange.abort() } }

  var unsentBytes: Int { isExpired ? 0 : exchange.unsentBytes }
  var onDrain: (() -> Void)? {
    get { exchange.onDrain }
    set { if !isExpired { exchange.onDrain = newValue } }
  }
  var onClose: (() -> Void)? {
    didSet { if isClosed, onClose != nil { closeLater() } }
  }
  var onInputEnd: (() -> Void)? {
    get { exchange.onInputEnd }
    set { if !isExpired { exchange.onInputEnd = newValue } }
  }
}
