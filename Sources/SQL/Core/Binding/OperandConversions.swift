// Chooses the conversions that PostgreSQL applies to operands without a cast.
import Wire

extension Binder {
  private static let textConsumers = Set(
    words:
      """
      btrim char_length character_length left length lower ltrim position regexp_replace replace \
      right rtrim split_part starts_with string_agg strpos substr substring trim upper
      """)

  enum Conversion {
    /// Any fixed text around the value.
    case around(prefix: String, suffix: String)
    /// See `readAsText`.
    case lookupText

    static func call(_ function: String) -> Self { .around(prefix: function + "(", suffix: ")") }
  }

  /// Fills `conversions` for the operands of `parent`, before they are bound.
  func convertOperands(of parent: Expression) {
    let operands = parent.children
    convertLiterals(among: parent.name == "nullif" ? operands : ValueKinds.alternatives(of: parent))
    switch (parent.kind, parent.name) {
    case (.call, _) where Self.textConsumers.contains(parent.name):
      convert(operands.filter { types[$0] == .paddedText }, with: .call("rtrim"))
      readAsText(operands.prefix(1))
    case (.call, "concat"), (.call, "concat_ws"), (.infix, "||"), (.infix, "like"),
      (.infix, "ilike"), (.infix, "~"):
      readAsText(operands)
    case (.cast, _) where types[parent] == .text: readAsText(operands)
    case (.prefix, "-"): compareByKey(operands)
    case (.conditional, _) where tokens[parent.token + 1].syntax != "when":
      let compared = operands.filter { operand in !parent.branches.contains { $0 === operand } }
      convertLiterals(among: compared)
      compareByKey(compared)
      compareAsText(compared)
    case (.infix, _) where operands[1].kind == .quantifier:
      let (query, list) = (operands[1].query, operands[1].children.first?.withoutParentheses)
      guard query != nil || list?.kind == .array else { break }
      compareByKey([operands[0]] + (list?.children ?? []), and: query)
    case (.membership, _) where parent.query != nil: compareByKey(operands, and: parent.query)
    case (.infix, _) where parent.isComparison, (.membership, _), (.between, _):
      compareAsText(operands)
      compareAsFloats(operands)
    default: break
    }
  }

  /// The function that gives equal values of this type the same result, unless they have the same text anyway.
  func equalityKey(of values: [Expression]) -> String? {
    values.lazy.compactMap { value -> String? in
      switch self.types[value] {
      case .paddedText: "rtrim"
      case .money: "money_amount"
      case .time, .interval: "interval_ms"
      default: nil
      }
    }.first
  }

  private func convert(_ values: [Expression], with conversion: Conversion) {
    for value in values { conversions[ObjectIdentifier(value)] = conversion }
  }

  /// A quoted time or truth value takes the type of the values beside it.
  private func convertLiterals(among values: [Expression]) {
    guard !isTicket, values.contains(where: { literal($0) != nil }),
      let type = values.map({ types[$0] }).first(where: { $0 != .unknown })
    else { return }
    let times = values.filter { literal($0).map(ValueKind.init(text:)) == .timeText }
    switch type {
    case .date: convert(times, with: .call("date"))
    case .timestamp, .timestamptz:
      convert(times, with: .around(prefix: "cast_time(", suffix: ", '\(type)')"))
    case .boolean:
      convert(
        values.filter {
          literal($0).flatMap { CastFunctions.truthValues[$0.asciiLowercased] } != nil
        }, with: .call("cast_boolean"))
    default: break
    }
  }

  private func compareByKey(_ operands: [Expression], and query: Query? = nil) {
    let all = operands + (query?.selects.compactMap { $0.results.first?.expression } ?? [])
    guard !all.contains(where: { $0.kind == .row }) else { return }
    if let function = equalityKey(of: all) {
      convert(all.filter { types[$0] != .duration }, with: .call(function))
    } else if types.widestTime(of: all) != nil {
      convert(all, with: .around(prefix: "cast_time(", suffix: ", 'timestamptz')"))
    }
    compareAsFloats(all)
  }

  /// A long decimal is rounded to be compared with a floating-point number.
  private func compareAsFloats(_ operands: [Expression]) {
    let long = operands.filter { types.column(of: $0)?.mayBeLong == true }
    guard !long.isEmpty, operands.contains(where: { types.isFloating($0) }) else { return }
    convert(long, with: .around(prefix: "CAST(", suffix: " AS double)"))
  }

  /// `->>` converts a value like a field, but PostgreSQL gives its text.
  private func readAsText(_ operands: some Sequence<Expression>) {
    guard !isTicket else { return }
    convert(
      operands.map(\.withoutParentheses).filter { $0.kind == .infix && $0.name == "->>" },
      with: .lookupText)
  }

  /// Makes `j->>'paid' = 'true'` match a boolean in a declared JSON column. Other text keeps the use of indexes.
  private func compareAsText(_ operands: [Expression]) {
    let spellsValue = operands.compactMap(literal).contains {
      Array($0.utf8).withUnsafeBytes(RewriteFunctions.number) != nil
    }
    guard spellsValue else { return }
    readAsText(
      operands.filter { operand in
        let path = sequence(first: operand.withoutParentheses) {
          $0.children.first?.withoutParentheses
        }
        return path.first { !$0.name.hasPrefix("->") }.flatMap(types.column(of:)) != nil
      })
  }
}
