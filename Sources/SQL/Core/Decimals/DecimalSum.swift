// The exact sum of decimals, in ad-hoc statements and in views.
import CSQLite
import Wire

/// A number in fixed point, which keeps its sums from overflowing or depending on the order of their terms.
struct FixedDecimal: BitwiseCopyable {
  private static let scale = 36
  /// Leaves room for ten billion terms.
  private static let wholeDigitsMax = 28
  private static let one = LongDecimal.powers[scale]

  /// The number rounded down, and the rest in units of 10 to the power of -36.
  var whole: Int128 = 0
  var fraction: Int128 = 0

  init(whole: Int128 = 0, fraction: Int128 = 0) { (self.whole, self.fraction) = (whole, fraction) }

  /// Returns nil if the value is floating.
  /// - Parameter value: A number, or text that spells one.
  @inline(always)
  init?(_ value: SQLValue) throws(SQLError) {
    if case .real(let number) = value {
      guard let short = ShortDecimal(number) else { return nil }
      let power = LongDecimal.powers[short.scale]
      let (units, rest) = short.units.quotientAndRemainder(dividingBy: Int64(clamping: power))
      self.init(whole: Int128(units))
      add(Self(fraction: Int128(rest) &* LongDecimal.powers[Self.scale - short.scale]))
    } else if let integer = value.exactInteger {
      self.init(whole: Int128(integer))
    } else {
      try self.init(long: value)
    }
  }

  private init(long value: SQLValue) throws(SQLError) {
    guard let digits = DecimalDigits(value), digits.scale <= Self.scale,
      digits.exponent <= Self.wholeDigitsMax
    else {
      throw SQLError(
        .failed,
        "sum() adds decimals with up to \(Self.wholeDigitsMax) digits before the point and "
          + "\(Self.scale) after it. Round the values, or cast them to double precision.")
    }
    var number = Self()
    for (index, digit) in digits.digits.enumerated() {
      let (power, digit) = (digits.exponent - 1 - index, Int128(digit - UInt8(ascii: "0")))
      if power >= 0 {
        number.whole += digit * LongDecimal.powers[power]
      } else {
        number.fraction += digit * LongDecimal.powers[Self.scale + power]
      }
    }
    self.init()
    add(number, sign: digits.isNegative ? -1 : 1)
  }

  /// - Parameter sign: 1 or -1.
  @inline(always)
  mutating func add(_ other: FixedDecimal, sign: Int64 = 1) {
    whole &+= sign < 0 ? 0 &- other.whole : other.whole
    fraction &+= sign < 0 ? 0 &- other.fraction : other.fraction
    if fraction < 0 { (whole, fraction) = (whole &- 1, fraction &+ Self.one) }
    if fraction >= Self.one { (whole, fraction) = (whole &+ 1, fraction &- Self.one) }
  }

  /// Returns the sum with the floating terms, which is floating unless they add up to 0.
  func result(adding floating: Double) -> OwnedValue {
    guard floating == 0 else {
      return .real(floating + (Double(whole) + Double(fraction) / Double(Self.one)))
    }
    let (millionths, rest) = fraction.quotientAndRemainder(
      dividingBy: LongDecimal.powers[Self.scale - 6])
    if rest == 0, whole.magnitude < 1_000_000_000_000,
      let real = ShortDecimal(units: Int64(whole * 1_000_000 + millionths), scale: 6).real
    {
      return .real(real)
    }
    var magnitude = Self()
    magnitude.add(self, sign: whole < 0 ? -1 : 1)
    let places = String(Self.one + magnitude.fraction).dropFirst()
    return DecimalDigits("\(whole < 0 ? "-" : "")\(magnitude.whole).\(places)".utf8)?.owned ?? .null
  }

  // MARK: Storage

  /// Any other value counts as 0.
  init(stored: OwnedValue) {
    guard case .blob(let bytes) = stored, bytes.count == MemoryLayout<Self>.size else { return }
    self = bytes.withUnsafeBytes { $0.loadUnaligned(as: Self.self) }
  }

  var stored: OwnedValue { .blob(withUnsafeBytes(of: self, Array.init)) }
}

/// The state of `decimal_sum`. It is accessed without alignment, because its owners align it only to eight bytes.
struct DecimalSum: BitwiseCopyable {
  static let function = SQLFunction(
    window: Accumulator.Function.decimalSum.rawValue,
    step: { DecimalSum.step($0, $1, $2, sign: 1) },
    inverse: { DecimalSum.step($0, $1, $2, sign: -1) },
    value: {
      FunctionCall.run($0) { call throws(SQLError) in
        if let state = try call.state(DecimalSum.self) { DecimalSum.finish(call, with: state) }
      }
    })

  private var exact: FixedDecimal
  private var floating: CompensatedSum
  private var count: Int64
  private var floatingCount: Int64

  /// - Parameter sign: -1 removes a value that was added.
  @inline(always)
  static func add(
    _ argument: OpaquePointer?, sign: Int64 = 1, to state: UnsafeMutableRawPointer,
    _ call: FunctionCall
  ) throws(SQLError) {
    guard sqlite3_value_type(argument) != SQLITE_NULL else { return }
    try call.connection.requireNumber(argument)
    var sum = UnsafeRawPointer(state).loadUnaligned(as: Self.self)
    sum.count += sign
    if let exact = try FixedDecimal(SQLValue(argument)) {
      sum.exact.add(exact, sign: sign)
    } else {
      sum.floatingCount += sign
      sum.floating.add(Double(sign) * sqlite3_value_double(argument))
    }
    state.storeBytes(of: sum, as: Self.self)
  }

  static func finish(_ call: FunctionCall, with state: UnsafeRawPointer) {
    let sum = state.loadUnaligned(as: Self.self)
    guard sum.count > 0 else { return }
    sum.exact.result(adding: sum.floatingCount == 0 ? 0 : sum.floating.value).withValue(call.finish)
  }

  private static func step(
    _ context: OpaquePointer?, _ count: Int32, _ arguments: UnsafeMutablePointer<OpaquePointer?>?,
    sign: Int64
  ) {
    FunctionCall.run(context, count, arguments) { call throws(SQLError) in
      guard let state = try call.state(Self.self) else { return }
      try add(call.arguments[0], sign: sign, to: state, call)
    }
  }
}
