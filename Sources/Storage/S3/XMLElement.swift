// Finds elements in the XML of S3's listings and errors.
import Glibc
import NIOCore

/// The content of an element or document. This is not a general parser: it relies on S3 never nesting elements of the
/// same name, and on `<` being escaped in text.
struct XMLElement {
  let content: ByteBuffer

  subscript(name: String) -> XMLElement? { find(name, from: 0)?.element }

  func all(_ name: String) -> [XMLElement] {
    var elements: [XMLElement] = []
    var position = 0
    while let found = find(name, from: position) {
      elements.append(found.element)
      position = found.end
    }
    return elements
  }

  /// The content with its escapes resolved, or nil if an escape is invalid.
  var text: String? {
    guard index(of: "&", from: 0) != nil else { return String(buffer: content) }
    let parts = content.readableBytesView.split(
      separator: UInt8(ascii: "&"), omittingEmptySubsequences: false)
    var text = String(decoding: parts[0], as: UTF8.self)
    for part in parts.dropFirst() {
      guard let end = part.firstIndex(of: UInt8(ascii: ";")),
        let scalar = Self.scalar(named: String(decoding: part[..<end], as: UTF8.self))
      else { return nil }
      text.unicodeScalars.append(scalar)
      text += String(decoding: part[end...].dropFirst(), as: UTF8.self)
    }
    return text
  }

  private static let entities: [String: Unicode.Scalar] = [
    "amp": "&", "lt": "<", "gt": ">", "quot": "\"", "apos": "'",
  ]

  private static func scalar(named name: String) -> Unicode.Scalar? {
    guard name.hasPrefix("#") else { return entities[name] }
    let isHex = name.hasPrefix("#x")
    return UInt32(name.dropFirst(isHex ? 2 : 1), radix: isHex ? 16 : 10).flatMap {
      Unicode.Scalar($0)
    }
  }

  /// An element without its end tag is not found, which exposes a truncated document.
  private func find(_ name: String, from position: Int) -> (element: XMLElement, end: Int)? {
    var position = position
    while let tag = index(of: "<\(name)", from: position) {
      position = tag + 1 + name.utf8.count
      guard let next = content.getInteger(at: content.readerIndex + position, as: UInt8.self),
        next == UInt8(ascii: ">") || next <= UInt8(ascii: " ")
      else { continue }
      guard let tagEnd = index(of: ">", from: position),
        let end = index(of: "</\(name)>", from: tagEnd),
        let inner = content.getSlice(at: content.readerIndex + tagEnd + 1, length: end - tagEnd - 1)
      else { return nil }
      return (XMLElement(content: inner), end)
    }
    return nil
  }

  /// Searches with the C library, because this module is compiled without optimization.
  private func index(of text: String, from position: Int) -> Int? {
    let count = text.utf8.count
    return text.withCString { wanted in
      content.withUnsafeReadableBytes { bytes -> Int? in
        guard let base = bytes.baseAddress else { return nil }
        var next = position
        while next + count <= bytes.count,
          let found = memchr(base + next, CInt(wanted[0]), bytes.count - count - next + 1)
        {
          next = UnsafeRawPointer(found) - base
          if memcmp(found, wanted, count) == 0 { return next }
          next += 1
        }
        return nil
      }
    }
  }
}
