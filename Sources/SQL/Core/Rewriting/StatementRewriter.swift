// Rewrites a valid statement where SQLite would give a result that its author does not expect.
//
// The extensions in this directory hold the rules. They insert the functions of `RewriteFunctions`, which decide from
// the values that they meet. Errors and column names come from the statement as it was written.
import Wire

package final class StatementRewriter {
  static let uncheckedNote =
    "The statement is nested too deeply to be checked for mistakes, and it compares times in "
    + "text as "
    + "plain text. Split its longest expression with WITH."

  package let text: SQLText
  package let tree: SyntaxTree
  package let names: NameResolver
  package let kinds: ValueKinds
  let declaredColumns: DeclaredColumns
  /// Nil unless the statement has decimals.
  package let decimals: DecimalTypes?
  let connection: SQLConnection
  /// Whether the statement is ad hoc, so that it runs once and reads stored streams.
  let isAdHoc: Bool
  /// Whether `RIGHT` and `FULL` joins may be rewritten. The stored layout of a window does not allow for that.
  var rewritesOuterJoins = false
  var edits: TextEdits
  /// The probe of each expression that has one.
  var probes: [ObjectIdentifier: ValueProbe] = [:]
  /// Whether a subquery may pass on a collation that the user chose, which no rule may override.
  private(set) var hasCollatedResult = false
  /// The expressions that a rule has given a collation.
  var collated: Set<ObjectIdentifier> = []
  /// The expressions that `expect` has followed because they are ordered.
  var orderedValues: Set<ObjectIdentifier> = []
  /// The subqueries that must not be merged into the statement that reads them.
  var materialized: Set<ObjectIdentifier> = []
  /// The sources whose estimated size has been raised.
  var enlarged: Set<ObjectIdentifier> = []
  /// Whether a rule has added an aggregate that needs every row of its group.
  var hasAddedAggregate = false
  /// In a format 1 view, the scale of each sum of decimals, by the token of its function's name.
  var scalesOfSums: [Int: Int] = [:]
  /// Which arguments of an aggregate may be long decimals, by the token of its name.
  var longAggregates: [Int: [Bool]] = [:]
  /// The operands of the operations that keep all digits.
  var longOperands: Set<ObjectIdentifier> = []
  /// The expressions whose consumer cannot take a long decimal as it is.
  var decimalForms: [ObjectIdentifier: DecimalForm] = [:]
  /// A mistake that is visible in the text, with its byte offset.
  private(set) var firstMistake: (message: String, offset: Int)?
  private(set) lazy var exactOperations = findExactOperations()
  /// How many sources read each subquery.
  private(set) lazy var readerCounts = Dictionary(
    tree.selects.flatMap(\.sources).compactMap { source in
      names.subquery(of: source).map { (ObjectIdentifier($0.query), 1) }
    }, uniquingKeysWith: +)

  package var tokens: [SQLToken] { text.tokens }
  var checks: ValueChecks { connection.checks }

  /// Returns nil if the statement exceeds the parser's limits.
  init?(
    _ sql: String, columns: TableColumns, declaredColumns: DeclaredColumns,
    declared: [String: ValueKind], hasDecimals: Bool, isAdHoc: Bool, on connection: SQLConnection
  ) {
    text = Self.numberingParameters(of: SQLText(sql, in: .statement))
    guard let tree = try? SyntaxTree(text) else { return nil }
    self.tree = tree
    self.connection = connection
    self.isAdHoc = isAdHoc
    names = NameResolver(text.tokens, columns: columns)
    kinds = ValueKinds(names, declared: declared)
    self.declaredColumns = declaredColumns
    decimals =
      hasDecimals ? DecimalTypes(kinds, columns: declaredColumns, isExact: connection.isExact) : nil
    edits = TextEdits(text)
  }

  /// Turns each `?` into `?N`, so that a rule can look up its kind and can repeat it.
  private static func numberingParameters(of original: SQLText) -> SQLText {
    let anonymous = StatementParameters.numbers(in: original.tokens).filter {
      original.tokens[$0.key].text == "?"
    }
    guard !anonymous.isEmpty else { return original }
    var text = original
    for (index, number) in anonymous { text.replace(index, with: "?\(number)") }
    return SQLText(String(decoding: text.rewritten, as: UTF8.self), in: .statement)
  }

  var resultKinds: [ValueKind] {
    tree.root.selects[0].results.map { result in
      guard let value = result.expression else { return .unknown }
      if let type = decimals?[value] {
        if type.isDecimal || mayBeLong(value) { return .decimal }
        if type.scale == nil, kinds[value] == .number { return .floating }
      }
      return kinds[value] == .number && isDecimal(value) ? .decimal : kinds[value]
    }
  }

  /// Returns nil if the statement needs no change.
  func rewrite() -> String? {
    let selects = tree.selects
    hasCollatedResult = selects.contains { select in
      select.results.contains { $0.expression?.contains { $0.kind == .collate } == true }
    }
    tree.queries.forEach(chooseDecimalForms(ofCompound:))
    for select in selects {
      for (_, window) in select.windows {
        for term in window.order { sortDecimal(term.expression, in: window) }
      }
      checkConditions(of: select)
      for expression in select.expressions { visit(expression) }
    }
    for query in tree.queries {
      for limit in query.limits { visit(limit) }
      // Such a term must stay equal to a result column.
      for term in query.order where query.selects.count > 1 { visit(term.expression) }
      checkArms(of: query)
      rewriteOrder(ofCompound: query)
    }
    for select in selects {
      checkJoinColumns(of: select)
      checkCase(of: select)
      for source in select.sources {
        if case .function(let arguments) = source.kind { watchPath(in: arguments) }
      }
      checkGrouping(of: select)
      indexJoins(of: select)
      rewriteOrder(of: select)
      if select.query !== tree.root { sortDecimals(of: select) }
      storeElements(joinedIn: select)
      avoidDefects(in: select)
    }
    checkGuessedFields()
    for query in tree.queries
    where materialized.contains(ObjectIdentifier(query)) && query.limits.isEmpty {
      edits.append("LIMIT -1 OFFSET 0", after: query.range.upperBound)
    }
    if isAdHoc, tree.root.selects.count == 1, !hasAddedAggregate {
      combineGroups(of: tree.root.selects[0])
    }
    sortDecimals(of: tree.root.selects[0])
    let outerJoins = rewritesOuterJoins ? selects.filter(needsLeftJoins) : []
    guard edits.count > 0 || !outerJoins.isEmpty else { return nil }
    for select in selects where select.query !== tree.root { keepColumnNames(of: select) }
    // This rule repeats edited text, so it comes last, and inner statements come first.
    outerJoins.ordered { $0.query.range.count < $1.query.range.count }.forEach(useLeftJoins)
    return edits.result
  }

  /// The mistake is an error in a new statement, and a warning in a stored one.
  func noteMistake(_ message: String, at expression: Expression) {
    noteMistake(message, atToken: expression.token)
  }

  func noteMistake(_ message: String, atToken token: Int) {
    firstMistake = firstMistake ?? (message, tokens[token].range.lowerBound)
    checks.notes.insert(message)
  }

  func wrap(_ expression: Expression, in function: String, _ arguments: String...) {
    edits.wrap(expression.range, function + "(", arguments.map { ", " + $0 }.joined() + ")")
  }

  /// Whether a second copy of the expression has the same value.
  func isRepeatable(_ expression: Expression) -> Bool {
    !expression.contains { $0.query != nil || ($0.kind == .call && $0.name == "random") }
  }

  func isConstant(_ expression: Expression) -> Bool {
    !expression.contains { $0.kind == .column || $0.query != nil }
  }

  /// The same for expressions that differ only in spacing and in the case of keywords.
  package func signature(_ expression: Expression) -> [String] {
    tokens[expression.withoutParentheses.range].map {
      $0.isName ? $0.text.asciiLowercased : $0.kind == .string ? "'" + $0.text : $0.text
    }
  }

  /// The expression as a warning shows it.
  func label(_ expression: Expression) -> String {
    // The columns of a view's group have internal names.
    if tokens[expression.range].contains(where: { $0.text.unicodeScalars.first == SQLText.marker })
    {
      let path = tokens[expression.range].last { $0.kind == .string }
      return (path.map { "'\($0.text.prefix(100))' of " } ?? "") + "an aggregate or a GROUP BY term"
    }
    let parts = expression.range.map { text.source(of: $0..<$0 + 1) }
    let joined = zip(parts, [""] + parts).map { part, previous in
      part.utf8.first?.isSQLNameByte == true && previous.utf8.last?.isSQLNameByte == true
        ? " " + part : part
    }
    return String(SQLText.restoringNames(in: joined.joined()).prefix(100))
  }

  /// The name by which the columns of a source can be qualified.
  func qualifier(of source: Source) -> String? {
    source.qualifier.map { tokens[$0].text.sqlQuoted }
  }

  private func visit(_ expression: Expression) {
    chooseDecimalForms(in: expression)
    for part in expression.parts { visit(part) }
    let children = expression.children
    if expression.isRegrouped { edits.wrap(expression.range, "(", ")") }
    defer {
      confineCollations(in: expression)
      applyDecimalForm(of: expression)
    }
    if rewriteLongDecimal(expression) { return }
    requireText(besideQuotedNumberIn: expression)
    switch expression.kind {
    case .column: noteReference(expression)
    case .cast: rewriteCast(expression)
    case .call: rewriteCall(expression)
    case .prefix where expression.name == "-":
      expectShort(children[0])
      if connection.isExact, mayBeText(children[0]) { wrap(children[0], as: .number) }
    case .between: compare(children[0], with: Array(children[1...]), isOrdered: true)
    case .membership: rewriteMembership(expression)
    case .subquery: expression.query.map(requireOneRow)
    case .conditional where tokens[expression.token + 1].syntax != "when":
      let cases = stride(from: 1, to: children.count - 1, by: 2).map { children[$0] }
      compare(children[0], with: cases, isOrdered: false)
    case .infix where connection.isTicket && expression.name == "glob":
      escapeValues(inPattern: children[1], isGlob: true)
    case .infix where expression.isComparison: rewriteComparison(expression)
    case .infix where isExactOperation(expression): rewriteExactOperation(expression)
    case .infix: rewriteOperation(expression)
    default: break
    }
  }

  private func noteReference(_ column: Expression) {
    guard case .column(let source, let name) = names.origin(of: column),
      TableColumns.Metadata.named(name) == nil, let stream = names.stream(of: source)
    else { return }
    checks.streamsOfField[name, default: []].insert(stream)
  }

  static func explainGuess(of name: String, in stream: String) -> String {
    "A subquery selects * from several streams, so \(name) could only refer to the first, "
      + "\(stream). Name the field in the subquery, as in SELECT o.*, u.\(name)."
  }

  /// An ad-hoc statement can look at its records instead. See `CompiledStatement.checkGuesses`.
  private func checkGuessedFields() {
    for (name, stream) in names.guessedFields
    where !isAdHoc && declaredColumns[name, in: stream] == nil {
      guard let column = tree.columns.first(where: { $0.name == name.asciiLowercased }) else {
        continue
      }
      noteMistake(Self.explainGuess(of: name, in: stream), at: column)
    }
  }

  /// A column without an alias is named after its text, by which an outer query can refer to it.
  private func keepColumnNames(of select: Select) {
    for result in select.results where result.nameToken == nil {
      guard let value = result.expression, value.withoutParentheses.kind != .column else {
        continue
      }
      edits.wrap(value.range, "", "AS " + text.source(of: Range(value.range)).sqlQuoted)
    }
  }
}
