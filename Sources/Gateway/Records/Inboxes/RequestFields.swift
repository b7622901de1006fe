// Looks up the values of a webhook request: its headers, its query parameters and the members of its body.
import GatewayCore
import NIOCore
import Wire

package enum FieldSource: Sendable, Equatable, CustomStringConvertible {
  case header(String)
  case parameter(String)
  case pointer(JSONPointer)

  package var isInBody: Bool { if case .pointer = self { true } else { false } }

  package var description: String {
    switch self {
    case .header(let name): "header \(name)"
    case .parameter(let name): "parameter \(name)"
    case .pointer(let pointer): "field \(pointer)"
    }
  }
}

package struct FieldCondition: Sendable {
  package enum Test: Sendable {
    case isPresent(Bool)
    case equals(String)
    case contains(String)
  }

  package let source: FieldSource
  private let test: Test

  package init(_ source: FieldSource, _ test: Test) { (self.source, self.test) = (source, test) }

  func holds(_ fields: RequestFields) -> Bool {
    switch test {
    case .isPresent(let expected): return fields.has(source) == expected
    case .equals(let text): return fields[source] == text
    case .contains(let text):
      guard let value = fields[source]?.utf8 else { return false }
      return value.indices.contains { value[$0...].starts(with: text.utf8) }
    }
  }
}

/// A request to an inbox, in a form that any thread can use.
struct InboxMessage: Sendable {
  let head: RequestHead
  let body: ByteBuffer
  let limits: RequestLimits
  /// The limit on the decompressed body.
  var bytesMax: Int

  func content() throws(Problem) -> ByteBuffer {
    try limits.inflated(body, encoding: head.sharedHeaders["content-encoding"], bytesMax: bytesMax)
  }

  /// Returns nil unless the body is valid JSON or a valid form.
  func json() throws(Problem) -> ByteBuffer? {
    var repairs = 0
    let content = try content()
    return try? InboxBody.json(in: content, type: head.sharedHeaders["content-type"], &repairs)
  }

  /// Like `json()`, but returns each line of NDJSON. Returns none if a line is invalid, because that line could
  /// not prove its sender.
  func documents() throws(Problem) -> [ByteBuffer] {
    var repairs = 0
    let (content, type) = (try content(), head.sharedHeaders["content-type"])
    let parts = (try? InboxBody.documents(in: content, type: type, limits, &repairs)) ?? []
    return parts.allSatisfy(\.isJSON) ? parts.map(\.bytes) : []
  }
}

struct RequestFields {
  struct Parameter {
    /// The undecoded `name=value`, as a part of the query.
    let text: Substring

    var rawName: Substring { Substring(text.utf8.prefix { $0 != UInt8(ascii: "=") }) }
    var rawValue: Substring { Substring(text.utf8.drop { $0 != UInt8(ascii: "=") }.dropFirst()) }
    var name: String? { Self.decoded(rawName) }
    var value: String? { Self.decoded(rawValue) }

    /// `PercentCoding` is generic and not specialized across modules, so plain text bypasses it.
    private static func decoded(_ raw: Substring) -> String? {
      raw.utf8.contains { $0 == UInt8(ascii: "%") || $0 == UInt8(ascii: "+") }
        ? PercentCoding.decoded(raw, plusIsSpace: true) : String(raw)
    }
  }

  let head: RequestHead
  let headers: Headers
  /// The validated JSON that pointers refer to.
  let json: ByteBuffer?

  init(_ head: RequestHead, json: ByteBuffer? = nil) {
    (self.head, headers, self.json) = (head, head.sharedHeaders, json)
  }

  /// Some senders append their parameters with `?` even if the URL already has a query.
  var parameters: [Parameter] {
    head.query?.utf8.split { $0 == UInt8(ascii: "&") || $0 == UInt8(ascii: "?") }
      .map { Parameter(text: Substring($0)) } ?? []
  }

  subscript(source: FieldSource) -> String? {
    switch source {
    case .header(let name): headers[name]
    case .parameter(let name): parameters.first { $0.name == name }?.value
    case .pointer(let pointer): scalar(at: pointer)
    }
  }

  func has(_ source: FieldSource) -> Bool {
    guard case .pointer(let pointer) = source else { return self[source] != nil }
    return json?.withUnsafeReadableBytes { JSONScanner.locate(pointer, in: $0) } != nil
  }

  /// Returns the first value that is valid, non-empty text.
  func first(of sources: some Sequence<FieldSource>) -> (source: FieldSource, text: String)? {
    for source in sources {
      if let text = self[source], !text.isEmpty, text != FieldText.undecodable {
        return (source, text)
      }
    }
    return nil
  }

  /// Returns the content of a string, or the literal text of a number or boolean.
  func scalar(at pointer: JSONPointer) -> String? {
    json?.withUnsafeReadableBytes { bytes -> String? in
      guard let range = JSONScanner.locate(pointer, in: bytes) else { return nil }
      let found = UnsafeRawBufferPointer(rebasing: bytes[range])
      switch found[0] {
      case UInt8(ascii: "\""): return JSONScanner.text(of: found)
      case UInt8(ascii: "{"), UInt8(ascii: "["), UInt8(ascii: "n"): return nil
      default: return String(decoding: found, as: UTF8.self)
      }
    }
  }
}
