// The running state of one aggregate of one group. The results equal those of SQLite's aggregates.
import CSQLite
import NIOCore
import Wire

struct Accumulator {
  enum Function: String {
    case count, sum, total, avg, min, max, first, last
    case decimalSum = "decimal_sum"
    case minBy = "min_by"
    case maxBy = "max_by"

    /// `max_by` with a rank that records of one request share, so that the last of equal ranks wins.
    case latest = "max_by(_time)"
    case variance, stddev
    case sampleVariance = "var_samp"
    case sampleDeviation = "stddev_samp"
    case populationVariance = "var_pop"
    case populationDeviation = "stddev_pop"

    var hasRank: Bool { self == .minBy || self == .maxBy || self == .latest }
    var adds: Bool { self == .sum || self == .total || self == .avg || self == .decimalSum }
    var choosesValue: Bool { !adds && !isSpread && self != .count }
  }

  private var count: Int64 = 0
  /// The sum of all values as reals. For a variance, their mean.
  private var reals = CompensatedSum()
  /// The chosen value. For `sum`, the exact sum while all values are integers, and afterwards NULL. For a variance,
  /// the sum of the squared distances from the mean. For `decimalSum`, the sum of the values that are not in `reals`.
  private var value = OwnedValue.null
  private(set) var rank = OwnedValue.null

  init() {}

  var roundingError: Double {
    get { reals.error }
    set { reals.error = newValue }
  }

  private var variance: Variance {
    Variance(count: count, mean: reals.rounded, squares: value.withValue(\.number) ?? 0)
  }

  /// Takes in one row. An error leaves the accumulator unchanged.
  /// - Parameter argument: Not NULL, unless the function has a rank. Then `rank` is not NULL.
  /// - Returns: The number of bytes that were copied.
  mutating func add(_ function: Function, _ argument: OpaquePointer?, rank candidate: SQLValue)
    throws(SQLError) -> Int
  {
    switch function {
    case .count: count += 1
    case .sum, .total, .avg: try addNumber(argument, isExact: function == .sum)
    case .decimalSum:
      if var sum = try FixedDecimal(SQLValue(argument)) {
        sum.add(FixedDecimal(stored: value))
        value = sum.stored
      } else {
        reals.add(sqlite3_value_double(argument))
      }
      count += 1
    case .first: if value.isNull { return value.assign(SQLValue(argument)) }
    case .last: return value.assign(SQLValue(argument))
    case .min, .max:
      let candidate = SQLValue(argument)
      if value.isBeaten(by: candidate, highest: function == .max) { return value.assign(candidate) }
    case .minBy, .maxBy:
      guard rank.isBeaten(by: candidate, highest: function == .maxBy) else { break }
      return value.assign(SQLValue(argument)) + rank.assign(candidate)
    case .latest:
      guard !rank.isBeaten(by: candidate, highest: false) || rank.isNull else { break }
      return value.assign(SQLValue(argument)) + rank.assign(candidate)
    case .variance, .stddev, .sampleVariance, .sampleDeviation, .populationVariance,
      .populationDeviation:
      var next = variance
      try next.add(argument)
      (count, reals.rounded, value) = (next.count, next.mean, .real(next.squares))
    }
    return 0
  }

  func withResult<Result>(_ function: Function, _ body: (SQLValue) -> Result) -> Result {
    result(function).withValue(body)
  }

  func result(_ function: Function) -> OwnedValue {
    func real(_ number: Double) -> OwnedValue { number.isNaN ? .null : .real(number) }
    return switch function {
    case .count: .integer(count)
    case .total: real(reals.decimalValue)
    case .avg: count == 0 ? .null : real(reals.mean(of: count))
    case .sum where count > 0 && value.isNull: real(reals.decimalValue)
    case .decimalSum: count == 0 ? .null : FixedDecimal(stored: value).result(adding: reals.value)
    case _ where function.isSpread: OwnedValue(function.result(of: variance))
    default: value
    }
  }

  /// Whether adding the argument to a `sum` would fail.
  func overflows(adding argument: OpaquePointer?) -> Bool {
    guard case .integer(let sum) = value, sqlite3_value_numeric_type(argument) == SQLITE_INTEGER
    else { return false }
    return sum.addingReportingOverflow(sqlite3_value_int64(argument)).overflow
  }

  /// Text counts as the number that it spells, as in SQLite.
  private mutating func addNumber(_ argument: OpaquePointer?, isExact: Bool) throws(SQLError) {
    let isInteger = sqlite3_value_numeric_type(argument) == SQLITE_INTEGER
    if isExact, count == 0 { value = .integer(0) }
    if isInteger, case .integer(let sum) = value {
      let (next, overflow) = sum.addingReportingOverflow(sqlite3_value_int64(argument))
      guard !overflow else { throw .sumOverflow }
      value = .integer(next)
    } else {
      value = .null
    }
    count += 1
    let number = sqlite3_value_double(argument)
    if isInteger { reals.add(number) } else { reals.add(decimal: number) }
  }

  // MARK: Storage

  init(_ function: Function, from decoder: inout StateDecoder) {
    if function.counts { count = decoder.signed() }
    if function.adds || function.isSpread { reals.rounded = decoder.real() }
    if function.hasValue { value = OwnedValue(from: &decoder) }
    if function.hasRank { rank = OwnedValue(from: &decoder) }
  }

  func write(_ function: Function, into buffer: inout ByteBuffer) {
    if function.counts { buffer.writeSigned(count) }
    if function.adds || function.isSpread { buffer.writeInteger(reals.rounded.bitPattern) }
    if function.hasValue { value.write(into: &buffer) }
    if function.hasRank { rank.write(into: &buffer) }
  }
}

extension Accumulator.Function {
  var isSpread: Bool {
    switch self {
    case .variance, .stddev, .sampleVariance, .sampleDeviation, .populationVariance,
      .populationDeviation:
      true
    default: false
    }
  }
  var prefersHighest: Bool { self == .max || self == .maxBy || self == .latest }
  /// Whether the later of two records with the same rank wins.
  var prefersLater: Bool { self == .last || self == .latest }

  func result(of variance: Variance) -> SQLValue {
    variance.result(
      isSample: self != .populationVariance && self != .populationDeviation,
      isRoot: [.stddev, .sampleDeviation, .populationDeviation].contains(self))
  }

  fileprivate var counts: Bool { !choosesValue }
  fileprivate var hasValue: Bool { choosesValue || isSpread || self == .sum || self == .decimalSum }
}
