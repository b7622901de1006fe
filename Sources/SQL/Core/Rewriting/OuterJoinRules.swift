// Rewrites the `RIGHT` and `FULL` joins that SQLite would run slowly or wrongly.
import Wire

extension StatementRewriter {
  /// Turns `json_each` on the right of such a join into a stored subquery. SQLite 3.40 would find no match in it.
  func storeElements(joinedIn select: Select) {
    for source in select.sources.dropFirst() where select.hasIrregularJoin {
      guard case .function(let arguments) = source.kind, let table = qualifier(of: source),
        case let words = tokens[..<source.range.lowerBound].suffix(3).map(\.syntax),
        words.last == "join", words.contains("right") || words.contains("full")
      else { continue }
      let readsLeftSide = arguments.contains { argument in
        argument.contains { $0.kind == .column && names.source(of: $0)?.select === select }
      }
      guard !readsLeftSide else {
        noteMistake(
          "A RIGHT or FULL JOIN with the elements of a field of its left side has no defined "
            + "result. Use JOIN or LEFT JOIN.", at: arguments[0])
        continue
      }
      edits.wrap(source.range, "(SELECT \(table).* FROM", "LIMIT -1 OFFSET 0) AS \(table)")
    }
  }

  /// Whether the statement has such a join with a subquery, which SQLite would scan once for each row of the left side.
  /// It must have two sources, and no `*` that would show the rewrite.
  func needsLeftJoins(_ select: Select) -> Bool {
    guard select.hasIrregularJoin, select.sources.count == 2,
      names.subquery(of: select.sources[1]) != nil,
      select.sources.allSatisfy({ $0.qualifier != nil }), select.sources[1].condition != nil,
      select.results.allSatisfy({ $0.expression != nil }), case let left = select.sources[0],
      names.stream(of: left) != nil || names.subquery(of: left) != nil
    else { return false }
    return tokens[left.range.lowerBound - 1].syntax == "from"
      && ["right", "full"].contains(tokens[left.range.upperBound + 1].syntax)
      && !tokens.contains { $0.isName && $0.text.asciiLowercased == "random" }
  }

  func useLeftJoins(_ select: Select) {
    let (left, right) = (select.sources[0], select.sources[1])
    guard let range = right.condition?.range else { return }
    let condition = edits.render(range)
    let isFull = tokens[left.range.upperBound + 1].syntax == "full"
    // Nested joins would make the text grow exponentially.
    guard edits.render(left.range.lowerBound...range.upperBound).utf8.count < 64 << 10 else {
      return
    }
    let sql =
      isFull && names.stream(of: left) == nil
      ? fullJoin(left, right, on: condition)
      : "\(edits.render(right.range)) \(isFull ? "FULL" : "LEFT") JOIN "
        + "\(edits.render(left.range)) ON \(condition)"
    edits.replace(left.range.lowerBound...range.upperBound, with: sql)
  }

  /// Numbers the rows of both subqueries, finds the pairs of numbers in the result, and looks up their rows.
  private func fullJoin(_ left: Source, _ right: Source, on condition: String) -> String {
    let (pairs, number, other) = (
      FunctionCatalog.internalName("pairs"), FunctionCatalog.internalName("number"),
      FunctionCatalog.internalName("other")
    )
    func numbered(_ source: Source) -> (rows: String, number: String) {
      let table = qualifier(of: source) ?? ""
      let rows =
        "SELECT \(table).*, row_number() OVER () AS \(number) FROM \(edits.render(source.range))"
      return (
        "(SELECT \(table).* FROM (\(rows)) AS \(table) "
          + "\(Self.enlargement)LIMIT -1 OFFSET 0) AS \(table)",
        "\(table).\(number)"
      )
    }
    let (first, second) = (numbered(left), numbered(right))
    return """
      (SELECT \(first.number) AS \(number), \(second.number) AS \(other)
      FROM \(first.rows) LEFT JOIN \(second.rows) ON \(condition) UNION ALL
      SELECT NULL, \(second.number) FROM \(second.rows) LEFT JOIN \(first.rows) ON \(condition)
      WHERE \(first.number) IS NULL LIMIT -1 OFFSET 0) AS \(pairs)
      LEFT JOIN \(first.rows) ON \(first.number) = \(pairs).\(number)
      LEFT JOIN \(second.rows) ON \(second.number) = \(pairs).\(other)
      """
  }
}
