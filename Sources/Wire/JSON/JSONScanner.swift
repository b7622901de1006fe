// Validates strict JSON (RFC 8259) and locates its values without building a tree.
import CPlatform
import NIOCore

/// A JSON syntax error.
public struct JSONFault: Error, Equatable, Sendable, CustomStringConvertible {
  /// The byte offset from the start of the text.
  public let position: Int
  /// A description for users, such as "invalid number".
  public let reason: String

  public init(position: Int, reason: String) {
    self.position = position
    self.reason = reason
  }

  public var description: String { "\(reason) at byte \(position)" }

  static let endsEarly = "unexpected end of input"
  /// Whether the text ended before the value was complete.
  public var isCutShort: Bool { reason == Self.endsEarly }
  static let trailingData = "unexpected data after the value"
  /// Whether a complete value was followed by more data.
  public var follows: Bool { reason == Self.trailingData }
}

/// The location of a value in a text.
public struct JSONExtent: Equatable, Sendable {
  /// The byte range of the value without surrounding whitespace.
  public let range: Range<Int>
  /// Whether the value contains CR or LF between its tokens, and must be flattened to become one line.
  public let hasLineBreaks: Bool
}

/// Accepts the grammar of RFC 8259 in strict UTF-8, nested at most `depthMax` levels deep. An unpaired surrogate escape
/// is rejected. Numbers of any size, duplicate names and `\u0000` are accepted, because records are stored without
/// being interpreted.
public enum JSONScanner {
  public static let depthMax = 512

  /// Checks that `bytes` is exactly one JSON value with optional surrounding whitespace, and returns the value's range.
  /// For example, the range in ` {"a":1}` is 1..<8.
  public static func value(_ bytes: UnsafeRawBufferPointer) throws(JSONFault) -> Range<Int> {
    try extent(bytes).range
  }

  /// Like `value`, but also reports whether the value contains line breaks.
  public static func extent(_ bytes: UnsafeRawBufferPointer) throws(JSONFault) -> JSONExtent {
    try extent(of: JSONScan(bytes))
  }

  /// Like `extent`, but accepts unpaired surrogate escapes such as `\ud83d`, which a stored record can contain.
  package static func recordExtent(_ bytes: UnsafeRawBufferPointer) throws(JSONFault) -> JSONExtent
  {
    try extent(of: JSONScan(bytes, allowsUnpairedSurrogates: true))
  }

  @inline(always)
  private static func extent(of scan: JSONScan) throws(JSONFault) -> JSONExtent {
    var breaks = false
    let start = scan.skipSpace(0, breakable: true, &breaks)
    breaks = false
    let end = scan.value(start, breakable: true, &breaks)
    guard end >= 0 else { throw JSONScan.fault(end, from: 0) }
    let hasLineBreaks = breaks
    let rest = scan.skipSpace(end, breakable: true, &breaks)
    guard rest == scan.end else { throw JSONScan.trailing(rest, from: 0) }
    return JSONExtent(range: start..<end, hasLineBreaks: hasLineBreaks)
  }

  /// Validates the value at the first byte of `bytes`, and ignores what follows it. For example, the range in
  /// `{"a":1},"b"` is 0..<7.
  public static func leadingValue(
    _ bytes: UnsafeRawBufferPointer
  ) throws(JSONFault) -> JSONExtent {
    var breaks = false
    let end = JSONScan(bytes).value(0, breakable: true, &breaks)
    guard end >= 0 else { throw JSONScan.fault(end, from: 0) }
    return JSONExtent(range: 0..<end, hasLineBreaks: breaks)
  }

  /// Returns a copy of a validated value with each CR and LF replaced by a space. Both can occur only between tokens.
  public static func flattened(
    _ value: UnsafeRawBufferPointer, allocator: ByteBufferAllocator = .init()
  ) -> ByteBuffer {
    var buffer = allocator.buffer(capacity: value.count)
    writeFlattened(value, into: &buffer)
    return buffer
  }

