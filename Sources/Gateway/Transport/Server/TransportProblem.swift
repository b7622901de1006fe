// The errors that the transport reports without a handler. Problem.swift turns them into responses.
import NIOCore

/// A complete HTTP response.
package struct BufferedResponse: Sendable {
  package var status: Int
  package var headers: Headers
  package var body: ByteBuffer?

  package init(_ status: Int, _ headers: Headers = Headers(), _ body: ByteBuffer? = nil) {
    self.status = status
    self.headers = headers
    self.body = body
  }
}

/// How a request violates HTTP. The raw value is a clause for the problem's detail.
package enum Malformation: String, Error, Sendable, CaseIterable {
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
package enum TransportProblem: Error, Sendable, Equatable {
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

  /// Whether the request's head was valid, and only its body was rejected.
  var isAboutBody: Bool {
    switch self {
    case .bodyTooLarge, .bodyTimeout, .tooManyBodies: true
    default: false
    }
  }
}
