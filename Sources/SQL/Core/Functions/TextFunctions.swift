// Matches, joins, splits and hashes text. Unlike SQLite's own LIKE and GLOB, these also search nested JSON values.
import CSQLite
import Glibc
import Wire

enum TextFunctions {
  static let all = [
    SQLFunction("like", 2, 3) { FunctionCall.run($0, $1, $2, TextFunctions.like) },
    SQLFunction("glob", 2) { FunctionCall.run($0, $1, $2, TextFunctions.glob) },
    SQLFunction("concat", -1) { FunctionCall.run($0, $1, $2, TextFunctions.concat) },
    SQLFunction("concat_ws", -1) { FunctionCall.run($0, $1, $2, TextFunctions.concatSeparated) },
    SQLFunction("sha256", 1) { FunctionCall.run($0, $1, $2, TextFunctions.sha256) },
    SQLFunction("split_part", 3) { FunctionCall.run($0, $1, $2, TextFunctions.splitPart) },
  ]

  /// Matching takes time in proportion to the pattern's length times the text's, and recurses for each wildcard.
  private static let patternBytesMax = 4096

  static func checkSize(ofPattern pattern: RawBytes) throws(SQLError) {
    guard pattern.count <= patternBytesMax else {
      throw SQLError(
        .failed, "The pattern has \(pattern.count) bytes. The limit is \(patternBytesMax).")
    }
  }

  private static func like(_ call: FunctionCall) throws(SQLError) {
    var escape: UInt32 = 0
    if call.count == 3 {
      guard let scalars = call.text(2)?.string.unicodeScalars else { return }
      guard let only = scalars.first, scalars.count == 1 else {
        throw SQLError(.failed, "The ESCAPE of LIKE must be a single character.")
      }
      escape = only.value
    }
    try match(call) { pattern, text in
      guard call.connection.isTicket else {
        return withCString(pattern) { sqlite3_strlike($0, text, escape) }
      }
      var exact = TicketFunctions.glob(forLike: pattern.string, escape: escape)
      return exact.withUTF8 { withCString(RawBytes($0)) { sqlite3_strglob($0, text) } }
    }
  }

  private static func glob(_ call: FunctionCall) throws(SQLError) {
    try match(call) { pattern, text in withCString(pattern) { sqlite3_strglob($0, text) } }
  }

  @inline(always)
  private static func match(
    _ call: FunctionCall, _ compare: (_ pattern: RawBytes, _ text: UnsafePointer<CChar>) -> Int32
  ) throws(SQLError) {
    guard let pattern = call.text(0), let text = call.text(1) else { return }
    try checkSize(ofPattern: pattern)
    call.finish(.integer(withCString(text) { compare(pattern, $0) } == 0 ? 1 : 0))
  }

  /// SQLite's matchers end at NUL, so it becomes the code point after Unicode's last, which is one character to them.
  @inline(always)
  private static func withCString(_ text: RawBytes, _ body: (UnsafePointer<CChar>) -> Int32)
    -> Int32
  {
    if let base = text.baseAddress, memchr(base, 0, text.count) != nil {
      let parts = text.split(separator: 0, omittingEmptySubsequences: false)
      return body(
        parts.joined(separator: [0xf4, 0x90, 0x80, 0x80]).map(CChar.init(bitPattern:)) + [0])
    }
    return withUnsafeTemporaryAllocation(byteCount: text.count + 1, alignment: 1) { copy in
      copy.copyMemory(from: text)
      copy[text.count] = 0
      return body(copy.baseAddress.unsafelyUnwrapped.assumingMemoryBound(to: CChar.self))
    }
  }

  private static func concat(_ call: FunctionCall) throws(SQLError) {
    try join(call, from: 0, separator: .empty)
  }

  private static func concatSeparated(_ call: FunctionCall) throws(SQLError) {
    if call.count > 0, let separator = call.text(0) {
      try join(call, from: 1, separator: separator)
    }
  }

  /// Skips NULL, as PostgreSQL does.
  private static func join(_ call: FunctionCall, from first: Int, separator: RawBytes)
    throws(SQLError)
  {
    var result = HeapBytes()
    defer { result.free() }
    for (position, text) in (first..<call.count).compactMap(call.text).enumerated() {
      if position > 0 { try result.append(separator) }
      try result.append(text)
    }
    call.finish(.text(result.bytes))
  }

  private static func sha256(_ call: FunctionCall) throws(SQLError) {
    guard let text = call.text(0) else { return }
    var digits = Digest.sha256(text).hexText
    digits.withUTF8 { call.finish(.text(RawBytes($0))) }
  }

  /// Counts from 1, or from the end if the number is negative. A part that does not exist is empty, as in PostgreSQL.
  private static func splitPart(_ call: FunctionCall) throws(SQLError) {
    guard let text = call.text(0), let separator = call.text(1),
      sqlite3_value_type(call.arguments[2]) != SQLITE_NULL
    else { return }
    guard case .integer(var wanted) = call[2], wanted != 0 else {
      throw SQLError(.failed, "The third argument of split_part() must be an integer other than 0.")
    }
    func forEachPart(_ body: (RawBytes) -> Bool) {
      var rest = text
      while !separator.isEmpty, let hit = position(of: separator, in: rest) {
        guard body(rest.part(from: 0, to: hit)) else { return }
        rest = rest.part(from: hit + separator.count, to: rest.count)
      }
      _ = body(rest)
    }
    if wanted < 0 {
      forEachPart { _ in
        wanted += 1
        return true
      }
      wanted += 1
    }
    var found = RawBytes.empty
    forEachPart { part in
      if wanted == 1 { found = part }
      wanted -= 1
      return wanted > 0
    }
    call.finish(.text(found))
  }

  /// - Parameter needle: Not empty.
  private static func position(of needle: RawBytes, in text: RawBytes) -> Int? {
    var start = 0
    while let base = text.baseAddress, start + needle.count <= text.count,
      let hit = memchr(base + start, Int32(needle[0]), text.count - needle.count + 1 - start)
    {
      start = UnsafeRawPointer(hit) - base
      if text.part(from: start, to: start + needle.count).hasSameBytes(as: needle) { return start }
      start += 1
    }
    return nil
  }
}
