// Functions for times and durations in milliseconds.
import CSQLite
import NIOCore
import Wire

enum TimeFunctions {
  static let all = [
    SQLFunction("ms", 1) { FunctionCall.run($0, $1, $2, TimeFunctions.milliseconds) },
    SQLFunction("iso", 1) { FunctionCall.run($0, $1, $2, TimeFunctions.iso) },
    SQLFunction("tumble", 2) { FunctionCall.run($0, $1, $2, TimeFunctions.tumble) },
    SQLFunction(comparedTimeName, 1) { FunctionCall.run($0, $1, $2, TimeFunctions.comparedTime) },
  ]

  /// The function that `convertComparedDates` inserts. Users cannot call it, and see it as `ms` in a column's name.
  static let comparedTimeName = "ms\(SQLText.marker)compared\(SQLText.marker)"

  static let comparedTextNote =
    "A time in milliseconds is compared with text, which is greater than every number. Convert the "
    + "text, as in _time >= ms('2026-01-31T12:00:00Z') or _time >= ms('now') - ms('1h')."

  /// The years 0000 to 9999, which RFC 3339 can express.
  static let printableTimes: ClosedRange<Int64> = -62_167_219_200_000...253_402_300_799_999

  /// Days in January and February 1970 as milliseconds, and the years 2001 to 2096 as seconds.
  static let likelySeconds: Range<Int64> = 1_000_000_000..<4_000_000_000

  private static func milliseconds(_ call: FunctionCall) throws(SQLError) {
    if let duration = duration(call[0]) { return call.finish(.integer(duration)) }
    if let time = time(of: call) { call.finish(.integer(time)) }
  }

  /// Converts a date in text to milliseconds, and returns any other value unchanged.
  private static func comparedTime(_ call: FunctionCall) throws(SQLError) {
    if case .text(let text) = call[0] {
      if let time = parse(text) { return call.finish(.integer(time.milliseconds)) }
      call.connection.notes.insert(comparedTextNote)
    }
    sqlite3_result_value(call.context, call.arguments[0])
  }

  private static func iso(_ call: FunctionCall) throws(SQLError) {
    guard let time = time(of: call) else { return }
    guard printableTimes.contains(time) else {
      call.connection.notes.insert(
        "iso() returned NULL for a time outside the years 0000 to 9999. Times are in milliseconds.")
      return
    }
    call.finish(.text(try call.build { RFC3339.write(Timestamp(milliseconds: time), into: &$0) }))
  }

  private static func tumble(_ call: FunctionCall) throws(SQLError) {
    let size = if case .integer(let number) = call[1] { number } else { duration(call[1]) ?? 0 }
    guard size > 0 else {
      throw SQLError(
        .failed, "The size of tumble() must be a positive duration, such as '5m' or 300000.")
    }
    guard let time = time(of: call) else { return }
    // With a size that is a number, the caller may be counting in seconds on purpose.
    if likelySeconds.contains(time), case .text = call[1] {
      call.connection.notes.insert(
        "tumble() received times in January or February 1970. If they are seconds, multiply them "
          + "by 1000.")
    }
    let remainder = time % size
    let (start, overflow) = time.subtractingReportingOverflow(
      remainder < 0 ? remainder + size : remainder)
    if !overflow { call.finish(.integer(start)) }
  }

  private static func duration(_ value: SQLValue) -> Int64? {
    guard case .text(let text) = value, let unit = text.last, unit >= UInt8(ascii: "a") else {
      return nil
    }
    return DurationText.parse(text.string)?.milliseconds
  }

  /// Returns the time in the first argument, or nil and a warning if it is not a time.
  private static func time(of call: FunctionCall) -> Int64? {
    var time: Int64?
    switch call[0] {
    case .null: return nil
    case .integer(let number): return number
    case .real(let number): time = Int64(exactly: number.rounded(.down))
    case .text(let text) where text.count == 3 && text.string.asciiLowercased == "now":
      if !call.connection.isDeterministic { return call.connection.statementTime.milliseconds }
    case .text(let text): time = parse(text)?.milliseconds
    default: break
    }
    if time == nil {
      call.connection.notes.insert(
        "ms(), iso() or tumble() returned NULL for a value that is neither a number of "
          + "milliseconds nor a time such as '2026-01-31T12:00:00Z'. A duration looks like '1h'.")
    }
    return time
  }

  /// Parses RFC 3339. A space may replace the `T`, and the zone, the seconds or the time of day may be omitted.
  static func parse(_ bytes: RawBytes) -> Timestamp? {
    guard (10...64).contains(bytes.count) else { return nil }
    if let time = RFC3339.parse(bytes.string) { return time }
    var text = Array(bytes)
    if text.count == 10 { text += "T00:00".utf8 }
    if text.count == 16 { text += ":00".utf8 }
    if text[10] == UInt8(ascii: " ") { text[10] = UInt8(ascii: "T") }
    let completed = String(decoding: text, as: UTF8.self)
    return RFC3339.parse(completed) ?? RFC3339.parse(completed + "Z")
  }
}
