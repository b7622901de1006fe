// Functions for times and durations in milliseconds.
import CSQLite
import NIOCore
import Wire

enum TimeFunctions {
  static let all = [
    SQLFunction("ms", 1, 2) { FunctionCall.run($0, $1, $2, TimeFunctions.milliseconds) },
    SQLFunction("now", 0) { FunctionCall.run($0, $1, $2, TimeFunctions.now) },
    SQLFunction("iso", 1, 2) { FunctionCall.run($0, $1, $2, TimeFunctions.iso) },
    SQLFunction("tumble", 2, 3) { FunctionCall.run($0, $1, $2, TimeFunctions.tumble) },
    SQLFunction("date_trunc", 2, 3) { FunctionCall.run($0, $1, $2, TimeFunctions.truncate) },
    SQLFunction("bucket_wait", 3, 4) { FunctionCall.run($0, $1, $2, TimeFunctions.wait) },
  ]

  static let invalidTimeProblem =
    "A value is not a time, or its spelling is ambiguous. A time looks like "
    + "'2026-01-31 12:00:00+01', and a duration like '1h'. To ignore such values, write "
    + "try_cast(x AS timestamptz)."

  /// The years 0000 to 9999, which RFC 3339 can express.
  static let printableTimes: ClosedRange<Int64> = -62_167_219_200_000...253_402_300_799_999

  /// Days in January and February 1970 as milliseconds, and the years 2001 to 2096 as seconds.
  static let likelySeconds: Range<Int64> = 1_000_000_000..<4_000_000_000

  private static func milliseconds(_ call: FunctionCall) throws(SQLError) {
    if let duration = duration(call[0]) { return call.finish(.integer(duration)) }
    guard let zone = try zone(of: call, at: 1), let time = try time(of: call, in: zone) else {
      return
    }
    call.finish(.integer(time))
  }

  private static func now(_ call: FunctionCall) throws(SQLError) {
    call.finish(.integer(call.connection.statementTime.milliseconds))
  }

  private static func iso(_ call: FunctionCall) throws(SQLError) {
    guard let zone = try zone(of: call, at: 1), let time = try time(of: call, in: zone) else {
      return
    }
    noteSeconds(call[0], in: "iso", call)
    try finish(call, text: time, in: zone)
  }

  private static func tumble(_ call: FunctionCall) throws(SQLError) {
    guard let size = size(call[1]) else {
      throw SQLError(
        .failed,
        "The size of tumble() must be a positive duration, such as '5m', '1w', '1mo' or 300000.")
    }
    guard let zone = try zone(of: call, at: 2), let time = try time(of: call, in: zone) else {
      return
    }
    // With a size that is a number, the caller may be counting in seconds on purpose.
    if case .text = call[1] { noteSeconds(call[0], in: "tumble", call) }
    if case .milliseconds(let size) = size, call.count == 2 {
      let remainder = time % size
      let (start, overflow) = time.subtractingReportingOverflow(
        remainder < 0 ? remainder + size : remainder)
      if !overflow { call.finish(.integer(start)) }
    } else if let start = try start(of: size, containing: time, in: zone, call) {
      call.finish(.integer(start))
    }
  }

  static let unknownUnit =
    "The first argument of date_trunc() must be 'second', 'minute', 'hour', 'day', 'week', "
    + "'month', 'quarter' or 'year'."

  private static func truncate(_ call: FunctionCall) throws(SQLError) {
    guard case .text = call[0], let unit = size(call[0]) else {
      throw SQLError(.failed, unknownUnit)
    }
    guard let zone = try zone(of: call, at: 2), let time = try time(of: call, at: 1, in: zone),
      let start = try start(of: unit, containing: time, in: zone, call)
    else { return }
    noteSeconds(call[1], in: "date_trunc", call)
    try finish(call, text: start, in: zone)
  }

