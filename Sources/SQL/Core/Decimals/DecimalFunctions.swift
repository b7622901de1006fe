// Exact arithmetic on the decimals that SQLite holds as reals. Users cannot call these functions.
import CSQLite
import Wire

/// A number with up to 15 significant digits can be recovered from its nearest real, so no type of its own is needed.
struct ShortDecimal {
  static let unitsLimit = 1e15
  /// The powers of ten that are exact as reals.
  static let powers = Array(sequence(first: 1.0) { $0 * 10 }.prefix(23))

  /// The number is `units` divided by 10 to the power of `scale`.
  var units: Int64
  var scale: Int

  init(units: Int64, scale: Int) { (self.units, self.scale) = (units, scale) }

  /// Returns nil if the number has more than 15 digits.
  init?(_ number: Double) {
    for (scale, power) in Self.powers.enumerated() {
      let units = (number * power).rounded()
      guard abs(units) < Self.unitsLimit else { return nil }
      guard units / power == number else { continue }
      self.init(units: Int64(units), scale: scale)
      return
    }
    return nil
  }

  /// The nearest real, or nil if the number has more than 15 digits.
  var real: Double? {
    var (units, scale) = (units, scale)
    while scale > 0, units.isMultiple(of: 10) { (units, scale) = (units / 10, scale - 1) }
    guard abs(Double(units)) < Self.unitsLimit, scale < Self.powers.count else { return nil }
    return Double(units) / Self.powers[scale]
  }

  /// Returns nil on overflow.
  /// - Parameter target: At least `scale`.
  func units(atScale target: Int) -> Int64? {
    guard units != 0 else { return 0 }
    return Int64(exactly: Self.powers[target - scale]).flatMap {
      DecimalFunctions.Operation.multiply.apply(units, $0)
    }
  }
}

extension SQLValue {
  /// Whether the value is a real that stands for no decimal, such as a quotient.
  var isFloating: Bool {
    if case .real(let real) = self { ShortDecimal(real) == nil } else { false }
  }
}

enum DecimalFunctions {
  enum Operation: Int32 {
    case add, subtract, multiply

    init?(symbol: String) {
      switch symbol {
      case "+": self = .add
      case "-": self = .subtract
      case "*": self = .multiply
      default: return nil
      }
    }

    /// Returns nil on overflow.
    func apply<Units: FixedWidthInteger>(_ left: Units, _ right: Units) -> Units? {
      let (result, overflow) =
        switch self {
        case .add: left.addingReportingOverflow(right)
        case .subtract: left.subtractingReportingOverflow(right)
        case .multiply: left.multipliedReportingOverflow(by: right)
        }
      return overflow ? nil : result
    }

    /// - Parameter asDecimals: Whether two `ShortDecimal`s give the real that is nearest to their exact result.
    func apply(_ left: Double, _ right: Double, asDecimals: Bool) -> Double {
      let right = self == .subtract ? -right : right
      let rounded = self == .multiply ? left * right : left + right
      guard asDecimals, ShortDecimal(left) != nil, ShortDecimal(right) != nil else {
        return rounded
      }
      guard self == .multiply else {
        var sum = CompensatedSum()
        sum.add(decimal: left)
        sum.add(decimal: right)
        return sum.value
      }
      let residuals = left * residual(of: right) + right * residual(of: left)
      return rounded + ((-rounded).addingProduct(left, right) + residuals)
    }

    fileprivate func apply(_ left: ShortDecimal, _ right: ShortDecimal) -> ShortDecimal? {
      guard self != .multiply else {
        return apply(left.units, right.units).map {
          ShortDecimal(units: $0, scale: left.scale + right.scale)
        }
      }
      let scale = max(left.scale, right.scale)
      guard let first = left.units(atScale: scale), let second = right.units(atScale: scale)
      else { return nil }
      return apply(first, second).map { ShortDecimal(units: $0, scale: scale) }
    }
  }

  /// What becomes of a result with more than 15 digits.
  enum LongResult: Int32 {
    case rounded, roundedWithWarning, exact
  }

