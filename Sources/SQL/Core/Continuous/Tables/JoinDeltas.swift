// Derives the statements that give the joined rows which depend on one row of a table.
//
// For `orders o LEFT JOIN users u ON u.id = o.user` and the user with the key k, these are the orders joined with that
// user, minus the orders joined with NULLs for which that user is the only match. If a table occurs several times, the
// statements for each occurrence treat the earlier ones as if they lacked the row, so that no combination counts twice.
import Wire

struct JoinDeltas {
  struct Delta {
    var table: String
    /// The `FROM` and `WHERE` clauses.
    var clauses: String
    /// 1 for rows that exist because of the table's row, and -1 for rows that exist only without it.
    var weight: Int64
  }

  struct Item {
    /// Nil for `json_each` and `json_tree`.
    var table: String?
    var qualifier: String
    fileprivate var name: String
    fileprivate var sql: String
    fileprivate var isOptional: Bool
    fileprivate var condition: String
    /// The positions of the items whose rows cannot be NULLs if `condition` holds.
    fileprivate var required: [Int]
    /// The condition with `matchQualifier` in place of `qualifier`.
    fileprivate var matchCondition: String
  }

  private static let matchQualifier = "\(SQLText.marker)match"
  /// The number of statements and their length both grow with this.
  private static let itemsMax = 12
  /// The result of each is NULL if its first operand is.
  private static let strictOperations = Set(
    words: "->> cast_integer json_extract lower trim unicode_lower unicode_upper upper")

  private(set) var items: [Item] = []

  /// - Parameter from: The `FROM` clause, with numbered parameters.
  init(from: String, of view: ViewSelect) throws(SQLError) {
    let text = SQLText("SELECT 1 FROM " + from, in: .statement)
    guard let tree = try? SyntaxTree(text), case let select = tree.root.selects[0],
      !select.hasIrregularJoin, select.joinColumns.isEmpty,
      select.sources.count <= Self.itemsMax, case .named = select.sources[0].kind
    else {
      throw view.error(
        "A view over tables can join up to \(Self.itemsMax) tables and subqueries in one SELECT, "
          + "with JOIN or LEFT JOIN.",
        at: view.from.lowerBound)
    }
    defer { withExtendedLifetime(tree) {} }
    let names = NameResolver(text.tokens) { _, _ in true }
    for source in select.sources {
      let (first, qualifier) = (
        source.range.lowerBound, source.qualifier ?? source.range.lowerBound
      )
      var renamed = TextEdits(text)
      source.condition?.forEach {
        if $0.isQualified, names.source(of: $0) === source {
          renamed.replace($0.token - 2, with: Self.matchQualifier)
        }
      }
      let operands = (source.condition?.operands(of: "and") ?? []).filter(\.isEquality).flatMap(
        \.children)
      let required = operands.compactMap(Self.nullSource).compactMap { column in
        select.sources.firstIndex { $0 === names.source(of: column) }
      }
      items.append(
        Item(
          table: names.stream(of: source), qualifier: text.tokens[qualifier].text.sqlQuoted,
          name: text.source(of: first..<first + 1), sql: text.source(of: Range(source.range)),
          isOptional: source.isOptional,
          condition: source.condition.map { "(\(text.source(of: Range($0.range))))" } ?? "1",
          required: required,
          matchCondition: source.condition.map { "(\(renamed.render($0.range)))" } ?? "1"))
    }
  }

  /// Returns a column whose being NULL makes the expression NULL.
  private static func nullSource(of expression: Expression) -> Expression? {
    let inner = expression.withoutParentheses
    guard inner.kind != .column else { return inner.isQualified ? inner : nil }
    let isStrict = inner.kind == .cast || strictOperations.contains(inner.name)
    return isStrict ? inner.children.first.flatMap(nullSource) : nil
  }

  /// The statements must run while the table has the row.
  /// - Parameter key: The parameter that has the row's key.
  func deltas(where condition: String, key: String) -> [Delta] {
    var deltas: [Delta] = []
    for (index, item) in items.enumerated() {
      guard let table = item.table else { continue }
      var others = items
      for earlier in 0..<index where items[earlier].table == table {
        others[earlier].condition += " AND \(items[earlier].qualifier)._key <> \(key)"
      }
      others[index].isOptional = false
      // SQLite cannot reorder an outer join, and does not see that these are inner joins here.
      for later in others.indices.reversed() where !others[later].isOptional {
        for position in others[later].required where position < later {
          others[position].isOptional = false
        }
      }
      let filter = condition.isEmpty ? [] : ["(\(condition))"]
      var matched = others
      matched.remove(at: index)
      deltas.append(
        Delta(
          table: table,
          clauses: Self.clauses(
            item.sql, matched, ["\(item.qualifier)._key = \(key)", item.condition] + filter),
          weight: 1))
      guard item.isOptional,
        !others[(index + 1)...].contains(where: { !$0.isOptional && $0.required.contains(index) })
      else { continue }
      (others[index].isOptional, others[index].condition) = (true, "\(item.qualifier)._key = x''")
      let isOnlyMatch = [
        "\(Self.matchQualifier)._key = \(key)", item.matchCondition,
        "NOT EXISTS (SELECT 1 FROM \(item.sql) WHERE \(item.condition) "
          + "AND \(item.qualifier)._key <> \(key))",
      ]
      deltas.append(
        Delta(
          table: table,
          clauses: Self.clauses(
            "\(item.name) AS \(Self.matchQualifier)", others, isOnlyMatch + filter), weight: -1))
    }
    return deltas
  }

  /// Starts with `first`, lets SQLite order the inner joins, and ends with the outer joins.
  private static func clauses(_ first: String, _ others: [Item], _ conditions: [String]) -> String {
    let firstOuter = others.firstIndex(where: \.isOptional) ?? others.count
    // A function can read a table of an earlier outer join.
    let isEarly = others.indices.map {
      $0 < firstOuter || !others[$0].isOptional && others[$0].table != nil
    }
    let ordered = [true, false].flatMap { early in
      zip(others, isEarly).filter { $1 == early }.map(\.0)
    }
    let joins = ordered.enumerated().map { index, item in
      item.isOptional
        ? "LEFT JOIN \(item.sql) ON \(item.condition)"
        : (index == 0 ? "CROSS JOIN " : "JOIN ") + item.sql
    }
    let all = conditions + others.filter { !$0.isOptional }.map(\.condition)
    return "FROM \(first) \(joins.joined(separator: " ")) WHERE \(all.joined(separator: " AND "))"
  }
}
