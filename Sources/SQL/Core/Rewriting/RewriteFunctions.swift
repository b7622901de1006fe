// The functions that `StatementRewriter` inserts. Users cannot call them.
import CSQLite
import Glibc
import Wire

/// What an operand is expected to be.
enum TermRole: Int32 {
  case number
  /// A time or a duration.
  case milliseconds
  /// An operand of `%`.
  case integer
  /// A time that is compared with `unixepoch()`.
  case seconds
  /// An operand of `||`, if both could be JSON.
  case joined
}

enum RewriteFunctions {
  static let comparedTime = FunctionCatalog.internalName("compared")
  static let timeKey = FunctionCatalog.internalName("time_key")
  static let arrayContains = FunctionCatalog.internalName("array_contains")
  static let sameType = FunctionCatalog.internalName("same_type")
  static let spelledNumber = FunctionCatalog.internalName("spelled_number")
  static let epochTime = FunctionCatalog.internalName("epoch_time")
  static let term = FunctionCatalog.internalName("term")
  static let difference = FunctionCatalog.internalName("difference")
  static let divide = FunctionCatalog.internalName("divide")
  static let scaled = FunctionCatalog.internalName("scaled")
  static let rounded = FunctionCatalog.internalName("round")
  static let observed = FunctionCatalog.internalName("observed")
  static let lookup = FunctionCatalog.internalName("lookup")
  static let boolean = FunctionCatalog.internalName("boolean")
  static let sequence = FunctionCatalog.internalName("sequence")
  static let newest = FunctionCatalog.internalName("newest")
  static let combine = FunctionCatalog.internalName("combine")
  static let combined = FunctionCatalog.internalName("combined")
  /// These two are aggregates. See `AggregateFunctions`.
  static let latest = FunctionCatalog.internalName("latest")
  static let single = FunctionCatalog.internalName("single")

  static let all = [
    SQLFunction(comparedTime, 1) { FunctionCall.run($0, $1, $2, RewriteFunctions.convertTime) },
    SQLFunction(timeKey, 1) { FunctionCall.run($0, $1, $2, RewriteFunctions.normalizeTime) },
    SQLFunction(arrayContains, 3, 4) {
      FunctionCall.run($0, $1, $2) { call throws(SQLError) in
        try JSONFunctions.search(call, hasPath: call.count == 4, probe: call.probe(call.count - 1))
      }
    },
    SQLFunction(TicketFunctions.typed, 3) { FunctionCall.run($0, $1, $2, TicketFunctions.convert) },
    SQLFunction(TicketFunctions.literal, 2) {
      FunctionCall.run($0, $1, $2, TicketFunctions.escape)
    },
    SQLFunction(sameType, 3) { FunctionCall.run($0, $1, $2, RewriteFunctions.requireType) },
    // Any other value gives NULL, or itself if there is a second argument.
    SQLFunction(spelledNumber, 1, 2) { context, count, arguments in
      if sqlite3_value_type(arguments?[0]) == SQLITE_TEXT,
        let number = RewriteFunctions.number(spelledBy: SQLValue.bytes(of: arguments?[0]))
      {
        return number.setResult(of: context)
      }
      if count == 2 { sqlite3_result_value(context, arguments?[0]) }
    },
    SQLFunction(epochTime, 1) { FunctionCall.run($0, $1, $2, RewriteFunctions.scaleEpochTime) },
    SQLFunction(term, 2) { FunctionCall.run($0, $1, $2, RewriteFunctions.convertTerm) },
    SQLFunction(difference, 2) { FunctionCall.run($0, $1, $2, RewriteFunctions.subtract) },
    SQLFunction(divide, 3) { FunctionCall.run($0, $1, $2, RewriteFunctions.computeQuotient) },
    SQLFunction(scaled, 3) { FunctionCall.run($0, $1, $2, RewriteFunctions.scale) },
    SQLFunction(rounded, 2) { FunctionCall.run($0, $1, $2, RewriteFunctions.round) },
    SQLFunction(observed, 2) { FunctionCall.run($0, $1, $2, RewriteFunctions.observe) },
    SQLFunction(lookup, 3) { FunctionCall.run($0, $1, $2, RewriteFunctions.lookUp) },
    SQLFunction(boolean, 2) { FunctionCall.run($0, $1, $2, RewriteFunctions.restoreBoolean) },
    SQLFunction(sequence, 0, hasEffects: true) { context, _, _ in
      let connection = SQLConnection.from(sqlite3_user_data(context))
      connection.sequence += 1
      sqlite3_result_int64(context, connection.sequence)
    },
    SQLFunction(combine, -1, hasEffects: true) {
      FunctionCall.run($0, $1, $2) { call throws(SQLError) in try call.connection.groups?.add(call)
      }
    },
    SQLFunction(combined, -1, hasEffects: true) {
      FunctionCall.run($0, $1, $2) { call throws(SQLError) in
        try call.connection.groups?.finish(call)
      }
    },
    SQLFunction(newest, 4, hasEffects: true) {
      FunctionCall.run($0, $1, $2, RewriteFunctions.noteRow)
    },
  ]

