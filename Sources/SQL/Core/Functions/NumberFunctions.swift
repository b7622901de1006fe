// Sums without accumulated rounding errors, variances, and the mathematical functions that can lack a result.
import CSQLite
import Glibc
import Wire

enum NumberFunctions {
  static let scalars = [
    SQLFunction("ln", 1) { compute($0, $1, $2) { x, _ in x > 0 ? log(x) : .nan } },
    SQLFunction("log", 1) { compute($0, $1, $2) { x, _ in x > 0 ? log10(x) : .nan } },
    SQLFunction("log10", 1) { compute($0, $1, $2) { x, _ in x > 0 ? log10(x) : .nan } },
    SQLFunction("log2", 1) { compute($0, $1, $2) { x, _ in x > 0 ? log2(x) : .nan } },
    SQLFunction("sqrt", 1) { compute($0, $1, $2) { x, _ in x.squareRoot() } },
    SQLFunction("exp", 1) { compute($0, $1, $2) { x, _ in exp(x) } },
    SQLFunction("acos", 1) { compute($0, $1, $2) { x, _ in acos(x) } },
    SQLFunction("asin", 1) { compute($0, $1, $2) { x, _ in asin(x) } },
    SQLFunction("round_even", 1) { compute($0, $1, $2) { x, _ in x.rounded(.toNearestOrEven) } },
    SQLFunction("pow", 2) { compute($0, $1, $2, pow) },
    SQLFunction("power", 2) { compute($0, $1, $2, pow) },
    SQLFunction("mod", 2) {
      let isExact = SQLConnection.from(sqlite3_user_data($0)).isExact
      compute($0, $1, $2) { x, y in (isExact ? DecimalFunctions.remainder(x, y) : nil) ?? fmod(x, y)
      }
    },
  ]

  static let aggregates = [
    SQLFunction(
      window: "sum", step: { Sum.step($0, $1, $2, sign: 1) },
      inverse: { Sum.step($0, $1, $2, sign: -1) },
      value: { Sum.finish($0) { state throws(SQLError) in try state.sum } }),
    SQLFunction(
      window: "total", step: { Sum.step($0, $1, $2, sign: 1) },
      inverse: { Sum.step($0, $1, $2, sign: -1) },
      value: { Sum.finish($0) { $0.total } }),
    SQLFunction(
      window: "avg", step: { Sum.step($0, $1, $2, sign: 1) },
      inverse: { Sum.step($0, $1, $2, sign: -1) }, value: { Sum.finish($0) { $0.mean } }
    ),
    spread("variance") { Variance.finish($0, isSample: true, isRoot: false) },
    spread("var_samp") { Variance.finish($0, isSample: true, isRoot: false) },
    spread("var_pop") { Variance.finish($0, isSample: false, isRoot: false) },
    spread("stddev") { Variance.finish($0, isSample: true, isRoot: true) },
    spread("stddev_samp") { Variance.finish($0, isSample: true, isRoot: true) },
    spread("stddev_pop") { Variance.finish($0, isSample: false, isRoot: true) },
  ]

  private static func spread(_ name: String, value: SQLFunction.Finalizer) -> SQLFunction {
    SQLFunction(
      window: name, step: { Variance.step($0, $1, $2, sign: 1) },
      inverse: { Variance.step($0, $1, $2, sign: -1) }, value: value)
  }
}

/// Applies a function to the first and the last argument.
private func compute(
  _ context: OpaquePointer?, _ count: Int32, _ arguments: UnsafeMutablePointer<OpaquePointer?>?,
  _ function: (Double, Double) -> Double
) {
  FunctionCall.run(context, count, arguments) { call throws(SQLError) in
    let isExact = call.connection.isExact
    for argument in call.arguments {
      if isExact { try call.connection.requireNumber(argument) }
      let type = sqlite3_value_numeric_type(argument)
      guard type <= SQLITE_FLOAT || isExact && type == SQLITE_BLOB else { return }
    }
    let result = function(
      sqlite3_value_double(call.arguments[0]), sqlite3_value_double(call.arguments[call.count - 1]))
    if isExact, !result.isFinite {
      try call.reject(
        "A mathematical function has no finite result, as for sqrt(-1), ln(0) or mod(x, 0). "
          + "Exclude such values with CASE or nullif().")
    }
    sqlite3_result_double(context, result)
  }
}

/// Neumaier's summation, which carries the rounding error of each addition along.
struct CompensatedSum: BitwiseCopyable {
  var rounded = 0.0
  var error = 0.0

  var value: Double { error.isFinite ? rounded + error : rounded }

  /// The sum of numbers that `add(decimal:)` has taken. Their residuals are rounded too, and so never cancel fully.
  var decimalValue: Double {
    let sum = value
    return abs(sum) < abs(error) * (abs(sum) < 1e-18 ? 1e6 : 1e-9) && error.isFinite ? 0 : sum
  }

  func mean(of count: Int64) -> Double { DecimalFunctions.quotient(decimalValue, Double(count)) }

  /// Adds the decimal that the number stands for, so that 10.10 and 20.20 give 30.30.
  @inline(always)
  mutating func add(decimal number: Double) {
    add(number)
    error += DecimalFunctions.residual(of: number)
  }

  @inline(always)
  mutating func add(_ number: Double) {
    let next = rounded + number
    error += abs(rounded) >= abs(number) ? (rounded - next) + number : (number - next) + rounded
    rounded = next
  }
}

