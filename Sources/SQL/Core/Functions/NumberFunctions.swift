// Sums without accumulated rounding errors, variances, and logarithms that are exact for powers of their base.
import CSQLite
import Glibc
import Wire

enum NumberFunctions {
  static let scalars = [
    SQLFunction("log10", 1) { NumberFunctions.logarithm($0, $1, $2, log10) },
    SQLFunction("log", 1) { NumberFunctions.logarithm($0, $1, $2, log10) },
    SQLFunction("log2", 1) { NumberFunctions.logarithm($0, $1, $2, log2) },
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

  private static func logarithm(
    _ context: OpaquePointer?, _ count: Int32, _ arguments: UnsafeMutablePointer<OpaquePointer?>?,
    _ function: (Double) -> Double
  ) {
    let argument = arguments?[0]
    guard [SQLITE_INTEGER, SQLITE_FLOAT].contains(sqlite3_value_numeric_type(argument)),
      case let number = sqlite3_value_double(argument), number > 0
    else { return }
    sqlite3_result_double(context, function(number))
  }
}

/// Neumaier's summation, which carries the rounding error of each addition along.
struct CompensatedSum: BitwiseCopyable {
  var rounded = 0.0
  var error = 0.0

  var value: Double { error.isFinite ? rounded + error : rounded }

  @inline(always)
  mutating func add(_ number: Double) {
    let next = rounded + number
    error += abs(rounded) >= abs(number) ? (rounded - next) + number : (number - next) + rounded
    rounded = next
  }
}

/// As in SQLite, a sum is an integer if all of its values are, and text counts as the number that it starts with.
struct Sum: BitwiseCopyable {
  var count: Int64 = 0
  private var reals = CompensatedSum()
  private var integers: Int64 = 0
  private var isReal = false
  private var hasOverflowed = false

  var sum: SQLValue {
    get throws(SQLError) {
      guard !hasOverflowed else { throw .sumOverflow }
      return count == 0 ? .null : isReal ? .real(reals.value) : .integer(integers)
    }
  }

  var total: SQLValue { .real(count == 0 ? 0 : reals.value) }
  var mean: SQLValue { count == 0 ? .null : .real(reals.value / Double(count)) }

  /// - Parameter sign: -1 removes a value that was added.
  @inline(always)
  mutating func add(_ argument: OpaquePointer?, sign: Int64 = 1) {
    let type = sqlite3_value_numeric_type(argument)
    guard type != SQLITE_NULL else { return }
    count += sign
    reals.add(Double(sign) * sqlite3_value_double(argument))
    if type != SQLITE_INTEGER { isReal = true }
    guard !isReal else { return }
    let number = sqlite3_value_int64(argument)
    let (next, overflow) =
      sign > 0
      ? integers.addingReportingOverflow(number) : integers.subtractingReportingOverflow(number)
    integers = next
    if overflow { hasOverflowed = true }
  }

  @inline(always)
  fileprivate static func step(
    _ context: OpaquePointer?, _ count: Int32, _ arguments: UnsafeMutablePointer<OpaquePointer?>?,
    sign: Int64
  ) {
    FunctionCall.run(context, count, arguments) { call throws(SQLError) in
      try call.state(Self.self)?.pointee.add(call.arguments[0], sign: sign)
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

extension SQLError {
  static let sumOverflow = SQLError(
    .failed, "Integer overflow in sum(). Use total(), which adds floating-point numbers.")
}
