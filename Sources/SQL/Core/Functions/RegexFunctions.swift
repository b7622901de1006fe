// The functions that search text with a regular expression.
import CSQLite
import NIOCore
import Wire

enum RegexFunctions {
  static let all = [
    SQLFunction("regexp", 2) { FunctionCall.run($0, $1, $2, RegexFunctions.matches) },
    SQLFunction("regexp_extract", 2, 3) { FunctionCall.run($0, $1, $2, RegexFunctions.extract) },
    SQLFunction("regexp_replace", 3, 4) { FunctionCall.run($0, $1, $2, RegexFunctions.replace) },
  ]

  private static func matches(_ call: FunctionCall) throws(SQLError) {
    guard let text = call.text(1) else { return }
    try withPattern(0, of: call, capturing: false) { pattern throws(SQLError) in
      let isFound = try pattern.occurs(in: text) { call.connection.deadline.hasPassed() }
      call.finish(.integer(isFound ? 1 : 0))
    }
  }

  /// As in DuckDB, the result is empty if there is no match.
  private static func extract(_ call: FunctionCall) throws(SQLError) {
    guard let text = call.text(0), call.count == 2 || call.text(2) != nil else { return }
    try withPattern(1, of: call, capturing: true) { pattern throws(SQLError) in
      let group = try pattern.checked(group: call.count == 2 ? 0 : call[2].exactInteger ?? -1)
      let match = try pattern.match(in: text, from: 0) { call.connection.deadline.hasPassed() }
      call.finish(.text(match?.text(of: group, in: text) ?? .empty))
    }
  }

  /// As in PostgreSQL, only the first match is replaced unless the flags have `g`.
  private static func replace(_ call: FunctionCall) throws(SQLError) {
    guard let text = call.text(0), let replacement = call.text(2),
      let flags = call.count == 4 ? call.text(3)?.string : ""
    else { return }
    guard flags.allSatisfy("gi".contains) else {
      throw SQLError(.failed, "The flags of regexp_replace() can be 'g', 'i' or 'gi'.")
    }
    try withPattern(1, of: call, capturing: true, ignoresCase: flags.contains("i")) {
      pattern throws(SQLError) in
      var result = HeapBytes()
      defer { result.free() }
      var (copied, start, lastEnd) = (0, 0, -1)
      while start <= text.count,
        let match = try pattern.match(
          in: text, from: start, isExpired: { call.connection.deadline.hasPassed() })
      {
        // An empty match directly after another one does not count.
        if match.range.upperBound > lastEnd {
          try result.append(text.part(from: copied, to: match.range.lowerBound))
          try expand(replacement, with: match, of: pattern, in: text, into: &result)
          (copied, lastEnd) = (match.range.upperBound, match.range.upperBound)
        }
        guard flags.contains("g") else { break }
        start = match.range.upperBound
        if match.range.isEmpty {
          start += max(1, RegularExpression.character(in: text, at: start).length)
        }
      }
      try result.append(text.part(from: copied, to: text.count))
      call.finish(.text(result.bytes))
    }
  }

  /// Replaces `\0` to `\9` with the groups, `\&` with the match, and `\\` with a backslash.
  private static func expand(
    _ replacement: RawBytes, with match: RegularExpression.Match, of pattern: RegularExpression,
    in text: RawBytes, into result: inout HeapBytes
  ) throws(SQLError) {
    var isEscaped = false
    for byte in replacement {
      if isEscaped, case let group = byte == UInt8(ascii: "&") ? 0 : byte &- 0x30, group <= 9 {
        try result.append(match.text(of: pattern.checked(group: Int64(group)), in: text))
      } else if isEscaped || byte != UInt8(ascii: "\\") {
        if isEscaped, byte != UInt8(ascii: "\\") { try result.append(RawBytes(literal: "\\")) }
        try result.append(element: byte)
      }
      isEscaped = !isEscaped && byte == UInt8(ascii: "\\")
    }
    if isEscaped { try result.append(RawBytes(literal: "\\")) }
  }

  /// Does nothing if the pattern is NULL. SQLite keeps the compiled form for as long as the pattern is constant.
  private static func withPattern(
    _ index: Int32, of call: FunctionCall, capturing: Bool, ignoresCase: Bool = false,
    _ body: (RegularExpression) throws(SQLError) -> Void
  ) throws(SQLError) {
    guard let pattern = call.text(Int(index)) else { return }
    if let cached = sqlite3_get_auxdata(call.context, index),
      case let expression = Unmanaged<RegularExpression>.fromOpaque(cached).takeUnretainedValue(),
      expression.ignoresCase == ignoresCase
    {
      return try body(expression)
    }
    let expression = try RegularExpression(
      pattern.string, capturing: capturing, ignoresCase: ignoresCase)
    try body(expression)
    sqlite3_set_auxdata(call.context, index, Unmanaged.passRetained(expression).toOpaque()) {
      $0.map { Unmanaged<RegularExpression>.fromOpaque($0).release() }
    }
  }
}