  /// Appends a validated value to `buffer` with each CR and LF replaced by a space.
  public static func writeFlattened(
    _ value: UnsafeRawBufferPointer, into buffer: inout ByteBuffer
  ) {
    buffer.writeWithUnsafeMutableBytes(minimumWritableBytes: value.count) { target in
      target.copyMemory(from: value)
      for index in 0..<value.count where target[index] == 0x0a || target[index] == 0x0d {
        target[index] = 0x20
      }
      return value.count
    }
  }
}

// MARK: - JSONScan

/// The single pass behind `JSONScanner`. Each function takes a position and returns the position after the text that it
/// consumed. A negative result is a failure, which `fault` converts to an error. The fast path thus keeps its state in
/// one register, and writes memory only for line breaks.
struct JSONScan {
  /// Only the bytes before `base + end` are read.
  private let base: UnsafePointer<UInt8>
  let end: Int
  private let allowsUnpairedSurrogates: Bool

  @inline(always)
  init(_ bytes: UnsafeRawBufferPointer, allowsUnpairedSurrogates: Bool = false) {
    self.allowsUnpairedSurrogates = allowsUnpairedSurrogates
    // An empty buffer may have no address. The placeholder is never dereferenced.
    base =
      bytes.baseAddress?.assumingMemoryBound(to: UInt8.self)
      ?? UnsafePointer(bitPattern: 1).unsafelyUnwrapped
    end = bytes.count
  }

  @inline(always)
  func isLineFeed(_ at: Int) -> Bool { at < end && base[at] == 0x0a }

  // MARK: Failures

  private enum Reason: Int {
    case ended, unexpected, literal, number, control, utf8, escape, surrogate, name, colon, comma
    case depth, lineBreak
  }

  @inline(always)
  private func fail(_ reason: Reason, _ at: Int) -> Int {
    ~(at << 4 | (at >= end ? Reason.ended : reason).rawValue)
  }

  /// Converts a negative result to an error whose position is relative to `start`.
  static func fault(_ failure: Int, from start: Int) -> JSONFault {
    let reason =
      switch Reason(rawValue: ~failure & 15)! {
      case .ended: JSONFault.endsEarly
      case .unexpected: "expected a value"
      case .literal: "invalid literal; expected true, false or null"
      case .number: "invalid number"
      case .control: "unescaped control character in a string"
      case .utf8: "invalid UTF-8"
      case .escape: "invalid escape sequence"
      case .surrogate: "unpaired surrogate escape"
      case .name: "expected a field name in double quotes"
      case .colon: "expected a colon"
      case .comma: "expected a comma or a closing bracket"
      case .depth: "nesting exceeds \(JSONScanner.depthMax) levels"
      case .lineBreak: "the line ends before the value is complete"
      }
    return JSONFault(position: ~failure >> 4 - start, reason: reason)
  }

  static func trailing(_ at: Int, from start: Int) -> JSONFault {
    JSONFault(position: at - start, reason: JSONFault.trailingData)
  }

  // MARK: Structure

  /// Skips whitespace. If `breakable` is false, the text is one of several lines, and LF is not whitespace.
  @inline(always)
  func skipSpace(_ start: Int, breakable: Bool, _ hasBreaks: inout Bool) -> Int {
    var at = start
    while at < end {
      let byte = base[at]
      if byte > 0x20 { return at }
      if byte == 0x0d || (breakable && byte == 0x0a) {
        hasBreaks = true
      } else if byte != 0x20, byte != 0x09 {
        return at
      }
      at &+= 1
    }
    return at
  }

