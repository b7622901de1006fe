// Replacements for SQLite's date functions. They accept more times, and fail where SQLite silently returns NULL.
import CSQLite
import NIOCore
import Wire

enum DateFunctions {
  static let all = [
    SQLFunction("date", -1) { DateFunctions.format($0, $1, $2, "%F") },
    SQLFunction("time", -1) { DateFunctions.format($0, $1, $2, "%T") },
    SQLFunction("datetime", -1) { DateFunctions.format($0, $1, $2, "%F %T") },
    SQLFunction("strftime", -1) { FunctionCall.run($0, $1, $2, DateFunctions.strftime) },
    SQLFunction("julianday", -1) { FunctionCall.run($0, $1, $2, DateFunctions.julianDay) },
    SQLFunction("unixepoch", -1) { FunctionCall.run($0, $1, $2, DateFunctions.unixEpoch) },
  ]

  /// The Julian day numbers of the years 0000 to 9999.
  private static let julianDays = 1_721_059.5..<5_373_484.5
  /// The length of a result of `date_trunc` with an offset.
  private static let bucketBytes = 29
  /// The years 1973 to 2286.
  private static let seconds = 1e8..<1e10
  private static let milliseconds = 1e11..<1e13

  private static func format(
    _ context: OpaquePointer?, _ count: Int32, _ arguments: UnsafeMutablePointer<OpaquePointer?>?,
    _ pattern: StaticString
  ) {
    FunctionCall.run(context, count, arguments) { call throws(SQLError) in try format(call, pattern)
    }
  }

  private static func format(_ call: FunctionCall, _ format: StaticString) throws(SQLError) {
    guard let moment = try moment(of: call, from: 0) else { return }
    if format.utf8CodeUnitCount == 2 { checkLocalDay(call, at: 0) }
    var format = RawBytes(literal: format)
    if moment.showsFraction, format.last == UInt8(ascii: "T") {
      format = RawBytes(literal: format.count == 2 ? "%R:%f" : "%F %R:%f")
    }
    let text = try? call.build { _ = moment.write(format: format, into: &$0) }
    call.finish(text.map(SQLValue.text) ?? .null)
  }

  private static func strftime(_ call: FunctionCall) throws(SQLError) {
    guard call.count > 0, let format = call.text(0), let moment = try moment(of: call, from: 1)
    else {
      return
    }
    checkLocalDay(call, at: 1)
    var isKnown = true
    let text = try call.build { isKnown = moment.write(format: format, into: &$0) }
    if isKnown { call.finish(.text(text)) }
    guard !isKnown || !format.contains(UInt8(ascii: "%")) else { return }
    try call.reject(
      "The format of strftime() has an unknown code or none. Use codes such as '%Y-%m-%d %H:%M:%S'."
    )
  }

  /// Warns if the last argument is a local midnight that belongs to the previous day in UTC.
  private static func checkLocalDay(_ call: FunctionCall, at index: Int) {
    guard call.count == index + 1, case .text(let text) = call[index],
      text.count == bucketBytes, let time = TimeText(text), time.isLocalMidnight,
      time.milliseconds < time.wallMilliseconds
    else { return }
    call.warn(TimeOrder.localMidnightNote)
  }

  private static func julianDay(_ call: FunctionCall) throws(SQLError) {
    if let moment = try moment(of: call, from: 0) { call.finish(.real(moment.julianDay)) }
  }

  private static func unixEpoch(_ call: FunctionCall) throws(SQLError) {
    guard let moment = try moment(of: call, from: 0) else { return }
    let time = moment.milliseconds
    call.finish(
      moment.showsFraction ? .real(Double(time) / 1000) : .integer(time.flooredQuotient(1000)))
  }

  /// Returns the time in the argument at `first` after its modifiers, or nil if an argument is NULL.
  private static func moment(of call: FunctionCall, from first: Int) throws(SQLError) -> Moment? {
    var modifiers: [String] = []
    for index in stride(from: first + 1, to: call.count, by: 1) {
      guard let text = call.text(index) else { return nil }
      modifiers.append(text.string.asciiLowercased)
    }
    let value = first < call.count ? call[first] : .text(RawBytes(literal: "now"))
    if case .null = value { return nil }
    let hasUnit = ["unixepoch", "julianday", "auto"].contains(modifiers.first)
    guard let time = time(value, unit: hasUnit ? modifiers.removeFirst() : nil, call) else {
      try call.reject(TimeFunctions.invalidTimeProblem, at: first)
      return nil
    }
    var moment = Moment(milliseconds: time)
    // A date without a time of day is the same day in every zone.
    if case .text(let text) = value, let name = modifiers.first, name.contains("/"),
      TimeText(text)?.hasTimeOfDay == false, let zone = TimeZone.named(name)
    {
      moment = Moment(milliseconds: zone.time(ofLocal: time))
    }
    for modifier in modifiers where moment.isPrintable {
      if modifier == "localtime" {
        call.warn(
          "'localtime' means UTC on the server. Name a zone, as in date(x, 'Europe/Berlin').")
      }
      guard !moment.apply(modifier) else { continue }
      try call.connection.reject(
        "A date function received an unknown modifier. Modifiers look like '-1 day', "
          + "'start of month', 'weekday 1' or 'Europe/Berlin'.")
      return nil
    }
    if !moment.isPrintable {
      try call.reject("A date function received a time outside the years 0000 to 9999.", at: first)
    }
    return moment.isPrintable ? moment : nil
  }

  private static func time(_ value: SQLValue, unit: String?, _ call: FunctionCall) -> Int64? {
    var number = value.number
    if case .text(let text) = value {
      if let time = TimeText(text) { return time.milliseconds }
      // As in SQLite, a time of day belongs to 2000-01-01.
      if let time = TimeText(timeOfDay: text) { return 946_684_800_000 + time.milliseconds }
      if let now = call.currentTime(named: text) { return now }
      number = text.count <= 40 ? Double(text.string) : nil
    }
    guard let number, abs(number) < 1e15 else { return nil }
    if julianDays.contains(number), unit != "unixepoch" {
      return Int64((number * 86_400_000).rounded()) - Moment.julianEpoch
    }
    if unit == "julianday" { return nil }
    if unit != nil, abs(number) < 253_402_300_800 { return Int64((number * 1000).rounded()) }
    if seconds.contains(number) { return Int64((number * 1000).rounded()) }
    return milliseconds.contains(number) ? Int64(number) : nil
  }
}
