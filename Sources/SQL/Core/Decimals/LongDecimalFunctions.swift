// The functions that compute with long decimals, order them and convert them. See `DecimalDigits`.
import CSQLite
import Wire

/// `units` divided by 10 to the power of `scale`.
struct LongDecimal {
  static let digitsMax = 38
  static let powers = Array(sequence(first: Int128(1)) { $0 &* 10 }.prefix(digitsMax + 1))

  var units: Int128
  var scale: Int

  /// Returns nil if the value is floating, is not a number, or has too many digits.
  @inline(always)
  init?(_ value: SQLValue) {
    switch value {
    case .integer(let number): (units, scale) = (Int128(number), 0)
    case .real(let number):
      guard let short = ShortDecimal(number) else { return nil }
      (units, scale) = (Int128(short.units), short.scale)
    default:
      guard let digits = DecimalDigits(value), let all = digits.units else { return nil }
      (units, scale) = (all, digits.scale)
    }
  }

  /// Returns nil on overflow.
  /// - Parameter target: At least `scale`.
  func units(atScale target: Int) -> Int128? {
    guard target - scale <= Self.digitsMax else { return units == 0 ? 0 : nil }
    return DecimalFunctions.Operation.multiply.apply(units, Self.powers[target - scale])
  }
}

enum LongDecimalFunctions {
  /// These two convert a number to its `DecimalDigits.key` and back.
  static let key = FunctionCatalog.internalName("decimal_key")
  static let fromKey = FunctionCatalog.internalName("from_decimal_key")
  /// Replaces a long decimal with `DecimalDigits.nearest`, or with `comparable` if there is a second argument.
  static let nearest = FunctionCatalog.internalName("nearest")
  /// Like `nearest`, for a term of an average.
  static let averaged = FunctionCatalog.internalName("averaged")
  /// Rejects a long decimal.
  static let short = FunctionCatalog.internalName("short")
  /// Takes a number, and optionally the precision and the scale of the cast.
  static let cast = FunctionCatalog.internalName("cast_decimal")
  static let abs = FunctionCatalog.internalName("decimal_abs")
  /// Takes a number, optionally the number of places, and the `DecimalDigits.Rounding`.
  static let round = FunctionCatalog.internalName("decimal_round")

  static let all = [
    SQLFunction(key, 1) { FunctionCall.run($0, $1, $2, LongDecimalFunctions.writeKey) },
    SQLFunction(fromKey, 1) { FunctionCall.run($0, $1, $2, LongDecimalFunctions.readKey) },
    SQLFunction(nearest, 1, 2) {
      FunctionCall.run($0, $1, $2) { call in
        guard let digits = call[0].longDecimal else { return call.finishWithFirstArgument() }
        call.finish(.real(call.count == 1 ? digits.nearest : digits.comparable))
      }
    },
    SQLFunction(averaged, 1) {
      FunctionCall.run($0, $1, $2) { call throws(SQLError) in
        guard let digits = call[0].longDecimal else { return call.finishWithFirstArgument() }
        try LongDecimalFunctions.finish(call, rounded: digits.nearest)
      }
    },
    SQLFunction(short, 1) { FunctionCall.run($0, $1, $2, LongDecimalFunctions.requireShort) },
    SQLFunction(cast, 1, 3) { FunctionCall.run($0, $1, $2, LongDecimalFunctions.convert) },
    SQLFunction(abs, 1) { FunctionCall.run($0, $1, $2, LongDecimalFunctions.removeSign) },
    SQLFunction(round, 2, 3) { FunctionCall.run($0, $1, $2, LongDecimalFunctions.roundNumber) },
    SQLFunction("trunc", 2) {
      FunctionCall.run($0, $1, $2) { call throws(SQLError) in
        try LongDecimalFunctions.roundNumber(call, hasPlaces: true, by: .trunc)
      }
    },
    SQLFunction("decimal_text", 2) { FunctionCall.run($0, $1, $2, LongDecimalFunctions.spell) },
  ]

  /// The first byte of the key of each value that PostgreSQL's `numeric` has besides numbers.
  private static let specialKeys: [String: UInt8] = ["-Infinity": 0, "Infinity": 4, "NaN": 5]

  static func operate(_ operation: DecimalFunctions.Operation, _ call: FunctionCall)
    throws(SQLError)
  {
    if let left = LongDecimal(call[0]), let right = LongDecimal(call[1]) {
      let isProduct = operation == .multiply
      let scale = isProduct ? left.scale + right.scale : max(left.scale, right.scale)
      if let first = isProduct ? left.units : left.units(atScale: scale),
        let second = isProduct ? right.units : right.units(atScale: scale),
        let units = operation.apply(first, second),
        let result = DecimalDigits("\(units)e-\(scale)".utf8)
      {
        return result.owned.withValue(call.finish)
      }
    }
    try call.connection.reject(
      "A sum, difference or product of decimals needs more than \(LongDecimal.digitsMax) digits. "
        + "Use round() on its operands, or cast one to double precision.")
  }

