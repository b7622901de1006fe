// Warns where a statement compares text with case that its source compares without.
import Wire

extension StatementRewriter {
  func checkCase(of select: Select) {
    guard declaredColumns.contains(where: \.ignoresCase) else { return }
    var grouped = select.groupTerms.map(names.expression(ofTerm:))
    grouped += select.windows.flatMap(\.definition.partition)
    if select.isDistinct || select.query.hasSetOperation {
      grouped += select.results.compactMap(\.expression)
    }
    for expression in select.expressions {
      expression.forEach { part in
        grouped += part.window?.partition ?? []
        if part.kind == .call, tokens[part.token + 2].syntax == "distinct" {
          grouped += part.children
        }
        checkCase(ofCompared: comparedOperands(of: part))
      }
    }
    for expression in grouped { warnIfCaseIsIgnored(names.origin(of: expression)) }
    for name in select.joinColumnTokens.map({ tokens[$0].text }) {
      select.sources.compactMap { names.origin(ofColumn: name, in: $0) }.forEach(
        warnIfCaseIsIgnored)
    }
  }

  /// Returns the subject of a comparison, followed by the values that it is compared with.
  private func comparedOperands(of expression: Expression) -> [Expression] {
    switch expression.kind {
    case .infix where expression.isComparison, .between: expression.children
    case .membership:
      expression.children
        + (expression.query?.selects.compactMap { $0.results.first?.expression } ?? [])
    case .conditional where tokens[expression.token + 1].syntax != "when":
      expression.children.filter { child in !expression.branches.contains { $0 === child } }
    default: []
    }
  }

  private func checkCase(ofCompared operands: [Expression]) {
    guard !operands.contains(where: { $0.contains { $0.kind == .collate } }),
      operands.count(where: mayHaveLetters) > 1
    else { return }
    for operand in operands {
      let inner = operand.withoutParentheses
      for value in inner.kind == .row ? inner.children : [inner] {
        warnIfCaseIsIgnored(names.origin(of: value))
      }
    }
  }

  private func mayHaveLetters(_ operand: Expression) -> Bool {
    mayBeText(operand)
      && (operand.kind != .literal || tokens[operand.token].text.contains(where: \.isLetter))
  }

  private func warnIfCaseIsIgnored(_ origin: NameResolver.Origin) {
    guard let column = declaredColumns.column(at: origin, names), column.ignoresCase else { return }
    checks.notes.insert(
      "The source database ignores case in the column \(column.name), but this statement treats "
        + "'a' and 'A' as different. Use lower(\(column.name)) in groups and on both sides of "
        + "comparisons, or add COLLATE NOCASE to a comparison.")
  }
}
