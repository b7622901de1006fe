// The form of a statement while it is split into stages: flat blocks of SQL text, which read each other's results.
import Wire

/// One `SELECT` without subqueries. Each column in its SQL is qualified by the alias of an `Item`.
final class Block {
  /// What the JSON of a value does not tell the stage that reads it.
  struct ValueType: Equatable {
    var kind = ValueKind.unknown
    /// The decimal places of a value that derives from a declared decimal column.
    var scale: Int?
    /// The type to which a comparison converts the other operand.
    var affinity: String?
    /// Whether a comparison with `_key` converts the value to text, which it never does to a field.
    var isComputed = false

    var isTime: Bool { [.instant, .duration, .timeText].contains(kind) }
  }

  struct Column {
    enum Role {
      case result
      /// Added by the planner, and not part of `*`.
      case hidden
      /// A member of another column's `*`, which is listed for its type.
      case member
    }

    var name: String
    var sql: String
    var type = ValueType()
    var role = Role.result
    /// The item whose members the column stands for, if it is `*`.
    var star: Item?
  }

  /// A condition that must hold together with the others.
  struct Condition {
    var sql: String
    /// The operands, if it is an equality by which rows can be grouped.
    var sides: [Column] = []
  }

  /// An item of `FROM`.
  final class Item {
    let alias: String
    /// Nil for `json_each` and `json_tree`, which have `call`.
    let relation: Relation?
    var call = ""
    /// The conditions of a `LEFT JOIN`. Those of inner joins belong to the block.
    var outerConditions: [Condition]?
    /// Whether the item stands for a subquery and has at most one match, so that it is not part of a row's key.
    var isAuxiliary = false
    var clockGaps: [InputGate.Gap] = []
    /// The comparisons with the clock that become false permanently.
    var expiringConditions: Set<String> = []
    var thresholds: [(comparison: InputGate.Threshold, source: Relation)] = []

    /// Whether the result of a condition can change while the row stays the same.
    var hasMovingBounds: Bool { !clockGaps.isEmpty || !thresholds.isEmpty }

    init(alias: String, relation: Relation?) { (self.alias, self.relation) = (alias, relation) }

    var sql: String { "\(relation?.name.sqlQuoted ?? call) AS \(alias)" }
  }

  var items: [Item] = []
  var columns: [Column] = []
  var conditions: [Condition] = []
  /// Nil unless the block aggregates.
  var terms: [String]?
  var having: String?
  /// The top list, by the names of columns.
  var order: [(column: String, direction: String)] = []
  var per: [String] = []
  var limit: Int64?
  /// The column that receives each row's position in its top list.
  var numberColumn: String?

  /// Whether the block has one result row for each joined row, so that it can be merged into the one that reads it.
  var isPlain: Bool { terms == nil && limit == nil }
  var hasStar: Bool { columns.contains { $0.star != nil } }

  /// Whether a `LEFT JOIN` can read the block's item directly. Only an unchanged column becomes NULL by itself if that
  /// join finds no row.
  func canBeOptional(with columns: [Column]) -> Bool {
    items.count == 1 && !items[0].hasMovingBounds
      && columns.allSatisfy { StageText.isColumn($0.sql) }
      && !conditions.contains { $0.sql.contains(SelectScope.localSubqueryStart) }
  }

  /// Whether the block reads one plain stream, record by record, so that it need not store it.
  var readsOneStream: Bool {
    let read = items.filter { $0.relation != nil && $0.relation?.input?.role != .latest }
    return read.count == 1 && read[0] === items[0] && !read[0].hasMovingBounds
      && read[0].relation?.isAppendOnly == true
  }

  /// Omits comparisons in the unused columns of a merged subquery, whose operands the stage cannot read.
  func thresholds(of item: Item) -> [(comparison: InputGate.Threshold, source: Relation)] {
    item.thresholds.filter { readsOperands(of: $0.comparison.sql) }
  }

  /// Omits the same comparisons as `thresholds(of:)`.
  func clockGaps(of item: Item) -> [InputGate.Gap] {
    item.clockGaps.filter { readsOperands(of: $0.sql) }
  }

  private func readsOperands(of expression: String) -> Bool {
    StageText.operands(in: expression).isSubset(of: StageText.operands(in: sql))
  }

