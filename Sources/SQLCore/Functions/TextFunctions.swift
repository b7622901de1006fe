// Pattern matching and splitting. Unlike SQLite's own LIKE and GLOB, these also search nested JSON values.
import CSQLite
import Wire

enum TextFunctions {
  static let all = [
    SQLFunction("like", 2, 3) { FunctionCall.run($0, $1, $2, TextFunctions.like) },
    SQLFunction("glob", 2) { FunctionCall.run($0, $1, $2, TextFunctions.glob) },
    SQLFunction("regexp", 2) { FunctionCall.run($0, $1, $2, TextFunctions.regexp) },
    SQLFunction("split_part", 3) { FunctionCall.run($0, $1, $2, TextFunctions.splitPart) },
  ]

  /// Matching takes time in proportion to the pattern's length times the text's, and recurses for each wildcard.
  private static let patternBytesMax = 4096

  private static func like(_ call: FunctionCall) throws(SQLError) {
    var escape: UInt32 = 0
    if call.count == 3 {
      guard let scalars = call.text(2)?.string.unicodeScalars else { return }
      guard let only = scalars.first, scalars.count == 1 else {
        throw SQLError(.failed, "The ESCAPE of LIKE must be a single character.")
      }
      escape = only.value
    }
    try match(call) { sqlite3_strlike($0, $1, escape) }
  }

  private static func glob(_ call: FunctionCall) throws(SQLError) {
    try match(call) { sqlite3_strglob($0, $1) }
  }

  @inline(always)
  private static func match(
    _ call: FunctionCall, _ compare: (UnsafePointer<CChar>, UnsafePointer<CChar>) -> Int32
  ) throws(SQLError) {
    guard let pattern = call.text(0), let text = call.text(1) else { return }
    guard pattern.count <= patternBytesMax else {
      throw SQLError(
        .failed, "The pattern has \(pattern.count) bytes. The limit is \(patternBytesMax).")
    }
    let size = pattern.count + text.count + 2
    withUnsafeTemporaryAllocation(byteCount: size, alignment: 1) { both in
      both.copyMemory(from: pattern)
      UnsafeMutableRawBufferPointer(rebasing: both[(pattern.count + 1)...]).copyMemory(from: text)
      (both[pattern.count], both[size - 1]) = (0, 0)
      let start = both.baseAddress.unsafelyUnwrapped.assumingMemoryBound(to: CChar.self)
      call.finish(.integer(compare(start, start + pattern.count + 1) == 0 ? 1 : 0))
    }
  }

  private static func regexp(_ call: FunctionCall) throws(SQLError) {
    guard let pattern = call.text(0), let text = call.text(1) else { return }
    // SQLite keeps the compiled form for as long as the pattern is constant.
    let cached = sqlite3_get_auxdata(call.context, 0)
    let expression =
      if let cached {
        Unmanaged<RegularExpression>.fromOpaque(cached).takeUnretainedValue()
      } else {
        try RegularExpression(pattern.string)
      }
    let isFound = try expression.occurs(in: text) { call.connection.deadline.hasPassed() }
    call.finish(.integer(isFound ? 1 : 0))
    guard cached == nil else { return }
    sqlite3_set_auxdata(call.context, 0, Unmanaged.passRetained(expression).toOpaque()) {
      $0.map { Unmanaged<RegularExpression>.fromOpaque($0).release() }
    }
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

  private static func position(of needle: RawBytes, in text: RawBytes) -> Int? {
    (0..<max(0, text.count - needle.count + 1)).first {
      text.part(from: $0, to: $0 + needle.count).hasSameBytes(as: needle)
    }
  }
}
