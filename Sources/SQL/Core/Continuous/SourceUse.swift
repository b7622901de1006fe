// Checks that running a statement once for each source record means what the statement says.
import Wire

/// Follows the source's rows through `FROM` subqueries and common table expressions to the result. Each `SELECT` on the
/// way must treat every source record independently of the others.
struct SourceUse {
  private let source: String
  private let tree: SyntaxTree
  /// The items that put the source's rows into a `FROM` clause, in the order of the text.
  private var references: [Source] = []
  /// The start of a subquery that reads the source and is part of an expression.
  private var expressionSubquery: Int?

  init(of source: String, in tree: SyntaxTree) {
    (self.source, self.tree) = (source, tree)
    let names = NameResolver(tree.tokens) { _, _ in true }
    let readers = Dictionary(grouping: tree.sources) {
      names.subquery(of: $0).map { ObjectIdentifier($0.query) }
    }
    var pending = tree.sources.filter { $0.isNamed && tree.name(of: $0) == source }
    var visited = Set<ObjectIdentifier>()
    while let reference = pending.popLast() {
      references.append(reference)
      let query = ObjectIdentifier(reference.select.query)
      if visited.insert(query).inserted { pending += readers[query] ?? [] }
    }
    references.sort { $0.nameToken < $1.nameToken }
    for value in tree.expressions {
      let query =
        value.searchesTable
        ? value.select.query.commonTable(named: names.folded(value.token + 1))?.query : value.query
      guard let query, visited.contains(ObjectIdentifier(query)) else { continue }
      expressionSubquery = query.range.lowerBound
    }
  }

  /// Whether the statement groups or aggregates source records.
  var aggregates: Bool {
    references.contains { !$0.select.groupTerms.isEmpty || combiningCall(in: $0.select) != nil }
  }

  func check(allowsAggregates: Bool) throws(SQLError) {
    var selects = Set<ObjectIdentifier>()
    let repeated = references.filter { !selects.insert(ObjectIdentifier($0.select)).inserted }
    if let token = repeated.last?.nameToken ?? expressionSubquery {
      throw tree.text.error(
        "The statement sees one record of the source \(source) at a time, so it cannot join or "
          + "search that stream here. Give the other records a name in `join`, as in "
          + "{\"other\":{\"stream\":\"\(HistoryName.stream(of: source))\",\"latest\":true}}.",
        at: token)
    }
    let problems = references.flatMap { reference in
      joinProblems(of: reference) + (allowsAggregates ? [] : recordProblems(in: reference.select))
    }
    if let (token, message) = problems.min(by: { $0.token < $1.token }) {
      throw tree.text.error(message, at: token)
    }
  }

  private typealias Problem = (token: Int, message: String)

  private func combiningCall(in select: Select) -> Expression? {
    tree.expressions.first { $0.select === select && $0.combinesRows }
  }

  private func joinProblems(of reference: Source) -> [Problem] {
    reference.select.joinWordTokens.compactMap { token in
      let word = tree.tokens[token].syntax
      guard word == "right" || word == "full" || word == "left" && token < reference.nameToken
      else { return nil }
      return (
        token,
        "This \(word.uppercased()) JOIN can produce rows without a record of the source "
          + "\(source). Put \(source) first, and use JOIN or LEFT JOIN."
      )
    }
  }

  /// The parts of a `SELECT` and its query that need several records at once.
  private func recordProblems(in select: Select) -> [Problem] {
    let query = select.query
    let groupings: [(Int, String)?] = [
      combiningCall(in: select).map { ($0.token, $0.name + "()") },
      select.groupTerms.first.map { ($0.range.lowerBound - 2, "GROUP BY") },
      select.isDistinct ? (select.range.lowerBound + 1, "DISTINCT") : nil,
    ]
    var problems: [Problem] = groupings.compactMap { $0 }.map { token, construct in
      (
        token,
        "it cannot use \(construct) across records. Create a view for running totals, or add a "
          + "`window`. To aggregate within one record, use a subquery: "
          + "(SELECT sum(value) FROM json_each(items))."
      )
    }
    let order = query.order.first.map { $0.expression.range.lowerBound - 2 }
    if let token = order ?? query.limitTokens.first {
      problems.append(
        (token, "ORDER BY and LIMIT cannot apply across records. Remove them, or add a `window`."))
    }
    for token in query.selects.dropFirst().map(\.operatorToken)
    where tree.text.syntax(at: token + 1) != "all" {
      let message =
        "\(tree.tokens[token].text.uppercased()) cannot remove duplicates across records. Use "
        + "UNION ALL or EXISTS, or add a `window`."
      problems.append((token, message))
    }
    return problems.map { ($0, "A query without a window sees one record at a time, so " + $1) }
  }
}