  /// Takes two operands, the `Operation` and the `LongResult`.
  static let compute = FunctionCatalog.internalName("decimal")
  /// Takes two operands, and whether the quotient of two integers keeps its fraction.
  static let divide = FunctionCatalog.internalName("decimal_divide")
  /// These two take a value and its scale. The state of a format 1 view has `sum(x)` as the whole cents of
  /// `fromUnits(sum(toUnits(x, 2)), 2)`.
  static let toUnits = FunctionCatalog.internalName("to_units")
  static let fromUnits = FunctionCatalog.internalName("from_units")

  static let all = [
    SQLFunction(compute, 4) { FunctionCall.run($0, $1, $2, DecimalFunctions.operate) },
    SQLFunction(divide, 3) { FunctionCall.run($0, $1, $2, DecimalFunctions.computeQuotient) },
    SQLFunction(toUnits, 2) { FunctionCall.run($0, $1, $2, DecimalFunctions.convertToUnits) },
    SQLFunction(fromUnits, 2) { FunctionCall.run($0, $1, $2, DecimalFunctions.convertFromUnits) },
  ]

  private static let roundedNote =
    "A sum, difference or product of decimals has more than 15 significant digits, so it is "
    + "rounded and can differ from the database's. For exact results, use :reset."

  /// The scale of the units in which a sum is added. Views store their sums in these units, so it must never change.
  /// A type such as `DECIMAL(65, 30)` mostly holds short numbers, whose smallest units would not be exact as reals.
  private static func unitScale(of call: FunctionCall) -> Int {
    let scale = Int(sqlite3_value_int(call.arguments[1]))
    return scale <= 9 ? scale : 6
  }

  /// The real that is nearest to the difference of two decimals, or nil if one has more than 15 digits.
  static func difference(_ left: Double, _ right: Double) -> Double? {
    guard let first = ShortDecimal(left), let second = ShortDecimal(right) else { return nil }
    return Operation.subtract.apply(first, second)?.real
      ?? Operation.subtract.apply(left, right, asDecimals: true)
  }

  /// The remainder of two reals as decimals, or nil if they have more than 15 digits or the divisor is 0.
  static func remainder(_ left: Double, _ right: Double) -> Double? {
    guard let first = ShortDecimal(left), let second = ShortDecimal(right),
      case let scale = max(first.scale, second.scale), let dividend = first.units(atScale: scale),
      let divisor = second.units(atScale: scale), divisor != 0
    else { return nil }
    return ShortDecimal(units: dividend % divisor, scale: scale).real
  }

  /// The real that is nearest to the quotient of two decimals, so that 0.3 / 0.1 is 3.
  static func quotient(_ left: Double, _ right: Double) -> Double {
    let rounded = left / right
    let rest =
      left.addingProduct(-rounded, right) + (residual(of: left) - rounded * residual(of: right))
    return rest.isFinite ? rounded + rest / right : rounded
  }

  private static func computeQuotient(_ call: FunctionCall) throws(SQLError) {
    let (left, right) = (call.arguments[0], call.arguments[1])
    let types = (sqlite3_value_numeric_type(left), sqlite3_value_numeric_type(right))
    if types.0 > SQLITE_FLOAT { try call.connection.requireNumber(left) }
    if types.1 > SQLITE_FLOAT { try call.connection.requireNumber(right) }
    guard types.0 != SQLITE_NULL, types.1 != SQLITE_NULL else { return }
    guard sqlite3_value_double(right) != 0 else { return try call.rejectDivisionByZero() }
    let isDecimal = sqlite3_value_int(call.arguments[2]) != 0
    if types == (SQLITE_INTEGER, SQLITE_INTEGER),
      case let (dividend, divisor) = (sqlite3_value_int64(left), sqlite3_value_int64(right)),
      case (let whole, false) = dividend.dividedReportingOverflow(by: divisor),
      !isDecimal || whole.magnitude >= 1 << 53 && whole * divisor == dividend
    {
      return call.finish(.integer(whole))
    }
    guard types.0 == SQLITE_BLOB || types.1 == SQLITE_BLOB else {
      return call.finish(.real(quotient(sqlite3_value_double(left), sqlite3_value_double(right))))
    }
    try LongDecimalFunctions.divide(call)
  }

