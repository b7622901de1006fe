// Makes sums, differences and products of decimals exact.
import Wire

extension StatementRewriter {
  /// Returns the operations on decimals, those within their operands, and those on constants with a fraction.
  func findExactOperations() -> Set<ObjectIdentifier> {
    guard let decimals else { return [] }
    var found: Set<ObjectIdentifier> = []
    func search(_ expression: Expression, isOperand: Bool) {
      let type = decimals[expression]
      let isExact =
        expression.kind == .infix && DecimalFunctions.Operation(symbol: expression.name) != nil
        && kinds[expression] == .number && type.scale != nil
        && (type.isDeclared || isOperand || type.scale != 0 && isConstant(expression))
      if isExact { found.insert(ObjectIdentifier(expression)) }
      let passesOn = isExact || isOperand && expression.kind != .infix && type.scale != nil
      for part in expression.parts { search(part, isOperand: passesOn) }
    }
    let terms = tree.queries.filter { $0.selects.count > 1 }.flatMap(\.order).map(\.expression)
    for expression in tree.selects.flatMap(\.expressions) + terms {
      search(expression, isOperand: false)
    }
    return found
  }

  func isExactOperation(_ expression: Expression) -> Bool {
    exactOperations.contains(ObjectIdentifier(expression)) || mayComputeWithDecimals(expression)
  }

  /// An undeclared number is a decimal if it has up to 15 digits. `difference` handles two operands that may be times.
  private func mayComputeWithDecimals(_ operation: Expression) -> Bool {
    let operands = operation.children
    guard connection.isExact, DecimalFunctions.Operation(symbol: operation.name) != nil,
      operation.name != "-" || !operands.allSatisfy(mayBeText)
    else { return false }
    return operands.allSatisfy { ![.instant, .duration, .floating].contains(kinds[$0]) }
      && !operands.contains(where: isFloatCast)
      && !operands.allSatisfy { Int64($0.name) != nil || ["_offset", "_shard"].contains($0.name) }
  }

  /// The binder casts each floating-point operand.
  func isFloatCast(_ value: Expression) -> Bool {
    value.withoutParentheses.kind == .cast && SQLType.isFloating(value.withoutParentheses.name)
  }

  func rewriteExactOperation(_ expression: Expression) {
    guard let operation = DecimalFunctions.Operation(symbol: expression.name) else { return }
    checkIsNotDate(expression)
    for operand in expression.children { expectShort(operand) }
    let warns = !connection.isExact && exactOperations.contains(ObjectIdentifier(expression))
    let result: DecimalFunctions.LongResult =
      hasLongResult(expression) ? .exact : warns ? .roundedWithWarning : .rounded
    edits.replace(expression.token, with: ",")
    edits.wrap(
      expression.range, DecimalFunctions.compute + "(",
      ", \(operation.rawValue), \(result.rawValue))", isInnermost: true)
  }

  /// Arithmetic would round an undeclared integer beyond 64 bits.
  func expectShort(_ operand: Expression) {
    guard connection.isExact, !mayBeLong(operand), case let origin = names.origin(of: operand),
      origin.expression?.name != "->"
    else { return }
    expect(.ordered, of: origin)
  }

  /// Does nothing unless the call of `sum` or `total` adds decimals in a format 1 view.
  func rewriteDecimalSum(_ call: Expression) {
    guard !connection.isExact, let type = decimals?[call], type.isDeclared, let scale = type.scale
    else { return }
    scalesOfSums[call.token] = scale
    wrap(call.children[0], in: DecimalFunctions.toUnits, "\(scale)")
    edits.wrap(call.range, DecimalFunctions.fromUnits + "(", ", \(scale))", isInnermost: true)
  }
}
