// Compares declared text as its database does: never as a time, and without case if the column says so.
import Wire

extension Binder {
  /// A ticket compares exactly, so that the tenant 'acme' does not see the rows of 'ACME'.
  func ignoresCase(_ value: Expression) -> Bool {
    !isTicket && types.ignoresCase(value) && !types[value].needsSortKey
  }

  func isDeclaredText(_ value: Expression) -> Bool {
    !isTicket && types.isDeclaredText(value)
  }

  func lowercased(_ value: Expression) -> Fragment { "unicode_lower(\(value))" }

  /// The value by which equal text is grouped.
  func folded(_ value: Expression) -> Fragment {
    ignoresCase(value) ? lowercased(value) : "\(value)"
  }

  /// No time starts with this prefix, so the text is ordered by code point.
  func textKey(_ text: Fragment) -> Fragment { "('_' || (\(text)))" }

  /// Returns whether the operands must be compared in lowercase, and then arranges that for the subquery's results.
  func foldCase(of operands: [Expression], and query: Query? = nil, isOrdered: Bool = false) -> Bool
  {
    let selected = query?.selects.compactMap { $0.results.first?.expression } ?? []
    let all = operands + selected
    guard all.contains(where: ignoresCase), isOrdered || all.count(where: mayHaveLetters) > 1,
      !all.contains(where: {
        $0.contains { $0.kind == .collate } || $0.kind == .row || keepsCase($0)
      })
    else { return false }
    lowercasedResults.formUnion(selected.map(ObjectIdentifier.init))
    return true
  }

  /// Whether the value makes a comparison exact, even with a column that ignores case.
  private func keepsCase(_ value: Expression) -> Bool {
    types[value] == .text && !ignoresCase(value)
      && (value.withoutParentheses.kind == .cast || types.column(of: value) != nil)
  }

  private func mayHaveLetters(_ value: Expression) -> Bool {
    literal(value)?.contains(where: \.isLetter) ?? (value.withoutParentheses.kind != .literal)
  }

  /// Returns nil unless the comparison needs the rules of declared text.
  func bind(textComparison comparison: Expression) -> Fragment? {
    let operands = comparison.children
    let isOrdered = comparison.isInequality || comparison.kind == .between
    let isFolded = foldCase(of: operands, and: comparison.query, isOrdered: isOrdered)
    let needsKeys =
      isOrdered && operands.contains(where: isDeclaredText)
      && operands.allSatisfy { operand in
        (literal(operand).map(ValueKind.init(text:)) ?? .text) != .plainText
          && (types[operand] == .text || ignoresCase(operand) || operand.kind == .parameter
            || literal(operand) != nil)
      }
    guard isFolded || needsKeys else { return nil }
    var all = operands.map { operand -> Hole in
      let value = isFolded ? lowercased(operand) : "\(operand)"
      return (operand.range, needsKeys ? textKey(value) : value)
    }
    if let query = comparison.query { all.append((query.range, "\(query)")) }
    return source(comparison.range, with: all)
  }

  /// Returns nil unless the expression is `CASE x WHEN …`, and `x` is a number or ignores case.
  func bind(conditional: Expression) throws(SQLError) -> Fragment? {
    let branches = conditional.branches
    let compared = conditional.children.filter { child in !branches.contains { $0 === child } }
    guard tokens[conditional.token + 1].syntax != "when",
      case let isFolded = foldCase(of: compared),
      isFolded || types[compared[0]] == .number
    else { return nil }
    let converted = try compared.map { value throws(SQLError) -> Hole in
      (value.range, isFolded ? lowercased(value) : try constant(value, as: .number))
    }
    return source(conditional.range, with: holes(branches) + converted)
  }
}
