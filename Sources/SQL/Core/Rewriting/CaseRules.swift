// Finds the comparisons of text that ignore case in its source, but that the binder has left as they are.
import Wire

extension StatementRewriter {
  func checkCase(of select: Select) {
    guard !connection.isTicket, declaredColumns.contains(where: \.ignoresCase) else { return }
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
    for value in grouped { rejectIfCaseIsIgnored(names.origin(of: value), at: value.token) }
    for token in select.joinColumnTokens {
      for origin in select.sources.compactMap({ names.origin(ofColumn: tokens[token].text, in: $0) }
      ) {
        rejectIfCaseIsIgnored(origin, at: token)
      }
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
      operands.count(where: mayHaveLetters) > 1, !operands.contains(where: keepsCase)
    else { return }
    for operand in operands {
      let inner = operand.withoutParentheses
      for value in inner.kind == .row ? inner.children : [inner] {
        rejectIfCaseIsIgnored(names.origin(of: value), at: value.token)
      }
    }
  }

  private func keepsCase(_ operand: Expression) -> Bool {
    operand.withoutParentheses.kind == .cast
      || declaredColumns.column(at: names.origin(of: operand), names)?.ignoresCase == false
  }

  private func mayHaveLetters(_ operand: Expression) -> Bool {
    mayBeText(operand)
      && (operand.kind != .literal || tokens[operand.token].text.contains(where: \.isLetter))
  }

  private func rejectIfCaseIsIgnored(_ origin: NameResolver.Origin, at token: Int) {
    guard let column = declaredColumns.column(at: origin, names), column.ignoresCase else { return }
    noteMistake(
      "The source database ignores case in the column \(column.name), but this part of the "
        + "statement would treat 'a' and 'A' as different. Write lower(\(column.name)), or "
        + "CAST(\(column.name) AS text) to compare it exactly.", atToken: token)
  }
}