  static let secondsNote =
    "A time in milliseconds is compared with a number that looks like seconds, such as the result "
    + "of unixepoch(). Multiply it by 1000, or use ms()."
  private static let comparedTextNote =
    "A time is compared with text that is not a time. Write a time such as "
    + "'2026-01-31T12:00:00Z', or now() - interval '1 hour'."
  /// The years 2011 to 2033. A wider range would include more durations in milliseconds.
  private static let recentSeconds: Range<Int64> = 1_300_000_000..<2_000_000_000

  /// Converts a time in text to milliseconds, and returns any other value unchanged.
  private static func convertTime(_ call: FunctionCall) throws(SQLError) {
    switch call[0] {
    case .text(let text):
      if let time = TimeText(text)?.milliseconds ?? call.currentTime(named: text) {
        return call.finish(.integer(time))
      }
      try call.reject(comparedTextNote)
    case .integer(let number) where TimeFunctions.likelySeconds.contains(number):
      try call.reject(secondsNote)
    case .real(let number)
    where abs(number) < 1e15 && TimeFunctions.likelySeconds.contains(Int64(number)):
      try call.reject(secondsNote)
    default: break
    }
    call.finishWithFirstArgument()
  }

  /// Returns the number that a cast would find in the text. Booleans count as numbers.
  static func number(spelledBy text: RawBytes) -> SQLValue? {
    guard let first = text.first, text.count <= 64 else { return nil }
    if first > UInt8(ascii: "9") {
      return text.elementsEqual("true".utf8)
        ? .integer(1) : text.elementsEqual("false".utf8) ? .integer(0) : nil
    }
    guard JSONNumber.isSpelled(by: text) else { return nil }
    let digits = String(decoding: text.filter { $0 > 0x20 }, as: UTF8.self)
    return Int64(digits).map(SQLValue.integer) ?? Double(digits).map(SQLValue.real)
  }

  /// Takes an operand of a comparison, a value of the other operand's type, and the first one's label.
  private static func requireType(_ call: FunctionCall) throws(SQLError) {
    let (type, other) = (
      sqlite3_value_type(call.arguments[0]), sqlite3_value_type(call.arguments[1])
    )
    let expectsNumber = other <= SQLITE_FLOAT
    if expectsNumber ? type == SQLITE_TEXT : other == SQLITE_TEXT && type <= SQLITE_FLOAT {
      let label = call.text(2)?.string ?? ""
      try call.reject(
        expectsNumber
          ? "\(label) is text, but is compared with a number. Write CAST(\(label) AS numeric), or "
            + "try_cast to ignore the values that are not numbers."
          : "\(label) is a number or a boolean, but is compared with text. Remove the quotes, or "
            + "convert one side with CAST or ms().")
    } else if type == SQLITE_BLOB, other < SQLITE_BLOB, call[0].isContainer {
      try call.reject(
        "\(call.text(2)?.string ?? "") is an object or an array, which cannot be ordered against "
          + "text or a number. Use ->> to compare a part.")
    }
    call.finishWithFirstArgument()
  }

  /// Converts seconds, microseconds and nanoseconds of the years 2001 to 2286 to milliseconds.
  private static func scaleEpochTime(_ call: FunctionCall) throws(SQLError) {
    let value = call[0]
    switch value.number ?? 0 {
    case 1e9..<1e10: call.finish(.integer(Int64(((value.number ?? 0) * 1000).rounded())))
    case 1e15..<1e16: call.finish(.integer(sqlite3_value_int64(call.arguments[0]) / 1000))
    case 1e18..<9.2e18: call.finish(.integer(sqlite3_value_int64(call.arguments[0]) / 1_000_000))
    default: call.finishWithFirstArgument()
    }
  }

  private static func normalizeTime(_ call: FunctionCall) throws(SQLError) {
    guard case .text(let text) = call[0] else { return call.finishWithFirstArgument() }
    TimeOrder.withKey(text) { call.finish(.text($0)) }
  }

