// Decides how a statement reads the numbers that neither an integer nor a real can hold.
import Glibc
import Wire

/// An integer beyond 64 bits becomes a blob in each case, unless the case says otherwise.
enum LongNumbers {
  /// The nearest real is right, because the column is declared as floating point or the view is from format 1.
  case rounded
  /// The column is a declared decimal. See `DecimalDigits`.
  case decimal
  /// The statement only copies or casts the number, so it gets a blob of the digits.
  case verbatim
  /// The statement needs only the magnitude, so it gets `DecimalDigits.comparable`.
  case approximate
  /// Rounding could change the result, so the number is an error.
  case rejected

  static func advice(about name: String) -> String {
    "To keep all digits, write CAST(\(name) AS numeric) or declare the field as numeric. To round "
      + "them, write CAST(\(name) AS double precision)."
  }

  /// Returns nil if the number is an error.
  /// - Parameter json: The digits from which `value` was decoded.
  @inline(always)
  func read(_ value: SQLValue, from json: RawBytes) -> SQLValue? {
    guard case .real(let real) = value, json.count > JSONNumber.shortBytesMax, self != .rounded,
      self != .decimal
    else {
      return value
    }
    return read(real, spelled: json)
  }

  private func read(_ real: Double, spelled json: RawBytes) -> SQLValue? {
    let (count, units) = JSONNumber.significantDigits(of: json)
    guard count > 15 else { return .real(real) }
    guard self != .verbatim else { return .json(json) }
    guard count > 17 || !Self.mayBePrinted(real, as: units), let digits = DecimalDigits(json) else {
      return .real(real)
    }
    // Some programs print a real with more digits than it needs. Reading those loses nothing.
    var printed = [UInt8](repeating: 0, count: 80)
    let length = withVaList([Int32(min(count, 60) - 1), real]) {
      vsnprintf(&printed, 80, "%.*e", $0)
    }
    if DecimalDigits(printed.prefix(Int(length)))?.key == digits.key { return .real(real) }
    return self == .approximate ? .real(digits.comparable) : nil
  }

  /// Whether a program could have printed `real` with these 16 or 17 digits. Some, such as those that use Grisu2,
  /// round the last digit in either direction.
  private static func mayBePrinted(_ real: Double, as units: Int64) -> Bool {
    let (magnitude, half) = (abs(real), Double(units) / 2)
    // Numbers below 1e-6 or above 1e17 have no exact power, and count as reals.
    guard magnitude < 4 * half,
      let power = ShortDecimal.powers.first(where: { magnitude * $0 > half })
    else { return true }
    let whole = Int64(magnitude * power)
    return abs((-Double(whole)).addingProduct(magnitude, power) + Double(whole - units)) < 1
  }
}

extension StatementRewriter {
  /// The functions whose result does not depend on the 17th digit of an argument by more than its own rounding.
  private static let approximateCalls = Set(
    words: """
      acos asin atan atan2 avg cast_time cos date date_part date_trunc datetime degrees exp iso ln \
      log log10 log2 median ms percentile percentile_at pow power radians sign sin sqrt stddev \
      stddev_pop stddev_samp strftime tan time to_timestamp tumble var_pop var_samp variance
      """)

  /// Returns the choice for each field and path that the statement uses, by its `longNumbersKey`.
  func chooseLongNumbers() -> [String: LongNumbers] {
    var uses: [ObjectIdentifier: Set<LongNumbers>] = [:]
    for parent in tree.expressions where parent.kind != .group {
      for child in parent.children {
        uses[ObjectIdentifier(child.withoutParentheses)] = acceptedForms(of: child, in: parent)
      }
    }
    let root = tree.root
    if !root.hasSetOperation, root.selects.count == 1 || root.order.isEmpty {
      for select in root.selects where !select.isDistinct {
        let terms = (select.groupTerms + select.order.map(\.expression)).map(
          names.expression(ofTerm:))
        for value in select.results.compactMap(\.expression)
        where !terms.contains(where: { $0 === value }) {
          uses[ObjectIdentifier(value)] = [.verbatim]
        }
      }
    }
    var accepted: [String: Set<LongNumbers>] = [:]
    for token in tree.selects.flatMap(\.joinColumnTokens) {
      accepted[SQLText.restoringNames(in: tokens[token].text)] = []
    }
    for value in tree.expressions {
      guard let key = longNumbersKey(of: value) else { continue }
      let forms = uses[ObjectIdentifier(value)] ?? []
      accepted[key] = accepted[key]?.intersection(forms) ?? forms
    }
    return accepted.mapValues { $0.contains(.verbatim) ? .verbatim : $0.first ?? .rejected }
  }

  /// The name of a field, or a lookup's path. Both are the same in the statements that a view derives.
  func longNumbersKey(of value: Expression) -> String? {
    guard value.kind != .group else { return nil }
    let origin = value.kind == .column ? names.origin(of: value) : .expressions([value])
    if case .column(_, let name) = origin { return name }
    guard let lookup = origin.expression, lookup.children.count == 2,
      lookup.name == "->>" || lookup.name == "json_extract"
    else {
      guard case .unknown = origin else { return nil }
      return SQLText.restoringNames(in: tokens[value.token].text)
    }
    return "\(SQLText.marker)\(tokens[lookup.children[1].token].text)"
  }

  private func acceptedForms(of operand: Expression, in parent: Expression) -> Set<LongNumbers> {
    switch (parent.kind, parent.name) {
    case (.cast, "double"), (.cast, "float"), (.cast, "float8"), (.cast, "real"), (.postfix, _):
      return [.verbatim, .approximate]
    case (.infix, "is") where kinds[parent.children[1]] == .null:
      return [.verbatim, .approximate]
    case (.call, "count") where tokens[parent.token + 2].syntax != "distinct":
      return [.verbatim, .approximate]
    case (.cast, "decimal"), (.cast, "numeric"), (.cast, "text"), (.call, "castable"):
      return [.verbatim]
    case (.call, _) where Self.approximateCalls.contains(parent.name), (.infix, "/"):
      return [.approximate]
    case (.call, "round")
    where parent.children.count == 2 && Int(parent.children[1].name) ?? 9 <= 6:
      return [.approximate]
    case (.infix, _) where parent.isComparison, (.between, _):
      let areShort = parent.children.allSatisfy {
        $0 === operand || isShort($0) || kinds[$0] == .instant
          || $0.withoutParentheses.kind == .parameter && !parent.isEquality
      }
      return areShort ? [.approximate] : []
    default: return []
    }
  }
}