  /// Consumes the value at `start`.
  @inline(always)
  func value(_ start: Int, breakable: Bool, _ hasBreaks: inout Bool) -> Int {
    var at = start
    var depth = 0
    // One bit for each of the innermost 64 containers, which is 1 for an object. The lowest bit is the innermost
    // container. `outerKinds` holds the enclosing containers in groups of 64.
    var kinds: UInt64 = 0
    var outerKinds: [UInt64] = []
    while true {
      // A value starts here.
      guard at < end else { return fail(.ended, at) }
      let first = base[at]
      switch first {
      case UInt8(ascii: "\""):
        at = string(at)
        if at < 0 { return at }
      case UInt8(ascii: "{"), UInt8(ascii: "["):
        if depth & 63 == 0, depth > 0 {
          guard depth < JSONScanner.depthMax else { return fail(.depth, at) }
          outerKinds.append(kinds)
        }
        let isObject = first == UInt8(ascii: "{")
        kinds = kinds << 1 | (isObject ? 1 : 0)
        depth &+= 1
        at = skipSpace(at &+ 1, breakable: breakable, &hasBreaks)
        // In ASCII, a closing bracket is the opening one plus 2.
        if at < end, base[at] == first &+ 2 { break }
        if isObject {
          at = name(at, breakable: breakable, &hasBreaks)
          if at < 0 { return at }
        }
        continue
      case UInt8(ascii: "-"), UInt8(ascii: "0")...UInt8(ascii: "9"):
        at = number(at)
        if at < 0 { return at }
      case UInt8(ascii: "t"):
        guard isLiteral(0x6575_7274, at) else { return fail(.literal, at) }
        at &+= 4
      case UInt8(ascii: "n"):
        guard isLiteral(0x6c6c_756e, at) else { return fail(.literal, at) }
        at &+= 4
      case UInt8(ascii: "f"):
        guard isLiteral(0x6573_6c61, at &+ 1) else { return fail(.literal, at) }
        at &+= 5
      default:
        return fail(first == 0x0a ? .lineBreak : .unexpected, at)
      }
      // A value has ended, or a container is empty. Close every container that ends here.
      while true {
        if depth == 0 { return at }
        at = skipSpace(at, breakable: breakable, &hasBreaks)
        guard at < end else { return fail(.ended, at) }
        let byte = base[at]
        if byte == UInt8(ascii: ",") {
          at = skipSpace(at &+ 1, breakable: breakable, &hasBreaks)
          if kinds & 1 == 1 {
            at = name(at, breakable: breakable, &hasBreaks)
            if at < 0 { return at }
          }
          break
        }
        guard byte == (kinds & 1 == 1 ? UInt8(ascii: "}") : UInt8(ascii: "]")) else {
          return fail(byte == 0x0a ? .lineBreak : .comma, at)
        }
        at &+= 1
        depth &-= 1
        kinds >>= 1
        if depth & 63 == 0, depth > 0 { kinds = outerKinds.removeLast() }
      }
    }
  }

  /// Consumes a member's name, its colon and the following whitespace.
  @inline(always)
  private func name(_ start: Int, breakable: Bool, _ hasBreaks: inout Bool) -> Int {
    guard start < end, base[start] == UInt8(ascii: "\"") else {
      return fail(isLineFeed(start) ? .lineBreak : .name, start)
    }
    var at = string(start)
    if at < 0 { return at }
    at = skipSpace(at, breakable: breakable, &hasBreaks)
    guard at < end, base[at] == UInt8(ascii: ":") else {
      return fail(isLineFeed(at) ? .lineBreak : .colon, at)
    }
    return skipSpace(at &+ 1, breakable: breakable, &hasBreaks)
  }

  // MARK: Strings

  /// Consumes the string whose opening quote is at `start`.
  @inline(always)
  private func string(_ start: Int) -> Int {
    var at = start &+ 1
    while true {
      while at &+ Int(MILLRACE_STRING_BLOCK) <= end {
        let hits = millrace_string_hits(base + at)
        if hits == 0 {
          at &+= Int(MILLRACE_STRING_BLOCK)
          continue
        }
        at &+= hits.trailingZeroBitCount &>> Int(MILLRACE_STRING_SHIFT)
        break
      }
      guard at < end else { return fail(.ended, at) }
      let byte = base[at]
      if byte == UInt8(ascii: "\"") { return at &+ 1 }
      if byte >= 0x20, byte < 0x80, byte != UInt8(ascii: "\\") {
        // Less than one SIMD block remains, so the scan continues byte by byte.
        at &+= 1
        continue
      }
      at = special(at)
      if at < 0 { return at }
    }
  }