  /// The second argument is the `TermRole`.
  private static func convertTerm(_ call: FunctionCall) throws(SQLError) {
    switch (call[0], TermRole(rawValue: sqlite3_value_int(call.arguments[1]))) {
    case (let value, .joined) where value.isContainer:
      try call.reject("The operator || joins only text. To merge objects, use json_patch().")
    case (_, .joined): break
    case (.text(let text), let role):
      if role == .milliseconds || role == .seconds, let time = TimeText(text)?.milliseconds {
        return call.finish(role == .seconds ? .real(Double(time) / 1000) : .integer(time))
      }
      if role == .seconds { try call.reject(comparedTextNote) }
      try call.connection.requireNumber(call.arguments[0])
    // SQLite's own conversion does not always find the nearest real.
    case (.json(let digits), .number) where JSONNumber.isSpelled(by: digits):
      return call.finish(JSONNumber.value(of: digits))
    case (.json, _), (.blob, _): try call.connection.requireNumber(call.arguments[0])
    case (.integer(let number), .milliseconds)
    where recentSeconds.contains(number) && !number.isMultiple(of: CalendarUnit.day):
      call.warn(
        "Milliseconds are added to or subtracted from a number that looks like a time in seconds. "
          + "Multiply it by 1000.")
    case (.integer(100_000_000_000...), .seconds): try call.reject(secondsNote)
    case (.real(let number), .integer) where number != number.rounded():
      try call.reject("The operator % needs integers. For other numbers, use mod(x, y).")
    default: break
    }
    call.finishWithFirstArgument()
  }

  /// Two dates differ by days, as in PostgreSQL, and other times by milliseconds.
  private static func subtract(_ call: FunctionCall) throws(SQLError) {
    let (left, right) = (call[0], call[1])
    if case .integer(let first) = left, case .integer(let second) = right {
      let (result, overflow) = first.subtractingReportingOverflow(second)
      guard overflow else { return call.finish(.integer(result)) }
      try call.rejectOverflow()
    }
    if let first = left.number, let second = right.number,
      call.arguments.contains(where: { sqlite3_value_type($0) == SQLITE_FLOAT })
    {
      let exact = call.connection.isExact ? DecimalFunctions.difference(first, second) : nil
      return call.finish(.real(exact ?? first - second))
    }
    if case .null = left { return }
    if case .null = right { return }
    let texts = [left, right].map { if case .text(let text) = $0 { text } else { RawBytes?.none } }
    let times = texts.map { $0.flatMap { TimeText($0) } }
    func milliseconds(_ index: Int) -> Int64? {
      times[index]?.milliseconds
        ?? call[index].exactInteger.flatMap { (100_000_000_000..<1 << 50).contains($0) ? $0 : nil }
    }
    if let first = milliseconds(0), let second = milliseconds(1) {
      let areDates = times.allSatisfy { $0?.hasTimeOfDay == false }
      return call.finish(.integer((first - second) / (areDates ? CalendarUnit.day : 1)))
    }
    for argument in call.arguments { try call.connection.requireNumber(argument) }
    try call.finish(bySQLite: "SELECT ?1 - ?2")
  }

  /// The `/` of reals, or SQLite's `%` if the third argument is 1. A division by zero is an error.
  private static func computeQuotient(_ call: FunctionCall) throws(SQLError) {
    let (left, right) = (call.arguments[0], call.arguments[1])
    let types = (sqlite3_value_numeric_type(left), sqlite3_value_numeric_type(right))
    guard types.0 != SQLITE_NULL, types.1 != SQLITE_NULL else { return }
    guard sqlite3_value_double(right) != 0 else { return try call.rejectDivisionByZero() }
    if sqlite3_value_int(call.arguments[2]) != 0 {
      let (rest, overflow) = sqlite3_value_int64(left).remainderReportingOverflow(
        dividingBy: sqlite3_value_int64(right))
      return call.finish(.integer(overflow ? 0 : rest))
    }
    call.finish(.real(sqlite3_value_double(left) / sqlite3_value_double(right)))
  }

  /// Takes a number, and the scale and the precision of a `DECIMAL`. An integer stays exact.
  private static func scale(_ call: FunctionCall) throws(SQLError) {
    let places = sqlite3_value_double(call.arguments[1])
    let limit = pow(10, sqlite3_value_double(call.arguments[2]) - places) - pow(10, -places) / 2
    if call.connection.isExact, abs(sqlite3_value_double(call.arguments[0])) >= limit {
      try call.reject("A number is too large for its cast to numeric. Raise the precision.")
    }
    guard sqlite3_value_numeric_type(call.arguments[0]) == SQLITE_FLOAT else {
      return call.finishWithFirstArgument()
    }
    try call.finish(bySQLite: "SELECT round(?1, ?2)")
  }

