// Locates values in validated JSON without building a tree.
import CPlatform

extension JSONScanner {
  /// Returns the byte range of the value at `pointer` in validated JSON, or nil if there is none. If a name is
  /// repeated, the last member applies, as in JavaScript and jansson. For example, `/b/1` in `{"a":1,"b":[2,3]}` is
  /// 14..<15.
  public static func locate(
    _ pointer: JSONPointer, in value: UnsafeRawBufferPointer
  ) -> Range<Int>? {
    var iterator = JSONIterator(value)
    iterator.skipSpace()
    guard !pointer.tokens.isEmpty else {
      return iterator.endOfValue(from: iterator.position).map { iterator.position..<$0 }
    }
    // Only the start of a container is needed, so its end is not searched for.
    var range = iterator.position..<value.count
    for token in pointer.tokens {
      guard range.lowerBound < value.count else { return nil }
      var found: Range<Int>?
      switch value[range.lowerBound] {
      case UInt8(ascii: "{"):
        JSONIterator(value, from: range.lowerBound).forEachMember { name, member in
          guard JSONIterator.name(UnsafeRawBufferPointer(rebasing: value[name]), equals: token)
          else { return true }
          defer { found = member }
          // Searching only after the first match keeps the time linear.
          return found != nil || mayRepeat(name, in: value)
        }
      case UInt8(ascii: "["):
        guard var remaining = JSONPointer.index(token) else { return nil }
        JSONIterator(value, from: range.lowerBound).forEachElement { element in
          if remaining == 0 { found = element }
          remaining -= 1
          return remaining >= 0
        }
      default:
        return nil
      }
      guard let found else { return nil }
      range = found
    }
    return range
  }

  /// Whether the quoted name at `name` could occur again in `value`, in any spelling. Searching the bytes is faster
  /// than iterating over the remaining members.
  private static func mayRepeat(_ name: Range<Int>, in value: UnsafeRawBufferPointer) -> Bool {
    guard let start = value.baseAddress.map({ $0 + name.lowerBound }) else { return false }
    let count = value.count - name.lowerBound
    return millrace_last_byte(start, CInt(UInt8(ascii: "\\")), count) != nil
      || memmem(start + name.count, count - name.count, start, name.count) != nil
  }

  /// Calls `body` with the name and the value's byte range of each member, including duplicates, until `body` returns
  /// false.
  /// - Returns: False if the validated JSON in `object` is not an object.
  @discardableResult
  public static func forEachMember<E>(
    in object: UnsafeRawBufferPointer, _ body: (String, Range<Int>) throws(E) -> Bool
  ) throws(E) -> Bool {
    var iterator = JSONIterator(object)
    iterator.skipSpace()
    guard iterator.byte == UInt8(ascii: "{") else { return false }
    try iterator.forEachMember { name, value throws(E) in
      try body(text(of: UnsafeRawBufferPointer(rebasing: object[name])), value)
    }
    return true
  }

  /// Calls `body` with the byte range of each element, until `body` returns false.
  /// - Returns: False if the validated JSON in `array` is not an array.
  @discardableResult
  public static func forEachElement<E>(
    in array: UnsafeRawBufferPointer, _ body: (Range<Int>) throws(E) -> Bool
  ) throws(E) -> Bool {
    var iterator = JSONIterator(array)
    iterator.skipSpace()
    guard iterator.byte == UInt8(ascii: "[") else { return false }
    try iterator.forEachElement(body)
    return true
  }
}

/// Iterates over the tokens of validated JSON. On invalid input it stops early, but never reads out of bounds.
struct JSONIterator {
  private let bytes: UnsafeRawBufferPointer
  private(set) var position: Int

  init(_ bytes: UnsafeRawBufferPointer, from start: Int = 0) {
    self.bytes = bytes
    position = start
  }

  var byte: UInt8? { position < bytes.count ? bytes[position] : nil }