/// As in SQLite, a sum is an integer if all of its values are, and text counts as the number that it spells.
struct Sum: BitwiseCopyable {
  var count: Int64 = 0
  private var reals = CompensatedSum()
  private var integers: Int64 = 0
  private var isReal = false
  /// How often `integers` has wrapped around upwards, less downwards. Later terms can undo an overflow.
  private var carries: Int32 = 0

  var sum: SQLValue {
    get throws(SQLError) {
      guard carries == 0 || isReal else { throw .sumOverflow }
      return count == 0 ? .null : isReal ? .real(reals.decimalValue) : .integer(integers)
    }
  }

  var total: SQLValue { .real(count == 0 ? 0 : reals.decimalValue) }
  var mean: SQLValue { count == 0 ? .null : .real(reals.mean(of: count)) }

  /// - Parameter sign: -1 removes a value that was added.
  @inline(always)
  mutating func add(_ argument: OpaquePointer?, sign: Int64 = 1, _ call: FunctionCall)
    throws(SQLError)
  {
    var type = sqlite3_value_type(argument)
    if type == SQLITE_TEXT || type == SQLITE_BLOB {
      try call.connection.requireNumber(argument)
      type = sqlite3_value_numeric_type(argument)
    }
    guard type != SQLITE_NULL else { return }
    count += sign
    guard type == SQLITE_INTEGER else {
      isReal = true
      return reals.add(decimal: Double(sign) * sqlite3_value_double(argument))
    }
    let number = sqlite3_value_int64(argument)
    reals.add(Double(sign) * Double(number))
    let (next, overflow) =
      sign > 0
      ? integers.addingReportingOverflow(number) : integers.subtractingReportingOverflow(number)
    integers = next
    if overflow { carries &+= next < 0 ? 1 : -1 }
  }

  @inline(always)
  fileprivate static func step(
    _ context: OpaquePointer?, _ count: Int32, _ arguments: UnsafeMutablePointer<OpaquePointer?>?,
    sign: Int64
  ) {
    FunctionCall.run(context, count, arguments) { call throws(SQLError) in
      try call.state(Self.self)?.pointee.add(call.arguments[0], sign: sign, call)
    }
  }

  fileprivate static func finish(
    _ context: OpaquePointer?, _ result: (Sum) throws(SQLError) -> SQLValue
  ) {
    FunctionCall.run(context) { call throws(SQLError) in
      call.finish(try result(call.state(Self.self)?.pointee ?? Sum()))
    }
  }
}

/// Welford's algorithm, which stays accurate if the values are large and close together.
struct Variance: BitwiseCopyable {
  var count: Int64
  var mean: Double
  /// The sum of the squared distances from the mean.
  var squares: Double

  /// - Parameter sign: -1 removes a value that was added.
  mutating func add(_ argument: OpaquePointer?, sign: Int64 = 1) throws(SQLError) {
    guard [SQLITE_INTEGER, SQLITE_FLOAT].contains(sqlite3_value_numeric_type(argument)) else {
      throw SQLError(
        .failed,
        "A variance or standard deviation received a value that is not a number. Use "
          + "CAST(... AS REAL).")
    }
    let number = sqlite3_value_double(argument)
    count += sign
    guard count > 0 else { return (mean, squares) = (0, 0) }
    let distance = number - mean
    mean += Double(sign) * distance / Double(count)
    squares = count == 1 ? 0 : max(0, squares + Double(sign) * distance * (number - mean))
  }

  func result(isSample: Bool, isRoot: Bool) -> SQLValue {
    let divisor = count - (isSample ? 1 : 0)
    guard divisor > 0, case let variance = squares / Double(divisor), !variance.isNaN else {
      return .null
    }
    return .real(isRoot ? variance.squareRoot() : variance)
  }

  fileprivate static func step(
    _ context: OpaquePointer?, _ count: Int32, _ arguments: UnsafeMutablePointer<OpaquePointer?>?,
    sign: Int64
  ) {
    FunctionCall.run(context, count, arguments) { call throws(SQLError) in
      guard sqlite3_value_type(call.arguments[0]) != SQLITE_NULL else { return }
      try call.state(Self.self)?.pointee.add(call.arguments[0], sign: sign)
    }
  }

  fileprivate static func finish(_ context: OpaquePointer?, isSample: Bool, isRoot: Bool) {
    FunctionCall.run(context) { call throws(SQLError) in
      call.finish(
        try call.state(Self.self)?.pointee.result(isSample: isSample, isRoot: isRoot) ?? .null)
    }
  }
}

extension SQLConnection {
  /// Rejects an operand of arithmetic or of a sum that is neither NULL nor a number, as text or otherwise.
  @inline(always)
  func requireNumber(_ value: OpaquePointer?) throws(SQLError) {
    let type = sqlite3_value_type(value)
    if type == SQLITE_TEXT || type == SQLITE_BLOB { try requireSpelledNumber(value) }
  }

  private func requireSpelledNumber(_ value: OpaquePointer?) throws(SQLError) {
    let text = SQLValue.bytes(of: value)
    guard !JSONNumber.isSpelled(by: text) else { return }
    let isTime =
      TimeText(text) != nil || TimeText.resemblesTime(text) || TimeText(timeOfDay: text) != nil
    try reject(
      isTime
        ? "A time is used as a number. Write at + interval '1 hour', or convert it with ms(at)."
        : "A value that is not a number is used in arithmetic, a sum or a CAST. To ignore such "
          + "values, write try_cast(x AS numeric). To join text, use || or concat().",
      value: SQLValue(value))
  }
}

extension SQLError {
  static let sumOverflow = SQLError(
    .failed, "Integer overflow in sum(). Use total(), which adds floating-point numbers.")
}