  func group(by expressions: [String]) {
    // SQLite would take a constant for the position of a column.
    terms = expressions.map { StageText.aliases(in: $0).isEmpty ? "coalesce(\($0), NULL)" : $0 }
    // Without an aggregate, GROUP BY _key would show current values, which deletes and rejects some records.
    if expressions.count == 1, expressions[0].hasSuffix("._key") {
      columns.append(Column(name: StageText.hidden + "any", sql: "count(*) > 0", role: .hidden))
    }
  }

  var sql: String {
    var results = columns.filter { $0.role != .member }.map {
      $0.star != nil ? $0.sql : "\($0.sql) AS \($0.name.sqlQuoted)"
    }
    if results.isEmpty { results = [terms?.isEmpty == true ? "count(*) AS n" : "1 AS one"] }
    var joins = items.map { $0.outerConditions?.map(\.sql) ?? [] }
    var filters: [String] = []
    for condition in conditions.map(\.sql) {
      // `JoinDeltas` finds in ON clauses which outer joins a change turns into inner joins.
      let aliases = StageText.aliases(in: condition)
      if aliases.count > 1, let last = items.lastIndex(where: { aliases.contains($0.alias) }),
        last > 0, items[last].outerConditions == nil
      {
        joins[last].append(condition)
      } else {
        filters.append(condition)
      }
    }
    var sql = "SELECT \(results.joined(separator: ", ")) FROM "
    for (index, item) in items.enumerated() {
      sql += (index == 0 ? "" : item.outerConditions == nil ? " JOIN " : " LEFT JOIN ") + item.sql
      if !joins[index].isEmpty { sql += " ON " + StageText.all(joins[index]) }
    }
    if !filters.isEmpty { sql += " WHERE " + StageText.all(filters) }
    if let terms, !terms.isEmpty { sql += " GROUP BY " + terms.joined(separator: ", ") }
    if let having { sql += " HAVING " + having }
    guard let limit else { return sql }
    let sorting = order.map { $0.column.sqlQuoted + $0.direction }
    return "\(sql) ORDER BY \(sorting.joined(separator: ", ")) LIMIT \(limit)"
  }
}

/// An input of the view, or the result of its earlier stages.
final class Relation {
  let name: String
  /// Nil unless it is an input of the view.
  var input: ContinuousPlan.Input?
  /// One block, or one for each `SELECT` of a `UNION ALL`.
  var blocks: [Block] = []
  /// The columns with the names of their fields in place of `sql`.
  var fields: [Block.Column] = []
  var declaredColumns: [DeclaredColumn] = []
  /// The kinds of the fields that hold times. Their names are unique in the view.
  var kinds: [String: ValueKind] = [:]

  init(name: String) { self.name = name }

  var hasStar: Bool { blocks.first?.hasStar ?? true }
  /// Call it only when the blocks are complete.
  var isAppendOnly: Bool {
    input.map { !$0.isTable } ?? blocks.allSatisfy { $0.isPlain && $0.readsOneStream }
  }
}

extension StageText {
  static func renaming(_ alias: String, to other: String, in sql: String) -> String {
    var text = SQLText(sql, in: .statement)
    for (index, token) in text.tokens.enumerated() where token.syntax == alias {
      text.replace(index, with: other)
    }
    return String(decoding: text.rewritten, as: UTF8.self)
  }

  /// Returns the qualified columns and the parameters.
  fileprivate static func operands(in sql: String) -> Set<String> {
    let tokens = SQLToken.all(in: Array(sql.utf8))
    let columns = tokens.indices.dropFirst(2).filter { tokens[$0 - 1].syntax == "." }
    return Set(columns.map { "\(tokens[$0 - 2].text).\(tokens[$0].text)" })
      .union(tokens.filter { $0.kind == .parameter }.map(\.text))
  }

  static func all(_ conditions: [String]) -> String {
    conditions.count == 1
      ? conditions[0]
      : conditions.isEmpty ? "1" : conditions.map { "(\($0))" }.joined(separator: " AND ")
  }

  /// Whether the text is one column, which needs no parentheses and is NULL if its row is missing.
  static func isColumn(_ sql: String) -> Bool {
    let tokens = SQLToken.all(in: Array(sql.utf8))
    return tokens.count == 3 && tokens[1].syntax == "."
  }
}
