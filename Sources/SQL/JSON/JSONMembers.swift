// Iterates over the members of an object or the elements of an array without validating or copying them.
import CPlatform
import Wire

/// The text is expected to be valid, because records are validated when they are appended. Invalid text gives
/// meaningless values, but no byte outside it is read and the iteration ends. Nesting uses no stack.
struct JSONMembers {
  struct Member {
    /// The bytes between the quotes of the name. It is empty in an array.
    var rawName: RawBytes
    var nameHasEscapes: Bool
    var value: RawBytes

    @inline(always)
    func withName<Result>(_ body: (RawBytes) -> Result) -> Result {
      nameHasEscapes ? JSONEscape.withUnescaped(rawName, body) : body(rawName)
    }
  }

  let isObject: Bool
  private let base: UnsafePointer<UInt8>
  private let end: Int
  private var position: Int

  /// Returns nil if `json` is neither an object nor an array.
  @inline(always)
  init?(_ json: RawBytes) {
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
  @inline(always)
  init?(object json: RawBytes) {
    self.init(json)
    guard isObject else { return nil }
  }

  @inline(always)
  mutating func next() -> Member? {
    var at = skipSpace(position)
    guard at < end, base[at] | 0x20 != UInt8(ascii: "}") else { return nil }
    var name = RawBytes.empty
    var hasEscapes = false
    if isObject {
      let quote = closingQuote(at &+ 1, &hasEscapes)
      guard quote < end else { return nil }
      name = RawBytes(start: base + at + 1, count: quote &- at &- 1)
      at = skipSpace(skipSpace(quote &+ 1) &+ 1)
      guard at < end else { return nil }
    }
    let valueEnd = min(skipValue(at), end)
    // This skips the comma, or the closing bracket and thereby the rest of the text.
    position = skipSpace(valueEnd) &+ 1
    return Member(
      rawName: name, nameHasEscapes: hasEscapes,
      value: RawBytes(start: base + at, count: valueEnd &- at))
  }

  /// The number of remaining members.
  var count: Int {
    var (copy, count) = (self, 0)
    while copy.next() != nil { count += 1 }
    return count
  }

  @inline(always)
  private func skipSpace(_ start: Int) -> Int {
    var at = start
    while at < end, base[at] <= 0x20 { at &+= 1 }
    return at
  }

  /// Returns the position of the quote that ends a string, or at least `end` if there is none.
  @inline(always)
  private func closingQuote(_ start: Int, _ hasEscapes: inout Bool) -> Int {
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

  @inline(always)
  private func skipValue(_ start: Int) -> Int {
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