  /// SQLite would treat a negative number of digits as 0.
  private static func round(_ call: FunctionCall) throws(SQLError) {
    guard case let digits = sqlite3_value_int64(call.arguments[1]), digits < 0,
      sqlite3_value_type(call.arguments[0]) != SQLITE_NULL
    else { return try call.finish(bySQLite: "SELECT round(?1, ?2)") }
    let unit = pow(10, -Double(max(digits, -300)))
    call.finish(.real((sqlite3_value_double(call.arguments[0]) / unit).rounded() * unit + 0))
  }

  private static func observe(_ call: FunctionCall) throws(SQLError) {
    let types: FieldScanner.Types =
      switch call[0] {
      case .null: .null
      case .integer, .real: .number
      case .boolean: .boolean
      case .text: .text
      case let other: other.isContainer ? .container : .null
      }
    call.probe(1).types.formUnion(types)
    call.finishWithFirstArgument()
  }

  private static func lookUp(_ call: FunctionCall) throws(SQLError) {
    let probe = call.probe(2)
    if probe.lookup == .document { call.finishWithFirstArgument() }
    try call[0].withDocument { json throws(SQLError) in
      let found = try JSONFunctions.value(
        at: 1, in: json, call, isAbbreviated: probe.lookup == .value || probe.lookup == .json)
      probe.lookups &+= 1
      guard let found else {
        // Lookups 1, 2, 4, 8 and so on are sampled.
        if probe.types.isEmpty, probe.similarName == nil, probe.lookups.nonzeroBitCount == 1,
          let path = call.text(1)
        {
          probe.similarName = JSONPath.similarName(to: path, in: json)
        }
        return
      }
      probe.types.formUnion(FieldScanner.type(startingWith: found[0]))
      guard probe.lookup != .document else { return }
      guard probe.lookup != .json else { return call.finish(.json(found)) }
      let isRead = SQLValue.decoding(json: found) { value in
        if case .json = value, found[0] <= UInt8(ascii: "9"), probe.longNumbers != .rounded,
          probe.uses.contains(.ordered)
        {
          return false
        }
        return probe.longNumbers.read(value, from: found).map(call.finish) != nil
      }
      guard !isRead else { return }
      try call.connection.reject(
        "\(probe.subject) has a number with more digits than 64 bits hold. "
          + LongNumbers.advice(about: probe.label))
    }
  }

  private static func restoreBoolean(_ call: FunctionCall) throws(SQLError) {
    if case .integer(let number) = call[0], number >> 1 == 0, case let probe = call.probe(1),
      case let types = call.connection.checks.types(of: probe), types.contains(.boolean)
    {
      guard types.contains(.number) else { return call.finish(.boolean(number == 1)) }
      call.warn(
        "\(probe.subject) holds both booleans and numbers, so sorting or grouping turns true and "
          + "false into 1 and 0.")
    }
    call.finishWithFirstArgument()
  }

  private static func noteRow(_ call: FunctionCall) throws(SQLError) {
    func integer(_ index: Int) -> Int64 { sqlite3_value_int64(call.arguments[index]) }
    guard case .newest(let rows) = call.connection.hints[Int(integer(0))] else { return }
    rows.add((integer(1), integer(2)), count: integer(3))
  }
}

extension SQLValue {
  /// Whether the value is a JSON object or array.
  fileprivate var isContainer: Bool {
    switch self {
    case .json(let bytes), .blob(let bytes): JSONMembers(bytes) != nil
    default: false
    }
  }
}

extension FunctionCall {
  /// Returns the probe whose index is in an argument.
  @inline(always)
  func probe(_ index: Int) -> ValueProbe {
    connection.checks.probes[Int(sqlite3_value_int64(arguments[index]))]
  }

  @inline(always)
  func finishWithFirstArgument() { sqlite3_result_value(context, arguments[0]) }

  /// Computes the result from the arguments with a statement on the helper connection.
  fileprivate func finish(bySQLite sql: String) throws(SQLError) {
    let database = try connection.helperDatabase()
    let statement = try database.statement(sql)
    defer { sqlite3_reset(statement) }
    for index in 0..<min(count, 2) {
      try database.check(sqlite3_bind_value(statement, Int32(index + 1), arguments[index]))
    }
    if try database.step(statement) { finish(SQLValue(sqlite3_column_value(statement, 0))) }
  }
}
