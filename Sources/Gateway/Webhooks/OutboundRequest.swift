// What is sent to somebody else's server, and what comes back: an answer, or why there is none.
import CCurl
import NIOCore
import Wire

/// What it holds is not copied on its way to the socket.
public struct OutboundRequest: Sendable {
  public var method = "POST"
  public var target: OutboundTarget
  public var headers: OutboundHeaders
  public var body: ByteBuffer
  /// For all of it, from the first look-up of the name to the last byte of the answer. Waiting for other requests to
  /// the same origin does not count.
  public var timeout: Duration

  public init(
    to target: OutboundTarget, headers: OutboundHeaders, body: ByteBuffer, timeout: Duration
  ) {
    self.target = target
    self.headers = headers
    self.body = body
    self.timeout = timeout
  }
}

/// An answer's head was read, whatever its status: 3xx, 4xx and 5xx are answers too.
public struct OutboundAnswer: Sendable {
  public var status: Int
  /// As sent; read of 429 and 503 only.
  public var retryAfter: String?
  /// Where a redirect leads, as sent.
  public var location: String?
  /// As sent; read of answers to GET only.
  public var cacheControl: String?
  /// The first `OutboundSettings.answerBytesMax` bytes.
  public var body: ByteBuffer
  /// There was more, which was not waited for.
  public var isCut: Bool
  public var latency: Duration
  /// Of the peer, as `IPAddress` writes it.
  public var remoteAddress: String
  public var protocolVersion: OutboundProtocol
}

public enum OutboundProtocol: String, Sendable { case http1 = "HTTP/1.1", http2 = "HTTP/2" }

/// Why there is no answer. Nothing in it is secret: it holds no path, query, header or body.
public struct OutboundFailure: Error, Sendable, Equatable, CustomStringConvertible {
  public enum Reason: Sendable, Equatable {
    /// The host's name stands for nothing.
    case resolve
    /// What the name stands for may not be dialled; `range` is the kind of address it is.
    case refusedAddress(IPAddress, range: String)
    /// Nobody listens, or no way leads there.
    case connect
    /// No agreement on TLS, or a certificate that is not trusted.
    case tls
    case timeout
    /// The peer closed before its answer was complete.
    case closed
    /// What came is not HTTP, or breaks its limits.
    case badAnswer
    /// Too many requests wait already; this one was not tried.
    case busy
    /// `OutboundTicket.cancel()`.
    case cancelled
    /// The client has ended.
    case stopped
    /// libcurl's own trouble, such as no memory.
    case internalTrouble
  }

  public var reason: Reason
  /// A sentence's worth for people.
  public var text: String
  /// Whether a connection was made, so that the peer may have seen the request.
  public var remoteAddress: String?
  public var latency: Duration

  public var description: String { text }

  /// Whether it says anything about the endpoint; if not, the attempt is as good as not made.
  public var isAboutEndpoint: Bool {
    switch reason {
    case .busy, .cancelled, .stopped, .internalTrouble: false
    default: true
    }
  }
}

/// Header lines of one request, laid down as libcurl takes them.
public struct OutboundHeaders: Sendable {
  /// Lines, each with a zero byte behind it.
  private(set) var lines = ByteBuffer()
  private(set) var count = 0
  private(set) var hasContentType = false

  public init() {}

  /// Adds `name: value`. What would end the line early (CR, LF, NUL) becomes a space, so that no value can make
  /// another header.
  public mutating func add(_ name: String, _ value: String) {
    if name.utf8.count == 12, name.lowercased() == "content-type" { hasContentType = true }
    let start = lines.writerIndex
    lines.writeString(name)
    if value.isEmpty {
      lines.writeInteger(UInt8(ascii: ";"))  // how libcurl is told of an empty value
    } else {
      lines.writeStaticString(": ")
      lines.writeString(value)
    }
    let end = lines.writerIndex
    lines.withUnsafeMutableReadableBytes { bytes in
      for index in start..<end where bytes[index] == 13 || bytes[index] == 10 || bytes[index] == 0 {
        bytes[index] = 32
      }
    }
    lines.writeInteger(UInt8(0))
    count += 1
  }
}

