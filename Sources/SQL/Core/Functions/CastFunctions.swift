// The conversions and checks that bound statements call. They fail where SQLite would guess.
import CSQLite
import Wire

enum CastFunctions {
  static let all = [
    SQLFunction("cast_integer", 1) { FunctionCall.run($0, $1, $2, CastFunctions.integer) },
    // Converts only text, so that an integer can be compared with any number.
    SQLFunction("cast_whole", 1) {
      FunctionCall.run($0, $1, $2) { call throws(SQLError) in
        if case .text = call[0] { try CastFunctions.integer(call) } else { call.finish(call[0]) }
      }
    },
    SQLFunction("cast_boolean", 1) { FunctionCall.run($0, $1, $2, CastFunctions.boolean) },
    SQLFunction("castable", 2) { FunctionCall.run($0, $1, $2, CastFunctions.castable) },
    SQLFunction("enum_position", 2) { FunctionCall.run($0, $1, $2, CastFunctions.position) },
    SQLFunction("money_amount", 1) { FunctionCall.run($0, $1, $2, CastFunctions.amount) },
    SQLFunction("only_row", 2) {
      FunctionCall.run($0, $1, $2) { call throws(SQLError) in
        if sqlite3_value_int64(call.arguments[1]) > 1 {
          try call.connection.reject(
            "A subquery that stands for one value has several rows. Aggregate them, or choose one "
              + "with ORDER BY and LIMIT 1.")
        }
        call.finishWithFirstArgument()
      }
    },
    SQLFunction("greatest", -1) {
      FunctionCall.run($0, $1, $2) { call throws(SQLError) in
        try CastFunctions.extreme(call, isHighest: true)
      }
    },
    SQLFunction("least", -1) {
      FunctionCall.run($0, $1, $2) { call throws(SQLError) in
        try CastFunctions.extreme(call, isHighest: false)
      }
    },
  ]

  static let truthValues = Dictionary(
    uniqueKeysWithValues: zip(["t true y yes on 1", "f false n no off 0"], [true, false]).flatMap {
      words, value in Set(words: words).map { ($0, value) }
    })

  private static func trimmed(_ text: RawBytes) -> String {
    String(
      decoding: text.drop { $0 <= 0x20 }.reversed().drop { $0 <= 0x20 }.reversed(), as: UTF8.self)
  }

  /// A half is rounded away from zero, as for a `numeric`.
  private static func integer(of value: SQLValue) -> Int64? {
    switch value {
    case .real(let number): Int64(exactly: number.rounded())
    case .text(let text): Int64(trimmed(text))
    default: value.exactInteger
    }
  }

  private static func boolean(of value: SQLValue) -> Bool? {
    guard case .text(let text) = value else { return value.exactInteger.map { $0 != 0 } }
    return truthValues[trimmed(text).asciiLowercased]
  }

  private static func integer(_ call: FunctionCall) throws(SQLError) {
    if case .null = call[0] { return }
    if let number = integer(of: call[0]) { return call.finish(.integer(number)) }
    try call.reject(
      "A value cannot be cast to a 64-bit integer. To ignore such values, write "
        + "try_cast(x AS integer).")
  }

  private static func boolean(_ call: FunctionCall) throws(SQLError) {
    if case .null = call[0] { return }
    if let flag = boolean(of: call[0]) { return call.finish(.boolean(flag)) }
    try call.reject(
      "A value cannot be cast to a boolean. To ignore such values, write try_cast(x AS boolean).")
  }

  /// Takes a value and the name of a `SQLType`. The result is NULL if the cast would fail.
  private static func castable(_ call: FunctionCall) throws(SQLError) {
    let value = call[0]
    guard let text = value.number == nil ? call.text(0) : .empty else { return }
    let fits =
      switch call.text(1)?.string {
      case "integer": integer(of: value) != nil
      case "boolean": boolean(of: value) != nil
      case "number": value.number != nil || JSONNumber.isSpelled(by: text)
      case "date": Instant(value) != nil && abs(value.number ?? 1e9) >= 1e8
      case "timestamp", "timestamptz": Instant(value) != nil
      case "time": Instant(value) != nil || TimeText(timeOfDay: text) != nil
      case "interval": Interval(value) != nil
      case "json": value.number != nil || (try? JSONScanner.value(text)) != nil
      default: true
      }
    if fits { call.finishWithFirstArgument() }
  }

  /// Takes a label and the JSON array of all labels.
  private static func position(_ call: FunctionCall) throws(SQLError) {
    if case .null = call[0] { return }
    var (labels, position) = (call.text(1).flatMap { JSONMembers($0) }, Int64(0))
    while let label = labels?.next() {
      position += 1
      if SQLValue.decoding(json: label.value, call[0].equals) {
        return call.finish(.integer(position))
      }
    }
    try call.reject(
      "A value is not one of its enum's. Add it to the stream's columns, or pause and resume their "
        + "source. Then reset the queries and views that order by it.")
  }

  /// Reads PostgreSQL's `-$1,200.50`.
  private static func amount(_ call: FunctionCall) throws(SQLError) {
    guard case .text(let text) = call[0] else { return call.finishWithFirstArgument() }
    let digits = text.filter { !"$, ".utf8.contains($0) }
    if let amount = Double(String(decoding: digits, as: UTF8.self)) {
      return call.finish(.real(amount))
    }
    try call.reject("A value is not an amount of money such as '$1,200.50'.")
  }

  /// Unlike `min` and `max`, these ignore NULL.
  private static func extreme(_ call: FunctionCall, isHighest: Bool) throws(SQLError) {
    var best: Int?
    for index in 0..<call.count where sqlite3_value_type(call.arguments[index]) != SQLITE_NULL {
      let (value, other) = (call[index], call[best ?? index])
      if (value.number == nil) != (other.number == nil) {
        try call.reject(
          "greatest() or least() received both numbers and text. Use CAST.", at: index)
      }
      if best == nil || (isHighest ? other.precedes(value) : value.precedes(other)) { best = index }
    }
    if let best { sqlite3_result_value(call.context, call.arguments[best]) }
  }
}
