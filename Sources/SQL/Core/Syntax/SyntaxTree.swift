// The structure of a statement. All positions are indices of its tokens.

final class Expression {
  enum Kind {
    case literal, parameter, column, call, cast, collate, conditional
    /// An expression in parentheses, and a list of several.
    case group, row
    case prefix, infix, postfix
    /// `x BETWEEN a AND b` and `x IN (...)`. The first child is `x`.
    case between, membership
    case subquery, exists
  }

  let kind: Kind
  var range: ClosedRange<Int>
  /// The operator, the function's name, the column's name or the first token of a cast's type.
  let token: Int
  /// The lowercase form of `token`.
  let name: String
  let children: [Expression]
  /// The number of levels, which bounds recursion.
  let height: Int
  var query: Query?
  var filter: Expression?
  var window: Window?
  /// The possible results of `CASE`, which are among `children`.
  var branches: [Expression] = []
  /// Whether the expression needs parentheses, because SQLite would group its tokens differently.
  var isRegrouped = false
  unowned let select: Select
  let clause: Select.Clause

  init(
    _ kind: Kind, _ range: ClosedRange<Int>, token: Int, name: String, children: [Expression],
    in select: Select
  ) {
    self.kind = kind
    self.range = range
    self.token = token
    self.name = name
    self.children = children
    self.select = select
    clause = select.currentClause
    height = children.reduce(0) { max($0, $1.height) } + 1
  }

  var withoutParentheses: Expression { kind == .group ? children[0].withoutParentheses : self }
  var isQualified: Bool { kind == .column && range.count > 1 }
  var isEquality: Bool { kind == .infix && (name == "=" || name == "==") }
  var isInequality: Bool { kind == .infix && ["<", "<=", ">", ">="].contains(name) }
  var isComparison: Bool {
    isEquality || isInequality || (kind == .infix && ["!=", "<>", "is"].contains(name))
  }

  var isAggregate: Bool {
    kind == .call && window == nil
      && FunctionCatalog.isAggregate(name, argumentCount: children.count)
  }

  /// The children, and the expressions of a call's filter and window. Subqueries are not entered.
  var parts: [Expression] {
    filter == nil && window == nil
      ? children : children + (filter.map { [$0] } ?? []) + (window?.expressions ?? [])
  }

  func contains(where predicate: (Expression) -> Bool) -> Bool {
    predicate(self) || parts.contains { $0.contains(where: predicate) }
  }

  func forEach(_ body: (Expression) -> Void) {
    body(self)
    for part in parts { part.forEach(body) }
  }

  /// Returns the operands of a chain of `AND` or `OR`, or the expression itself.
  func operands(of operation: String) -> [Expression] {
    var operands: [Expression] = []
    var pending = [self]
    while let next = pending.popLast()?.withoutParentheses {
      if next.kind == .infix, next.name == operation {
        pending += next.children.reversed()
      } else {
        operands.append(next)
      }
    }
    return operands
  }
}

struct OrderTerm {
  var expression: Expression
  var isDescending: Bool
  /// The last token, after `DESC` and `NULLS LAST`.
  var end: Int
}

final class Window {
  /// The lowercase name of the window that this one is or extends.
  var base: String?
  var partition: [Expression] = []
  var order: [OrderTerm] = []
  /// `rows`, `range` or `groups`.
  var frame: String?
  /// Whether a bound of the frame is a distance, as in `7 PRECEDING`.
  var hasDistance = false

  var expressions: [Expression] { partition + order.map(\.expression) }
}

/// One item of a `FROM` clause.
final class Source {
  enum Kind {
    /// A stream or a common table expression.
    case named
    case subquery(Query)
    case function([Expression])
  }

  let kind: Kind
  /// The tokens, including the alias.
  var range: ClosedRange<Int>
  /// The token by which columns are qualified.
  var qualifier: Int?
  /// Whether an outer join can supply NULL instead of its row.
  var isOptional = false
  var condition: Expression?
  /// The names in its `USING` clause.
  var joinColumnTokens: [Int] = []
  unowned let select: Select

  init(_ kind: Kind, _ range: ClosedRange<Int>, in select: Select) {
    self.kind = kind
    self.range = range
    self.select = select
  }
}

/// One `SELECT` or `VALUES`.
final class Select {
  enum Clause { case result, from, condition, groupBy, having, orderBy, other }

  struct Result {
    /// Nil for `*`.
    var expression: Expression?
    /// The alias, or the qualifier of `*`.
    var nameToken: Int?
  }

  var results: [Result] = []
  /// The rows of `VALUES`, which has no `results`.
  var rows: [Expression] = []
  var sources: [Source] = []
  var condition: Expression?
  var groupTerms: [Expression] = []
  var having: Expression?
  var windows: [(name: String, definition: Window)] = []
  var isDistinct = false
  /// Whether it has a `RIGHT` or `FULL` join, or a join in parentheses.
  var hasIrregularJoin = false
  /// The lowercase names in its `USING` clauses.
  var joinColumns: Set<String> = []
  var joinColumnTokens: [Int] { sources.flatMap(\.joinColumnTokens) }
  /// The `UNION`, `EXCEPT` or `INTERSECT` before it, unless it is the first of its query.
  var operatorToken = 0
  /// The last token of `FROM`, and the last one before the place of `HAVING`.
  var sourcesEnd = 0
  var groupingEnd = 0
  /// The clause that the parser is reading.
  var currentClause = Clause.result
  unowned let query: Query

  init(in query: Query) { self.query = query }

  /// The `ORDER BY` terms, unless they belong to a compound statement.
  var order: [OrderTerm] { query.selects.count == 1 ? query.order : [] }

  /// The expressions that are evaluated after grouping.
  var outputs: [Expression] {
    results.compactMap(\.expression) + (having.map { [$0] } ?? []) + order.map(\.expression)
  }

  var isAggregate: Bool {
    !groupTerms.isEmpty || outputs.contains { $0.contains(where: \.isAggregate) }
  }

  var hasWindowCall: Bool { outputs.contains { $0.contains { $0.window != nil } } }

  var expressions: [Expression] {
    var all = outputs + rows + groupTerms + windows.flatMap(\.definition.expressions)
    for source in sources {
      if case .function(let arguments) = source.kind { all += arguments }
      if let condition = source.condition { all.append(condition) }
    }
    return all + (condition.map { [$0] } ?? [])
  }
}

/// A statement or subquery, with the clauses that apply to all of its `SELECT`s.
final class Query {
  /// By their lowercase names. `columns` has the tokens of an explicit list of columns.
  var commonTables: [String: (columns: [Int], query: Query)] = [:]
  var selects: [Select] = []
  /// Whether it combines its `SELECT`s by anything other than `UNION ALL`.
  var hasSetOperation = false
  /// Whether it is a common table expression that is declared `MATERIALIZED`.
  var isMaterialized = false
  var order: [OrderTerm] = []
  /// The limit, and the offset if there is one.
  var limits: [Expression] = []
  var range = 0...0
  unowned let parent: Query?
  /// The `SELECT` whose columns a correlated subquery can name.
  unowned let outer: Select?

  init(parent: Query?, outer: Select?) {
    self.parent = parent
    self.outer = outer
  }
}
