// PostgreSQL's arithmetic with times and intervals, their parts, and conversions between zones.
import CSQLite
import Wire

enum CalendarFunctions {
  static let all = [
    SQLFunction("add_interval", 3) { FunctionCall.run($0, $1, $2, CalendarFunctions.add) },
    SQLFunction("interval_ms", 1) { FunctionCall.run($0, $1, $2, CalendarFunctions.length) },
    SQLFunction("cast_time", 2) { FunctionCall.run($0, $1, $2, CalendarFunctions.cast) },
    SQLFunction("date_part", 2) { FunctionCall.run($0, $1, $2, CalendarFunctions.partOfTime) },
    SQLFunction("interval_part", 2) {
      FunctionCall.run($0, $1, $2, CalendarFunctions.partOfInterval)
    },
    SQLFunction("to_timestamp", 1) { FunctionCall.run($0, $1, $2, CalendarFunctions.fromSeconds) },
    SQLFunction("to_local", 2) {
      FunctionCall.run($0, $1, $2) { call throws(SQLError) in
        try CalendarFunctions.move(call, isToLocal: true)
      }
    },
    SQLFunction("from_local", 2) {
      FunctionCall.run($0, $1, $2) { call throws(SQLError) in
        try CalendarFunctions.move(call, isToLocal: false)
      }
    },
  ]

  private static let rangeProblem = "A time is outside the years 0000 to 9999."

  /// Returns nil for NULL.
  private static func time(_ call: FunctionCall, _ index: Int) throws(SQLError) -> Instant? {
    if case .null = call[index] { return nil }
    if let time = Instant(call[index]) { return time }
    try call.reject(TimeFunctions.invalidTimeProblem, at: index)
    return nil
  }

  private static func interval(_ call: FunctionCall, _ index: Int) throws(SQLError) -> Interval? {
    if case .null = call[index] { return nil }
    if let interval = Interval(call[index]) { return interval }
    try call.reject("A value is not an interval such as '90 minutes' or '01:30:00'.", at: index)
    return nil
  }

  /// The result is an integer if it is whole.
  private static func finish(_ call: FunctionCall, _ count: Int64, per unit: Int64) {
    call.finish(count % unit == 0 ? .integer(count / unit) : .real(Double(count) / Double(unit)))
  }

  /// Takes a time, an interval and a factor.
  private static func add(_ call: FunctionCall) throws(SQLError) {
    if case .null = call[2] { return }
    try call.connection.requireNumber(call.arguments[2])
    guard let time = try time(call, 0), let interval = try interval(call, 1) else { return }
    guard
      let sum = interval.multiplied(by: sqlite3_value_double(call.arguments[2])).flatMap(
        time.adding)
    else { return try call.reject(rangeProblem) }
    call.finish(sum.localText + "Z")
  }

  private static func length(_ call: FunctionCall) throws(SQLError) {
    if let interval = try interval(call, 0) { finish(call, interval.totalMicroseconds, per: 1000) }
  }

  private static func fromSeconds(_ call: FunctionCall) throws(SQLError) {
    if case .null = call[0] { return }
    guard let time = call[0].number.flatMap({ Instant(.real($0 * 1000)) }) else {
      return try call.reject("to_timestamp() takes the seconds since 1970 of a time before 10000.")
    }
    call.finish(time.localText + "Z")
  }

  /// Takes a value, and `time`, `timestamp` or `timestamptz`.
  private static func cast(_ call: FunctionCall) throws(SQLError) {
    let type = call.text(1)?.string
    var clock: Instant?
    if type == "time", case .text(let text) = call[0], let read = TimeText(timeOfDay: text) {
      clock = Instant(microseconds: read.wallMilliseconds * 1000 + read.nanoseconds / 1000)
    }
    guard let time = clock == nil ? try time(call, 0) : clock else { return }
    guard type == "time" else {
      return call.finish(time.localText + (type == "timestamp" ? "" : "Z"))
    }
    let digits = time.localText.dropFirst(11).reversed().drop { $0 == "0" }.drop { $0 == "." }
    call.finish(String(digits.reversed()))
  }

  private static func move(_ call: FunctionCall, isToLocal: Bool) throws(SQLError) {
    guard let zone = try TimeFunctions.zone(of: call, at: 1), let time = try time(call, 0) else {
      return
    }
    let start = time.milliseconds
    let shift = isToLocal ? zone.offset(at: start) : zone.time(ofLocal: start) - start
    guard let moved = Instant(microseconds: time.microseconds + shift * 1000) else {
      return try call.reject(rangeProblem)
    }
    call.finish(moved.localText + (isToLocal ? "" : "Z"))
  }

  /// Returns nil unless the field is an hour or less.
  private static func part(_ field: String, ofMicroseconds clock: Int64) -> (
    count: Int64, per: Int64
  )? {
    switch field {
    case "hour": (clock / 3_600_000_000, 1)
    case "minute": (clock / 60_000_000 % 60, 1)
    case "second": (clock % 60_000_000, 1_000_000)
    case "millisecond": (clock % 60_000_000, 1000)
    case "microsecond": (clock % 60_000_000, 1)
    default: nil
    }
  }

  private static func field(_ call: FunctionCall) -> String? {
    guard let name = call.text(0)?.string.asciiLowercased else { return nil }
    return name.last == "s" ? String(name.dropLast()) : name
  }

  private static func finish(_ call: FunctionCall, part: (count: Int64, per: Int64)?)
    throws(SQLError)
  {
    guard let part else {
      return try call.reject(
        "This part cannot be extracted. Use year, quarter, month, week, day, hour, minute, second, "
          + "epoch, or for a time also dow, isodow, doy or isoyear.")
    }
    finish(call, part.count, per: part.per)
  }

  private static func partOfTime(_ call: FunctionCall) throws(SQLError) {
    guard let field = field(call), let time = try time(call, 1) else { return }
    let (date, weekday) = (CivilDate(days: time.days), CalendarUnit.weekday(ofDay: time.days))
    // The Thursday of an ISO week decides its year.
    let thursday = time.days + 3 - (weekday + 6) % 7
    func dayOfYear(_ day: Int64) -> Int64 {
      day - CivilDate(year: CivilDate(days: day).year, month: 1, day: 1).days
    }
    let whole: Int64? =
      switch field {
      case "year": date.year
      case "isoyear": CivilDate(days: thursday).year
      case "quarter": (date.month + 2) / 3
      case "month": date.month
      case "week": dayOfYear(thursday) / 7 + 1
      case "day": date.day
      case "dow": weekday
      case "isodow": (weekday + 6) % 7 + 1
      case "doy": dayOfYear(time.days) + 1
      default: nil
      }
    let fraction =
      field == "epoch"
      ? (time.microseconds, 1_000_000) : part(field, ofMicroseconds: time.microsecondsOfDay)
    try finish(call, part: whole.map { ($0, 1) } ?? fraction)
  }

  private static func partOfInterval(_ call: FunctionCall) throws(SQLError) {
    guard let field = field(call), let interval = try interval(call, 1) else { return }
    let part: (count: Int64, per: Int64)? =
      switch field {
      case "year": (interval.months / 12, 1)
      case "month": (interval.months % 12, 1)
      case "day": (interval.days, 1)
      // A year has 365.25 days here, which is 5.25 more than twelve months.
      case "epoch": (interval.totalMicroseconds + interval.months / 12 * 453_600_000_000, 1_000_000)
      default: Self.part(field, ofMicroseconds: interval.microseconds)
      }
    try finish(call, part: part)
  }
}