public struct OutboundSettings: Sendable {
  public var userAgent: String
  public var policy = EgressPolicy()
  /// At a time in all; more wait.
  public var requestsMax = 1024
  /// At a time to one scheme, host and port; more wait.
  public var requestsPerOriginMax = 128
  /// Beyond these `.busy`.
  public var waitingMax = 65_536
  /// For the look-up of the name, TCP and TLS together.
  public var connectTimeout = Duration.seconds(10)
  public var answerBytesMax = 64 << 10
  /// Shown to servers that ask for one; files in PEM.
  public var certificate: (chainFile: String, keyFile: String)?
  /// A longer head is no answer.
  public var answerHeadBytesMax = 64 << 10
  /// A connection older than this takes no more requests: what its host's name stands for may have changed.
  public var connectionAgeMax = Duration.seconds(600)

  /// "host:port:address[,address…]": what a name stands for, for tests, which cannot rely on a resolver.
  var pinnedNames: [String] = []

  public init(userAgent: String) { self.userAgent = userAgent }
}

// MARK: - Outbound target
//
// Where requests are sent: a URL as libcurl itself understands it, so that who checks and who dials agree.

/// Why a URL cannot be an endpoint, for people; it repeats nothing of the URL but its host or scheme.
public struct OutboundURLFault: Error, Sendable, Equatable, CustomStringConvertible {
  public var reason: String
  public var description: String { reason }
}

/// An endpoint: http or https, a host, no user.
public struct OutboundTarget: Sendable, Hashable {
  /// As libcurl writes it: numbers that stand for addresses of IPv4 (127.1, 0x7f000001) in four parts.
  public let url: String
  /// Scheme, host and port: what connections are shared for.
  public let origin: String
  /// The host without brackets or zone.
  public let host: String
  public let isTLS: Bool

  public static let bytesMax = 2048

  /// - Throws: what is wrong, as a sentence's worth.
  public init(url text: String) throws(OutboundURLFault) {
    guard text.utf8.count <= Self.bytesMax else {
      throw OutboundURLFault(reason: "the URL is longer than \(Self.bytesMax) bytes")
    }
    guard text.utf8.allSatisfy({ $0 > 32 && $0 < 127 }) else {
      throw OutboundURLFault(
        reason:
          "the URL contains a space or a non-ASCII character; use Punycode (xn--…) in the host "
          + "name and percent-encoding (%XX) elsewhere")
    }
    let parsed = ParsedURL()
    let result = parsed.set(text)
    if result == CURLUE_USER_NOT_ALLOWED {
      throw OutboundURLFault(
        reason:
          "the URL contains a user name or password; send credentials in a header instead, such as "
          + "{\"Authorization\": …}")
    }
    guard result == CURLUE_OK else {
      throw OutboundURLFault(reason: "the value must be an http or https URL with a host")
    }
    guard let scheme = parsed.part(CURLUPART_SCHEME), scheme == "http" || scheme == "https" else {
      throw OutboundURLFault(reason: "the URL scheme must be http or https")
    }
    // libcurl forgives up to three slashes, where others see a path without a host.
    guard text.dropFirst(scheme.count).hasPrefix("://"),
      !text.dropFirst(scheme.count + 3).hasPrefix("/")
    else { throw OutboundURLFault(reason: "the URL has no host") }
    guard parsed.part(CURLUPART_FRAGMENT) == nil, !text.contains("#") else {
      throw OutboundURLFault(reason: "the URL must not have a fragment (#…)")
    }
    guard let host = parsed.part(CURLUPART_HOST), !host.isEmpty,
      let port = parsed.part(CURLUPART_PORT, CURLU_DEFAULT_PORT),
      let url = parsed.part(CURLUPART_URL)
    else { throw OutboundURLFault(reason: "the URL has no host") }
    self.url = url
    isTLS = scheme == "https"
    origin = "\(scheme)://\(host.lowercased()):\(port)"
    var bare = host
    if bare.hasPrefix("["), bare.hasSuffix("]") { bare = String(bare.dropFirst().dropLast()) }
    if let zone = bare.firstIndex(of: "%") { bare = String(bare[..<zone]) }
    self.host = bare
  }
}

