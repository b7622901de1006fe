// The count, sum and variance of values that can be removed again without leaving a rounding error.
import CSQLite
import NIOCore
import Wire

/// A sum of reals without rounding, as parts that do not overlap, in increasing magnitude (Shewchuk, 1997).
private struct ExactSum {
  private(set) var parts: [Double] = []

  var value: Double { parts.reduce(0, +) }

  mutating func add(_ number: Double) {
    guard number != 0 else { return }
    var (carried, count) = (number, 0)
    for index in parts.indices {
      var sum = CompensatedSum(rounded: carried)
      sum.add(parts[index])
      (carried, parts[count]) = (sum.rounded, sum.error)
      if sum.error != 0 { count += 1 }
    }
    parts.removeLast(parts.count - count)
    if carried != 0 { parts.append(carried) }
  }

  mutating func add(_ left: Double, times right: Double) {
    let product = left * right
    add(product)
    add((-product).addingProduct(left, right))
  }
}

struct ExactTotal {
  /// Keeps every sum, and the products that a variance needs, finite.
  private static let magnitudeMax = 1e130

  private var count: Int64 = 0
  private var realCount: Int64 = 0
  private var integers: Int128 = 0
  /// For `decimalSum`, this and `integers` are a `FixedDecimal`.
  private var fraction: Int128 = 0
  private var reals = ExactSum()
  /// For a variance, the sum of the squares. Otherwise the sum of `DecimalFunctions.residual`.
  private var squares = ExactSum()

  init() {}

  private var decimals: FixedDecimal {
    get { FixedDecimal(whole: integers, fraction: fraction) }
    set { (integers, fraction) = (newValue.whole, newValue.fraction) }
  }

  /// Converts an argument that is not NULL as SQLite's aggregates do.
  static func number(_ argument: OpaquePointer?, for function: Accumulator.Function)
    throws(SQLError) -> OwnedValue
  {
    if function == .decimalSum {
      if let exact = try FixedDecimal(SQLValue(argument)) { return exact.stored }
    } else if function.isSpread {
      var check = Variance(count: 0, mean: 0, squares: 0)
      try check.add(argument)
    } else if sqlite3_value_numeric_type(argument) == SQLITE_INTEGER {
      return .integer(sqlite3_value_int64(argument))
    }
    let real = sqlite3_value_double(argument)
    guard abs(real) <= magnitudeMax else {
      throw SQLError(
        .failed, "A view over tables can add numbers up to \(magnitudeMax), but got \(real).")
    }
    return .real(real)
  }

  /// - Parameters:
  ///   - sign: 1 or -1.
  ///   - isExact: See `BoundStatement.isExact`.
  mutating func add(
    _ number: OwnedValue, sign: Int64, for function: Accumulator.Function, isExact: Bool
  ) {
    count += sign
    switch number {
    case .integer(let integer): integers += Int128(integer) * Int128(sign)
    case .blob: decimals.add(FixedDecimal(stored: number), sign: sign)
    case .real(let real):
      realCount += sign
      reals.add(Double(sign) * real)
      if function.isSpread {
        squares.add(Double(sign) * real, times: real)
      } else if isExact {
        squares.add(Double(sign) * DecimalFunctions.residual(of: real))
      }
    default: break
    }
  }

  mutating func add(_ other: ExactTotal) {
    count += other.count
    realCount += other.realCount
    decimals.add(other.decimals)
    for part in other.reals.parts { reals.add(part) }
    for part in other.squares.parts { squares.add(part) }
  }

  func result(_ function: Accumulator.Function) throws(SQLError) -> OwnedValue {
    guard function != .count else { return .integer(count) }
    guard count > 0 else { return function == .total ? .real(0) : .null }
    if function == .decimalSum { return decimals.result(adding: reals.value) }
    if function == .sum, realCount == 0 {
      guard let sum = Int64(exactly: integers) else { throw .sumOverflow }
      return .integer(sum)
    }
    var sum = reals
    sum.add(Double(integers))
    guard function.isSpread else {
      var decimal = CompensatedSum(rounded: 0, error: squares.value)
      for part in sum.parts { decimal.add(part) }
      return .real(function == .avg ? decimal.mean(of: count) : decimal.decimalValue)
    }
    var spread = ExactSum()
    for part in squares.parts { spread.add(part, times: Double(count)) }
    for left in sum.parts { for right in sum.parts { spread.add(-left, times: right) } }
    return OwnedValue(
      function.result(
        of: Variance(count: count, mean: 0, squares: max(0, spread.value) / Double(count))))
  }

  // MARK: Storage

  init(_ function: Accumulator.Function, from decoder: inout StateDecoder) {
    (count, realCount) = (decoder.signed(), decoder.signed())
    integers = Int128(decoder.signed()) << 64 + Int128(decoder.signed())
    if function == .decimalSum {
      fraction = Int128(decoder.signed()) << 64 + Int128(decoder.signed())
    }
    guard realCount != 0 else { return }
    for _ in 0..<decoder.varint() { reals.add(decoder.real()) }
    for _ in 0..<decoder.varint() { squares.add(decoder.real()) }
  }

  func write(_ function: Accumulator.Function, into buffer: inout ByteBuffer) {
    func write(_ number: Int128) {
      let low = Int64(truncatingIfNeeded: number)
      buffer.writeSigned(Int64(truncatingIfNeeded: (number &- Int128(low)) >> 64))
      buffer.writeSigned(low)
    }
    buffer.writeSigned(count)
    buffer.writeSigned(realCount)
    write(integers)
    if function == .decimalSum { write(fraction) }
    guard realCount != 0 else { return }
    for sum in [reals, squares] {
      buffer.writeVarint(sum.parts.count)
      for part in sum.parts { buffer.writeInteger(part.bitPattern) }
    }
  }
}
