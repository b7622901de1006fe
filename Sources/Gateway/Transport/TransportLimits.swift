// How much a peer may ask of the transport: bytes, counts and times, each with its reason.
import NIOCore

/// The transport's limits. Times are monotonic and kept to within one `tick`.
public struct TransportLimits: Sendable, Equatable {
  /// Connections held at once, over all loops; the next ones are answered 503 and closed.
  public var connectionsMax = 50_000
  /// Further connections that may be open to receive that 503. The listener pauses rather than exceed it.
  public var rejectedConnectionsMax = 1024
  /// A request line, 414 above it. Cursors take at most 512 bytes of it.
  public var requestLineBytesMax = 8 << 10
  /// A request's whole head, and a chunked body's trailers; 431 above it.
  public var headBytesMax = 32 << 10
  /// Header fields in a head; 431 above it.
  public var headFieldsMax = 128
  /// A request's body as sent, before any decompression; 413 above it.
  public var bodyBytesMax = 4 << 20
  /// Bytes of bodies being received or not yet answered, over all loops; 503 above it.
  public var heldBodyBytesMax = 512 << 20
  /// Bytes of large answers that peers have not taken, over all loops; reads of records are 429 above it.
  public var heldAnswerBytesMax = 512 << 20
  /// Unsent bytes above which a connection is not read; `onDrain` comes below a quarter of it.
  public var unsentBytesMax = 256 << 10
  /// Requests of one HTTP/1.1 connection that wait for their answers.
  public var pipelinedMax = 32
  /// Streams of one HTTP/2 connection that wait for their answers.
  public var concurrentStreamsMax = 256
  /// From the first byte of a head to its last: 408 after it (slow headers).
  public var headTime = Duration.seconds(10)
  /// A body is looked at this often, and must have grown by `bytesPerSecondMin` since (slow bodies).
  public var bodyStallTime = Duration.seconds(30)
  /// What bodies must come at and answers must be taken at: less keeps memory busy for nothing.
  public var bytesPerSecondMin = 64
  /// A connection without a request is closed after it.
  public var idleTime = Duration.seconds(75)
  /// How long output may wait for a peer that has not been reading; see `SendProgress`.
  public var writeStallTime = Duration.seconds(30)
  /// How long the peer may go on sending after an answer that closes, so that it can read that answer.
  public var lingerTime = Duration.seconds(5)
  /// The timers' grain.
  public var tick = Duration.milliseconds(500)

  public init() {}

  /// The number of ticks after which `duration` has certainly passed. The first tick may come at once.
  func ticks(_ duration: Duration) -> UInt64 {
    let tickNanoseconds = tick.nanoseconds
    return UInt64(max(1, (duration.nanoseconds + tickNanoseconds - 1) / tickNanoseconds)) + 1
  }

  /// What must have moved within `time`.
  func bytesWanted(within time: Duration) -> Int {
    max(1, Int(time / .seconds(1) * Double(bytesPerSecondMin)))
  }
}

// MARK: - Transport problem
//
// What the transport refuses before a handler exists, with its facts. How that reads is Problem.swift's affair.

/// An answer given whole.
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

/// A refusal that needs no handler. Nothing has been applied when one is answered.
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
