// Recognizes the media type and the text encoding of a request body.
import NIOCore
import Wire

/// A media type without its parameters, in lower case.
package struct MediaType {
  package let essence: String
  package init(_ text: String) {
    essence = text.prefix { $0 != ";" }.trimmed().lowercased()
  }

  /// Returns the value of a parameter of the media type `text`, in lower case and without quotes.
  package static func parameter(_ name: String, in text: String) -> String? {
    for part in text.split(separator: ";").dropFirst() {
      let pair = part.split(separator: "=", maxSplits: 1).map { $0.trimmed().lowercased() }
      if pair.count == 2, pair[0] == name { return pair[1].filter { $0 != "\"" } }
    }
    return nil
  }

  /// Whether the type has the form TYPE/SUBTYPE (RFC 9110 §8.3.1).
  package var isValid: Bool {
    let parts = essence.split(separator: "/", omittingEmptySubsequences: false)
    return parts.count == 2
      && parts.allSatisfy { !$0.isEmpty && $0.utf8.allSatisfy(\.isHTTPToken) }
  }

  /// Whether the type means NDJSON. That format has no registered media type, so clients use many names.
  package var isLines: Bool {
    var name = essence.prefix { $0 != "/" } == "text" ? essence.dropFirst(5) : essence.dropFirst(12)
    guard essence.hasPrefix("text/") || essence.hasPrefix("application/") else { return false }
    if let suffix = name.lastIndex(of: "+") { name = name[name.index(after: suffix)...] }
    if name.hasPrefix("x-") { name = name.dropFirst(2) }
    return Self.linesNames.contains(String(name))
  }

  private static let linesNames: Set = [
    "ndjson", "nd-json", "jsonl", "json-l", "jsonlines", "json-lines", "ldjson", "json-stream",
    "newline-delimited-json", "line-delimited-json",
  ]

  package var isURLEncodedForm: Bool { essence == "application/x-www-form-urlencoded" }

  /// Whether the type is a JSON text sequence (RFC 7464, RFC 8091), which is not compatible with NDJSON.
  package var isSequence: Bool { essence.hasSuffix("/json-seq") || essence.hasSuffix("+json-seq") }

  /// Whether the type is JSON under another name, such as application/ld+json (RFC 6839 §3.1).
  package var isJSONAlias: Bool {
    essence.hasSuffix("+json")
      || ["text/json", "text/x-json", "application/x-json"].contains(essence)
  }
}

extension ByteBuffer {
  /// Skips a leading UTF-8 byte order mark.
  /// - Throws: `bad_json` if the text is UTF-16.
  package mutating func skipByteOrderMark() throws(Problem) {
    moveReaderIndex(forwardBy: UTF8Check.markLength(readableBytesView))
    if withUnsafeReadableBytes({ UTF16Detector.isLikely($0) }) {
      throw Problem(
        .badJSON,
        "The body is encoded as UTF-16, which PowerShell and Excel often use. Convert it to UTF-8.",
        facts: [("position", .text("0"))])
    }
  }
}

/// Detects UTF-16 by its byte order mark, or by alternating zero bytes, since JSON starts with ASCII characters.
package enum UTF16Detector {
  private enum Order { case little, big }

  @inline(__always)
  package static func isLikely(_ bytes: UnsafeRawBufferPointer) -> Bool {
    // This check rules out almost every body.
    guard bytes.count > 1, bytes[0] == 0 || bytes[1] == 0 || bytes[0] >= 0xFE else { return false }
    return order(bytes) != nil
  }

  private static func order(_ bytes: UnsafeRawBufferPointer) -> Order? {
    guard bytes.count > 1 else { return nil }
    switch (bytes[0], bytes[1]) {
    case (0xFF, 0xFE): return .little
    case (0xFE, 0xFF): return .big
    default: break
    }
    // Inspect the first two characters, or one if the text is that short.
    let start = bytes.prefix(bytes.count < 4 ? 2 : 4)
    func isZero(_ remainder: Int) -> Bool {
      start.indices.allSatisfy { (start[$0] == 0) == ($0 % 2 == remainder) }
    }
    return isZero(1) ? .little : isZero(0) ? .big : nil
  }

  /// Converts the text to UTF-8 without a byte order mark. Returns nil if it does not look like valid UTF-16.
  package static func text(_ bytes: UnsafeRawBufferPointer) -> [UInt8]? {
    guard isLikely(bytes), bytes.count % 2 == 0, let order = order(bytes) else { return nil }
    let hasMark = bytes[0] >= 0xFE
    let units = stride(from: hasMark ? 2 : 0, to: bytes.count, by: 2).lazy.map { index in
      let unit = bytes.loadUnaligned(fromByteOffset: index, as: UInt16.self)
      return order == .little ? UInt16(littleEndian: unit) : UInt16(bigEndian: unit)
    }
    return String(validating: units, as: UTF16.self).map { Array($0.utf8) }
  }
}
