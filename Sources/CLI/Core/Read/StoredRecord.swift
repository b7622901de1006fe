// Decodes a record from the JSON that the server returns.
import Wire

package struct StoredRecord {
  package enum Value {
    /// The exact JSON text that was appended.
    case json(JSONSlice)
    case opaque([UInt8], type: String)
  }

  package var shard = 0
  package var offset: UInt64 = 0
  /// An RFC 3339 timestamp.
  package var time = ""
  package var key: String?
  package var headers: [(name: String, value: String)] = []
  package var value = Value.json(JSONSlice([]))

  /// Returns nil if `json` is not a record.
  package init?(_ json: JSONSlice) {
    var offset: UInt64?
    var opaque: [UInt8]?
    var type = "application/octet-stream"
    json.forEachMember { name, member in
      switch name {
      case "shard": shard = Int(member.source) ?? 0
      case "offset": offset = UInt64(member.text)
      case "timestamp": time = member.text
      case "key": key = member.text
      case "headers":
        member.forEachMember { name, value in
          headers.append((name, value.text))
          return true
        }
      case "value": value = .json(member)
      case "value_base64": opaque = Base64.decode(member.text)
      case "content_type": type = member.text
      default: break
      }
      return true
    }
    guard let offset else { return nil }
    self.offset = offset
    if let opaque { value = .opaque(opaque, type: type) }
  }

  static func checked(_ json: JSONSlice) throws(CommandError) -> StoredRecord {
    if let record = StoredRecord(json) { return record }
    throw CommandError(
      "the server returned a record without a valid shard and offset", code: ExitCodes.unreachable)
  }

  /// The value exactly as it was appended.
  package var bytes: [UInt8] {
    switch value {
    case .json(let json): Array(json.bytes)
    case .opaque(let bytes, _): bytes
    }
  }

  /// Like `bytes`, but with a JSON string unquoted.
  var rawBytes: [UInt8] { if case .json(let json) = value { json.raw } else { bytes } }

  package var headersJSON: String {
    JSONValue.object(JSONObject(headers.map { ($0.name, .string($0.value)) })).text()
  }

  package var contentType: String {
    switch value {
    case .json: "application/json"
    case .opaque(_, let type): type
    }
  }

  /// The value for display, or nil if it is neither JSON nor text.
  var text: String? {
    switch value {
    case .json: Self.readable(bytes)
    case .opaque(let bytes, let type):
      type.hasPrefix("text/") ? String(validating: bytes, as: UTF8.self) : nil
    }
  }

  /// Decodes `\u` escapes, so that `"\u00f6"` becomes `"ö"`. ASCII escapes stay, because they may be quotes or control
  /// characters.
  private static func readable(_ json: [UInt8]) -> String {
    let backslash = UInt8(ascii: "\\")
    guard json.contains(backslash) else { return String(decoding: json, as: UTF8.self) }
    var result: [UInt8] = []
    var index = 0
    while index < json.count {
      let escape = json.withUnsafeBytes { JSONEscape.unicode(in: $0, at: index) }
      if let escape, let scalar = escape.scalar, !scalar.isASCII {
        result += scalar.utf8
        index += escape.byteCount
      } else {
        // Other escapes are copied as a pair, so that the second backslash of `\\` does not start an escape.
        let end = min(index + (json[index] == backslash ? 2 : 1), json.count)
        result += json[index..<end]
        index = end
      }
    }
    return String(decoding: result, as: UTF8.self)
  }

  /// Reads only the shard and offset, which come first in a record.
  static func position(of json: JSONSlice) -> (shard: Int, offset: UInt64)? {
    var shard: Int?
    var offset: UInt64?
    json.forEachMember { name, member in
      if name == "shard" { shard = Int(member.source) }
      if name == "offset" { offset = UInt64(member.text) }
      return shard == nil || offset == nil
    }
    guard let shard, let offset else { return nil }
    return (shard, offset)
  }
}
