// Iterates over the members of an object or the elements of an array without validating or copying them.
import CPlatform

/// The text is expected to be valid, because records are validated when they are appended. Invalid text gives
/// meaningless values, but no byte outside it is read and the iteration ends. Nesting uses no stack.
package struct JSONMembers {
  package struct Member {
    /// The bytes between the quotes of the name. It is empty in an array.
    package var rawName: UnsafeRawBufferPointer
    package var nameHasEscapes: Bool
    package var value: UnsafeRawBufferPointer

    @inlinable @inline(always)
    init(rawName: UnsafeRawBufferPointer, nameHasEscapes: Bool, value: UnsafeRawBufferPointer) {
      (self.rawName, self.nameHasEscapes, self.value) = (rawName, nameHasEscapes, value)
    }

    @inlinable @inline(always)
    package func withName<Result>(_ body: (UnsafeRawBufferPointer) -> Result) -> Result {
      nameHasEscapes ? JSONEscape.withUnescaped(rawName, body) : body(rawName)
    }
  }

  package let isObject: Bool
  @usableFromInline let base: UnsafePointer<UInt8>
  @usableFromInline let end: Int
  @usableFromInline var position: Int

  /// Returns nil if `json` is neither an object nor an array.
  @inlinable @inline(always)
  package init?(_ json: UnsafeRawBufferPointer) {
    guard let start = json.baseAddress else { return nil }
    base = start.assumingMemoryBound(to: UInt8.self)
    end = json.count
    var at = 0
    while at < end, base[at] <= 0x20 { at &+= 1 }
    // An opening bracket differs from an opening brace in one bit.
    guard at < end, base[at] | 0x20 == UInt8(ascii: "{") else { return nil }
    isObject = base[at] == UInt8(ascii: "{")
    position = at &+ 1
  }

  /// Returns nil if `json` is not an object.
  @inlinable @inline(always)
  package init?(object json: UnsafeRawBufferPointer) {
    self.init(json)
    guard isObject else { return nil }
  }

  @inlinable @inline(always)
  package mutating func next() -> Member? {
    var at = skipSpace(position)
    guard at < end, base[at] | 0x20 != UInt8(ascii: "}") else { return nil }
    var name = UnsafeRawBufferPointer(start: nil, count: 0)
    var hasEscapes = false
    if isObject {
      let quote = closingQuote(at &+ 1, &hasEscapes)
      guard quote < end else { return nil }
      name = UnsafeRawBufferPointer(start: base + at + 1, count: quote &- at &- 1)
      at = skipSpace(skipSpace(quote &+ 1) &+ 1)
      guard at < end else { return nil }
    }
    let valueEnd = min(skipValue(at), end)
    let separator = skipSpace(valueEnd)
    position = separator < end && base[separator] == UInt8(ascii: ",") ? separator &+ 1 : end
    return Member(
      rawName: name, nameHasEscapes: hasEscapes,
      value: UnsafeRawBufferPointer(start: base + at, count: valueEnd &- at))
  }

  /// The number of remaining members.
  package var count: Int {
    var (copy, count) = (self, 0)
    while copy.next() != nil { count += 1 }
    return count
  }

  @inlinable @inline(always)
  func skipSpace(_ start: Int) -> Int {
    var at = start
    while at < end, base[at] <= 0x20 { at &+= 1 }
    return at
  }

  /// Returns the position of the quote that ends a string, or at least `end` if there is none.
  @inlinable @inline(always)
  func closingQuote(_ start: Int, _ hasEscapes: inout Bool) -> Int {
    var at = start
    while at < end {
      if at &+ Int(MILLRACE_STRING_BLOCK) <= end {
        let hits = millrace_string_hits(base + at)
        if hits == 0 {
          at &+= Int(MILLRACE_STRING_BLOCK)
          continue
        }
        at &+= hits.trailingZeroBitCount &>> Int(MILLRACE_STRING_SHIFT)
      }
      let byte = base[at]
      if byte == UInt8(ascii: "\"") { return at }
      if byte == UInt8(ascii: "\\") {
        hasEscapes = true
        at &+= 2
      } else {
        repeat { at &+= 1 } while at < end && base[at] >= 0x80
      }
    }
    return at
  }

  @inlinable @inline(always)
  func skipValue(_ start: Int) -> Int {
    var hasEscapes = false
    var at = start &+ 1
    if base[start] == UInt8(ascii: "\"") { return closingQuote(at, &hasEscapes) &+ 1 }
    guard base[start] | 0x20 == UInt8(ascii: "{") else {
      // Every byte of a number or literal is above the comma, except the plus sign of an exponent.
      while at < end, base[at] > UInt8(ascii: ",") || base[at] == UInt8(ascii: "+"),
        base[at] | 0x20 != UInt8(ascii: "}")
      {
        at &+= 1
      }
      return at
    }
    var depth = 1
    while at < end {
      let byte = base[at]
      at &+= 1
      if byte == UInt8(ascii: "\"") {
        at = closingQuote(at, &hasEscapes) &+ 1
      } else if byte | 0x20 == UInt8(ascii: "{") {
        depth &+= 1
      } else if byte | 0x20 == UInt8(ascii: "}") {
        depth &-= 1
        if depth == 0 { break }
      }
    }
    return at
  }
}
