// Encodes the status line and headers of an HTTP/1.1 response in one pass, with a single capacity check.
import NIOCore

/// Writes sequentially into memory that the caller has reserved. Traps on overflow.
package struct RawWriter {
  private let start: UnsafeMutableRawPointer
  package private(set) var count = 0
  private let capacity: Int

  package init(_ reserved: UnsafeMutableRawBufferPointer) {
    start = reserved.baseAddress!
    capacity = reserved.count
  }

  @inline(__always)
  mutating func write(_ bytes: UnsafeRawBufferPointer) {
    precondition(bytes.count <= capacity - count, "a head exceeded its reserved capacity")
    if let base = bytes.baseAddress {
      (start + count).copyMemory(from: base, byteCount: bytes.count)
    }
    count += bytes.count
  }

  @inline(__always)
  package mutating func write(_ text: StaticString) {
    write(UnsafeRawBufferPointer(start: text.utf8Start, count: text.utf8CodeUnitCount))
  }

  // Without the label, string literals would select this overload and create a temporary `String`.
  @inline(__always)
  package mutating func write(text: String) {
    var text = text
    text.withUTF8 { write(UnsafeRawBufferPointer($0)) }
  }

  @inline(__always)
  mutating func write(_ bytes: [UInt8]) { bytes.withUnsafeBytes { write($0) } }

  /// Writes a header value. Control characters become spaces, which prevents header injection.
  mutating func writeValue(_ text: String) {
    let from = count
    write(text: text)
    let written = UnsafeMutableRawBufferPointer(start: start + from, count: count - from)
    if !FieldText.isValue(UnsafeRawBufferPointer(written)).isValid {
      for index in 0..<written.count where written[index] < 32 || written[index] == 127 {
        written[index] = 32
      }
    }
  }

  package mutating func write(decimal number: Int) {
    precondition(number >= 0, "\(number) is not a length")
    var remaining = UInt64(number)
    var (digits, bound) = (1, UInt64(10))
    while remaining >= bound { (digits, bound) = (digits &+ 1, bound &* 10) }
    precondition(digits <= capacity - count, "a head exceeded its reserved capacity")
    var next = start + count + digits
    repeat {
      next -= 1
      next.storeBytes(of: 48 &+ UInt8(truncatingIfNeeded: remaining % 10), as: UInt8.self)
      remaining /= 10
    } while remaining > 0
    count += digits
  }

  mutating func write(requestID bits: UInt64) {
    precondition(
      RequestID.generatedBytes <= capacity - count, "a head exceeded its reserved capacity")
    RequestID.write(bits, to: (start + count).assumingMemoryBound(to: UInt8.self))
    count += RequestID.generatedBytes
  }
}

/// How the end of a response body is indicated.
enum HTTP1ResponseFraming {
  /// Sends `content-length`.
  case length(Int)
  case chunked
  /// Sends no framing header: for 204, 304, a handler's own `content-length`, or an HTTP/1.0 body that ends at close.
  case none
}

enum HTTP1ConnectionHeader {
  case omitted
  case close
  /// Sent to HTTP/1.0 clients that requested it.
  case keepAlive
}

enum HTTP1Encoder {
  static let continueLine: StaticString = "HTTP/1.1 100 Continue\r\n\r\n"

  /// Writes a status line and headers. `date` is a complete header line. `requestIDBits` is used if `requestID` is nil.
  static func writeHead(
    into buffer: inout ByteBuffer, status: Int, headers: Headers, framing: HTTP1ResponseFraming,
    connection: HTTP1ConnectionHeader, date: [UInt8], requestID: String?, requestIDBits: UInt64,
    bodyBytes: Int = 0
  ) {
    // The transport's own lines need at most 256 bytes, plus 128 for the request ID.
    var reserved = 384 + date.count
    for field in headers.fields { reserved += field.name.utf8.count + field.value.utf8.count + 4 }
    buffer.reserveCapacity(minimumWritableBytes: reserved + bodyBytes)
    buffer.writeWithUnsafeMutableBytes(minimumWritableBytes: reserved) { memory in
      var writer = RawWriter(memory)
      if let line = statusLine(status) {
        writer.write(line)
      } else {
        precondition((100...599).contains(status), "\(status) is not an HTTP status")
        writer.write("HTTP/1.1 ")
        writer.write(decimal: status)
        writer.write(" \r\n")
      }
      for field in headers.fields {
        writer.write(text: field.name)
        writer.write(": ")
        writer.writeValue(field.value)
        writer.write("\r\n")
      }
      switch framing {
      case .length(let length):
        writer.write("content-length: ")
        writer.write(decimal: length)
        writer.write("\r\n")
      case .chunked: writer.write("transfer-encoding: chunked\r\n")
      case .none: break
      }
      switch connection {
      case .close: writer.write("connection: close\r\n")
      case .keepAlive: writer.write("connection: keep-alive\r\n")
      case .omitted: break
      }
      writer.write(date)
      writer.write("request-id: ")
      if let requestID {
        writer.write(text: requestID)
      } else {
        writer.write(requestID: requestIDBits)
      }
      writer.write("\r\n\r\n")
      return writer.count
    }
  }

  private static func statusLine(_ status: Int) -> StaticString? {
    switch status {
    case 200: "HTTP/1.1 200 OK\r\n"
    case 201: "HTTP/1.1 201 Created\r\n"
    case 202: "HTTP/1.1 202 Accepted\r\n"
    case 204: "HTTP/1.1 204 No Content\r\n"
    case 206: "HTTP/1.1 206 Partial Content\r\n"
    case 304: "HTTP/1.1 304 Not Modified\r\n"
    case 307: "HTTP/1.1 307 Temporary Redirect\r\n"
    case 400: "HTTP/1.1 400 Bad Request\r\n"
    case 401: "HTTP/1.1 401 Unauthorized\r\n"
    case 403: "HTTP/1.1 403 Forbidden\r\n"
    case 404: "HTTP/1.1 404 Not Found\r\n"
    case 405: "HTTP/1.1 405 Method Not Allowed\r\n"
    case 406: "HTTP/1.1 406 Not Acceptable\r\n"
    case 408: "HTTP/1.1 408 Request Timeout\r\n"
    case 409: "HTTP/1.1 409 Conflict\r\n"
    case 410: "HTTP/1.1 410 Gone\r\n"
    case 412: "HTTP/1.1 412 Precondition Failed\r\n"
    case 413: "HTTP/1.1 413 Content Too Large\r\n"
    case 414: "HTTP/1.1 414 URI Too Long\r\n"
    case 415: "HTTP/1.1 415 Unsupported Media Type\r\n"
    case 416: "HTTP/1.1 416 Range Not Satisfiable\r\n"
    case 417: "HTTP/1.1 417 Expectation Failed\r\n"
    case 422: "HTTP/1.1 422 Unprocessable Content\r\n"
    case 428: "HTTP/1.1 428 Precondition Required\r\n"
    case 429: "HTTP/1.1 429 Too Many Requests\r\n"
    case 431: "HTTP/1.1 431 Request Header Fields Too Large\r\n"
    case 500: "HTTP/1.1 500 Internal Server Error\r\n"
    case 501: "HTTP/1.1 501 Not Implemented\r\n"
    case 502: "HTTP/1.1 502 Bad Gateway\r\n"
    case 503: "HTTP/1.1 503 Service Unavailable\r\n"
    case 504: "HTTP/1.1 504 Gateway Timeout\r\n"
    case 505: "HTTP/1.1 505 HTTP Version Not Supported\r\n"
    case 507: "HTTP/1.1 507 Insufficient Storage\r\n"
    default: nil
    }
  }
}
