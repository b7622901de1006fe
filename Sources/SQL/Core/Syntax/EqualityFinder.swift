// Finds the comparisons with constants that a record must satisfy to match a filter's condition.
import Wire

/// The server skips the records that fail these comparisons without evaluating them, so a wrong equality loses
/// deliveries. The finder therefore ignores each term that it does not fully recognize, which only makes more records
/// candidates. A rule in ComparisonRules.swift that makes different values equal needs an exception here.
package struct EqualityFinder {
  private let tokens: [SQLToken]

  /// Parses the condition without compiling it. The result is empty if it has a syntax error or a subquery.
  package static func equalities(
    in condition: String, of table: DeclaredTable? = nil, isTicket: Bool = false
  ) -> FilterEqualities {
    guard
      let tree = try? SQLText.filter(condition, in: isTicket ? .pinned : .condition, of: table),
      tree.selects.count == 1,
      let root = tree.selects[0].condition
    else { return [:] }
    // Expressions do not retain the tree that they refer to.
    return withExtendedLifetime(tree) { Self(tokens: tree.tokens).equalities(of: root) }
  }

  private func equalities(of expression: Expression) -> FilterEqualities {
    let term = expression.withoutParentheses
    let operands = term.children
    switch term.kind {
    case .infix where term.name == "and":
      return term.operands(of: "and").reduce(into: [:]) { all, part in
        all.merge(equalities(of: part)) { $0.intersection($1) }
      }
    case .infix where term.name == "or":
      let alternatives = term.operands(of: "or").map(equalities(of:))
      return alternatives.dropFirst().reduce(into: alternatives[0]) { common, alternative in
        for (field, values) in common { common[field] = alternative[field]?.union(values) }
      }
    case .infix where term.isEquality:
      return equality(operands[0], [operands[1]]) ?? equality(operands[1], [operands[0]]) ?? [:]
    case .membership where tokens[term.token - 1].syntax != "not":
      return equality(operands[0], operands.dropFirst()) ?? [:]
    default: return [:]
    }
  }

  private func equality(_ subject: Expression, _ list: ArraySlice<Expression>) -> FilterEqualities?
  {
    guard let field = field(subject), !list.isEmpty else { return nil }
    let constants = list.compactMap { constant($0, comparedWith: field) }
    return constants.count == list.count ? [field: Set(constants)] : nil
  }

  private func constant(_ operand: Expression, comparedWith field: IndexedField) -> FilterConstant?
  {
    if let text = string(operand) {
      let bytes = Array(text.utf8)
      // A time equals its other spellings, and U+FFFD can equal invalid text in a record.
      let isTime = bytes.withUnsafeBytes { TimeText($0) != nil }
      return isTime || text.unicodeScalars.contains("\u{fffd}") ? nil : .text(bytes)
    }
    // A comparison with the key converts numbers to text.
    guard operand.kind == .literal, tokens[operand.token].kind == .number, field != .key else {
      return nil
    }
    return Int64(operand.name).map(FilterConstant.integer)
  }

  private func string(_ operand: Expression) -> String? {
    let token = tokens[operand.token]
    return operand.kind == .literal && token.kind == .string ? token.text : nil
  }

  /// Recognizes `name`, `name->'a'->>'b'`, `name->>'$.a.b'` and `json_extract(name, '$.a.b')`.
  private func field(_ operand: Expression) -> IndexedField? {
    var (column, steps) = (operand, [Expression]())
    if operand.kind == .call, operand.name == "json_extract", operand.children.count == 2 {
      (column, steps) = (operand.children[0], [operand.children[1]])
    } else if operand.name == "->>" {
      while column.kind == .infix, column.name == "->" || column.name == "->>" {
        steps.append(column.children[1])
        column = column.children[0]
      }
    }
    var path: [String] = []
    for step in steps.reversed() {
      guard let text = string(step) else { return nil }
      let names = text.removing(prefix: "$.")?.split(
        separator: ".", omittingEmptySubsequences: false)
      path += names?.map(String.init) ?? [text]
    }
    guard column.kind == .column, !column.isQualified, path.allSatisfy(Self.isPlainName) else {
      return nil
    }
    let name = tokens[column.token].text
    switch TableColumns.Metadata.named(name) {
    case .key: return path.isEmpty ? .key : nil
    case .headers: return path.count == 1 ? .header(path[0]) : nil
    case .value: return path.isEmpty ? nil : .member(path)
    case .time, .shard, .offset: return nil
    case nil: return Self.isPlainName(name) ? .member([name] + path) : nil
    }
  }

  /// Whether the name can only mean a member, and not an array index, a path or a metadata column.
  private static func isPlainName(_ name: String) -> Bool {
    func isLetter(_ byte: UInt8) -> Bool { (byte | 0x20) &- UInt8(ascii: "a") < 26 }
    return name.utf8.first.map(isLetter) == true
      && name.utf8.allSatisfy { isLetter($0) || "0123456789_- ".utf8.contains($0) }
  }
}