  /// What a decimal of up to 15 digits has lost by being rounded to `number`. It is 0 for other reals.
  @inline(always)
  static func residual(of number: Double) -> Double {
    guard abs(number) >= 1e-8, abs(number) < ShortDecimal.unitsLimit else { return 0 }
    // 1233 / 4096 is just below the decimal logarithm of 2.
    let power = ShortDecimal.powers[min(14 - (number.exponent * 1233) >> 12, 22)]
    let units = (number * power).rounded()
    return units / power == number ? units.addingProduct(-number, power) / power : 0
  }

  /// Converts text and blobs as SQLite's arithmetic does. Returns nil if the number has more than 15 digits.
  private static func decimal(_ argument: OpaquePointer?) -> ShortDecimal? {
    sqlite3_value_numeric_type(argument) == SQLITE_INTEGER
      ? ShortDecimal(units: sqlite3_value_int64(argument), scale: 0)
      : ShortDecimal(sqlite3_value_double(argument))
  }

  private static func operate(_ call: FunctionCall) throws(SQLError) {
    let (left, right) = (call.arguments[0], call.arguments[1])
    let types = (sqlite3_value_numeric_type(left), sqlite3_value_numeric_type(right))
    if types.0 > SQLITE_FLOAT { try call.connection.requireNumber(left) }
    if types.1 > SQLITE_FLOAT { try call.connection.requireNumber(right) }
    guard types.0 != SQLITE_NULL, types.1 != SQLITE_NULL,
      let operation = Operation(rawValue: sqlite3_value_int(call.arguments[2]))
    else { return }
    let longResult = LongResult(rawValue: sqlite3_value_int(call.arguments[3]))
    if types == (SQLITE_INTEGER, SQLITE_INTEGER) {
      if let result = operation.apply(sqlite3_value_int64(left), sqlite3_value_int64(right)) {
        return call.finish(.integer(result))
      }
      if longResult != .exact { try call.rejectOverflow() }
    }
    if longResult != .exact || max(types.0, types.1) < SQLITE_BLOB,
      let first = decimal(left), let second = decimal(right),
      let real = operation.apply(first, second)?.real
    {
      return call.finish(.real(real))
    }
    if longResult == .exact, !call[0].isFloating, !call[1].isFloating {
      return try LongDecimalFunctions.operate(operation, call)
    }
    if longResult == .roundedWithWarning { call.warn(roundedNote) }
    let (first, second) = (sqlite3_value_double(left), sqlite3_value_double(right))
    call.finish(.real(operation.apply(first, second, asDecimals: call.connection.isExact)))
  }

  /// A value with more places than its scale keeps them, as a fraction of a unit.
  private static func convertToUnits(_ call: FunctionCall) throws(SQLError) {
    let (argument, scale) = (call.arguments[0], unitScale(of: call))
    try call.connection.requireNumber(argument)
    let type = sqlite3_value_numeric_type(argument)
    guard type != SQLITE_NULL else { return }
    if type == SQLITE_INTEGER, scale == 0 { return call.finish(call[0]) }
    guard let number = decimal(argument), number.real != nil else {
      call.warn(roundedNote)
      return call.finish(.real(sqlite3_value_double(argument) * ShortDecimal.powers[scale]))
    }
    let (units, power) = (Double(number.units), ShortDecimal.powers[abs(scale - number.scale)])
    call.finish(.real(scale >= number.scale ? units * power : units / power))
  }

  private static func convertFromUnits(_ call: FunctionCall) throws(SQLError) {
    guard case .real(let units) = call[0] else { return call.finish(call[0]) }
    let scale = unitScale(of: call)
    let sum = units / ShortDecimal.powers[scale]
    // Whole numbers up to 2^53 are exact.
    if abs(units) <= 0x1p53, let whole = Int64(exactly: units) {
      if ShortDecimal(units: whole, scale: scale).real == nil { call.warn(roundedNote) }
      return call.finish(.real(sum))
    }
    // Larger sums, and those with fractions of units, have the error of a few roundings.
    guard let power = ShortDecimal.powers.last(where: { abs(sum * $0) < ShortDecimal.unitsLimit }),
      case let shortened = (sum * power).rounded() / power, abs(shortened - sum) <= 2 * sum.ulp
    else {
      call.warn(roundedNote)
      return call.finish(.real(sum))
    }
    if power < ShortDecimal.powers[scale] { call.warn(roundedNote) }
    call.finish(.real(shortened))
  }
}