extension EgressPolicy {
  /// Refuses what could never be dialled: a URL that is none, a literal address that is not allowed, a name that
  /// always means this machine. Other names are judged when they are dialled.
  public func check(url: String) throws(OutboundURLFault) {
    let target = try OutboundTarget(url: url)
    if let address = IPAddress(target.host) {
      guard let kind = refusal(of: address) else { return }
      throw OutboundURLFault(reason: EgressPolicy.words(for: address, kind))
    }
    // libcurl answers for these without asking anyone (RFC 6761 §6.3).
    var name = target.host.lowercased()
    if name.hasSuffix(".") { name.removeLast() }
    guard name == "localhost" || name.hasSuffix(".localhost") else { return }
    let loopback = [IPAddress(ipv4: 0x7F00_0001), IPAddress(high: 0, low: 1)]
    guard loopback.allSatisfy({ refusal(of: $0) != nil }) else { return }
    throw OutboundURLFault(
      reason: "\(target.host) refers to the local machine and is blocked; \(Self.wayOut)")
  }
}

/// Owns a `CURLU`.
private final class ParsedURL {
  private let handle: OpaquePointer

  init() {
    guard let handle = curl_url() else { preconditionFailure("no memory for a URL") }
    self.handle = handle
  }

  deinit { curl_url_cleanup(handle) }

  func set(_ text: String) -> CURLUcode {
    curl_url_set(handle, CURLUPART_URL, text, UInt32(CURLU_DISALLOW_USER))
  }

  func part(_ part: CURLUPart, _ flags: Int32 = 0) -> String? {
    var text: UnsafeMutablePointer<CChar>?
    guard curl_url_get(handle, part, &text, UInt32(flags)) == CURLUE_OK, let text else {
      return nil
    }
    defer { curl_free(text) }
    return String(cString: text)
  }
}

// MARK: - Outbound trouble
//
// libcurl's results as typed failures, in words that hold no secret.

extension OutboundFailure {
  /// Of a request that libcurl did not see through.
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
  ///   - refused: the last address that the policy refused, if none was dialled.
  ///   - libcurlSays: may hold names of hosts, certificates and protocols; used of TLS only.
  init(
    _ result: CURLcode, refused: (address: IPAddress, kind: String)?, target: OutboundTarget,
    libcurlSays: String, remoteAddress: String?, latency: Duration
  ) {
    let reason: Reason
    let text: String
    switch result {
    case _ where refused != nil:
      reason = .refusedAddress(refused!.address, range: refused!.kind)
      text = EgressPolicy.words(for: refused!.address, refused!.kind)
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
      text = libcurlSays.isEmpty ? "TLS: \(Self.words(result))" : "TLS: \(libcurlSays)"
    case CURLE_GOT_NOTHING:
      reason = .closed
      text = "the connection was closed without a response"
    case CURLE_PARTIAL_FILE, CURLE_RECV_ERROR, CURLE_SEND_ERROR:
      reason = .closed
      text = "the connection was closed before the response was complete"
    case CURLE_HTTP2, CURLE_HTTP2_STREAM, CURLE_WEIRD_SERVER_REPLY, CURLE_UNSUPPORTED_PROTOCOL,
      CURLE_BAD_CONTENT_ENCODING, CURLE_WRITE_ERROR:
      reason = .badAnswer
      text = "the response is not valid HTTP: \(Self.words(result))"
    case CURLE_OUT_OF_MEMORY, CURLE_FAILED_INIT:
      reason = .internalTrouble
      text = "the request could not be sent: \(Self.words(result))"
    default:
      // Whatever else it is must use up attempts, or it would be tried for ever.
      reason = .badAnswer
      text = "no response: \(Self.words(result))"
    }
    self.init(reason: reason, text: text, remoteAddress: remoteAddress, latency: latency)
  }

  private static func words(_ result: CURLcode) -> String {
    String(cString: curl_easy_strerror(result)).lowercased()
  }
}