  /// Takes the clock, a distance, and a bucket's size and zone. Returns how long the start of the current bucket
  /// certainly needs to advance by that distance, up to the next boundary. A view sets its timers with this.
  private static func wait(_ call: FunctionCall) throws(SQLError) {
    guard let unit = size(call[2]), let zone = try zone(of: call, at: 3),
      let now = try time(of: call, in: zone), let distance = call[1].exactInteger
    else { return }
    // A bucket that has a change of the clocks is an hour longer.
    let longest = unit.millisecondsMax + (unit.millisecondsMax < 3_600_000 ? 0 : 3_600_000)
    let earliest = now + min(max(distance - 2 * longest, 0), printableTimes.upperBound)
    guard earliest < printableTimes.upperBound - 2 * longest,
      let first = try start(of: unit, containing: earliest, in: zone, call)
    else { return }
    let later = try [unit.millisecondsMax, longest, 2 * longest].map { step throws(SQLError) in
      try start(of: unit, containing: first + step, in: zone, call)
    }.compactMap { $0 }
    if let next = later.first(where: { $0 > earliest }) { call.finish(.integer(next - now)) }
  }

  private static func start(
    of unit: CalendarUnit, containing time: Int64, in zone: TimeZone, _ call: FunctionCall
  ) throws(SQLError) -> Int64? {
    if case .milliseconds(let size) = unit, size > printableTimes.upperBound { return nil }
    return try isPrintable(time, call) ? unit.start(containing: time, in: zone) : nil
  }

  private static func finish(_ call: FunctionCall, text time: Int64, in zone: TimeZone)
    throws(SQLError)
  {
    guard try isPrintable(time, call) else { return }
    var moment = Moment(milliseconds: time)
    moment.move(to: zone)
    call.finish(.text(try call.build { moment.writeWithOffset(into: &$0) }))
  }

  private static func isPrintable(_ time: Int64, _ call: FunctionCall) throws(SQLError) -> Bool {
    if printableTimes.contains(time) { return true }
    try call.connection.reject(
      "A time is outside the years 0000 to 9999. Times are in milliseconds.", value: .integer(time))
    return false
  }

  private static func noteSeconds(
    _ value: SQLValue, in function: StaticString, _ call: FunctionCall
  ) {
    guard let number = value.number, abs(number) < 1e15, likelySeconds.contains(Int64(number))
    else { return }
    call.warn(
      "\(function)() received times in January or February 1970. If they are seconds, multiply "
        + "them by 1000.")
  }

  static func size(_ value: SQLValue) -> CalendarUnit? {
    if let size = if case .integer(let number) = value { number } else { duration(value) } {
      return size > 0 ? .milliseconds(size) : nil
    }
    guard case .text(let text) = value else { return nil }
    return CalendarUnit(text.string)
  }

  private static func duration(_ value: SQLValue) -> Int64? {
    guard case .text(let text) = value, let unit = text.last, unit >= UInt8(ascii: "a") else {
      return nil
    }
    return DurationText.parse(text.string)?.milliseconds
  }

  /// Returns UTC if there is no such argument, and nil if it is NULL.
  static func zone(of call: FunctionCall, at index: Int) throws(SQLError) -> TimeZone? {
    guard index < call.count else { return .utc }
    guard let name = call.text(index)?.string else { return nil }
    guard let zone = TimeZone.named(name) else {
      throw SQLError(.failed, TimeZone.explainUnknown(name))
    }
    return zone
  }

  /// Returns the time in an argument, or nil if it is NULL.
  /// - Parameter zone: Applies to text without an offset.
  private static func time(of call: FunctionCall, at index: Int = 0, in zone: TimeZone)
    throws(SQLError) -> Int64?
  {
    var time: Int64?
    switch call[index] {
    case .null: return nil
    case .integer(let number): return number
    case .real(let number): time = Int64(exactly: number.rounded(.down))
    case .text(let text):
      time =
        TimeText(text).map {
          $0.offsetMilliseconds == nil ? zone.time(ofLocal: $0.wallMilliseconds) : $0.milliseconds
        } ?? call.currentTime(named: text)
    default: break
    }
    if time == nil { try call.reject(invalidTimeProblem, at: index) }
    return time
  }
}

extension FunctionCall {
  /// Returns the statement's time if the text is 'now' and the statement may read the clock.
  func currentTime(named text: RawBytes) -> Int64? {
    text.count == 3 && text.string.asciiLowercased == "now" && !connection.isDeterministic
      ? connection.statementTime.milliseconds : nil
  }
}
