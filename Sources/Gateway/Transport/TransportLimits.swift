// The transport's limits on sizes, counts and times.
import NIOCore

/// Times use the monotonic clock and are accurate to one `tick`.
public struct TransportLimits: Sendable, Equatable {
  /// Open connections over all event loops. Further connections get a 503 and are closed.
  public var connectionsMax = 50_000
  /// Further connections that may be open to receive that 503. The listener pauses rather than exceed it.
  public var rejectedConnectionsMax = 1024
  /// The size of a request line (414 if exceeded). A cursor uses at most 512 bytes of it.
  public var requestLineBytesMax = 8 << 10
  /// The size of a request head, or of a chunked body's trailers (431 if exceeded).
  public var headBytesMax = 32 << 10
  /// The number of header fields in a head (431 if exceeded).
  public var headFieldsMax = 128
  /// The size of a request body before decompression (413 if exceeded).
  public var bodyBytesMax = 4 << 20
  /// The memory for request bodies that have no response yet, over all event loops (503 if exceeded).
  public var heldBodyBytesMax = 512 << 20
  /// The memory for large unread responses, over all event loops. Above it, reads of records get a 429.
  public var heldAnswerBytesMax = 512 << 20
  /// The unsent output above which a connection is not read. `onDrain` is called below a quarter of it.
  public var unsentBytesMax = 256 << 10
  /// The outstanding requests on one HTTP/1.1 connection.
  public var pipelinedMax = 32
  /// The concurrent streams on one HTTP/2 connection.
  public var concurrentStreamsMax = 256
  /// The time from the first byte of a head to its last (408 if exceeded).
  public var headTime = Duration.seconds(10)
  /// The interval at which a request body is checked against `bytesPerSecondMin`.
  public var bodyStallTime = Duration.seconds(30)
  /// The minimum rate for sending a body or reading a response, so that slow clients cannot tie up memory.
  public var bytesPerSecondMin = 64
  /// How long a connection without requests stays open.
  public var idleTime = Duration.seconds(75)
  /// How long output may wait for a peer that has not been reading; see `SendProgress`.
  public var writeStallTime = Duration.seconds(30)
  /// How long a peer may keep sending after the connection's last response, so that it can still read that response.
  public var lingerTime = Duration.seconds(5)
  /// The resolution of the timers.
  public var tick = Duration.milliseconds(500)

  public init() {}

  /// The number of ticks after which `duration` has certainly passed. The first tick may come at once.
  func ticks(_ duration: Duration) -> UInt64 {
    let tickNanoseconds = tick.nanoseconds
    return UInt64(max(1, (duration.nanoseconds + tickNanoseconds - 1) / tickNanoseconds)) + 1
  }

  /// Returns the minimum number of bytes that must be transferred within `time`.
  func bytesRequired(within time: Duration) -> Int {
    max(1, Int(time / .seconds(1) * Double(bytesPerSecondMin)))
  }
}

// MARK: - Transport problem
//
// The errors that the transport reports without a handler. Problem.swift turns them into responses.

/// A complete HTTP response.
public struct Answer: Sendable {
  public var status: Int
  public var headers: Headers
  public var body: ByteBuffer?

  public init(_ status: Int, _ headers: Headers = Headers(), _ body: ByteBuffer? = nil) {
    self.status = status
    self.headers = headers
    self.body = body
  }
}

/// How a request violates HTTP. The raw value is a clause for the problem's detail.
public enum Malformation: String, Error, Sendable, CaseIterable {
  case bareLF = "a line ends in LF without CR"
  case emptyLines = "there are too many empty lines before the request line"
  case requestLine = "the request line is not METHOD SP TARGET SP VERSION"
  case method = "the method is not a token of at most 24 characters"
  case target = "the request target is not a path, or contains characters that a URI does not allow"
  case obsoleteFolding = "a header line begins with whitespace (obsolete line folding)"
  case fieldName = "a header name is empty or contains invalid characters"
  case whitespaceBeforeColon = "there is whitespace between a header name and its colon"
  case fieldValue = "a header value contains a control character or is not UTF-8"
  case expect = "the Expect header is not UTF-8"
  case connection = "the Connection header is not UTF-8"
  case hostMissing = "HTTP/1.1 requires a Host header"
  case hostRepeated = "there is more than one Host header"
  case hostInvalid = "the Host header is not HOST or HOST:PORT"
  case hostConflict = "the Host header differs from the host in the request target"
  case contentLengthRepeated = "there is more than one Content-Length header"
  case contentLength = "Content-Length is not a decimal number"
  case bothLengths = "Content-Length and Transfer-Encoding cannot be used together"
  case transferEncoding = "Transfer-Encoding must end with a single chunked coding"
  case transferEncodingRepeated = "there is more than one Transfer-Encoding header"
  case transferEncodingInHTTP10 = "HTTP/1.0 does not allow Transfer-Encoding"
  case chunkSize = "a chunk size is not hexadecimal"
  case chunkExtension = "chunk extensions are malformed or too long"
  case chunkEnd = "a chunk is not followed by CRLF"
  case http2Messaging = "the header fields of an HTTP/2 request are malformed"
}

/// A reason to reject a request in the transport. The rejected request has had no effect.
public enum TransportProblem: Error, Sendable, Equatable {
  case malformed(Malformation)
  case requestLineTooLong(bytesMax: Int)
  case headersTooLarge(bytesMax: Int)
  case tooManyHeaders(countMax: Int)
  case bodyTooLarge(bytesMax: Int)
  case unknownExpectation
  case unsupportedVersion
  case unsupportedTransferCoding
  case unsupportedMethod
  case headTimeout(after: Duration)
  case bodyTimeout(after: Duration)
  case tooManyConnections(countMax: Int)
  case tooManyBodies(bytesMax: Int)
  case tooManyAnswers(bytesMax: Int)
  case plainTextOnTLSPort
}