  /// Gives the nearest real to the quotient of two numbers, one of which is long.
  static func divide(_ call: FunctionCall) throws(SQLError) {
    guard let left = DecimalDigits(call[0]), let right = DecimalDigits(call[1]) else { return }
    guard let divisor = right.units?.magnitude else {
      return try finish(call, rounded: left.nearest / right.nearest)
    }
    var (rest, text) = (UInt128(0), Array((left.isNegative == right.isNegative ? "0" : "-0").utf8))
    let zeros = repeatElement(UInt8(ascii: "0"), count: 20 + LongDecimal.digitsMax)
    for digit in left.digits + zeros {
      let product = rest.multipliedFullWidth(by: 10)
      let (low, carry) = product.low.addingReportingOverflow(UInt128(digit - UInt8(ascii: "0")))
      let step = divisor.dividingFullWidth((product.high + (carry ? 1 : 0), low))
      text.append(UInt8(step.quotient) + UInt8(ascii: "0"))
      rest = step.remainder
    }
    let exponent = left.exponent - left.digits.count - zeros.count + right.scale
    try finish(
      call, rounded: Double(String(decoding: text, as: UTF8.self) + "e\(exponent)") ?? .nan)
  }

  /// Rejects a number that is too large for a real to hold its cents.
  private static func finish(_ call: FunctionCall, rounded number: Double) throws(SQLError) {
    guard number.magnitude >= 1e13 else { return call.finish(.real(number)) }
    try call.reject(
      "A quotient or an average has about 16 digits, which is too few for this decimal. To accept "
        + "that, cast it to double precision.")
  }

  /// Returns nil if the first argument is NULL.
  private static func digits(_ call: FunctionCall) throws(SQLError) -> DecimalDigits? {
    if let digits = DecimalDigits(call[0]) { return digits }
    if case .null = call[0] { return nil }
    try call.connection.requireNumber(call.arguments[0])
    try call.reject("A number is too large or too small to be a decimal.")
    return nil
  }

  /// Returns the key of a number, or of one of the `specialKeys`.
  static func sortKey(of value: SQLValue) -> [UInt8]? {
    if let digits = DecimalDigits(value) { return digits.key }
    guard case .text(let text) = value else { return nil }
    return specialKeys[text.string].map { [$0] }
  }

  private static func writeKey(_ call: FunctionCall) throws(SQLError) {
    // `digits` rejects every other value but NULL.
    guard let key = sortKey(of: call[0]) else { return _ = try digits(call) }
    key.withUnsafeBytes { call.finish(.blob($0)) }
  }

  private static func readKey(_ call: FunctionCall) {
    guard let key = call.text(0) else { return }
    if key.count == 1, let special = specialKeys.first(where: { $0.value == key[0] }) {
      return call.finish(special.key)
    }
    DecimalDigits(key: key).owned.withValue(call.finish)
  }

  private static func requireShort(_ call: FunctionCall) throws(SQLError) {
    if call[0].longDecimal != nil {
      try call.reject(
        "A decimal with more than 15 digits cannot be used in mod, printf, a cast to an integer, "
          + "a list, a row, a RANGE frame, a join of expressions or the ORDER BY of a UNION. Round "
          + "it, or cast it to text or to double precision.")
    }
    call.finishWithFirstArgument()
  }

  /// As in SQLite, a whole number becomes an integer.
  private static func convert(_ call: FunctionCall) throws(SQLError) {
    if call.count == 1, let number = call[0].number {
      return call.finish(call[0].exactInteger.map(SQLValue.integer) ?? .real(number))
    }
    guard var digits = try digits(call) else { return }
    if call.count == 3, case let places = Int(sqlite3_value_int(call.arguments[2])) {
      digits.round(to: places, .round)
      if !digits.digits.isEmpty,
        digits.exponent > Int(sqlite3_value_int(call.arguments[1])) - places
      {
        try call.reject("A number is too large for its cast to numeric. Raise the precision.")
      }
    }
    digits.owned.withValue { call.finish($0.exactInteger.map(SQLValue.integer) ?? $0) }
  }

  private static func removeSign(_ call: FunctionCall) throws(SQLError) {
    if case .real(let number) = call[0] { return call.finish(.real(number.magnitude)) }
    guard let digits = try digits(call) else { return }
    guard digits.isNegative else { return call.finishWithFirstArgument() }
    DecimalDigits(digits.text().dropFirst())?.owned.withValue(call.finish)
  }

  private static func roundNumber(_ call: FunctionCall) throws(SQLError) {
    let rule = DecimalDigits.Rounding(rawValue: sqlite3_value_int(call.arguments[call.count - 1]))
    try roundNumber(call, hasPlaces: call.count == 3, by: rule ?? .round)
  }

  private static func roundNumber(
    _ call: FunctionCall, hasPlaces: Bool, by rule: DecimalDigits.Rounding
  ) throws(SQLError) {
    guard call.text(1) != nil, var digits = try digits(call) else { return }
    let places = hasPlaces ? sqlite3_value_int64(call.arguments[1]) : 0
    digits.round(to: Int(Int16(clamping: places)), rule)
    digits.owned.withValue(call.finish)
  }

  /// Takes a number and its column's scale.
  private static func spell(_ call: FunctionCall) {
    let places = Int(min(sqlite3_value_int(call.arguments[1]), 1000))
    guard let text = DecimalDigits(call[0])?.text(places: max(places, 0)) else {
      return call.finishWithFirstArgument()
    }
    text.withUnsafeBytes { call.finish(.text($0)) }
  }
}