  mutating func skipSpace() {
    while let byte, byte == 0x20 || byte == 0x09 || byte == 0x0a || byte == 0x0d { position += 1 }
  }

  /// Calls `body` with the byte ranges of the quoted name and the value of each member of the object at `position`.
  consuming func forEachMember<E>(
    _ body: (Range<Int>, Range<Int>) throws(E) -> Bool
  ) throws(E) {
    position += 1
    skipSpace()
    while byte == UInt8(ascii: "\"") {
      let nameStart = position
      guard let nameEnd = endOfString(from: position) else { return }
      position = nameEnd
      skipSpace()
      guard byte == UInt8(ascii: ":") else { return }
      position += 1
      skipSpace()
      let start = position
      guard let end = endOfValue(from: start) else { return }
      position = end
      guard try body(nameStart..<nameEnd, start..<end) else { return }
      skipSpace()
      guard byte == UInt8(ascii: ",") else { return }
      position += 1
      skipSpace()
    }
  }

  /// Calls `body` with the byte range of each element of the array at `position`.
  consuming func forEachElement<E>(_ body: (Range<Int>) throws(E) -> Bool) throws(E) {
    position += 1
    skipSpace()
    while let byte, byte != UInt8(ascii: "]") {
      let start = position
      guard let end = endOfValue(from: start) else { return }
      position = end
      guard try body(start..<end) else { return }
      skipSpace()
      guard self.byte == UInt8(ascii: ",") else { return }
      position += 1
      skipSpace()
    }
  }

  /// Returns the position after the value at `start`, or nil if the text is truncated.
  func endOfValue(from start: Int) -> Int? {
    guard start < bytes.count else { return nil }
    switch bytes[start] {
    case UInt8(ascii: "\""):
      return endOfString(from: start)
    case UInt8(ascii: "{"), UInt8(ascii: "["):
      var index = start
      var depth = 0
      while index < bytes.count {
        switch bytes[index] {
        case UInt8(ascii: "\""):
          guard let end = endOfString(from: index) else { return nil }
          index = end
          continue
        case UInt8(ascii: "{"), UInt8(ascii: "["):
          depth += 1
        case UInt8(ascii: "}"), UInt8(ascii: "]"):
          depth -= 1
          if depth == 0 { return index + 1 }
        default:
          break
        }
        index += 1
      }
      return nil
    default:
      var index = start
      while index < bytes.count, !Self.endsScalar(bytes[index]) { index += 1 }
      return index > start ? index : nil
    }
  }

  private static func endsScalar(_ byte: UInt8) -> Bool {
    byte <= 0x20 || byte == UInt8(ascii: ",") || byte == UInt8(ascii: "}")
      || byte == UInt8(ascii: "]")
  }

  private func endOfString(from start: Int) -> Int? {
    guard let base = bytes.baseAddress else { return nil }
    var index = start + 1
    while index < bytes.count {
      if index + Int(MILLRACE_STRING_BLOCK) <= bytes.count {
        let hits = millrace_string_hits(base + index)
        if hits == 0 {
          index += Int(MILLRACE_STRING_BLOCK)
          continue
        }
        index += hits.trailingZeroBitCount >> Int(MILLRACE_STRING_SHIFT)
      }
      let byte = bytes[index]
      if byte == UInt8(ascii: "\"") { return index + 1 }
      index += byte == UInt8(ascii: "\\") ? 2 : 1
    }
    return nil
  }

  /// Whether the quoted and escaped `name` equals `token`.
  static func name(_ name: UnsafeRawBufferPointer, equals token: String) -> Bool {
    // An escape sequence is longer than the text that it stands for.
    if name.count - 2 < token.utf8.count { return false }
    if let plain = JSONScanner.plainContent(of: name) {
      var token = token
      return token.withUTF8 { plain.count == $0.count && plain.elementsEqual($0) }
    }
    return JSONScanner.unescaped(name).elementsEqual(token.utf8)
  }
}
