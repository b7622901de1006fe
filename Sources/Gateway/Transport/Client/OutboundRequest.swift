// The requests, responses, failures and settings of `OutboundClient`.
import CCurl
import NIOCore
import Wire

/// A request to an external server. Its headers and body are passed to libcurl without copying.
package struct OutboundRequest: Sendable {
  package var method = "POST"
  package var target: OutboundTarget
  package var headers: OutboundHeaders
  package var body: ByteBuffer
  /// The time limit from DNS resolution to the last byte of the response. Time spent queued does not count.
  package var timeout: Duration
  /// The client certificate and additional CAs. Only requests with equal values share a connection or TLS session.
  package var tls: WebhookTLS?
  /// Whether the ranges that the egress policy allows are blocked for this request.
  package var isPublicOnly = false
  /// How long connecting may take, and how long the transfer may stay below 1 KiB per second. A client must set this
  /// for all of its requests or for none.
  package var stallTimeout: Duration?

  package init(
    to target: OutboundTarget, headers: OutboundHeaders, body: ByteBuffer, timeout: Duration
  ) {
    self.target = target
    self.headers = headers
    self.body = body
    self.timeout = timeout
  }
}

/// An HTTP response with any status, including 3xx, 4xx and 5xx.
package struct OutboundAnswer: Sendable {
  package var status: Int
  /// The raw `Retry-After` header. Set only for status 429 and 503.
  package var retryAfter: String?
  /// The raw `Location` header of a redirect.
  package var location: String?
  /// The raw `Cache-Control` header. Set only for responses to GET.
  package var cacheControl: String?
  /// The first `OutboundSettings.answerBytesMax` bytes of the body.
  package var body: ByteBuffer
  /// Whether the body was truncated.
  package var isCut: Bool
  package var latency: Duration
  /// The server's IP address.
  package var remoteAddress: String
  package var protocolVersion: OutboundProtocol
  /// The pause that a 429 response asks for, if `retryAfter` does not state it in the standard way.
  package var rateLimitPause: Duration?
  /// The values of `OutboundSettings.keptHeaders`.
  package var headers: [String: String] = [:]
}

package enum OutboundProtocol: String, Sendable { case http1 = "HTTP/1.1", http2 = "HTTP/2" }

/// Why a request got no response. It is safe to log, because it contains no path, query, header or body.
package struct OutboundFailure: Error, Sendable, Equatable, CustomStringConvertible {
  package enum Reason: Sendable, Equatable {
    /// The host name could not be resolved.
    case resolve
    /// The egress policy blocks the host's address. `range` is the kind of address, such as "loopback".
    case refusedAddress(IPAddress, range: String)
    /// The connection was refused, or the host is unreachable.
    case connect
    /// The TLS handshake failed, or the certificate is not trusted.
    case tls
    case timeout
    /// The server closed the connection before its response was complete.
    case closed
    /// The response is not valid HTTP or exceeds a limit.
    case badAnswer
    /// The queue is full, so the request was not attempted.
    case busy
    /// The request was cancelled with `OutboundTicket.cancel()`.
    case cancelled
    /// The client has been stopped.
    case stopped
    /// A local error occurred, such as a lack of memory or sockets.
    case internalTrouble
  }

  package var reason: Reason
  /// A readable description of the failure.
  package var text: String
  /// Set if a connection was established, in which case the server may have received the request.
  package var remoteAddress: String?
  package var latency: Duration
  /// Set if a token endpoint or the proxy failed instead of the endpoint: how long to wait before trying again.
  package var outagePause: Duration?

  package init(
    reason: Reason, text: String, remoteAddress: String? = nil, latency: Duration,
    outagePause: Duration? = nil
  ) {
    self.reason = reason
    self.text = text
    self.remoteAddress = remoteAddress
    self.latency = latency
    self.outagePause = outagePause
  }

  package var description: String { text }

  /// Whether the endpoint caused the failure. Other failures do not count as delivery attempts.
  package var isAboutEndpoint: Bool {
    switch reason {
    case .busy, .cancelled, .stopped, .internalTrouble: false
    default: true
    }
  }
}

/// The header lines of one request, stored in the form that libcurl requires.
package struct OutboundHeaders: Sendable {
  /// The lines, each terminated by a NUL byte.
  private(set) var lines = ByteBuffer()
  private(set) var count = 0
  private(set) var hasContentType = false
  /// The initial capacity, which holds the headers of a typical delivery.
  private static let typicalBytes = 1024

  package init() {}

  /// Adds `name: value`. CR, LF and NUL become spaces, which prevents header injection.
  package mutating func add(_ name: String, _ value: String) {
    if name.utf8.count == 12, name == "content-type" || name.lowercased() == "content-type" {
      hasContentType = true
    }
    let lineBytesMax = name.utf8.count + value.utf8.count + 3
    lines.writeWithUnsafeMutableBytes(
      minimumWritableBytes: count == 0 ? max(lineBytesMax, Self.typicalBytes) : lineBytesMax
    ) { line in
      var end = 0
      func write(_ text: String) {
        var text = text
        text.withUTF8 { bytes in
          for byte in bytes {
            line[end] = byte == 13 || byte == 10 || byte == 0 ? 32 : byte
            end += 1
          }
        }
      }
      write(name)
      write(value.isEmpty ? ";" : ": ")  // A semicolon is libcurl's syntax for an empty value.
      write(value)
      line[end] = 0
      return end + 1
    }
    count += 1
  }

  /// The headers in the order in which they were added.
  package var fields: [(name: String, value: String)] {
    lines.readableBytesView.split(separator: 0).map { line in
      let name = line.prefix { $0 != UInt8(ascii: ":") && $0 != UInt8(ascii: ";") }
      let value = line.dropFirst(name.count + 2)
      return (String(decoding: name, as: UTF8.self), String(decoding: value, as: UTF8.self))
    }
  }
}