  /// Consumes an escape sequence or a run of non-ASCII characters, and rejects control characters.
  private func special(_ start: Int) -> Int {
    let byte = base[start]
    if byte >= 0x80 {
      var at = start
      repeat {
        let count = UTF8Check.sequence(base + at, end &- at)
        guard count > 0 else { return fail(.utf8, at) }
        at &+= count
      } while at < end && base[at] >= 0x80
      return at
    }
    guard byte == UInt8(ascii: "\\") else { return fail(.control, start) }
    guard start &+ 1 < end else { return fail(.ended, end) }
    switch base[start &+ 1] {
    case UInt8(ascii: "\""), UInt8(ascii: "\\"), UInt8(ascii: "/"), UInt8(ascii: "b"),
      UInt8(ascii: "f"), UInt8(ascii: "n"), UInt8(ascii: "r"), UInt8(ascii: "t"):
      return start &+ 2
    case UInt8(ascii: "u"):
      return unicodeEscape(start)
    default:
      return fail(.escape, start)
    }
  }

  private func unicodeEscape(_ start: Int) -> Int {
    let text = UnsafeRawBufferPointer(start: base, count: end)
    guard let escape = JSONEscape.unicode(in: text, at: start) else { return fail(.escape, start) }
    return escape.scalar == nil && !allowsUnpairedSurrogates
      ? fail(.surrogate, start) : start &+ escape.byteCount
  }

  // MARK: Numbers and literals

  /// -?(0|[1-9][0-9]*)(\.[0-9]+)?([eE][+-]?[0-9]+)?
  @inline(always)
  private func number(_ start: Int) -> Int {
    let integerStart = base[start] == UInt8(ascii: "-") ? start &+ 1 : start
    var at = skipDigits(integerStart)
    // A number needs at least one digit, and must not have a leading zero.
    guard at > integerStart else { return fail(.number, at) }
    guard base[integerStart] != UInt8(ascii: "0") || at == integerStart &+ 1 else {
      return fail(.number, integerStart &+ 1)
    }
    guard at < end else { return at }
    if base[at] == UInt8(ascii: ".") {
      let fraction = at &+ 1
      at = skipDigits(fraction)
      guard at > fraction else { return fail(.number, at) }
      guard at < end else { return at }
    }
    guard base[at] | 0x20 == UInt8(ascii: "e") else { return at }
    var exponent = at &+ 1
    if exponent < end, base[exponent] == UInt8(ascii: "+") || base[exponent] == UInt8(ascii: "-") {
      exponent &+= 1
    }
    at = skipDigits(exponent)
    return at > exponent ? at : fail(.number, at)
  }

  /// Skips digits eight bytes at a time, so that the length of a number causes no branch misprediction.
  @inline(always)
  private func skipDigits(_ start: Int) -> Int {
    var at = start
    while at &+ 8 <= end {
      let word = UInt64(
        littleEndian: UnsafeRawPointer(base).loadUnaligned(fromByteOffset: at, as: UInt64.self))
      // A digit has the high nibble 3, both before and after adding 6. Carries only affect higher bytes, so the lowest
      // non-digit is found correctly.
      let high: UInt64 = 0xf0f0_f0f0_f0f0_f0f0
      let threes: UInt64 = 0x3030_3030_3030_3030
      let others =
        ((word & high) ^ threes) | (((word &+ 0x0606_0606_0606_0606) & high) ^ threes)
      if others != 0 { return at &+ others.trailingZeroBitCount &>> 3 }
      at &+= 8
    }
    while at < end, base[at] &- UInt8(ascii: "0") <= 9 { at &+= 1 }
    return at
  }

  /// Whether the four bytes at `at` equal the little-endian `expected`.
  @inline(always)
  private func isLiteral(_ expected: UInt32, _ at: Int) -> Bool {
    guard at &+ 4 <= end else { return false }
    let word = UnsafeRawPointer(base).loadUnaligned(fromByteOffset: at, as: UInt32.self)
    return UInt32(littleEndian: word) == expected
  }
}
