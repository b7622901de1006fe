// Checks that the text of a filter consists of expressions about one record.
import Wire

extension SQLText {
  /// Binding can introduce aggregates and calls that a filter cannot contain, so both forms are checked.
  func boundAsFilter(of table: DeclaredTable? = nil, subject: String = "A filter") throws(SQLError)
    -> SyntaxTree
  {
    try checkTokens()
    try checkStaysInWrapper(subject)
    let written = try SyntaxTree(self, isUnbound: true)
    try written.checkIsFilter(subject)
    let bound = try Binder.bind(written) { $0 == Self.filterTable ? table : nil }
    try bound.checkIsFilter(subject)
    return bound
  }

  private func checkStaysInWrapper(_ subject: String) throws(SQLError) {
    guard let first = userTokens.first else { throw error("The expression is empty.", at: 0) }
    if ["where", "select", "distinct", "all"].contains(tokens[first].syntax) {
      throw error("Omit the keyword \(tokens[first].text.uppercased()).", at: first)
    }
    var open: [Int] = []
    for index in userTokens {
      switch tokens[index].syntax {
      case "(": open.append(index)
      case ")" where open.popLast() == nil:
        throw error("This parenthesis was never opened.", at: index)
      case ";": throw error("\(subject) cannot contain a semicolon.", at: index)
      case "from" where open.isEmpty && syntax(at: index - 1) != "distinct":
        throw error(
          "\(subject) has no FROM clause. If this is the name of a field, write "
            + "\"\(tokens[index].text)\".", at: index)
      default: break
      }
    }
    if let index = open.last { throw error("This parenthesis is not closed.", at: index) }
  }
}

extension SyntaxTree {
  fileprivate func checkIsFilter(_ subject: String) throws(SQLError) {
    let advice = text.clause == .statement ? "" : " Use POST /v1/sql."
    for select in selects where select !== root.selects[0] && !readsOnlyElements(select) {
      throw text.error(
        "\(subject) cannot contain a subquery, except over json_each().\(advice)",
        at: select.query === root ? select.range.lowerBound : select.query.range.lowerBound)
    }
    for value in expressions {
      if value.kind == .parameter {
        throw text.error(
          "\(subject) cannot have parameters. Write the value in the expression.", at: value.token)
      }
      if value.searchesTable { throw text.error(SQLText.listNote, at: value.token + 1) }
      guard value.combinesRows, !aggregatesElements(value) else { continue }
      throw text.error(
        "\(subject) sees one record at a time, so it cannot use \(value.name)().\(advice)",
        at: value.token)
    }
    try checkIsDeterministic(subject)
    try checkDoubleQuotes()
  }

  private func readsOnlyElements(_ select: Select) -> Bool {
    let inner = sources.filter { select.range.contains($0.nameToken) }
    return select.query.selects.count == 1 && select.query.commonTables.isEmpty
      && inner.contains(where: \.isFunction) && !inner.contains(where: \.isNamed)
  }

  /// Whether the call names only the columns of a `json_each` in its own subquery. Otherwise SQLite could aggregate
  /// the records instead.
  private func aggregatesElements(_ call: Expression) -> Bool {
    call.clause != .from && call.filter == nil && call.window == nil
      && call.select.sources.contains(where: \.isFunction)
      && columns.lazy.filter { call.range.contains($0.token) }.allSatisfy { [tokens] in
        JSONEachTable.columnNames.contains(tokens[$0.token].text)
          && tokens[$0.range.lowerBound].text.asciiLowercased != SQLText.filterTable
      }
  }

  /// Rejects `country = "DE"`, which would compare two fields and silently match nothing. A subscription has no way to
  /// show a warning. The quotes are accepted around a keyword, or if the text also quotes other names.
  private func checkDoubleQuotes() throws(SQLError) {
    let candidates = likelyStrings
    guard candidates.count == tokens.count(where: \.isDoubleQuoted) else { return }
    for index in candidates {
      let name = tokens[index].text
      guard !name.isSQLKeyword else { continue }
      throw text.error(
        "Double quotes name a field. For text, write '\(name)'. To compare with the field, write "
          + "`\(name)`.", at: index)
    }
  }
}
