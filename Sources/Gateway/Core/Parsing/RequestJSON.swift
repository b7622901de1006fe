// Decompresses and parses JSON request bodies.
import NIOCore
import Wire

/// A JSON request body that can be parsed on any thread.
package struct RequestJSON: Sendable {
  private let raw: ByteBuffer
  private let encoding: String?
  private let type: String?
  private let types: [String]
  private let bytesMax: Int
  private let limits: RequestLimits

  package init(
    of request: Request, types: [String] = ["application/json"], bytesMax: Int = .max
  ) throws(Problem) {
    raw = request.exchange.body
    encoding = try request.header("content-encoding")
    type = raw.readableBytes > 0 ? try request.header("content-type") : nil
    self.types = types
    limits = request.limits
    self.bytesMax = min(bytesMax, limits.bodyBytesMax)
  }

  /// Returns the decompressed body, or nil if it is empty.
  /// - Throws: `unsupported_media_type`, `bad_encoding` or `body_too_large`.
  package func bytes() throws(Problem) -> ByteBuffer? {
    var body = try limits.inflated(raw, encoding: encoding, bytesMax: bytesMax)
    try body.skipByteOrderMark()
    guard body.readableBytes > 0 else { return nil }
    if let type, !types.contains(MediaType(type).essence) {
      throw Problem(
        .unsupportedMediaType,
        "The content type \(type) is not supported here. Supported types: "
          + "\(types.joined(separator: ", ")).",
        facts: [("content_type", .text(type))])
    }
    return body
  }

  /// Returns the parsed body, or nil if it is empty.
  /// - Throws: `bad_json`, or the errors of `bytes()`.
  package func value() throws(Problem) -> JSONValue? {
    guard let body = try bytes() else { return nil }
    do throws(JSONFault) {
      return try JSONValue.parse(body)
    } catch {
      throw Problem(parseError: error)
    }
  }
}

extension Request {
  package static let patchTypes = ["application/merge-patch+json", "application/json"]

  /// Parses the small body of an action. The limit fits the largest one, which has an offset for each of 1,024 shards.
  package func jsonBody() throws(Problem) -> JSONValue? {
    try RequestJSON(of: self, bytesMax: 64 << 10).value()
  }

  /// Checks that the body is empty or an empty object.
  /// - Throws: `unknown_field`.
  package func requireNoFields() throws(Problem) {
    if let body = try jsonBody() { _ = try JSONFields(body, known: []) }
  }
}

extension RequestLimits {
  /// Returns `body` after decompression.
  /// - Throws: `unsupported_encoding`, `bad_encoding` or `body_too_large`.
  package func inflated(
    _ body: ByteBuffer, encoding: String?, bytesMax: Int
  ) throws(Problem) -> ByteBuffer {
    switch try Self.coding(encoding) {
    case .identity:
      guard body.readableBytes <= bytesMax else { throw Problem(bodyOver: self, bytesMax) }
      return body
    case .zstd:
      guard let plain = try ZstdDecoder.decompress(body, bytesMax: bytesMax) else {
        throw Problem(bodyOver: self, bytesMax)
      }
      return plain
    case .gzip:
      do throws(GzipFault) {
        return try Gzip.inflate(body, limit: bytesMax)
      } catch .tooLarge {
        throw Problem(bodyOver: self, bytesMax)
      } catch {
        throw .invalidGzip
      }
    }
  }

  package enum Coding { case identity, gzip, zstd }

  /// Parses the header `Content-Encoding`.
  package static func coding(_ encoding: String?) throws(Problem) -> Coding {
    switch encoding?.trimmed().lowercased() {
    case nil, "", "identity": .identity
    case "gzip", "x-gzip": .gzip
    case "zstd": .zstd
    case .some(let other): throw Problem(unsupportedEncoding: other, supported: "gzip, zstd")
    }
  }
}

/// A body that is exactly one valid JSON value. `value` excludes the surrounding whitespace.
package struct JSONBody {
  package let value: UnsafeRawBufferPointer
  /// Whether there are line breaks between tokens. They must be removed before the value is stored.
  package let hasLineBreaks: Bool

  /// - Throws: `bad_json`.
  package init(_ bytes: UnsafeRawBufferPointer, allowsUnpairedSurrogates: Bool = false)
    throws(Problem)
  {
    do throws(JSONFault) {
      let extent =
        try allowsUnpairedSurrogates ? JSONScanner.recordExtent(bytes) : JSONScanner.extent(bytes)
      value = UnsafeRawBufferPointer(rebasing: bytes[extent.range])
      hasLineBreaks = extent.hasLineBreaks
    } catch {
      throw Problem(parseError: error, hint: Self.hint(error, bytes))
    }
  }

  /// Returns a hint if the body has several values, which usually means NDJSON with the wrong content type.
  package static func hint(_ error: JSONFault, _ bytes: UnsafeRawBufferPointer) -> String {
    guard error.follows, bytes.indices.contains(error.position),
      "{[\"".utf8.contains(bytes[error.position])
    else { return "" }
    return
      " To send several values, put one on each line and set Content-Type: application/x-ndjson. "
      + "With curl, use --data-binary, because -d removes line breaks."
  }
}

extension Problem {
  package static let invalidGzip = Problem(
    .badEncoding, "The body is not valid gzip, or is truncated.")

  /// - Parameter hint: A sentence about the likely cause, starting with a space.
  package init(parseError error: JSONFault, hint: String = "") {
    self.init(
      .badJSON, "Invalid JSON at byte offset \(error.position): \(error.reason).\(hint)",
      facts: [("position", .text(String(error.position)))])
  }

  package init(unsupportedEncoding name: String, supported: String) {
    self.init(
      .unsupportedEncoding,
      "The content encoding \(name) is not supported here. Use \(supported) or no encoding.",
      facts: [("content_encoding", .text(name))])
    headers = [("accept-encoding", supported)]
  }

  fileprivate init(bodyOver limits: RequestLimits, _ bytesMax: Int) {
    let isDocument = bytesMax < limits.bodyBytesMax
    self.init(
      .bodyTooLarge,
      "\(isDocument ? "The body of this request" : "A request body") can be at most \(bytesMax) "
        + "bytes after decompression.",
      facts: Self.limit(isDocument ? "document_bytes_max" : "body_bytes_max", bytesMax))
  }

  /// Returns the details that identify an exceeded limit, as in every 413 and 431 response.
  package static func limit(_ name: String, _ max: Int) -> [(name: String, value: Fact)] {
    [("limit", .text(name)), ("max", .text(String(max)))]
  }
}
