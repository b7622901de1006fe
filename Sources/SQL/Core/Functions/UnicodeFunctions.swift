// PostgreSQL's `LIKE`, case conversions and substrings, which count and compare code points.
import CSQLite
import NIOCore
import Wire

enum UnicodeFunctions {
  static let all = [
    SQLFunction("text_like", 2, 3) {
      FunctionCall.run($0, $1, $2) { call throws(SQLError) in
        try UnicodeFunctions.like(call, ignoresCase: false)
      }
    },
    SQLFunction("text_ilike", 2, 3) {
      FunctionCall.run($0, $1, $2) { call throws(SQLError) in
        try UnicodeFunctions.like(call, ignoresCase: true)
      }
    },
    SQLFunction("unicode_lower", 1) {
      FunctionCall.run($0, $1, $2) { call throws(SQLError) in
        try UnicodeFunctions.convert(call, isUpper: false)
      }
    },
    SQLFunction("unicode_upper", 1) {
      FunctionCall.run($0, $1, $2) { call throws(SQLError) in
        try UnicodeFunctions.convert(call, isUpper: true)
      }
    },
    SQLFunction("text_slice", 2, 3) { FunctionCall.run($0, $1, $2, UnicodeFunctions.slice) },
    SQLFunction("text_left", 2) { FunctionCall.run($0, $1, $2, UnicodeFunctions.left) },
    SQLFunction("text_right", 2) { FunctionCall.run($0, $1, $2, UnicodeFunctions.right) },
    SQLFunction("starts_with", 2) {
      FunctionCall.run($0, $1, $2) { call in
        guard let text = call.text(0), let prefix = call.text(1) else { return }
        call.finish(.integer(text.starts(with: prefix) ? 1 : 0))
      }
    },
  ]

  // MARK: Case

  /// A character whose other case has several, such as `ß`, stays as it is.
  private static func write(_ text: RawBytes, isUpper: Bool, into buffer: inout ByteBuffer) {
    guard text.allSatisfy({ $0 < 0x80 }) else {
      for scalar in text.string.unicodeScalars {
        let mapped =
          isUpper ? scalar.properties.uppercaseMapping : scalar.properties.lowercaseMapping
        buffer.writeString(mapped.unicodeScalars.count == 1 ? mapped : String(scalar))
      }
      return
    }
    let first = UInt8(ascii: isUpper ? "a" : "A")
    buffer.writeWithUnsafeMutableBytes(minimumWritableBytes: text.count) { target in
      for index in text.indices {
        target[index] = text[index] &- first < 26 ? text[index] ^ 0x20 : text[index]
      }
      return text.count
    }
  }

  private static func convert(_ call: FunctionCall, isUpper: Bool) throws(SQLError) {
    guard let text = call.text(0) else { return }
    call.finish(.text(try call.build { write(text, isUpper: isUpper, into: &$0) }))
  }

  // MARK: LIKE

  private static func like(_ call: FunctionCall, ignoresCase: Bool) throws(SQLError) {
    guard var text = call.text(0), var pattern = call.text(1),
      var escape = call.count == 3 ? call.text(2) : RawBytes(literal: "\\")
    else { return }
    try TextFunctions.checkSize(ofPattern: pattern)
    guard escape.isEmpty || end(ofCharacterAt: 0, in: escape) == escape.count else {
      throw SQLError(.failed, "The ESCAPE of LIKE must be a single character, or empty.")
    }
    if ignoresCase {
      var ends = (text: 0, pattern: 0)
      let all = try call.build { buffer in
        write(text, isUpper: false, into: &buffer)
        ends.text = buffer.writerIndex
        write(pattern, isUpper: false, into: &buffer)
        ends.pattern = buffer.writerIndex
        write(escape, isUpper: false, into: &buffer)
      }
      (text, pattern) = (
        all.part(from: 0, to: ends.text), all.part(from: ends.text, to: ends.pattern)
      )
      escape = all.part(from: ends.pattern, to: all.count)
    }
    let marker = call.connection.isTicket ? UInt8(ascii: TicketFunctions.marker) : nil
    call.finish(.integer(try matches(text, pattern, escape: escape, marker: marker) ? 1 : 0))
  }

  @inline(always)
  private static func end(ofCharacterAt start: Int, in text: RawBytes) -> Int {
    var end = start + 1
    while end < text.count, UTF8.isContinuation(text[end]) { end += 1 }
    return end
  }

  /// After a mismatch, only the last `%` takes more text, so the time is at most the product of the lengths.
  /// - Parameter marker: A further escape character.
  private static func matches(
    _ text: RawBytes, _ pattern: RawBytes, escape: RawBytes, marker: UInt8?
  )
    throws(SQLError) -> Bool
  {
    var (read, next) = (0, 0)
    var wildcard: (read: Int, next: Int)?
    while read < text.count || next < pattern.count {
      if next < pattern.count {
        var byte = pattern[next]
        let isEscape = byte == escape.first && pattern[next...].starts(with: escape)
        if isEscape || byte == marker {
          next += isEscape ? escape.count : 1
          // A ticket's value can follow an escape character, and must still be literal.
          if isEscape, next < pattern.count, pattern[next] == marker { next += 1 }
          guard next < pattern.count else {
            throw SQLError(.failed, "The pattern of LIKE ends with its escape character.")
          }
          byte = pattern[next]
        } else if byte == UInt8(ascii: "%") {
          next += 1
          if next == pattern.count { return true }
          wildcard = (read, next)
          continue
        } else if byte == UInt8(ascii: "_"), read < text.count {
          (read, next) = (end(ofCharacterAt: read, in: text), next + 1)
          continue
        }
        if read < text.count, text[read] == byte {
          (read, next) = (read + 1, next + 1)
          continue
        }
      }
      guard let last = wildcard, last.read < text.count else { return false }
      (read, next) = (end(ofCharacterAt: last.read, in: text), last.next)
      // The text before the next occurrence of a plain first byte cannot match.
      if case let first = pattern[next], first != UInt8(ascii: "%"), first != UInt8(ascii: "_"),
        first != escape.first, first != marker
      {
        while read < text.count, text[read] != first { read += 1 }
      }
      wildcard = (read, next)
    }
    return true
  }

  // MARK: Substrings

  /// Finishes with the code points whose positions, from 0, are in the range that `bounds` gives for their number.
  private static func finishPart(_ call: FunctionCall, _ bounds: (Int) -> (from: Int, to: Int)) {
    guard !call.arguments.contains(where: { sqlite3_value_type($0) == SQLITE_NULL }),
      let scalars = call.text(0)?.string.unicodeScalars
    else { return }
    let (from, to) = bounds(scalars.count)
    call.finish(String(scalars.prefix(max(to, 0)).dropFirst(max(from, 0))))
  }

  private static func number(_ call: FunctionCall, _ index: Int) -> Int {
    Int(Int32(clamping: sqlite3_value_int64(call.arguments[index])))
  }

  private static func slice(_ call: FunctionCall) throws(SQLError) {
    let (start, length) = (number(call, 1) - 1, call.count == 3 ? number(call, 2) : nil)
    guard length ?? 0 >= 0 else {
      return try call.reject("The length of a substring is negative.", at: 2)
    }
    finishPart(call) { count in (start, length.map { start + $0 } ?? count) }
  }

  private static func left(_ call: FunctionCall) {
    let length = number(call, 1)
    finishPart(call) { count in (0, length < 0 ? count + length : length) }
  }

  private static func right(_ call: FunctionCall) {
    let length = number(call, 1)
    finishPart(call) { count in (length < 0 ? -length : count - length, count) }
  }
}