package struct OutboundSettings: Sendable {
  package var userAgent: String
  package var policy = EgressPolicy()
  package var proxy: OutboundProxy?
  /// The limit on concurrent requests. Further requests are queued.
  package var requestsMax = 1024
  /// The limit on concurrent requests to one scheme, host and port.
  package var requestsPerOriginMax = 128
  /// The limit on queued requests. Further requests fail with `.busy`.
  package var waitingMax = 65_536
  /// The time limit for DNS resolution and the TCP and TLS handshakes together.
  package var connectTimeout = Duration.seconds(10)
  package var answerBytesMax = 64 << 10
  /// The PEM files of the client certificate, for servers that request one.
  package var certificate: (chainFile: String, keyFile: String)?
  /// A response with a longer head counts as a failure.
  var answerHeadBytesMax = 64 << 10
  /// Older connections are not reused, because the host's DNS records may have changed.
  var connectionAgeMax = Duration.seconds(600)
  /// Whether the client transfers large objects instead of webhooks. It then uses large buffers and HTTP/1.1, so that
  /// each transfer has its own connection.
  package var isForObjects = false
  /// The names of the response headers that the caller needs.
  package var keptHeaders: [String] = []

  /// Fixed DNS entries for tests, in the form "host:port:address[,address…]".
  var pinnedNames: [String] = []

  package init(userAgent: String) { self.userAgent = userAgent }
}

// MARK: - Outbound failure
//
// Converts libcurl's result codes into typed failures whose messages contain no secrets.

extension OutboundFailure {
  /// Creates a failure that did not come from libcurl.
  init(_ reason: Reason) {
    let text =
      switch reason {
      case .busy: "too many requests are already queued"
      case .cancelled: "the request was cancelled"
      case .stopped: "the server is shutting down"
      default: "the request could not be sent"
      }
    self.init(reason: reason, text: text, remoteAddress: nil, latency: .zero)
  }

  /// - Parameters:
  ///   - refused: the last address that the policy blocked, if no connection was attempted.
  ///   - libcurlMessage: libcurl's error text. It may name hosts and certificates, and is used only for TLS errors.
  ///   - explainsTLS: whether to add advice, which names the settings of webhooks.
  init(
    _ result: CURLcode, refused: (address: IPAddress, kind: String)?, target: OutboundTarget,
    libcurlMessage: String, remoteAddress: String?, latency: Duration, explainsTLS: Bool = true
  ) {
    let reason: Reason
    let text: String
    let tlsCause = target.isTLS && explainsTLS ? TLSDiagnosis.cause(of: libcurlMessage) : nil
    switch result {
    case _ where refused != nil:
      reason = .refusedAddress(refused!.address, range: refused!.kind)
      text = EgressPolicy.message(for: refused!.address, refused!.kind)
    case CURLE_COULDNT_RESOLVE_HOST:
      reason = .resolve
      text = "could not resolve \(target.host)"
    case CURLE_COULDNT_CONNECT:
      reason = .connect
      text = "could not connect to \(target.host)"
    case CURLE_OPERATION_TIMEDOUT:
      reason = .timeout
      text =
        remoteAddress == nil
        ? "the connection attempt timed out" : "timed out waiting for a complete response"
    case CURLE_SSL_CONNECT_ERROR, CURLE_PEER_FAILED_VERIFICATION, CURLE_SSL_CERTPROBLEM,
      CURLE_SSL_CIPHER, CURLE_SSL_ISSUER_ERROR, CURLE_SSL_INVALIDCERTSTATUS,
      CURLE_USE_SSL_FAILED:
      reason = .tls
      let detail = libcurlMessage.isEmpty ? Self.message(result) : libcurlMessage
      text = "TLS: " + (tlsCause.map { "\($0) (\(detail))" } ?? detail)
    // In TLS 1.3, a server rejects a client certificate only after the client has finished its handshake.
    case _ where libcurlMessage.contains(" alert "):
      reason = .tls
      text = "TLS: " + (tlsCause.map { "\($0) (\(libcurlMessage))" } ?? libcurlMessage)
    case CURLE_GOT_NOTHING:
      reason = .closed
      text = "the connection was closed without a response"
    case CURLE_PARTIAL_FILE, CURLE_RECV_ERROR, CURLE_SEND_ERROR:
      reason = .closed
      text = "the connection was closed before the response was complete"
    case CURLE_HTTP2, CURLE_HTTP2_STREAM, CURLE_WEIRD_SERVER_REPLY, CURLE_UNSUPPORTED_PROTOCOL,
      CURLE_BAD_CONTENT_ENCODING, CURLE_WRITE_ERROR:
      reason = .badAnswer
      text = "the response is not valid HTTP: \(Self.message(result))"
    case CURLE_OUT_OF_MEMORY, CURLE_FAILED_INIT:
      reason = .internalTrouble
      text = "the request could not be sent: \(Self.message(result))"
    default:
      // Unknown errors must count as attempts, or they would be retried forever.
      reason = .badAnswer
      text = "no response: \(Self.message(result))"
    }
    self.init(reason: reason, text: text, remoteAddress: remoteAddress, latency: latency)
  }

  private static func message(_ result: CURLcode) -> String {
    String(cString: curl_easy_strerror(result)).lowercased()
  }
}
