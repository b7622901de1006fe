// Reads parts of a JSON response without parsing it into values, so that records keep their exact bytes.
import Wire

/// The text of one JSON value. Slices share the storage of the response.
package struct JSONSlice {
  package let bytes: ArraySlice<UInt8>

  package init(_ bytes: some Sequence<UInt8>) { self.bytes = ArraySlice(bytes) }
  package init(_ bytes: ArraySlice<UInt8>) { self.bytes = bytes }

  var isString: Bool { bytes.first == UInt8(ascii: "\"") }
  package var isNull: Bool { bytes.first == UInt8(ascii: "n") }
  package var isNumber: Bool { bytes.first.map { "-0123456789".utf8.contains($0) } ?? false }
  /// The JSON text itself.
  package var source: String { String(decoding: bytes, as: UTF8.self) }
  /// The contents of a string, or the JSON text of any other value, as `jq -r` prints them.
  var raw: [UInt8] { isString ? bytes.withUnsafeBytes { JSONScanner.unescaped($0) } : Array(bytes) }
  package var text: String {
    isString ? bytes.withUnsafeBytes { JSONScanner.text(of: $0) } : source
  }

  /// The elements of an array, or nil for any other value.
  package var elements: [JSONSlice]? {
    var elements: [JSONSlice] = []
    let isArray = bytes.withUnsafeBytes { text in
      JSONScanner.forEachElement(in: text) { range in
        elements.append(slice(range))
        return true
      }
    }
    return isArray ? elements : nil
  }

  /// Calls `body` with each member of an object until it returns false.
  package func forEachMember(_ body: (String, JSONSlice) -> Bool) {
    bytes.withUnsafeBytes { text in
      _ = JSONScanner.forEachMember(in: text) { name, range in body(name, slice(range)) }
    }
  }

  package subscript(name: String) -> JSONSlice? {
    var found: JSONSlice?
    forEachMember { member, value in
      if member == name { found = value }
      return found == nil
    }
    return found
  }

  private func slice(_ range: Range<Int>) -> JSONSlice {
    JSONSlice(bytes[bytes.startIndex + range.lowerBound..<bytes.startIndex + range.upperBound])
  }
}

extension JSONValue {
  /// Returns nil if `bytes` are not valid JSON.
  package static func parsing(_ bytes: [UInt8]) -> JSONValue? {
    bytes.withUnsafeBytes { try? JSONValue.parse($0) }
  }

  /// The value of a decimal string, which is how the API writes offsets and sizes.
  package var asCount: Int? { asString.flatMap { Int($0) } }
}
