// The nodes of a `SyntaxTree`. All positions are indices of its tokens.
import Wire

package final class Expression {
  package enum Kind {
    case literal, parameter, column, call, cast, collate, conditional
    /// An expression in parentheses, and a list of several.
    case group, row
    case prefix, infix, postfix
    /// `x BETWEEN a AND b` and `x IN (...)`. The first child is `x`.
    case between, membership
    case subquery, exists
    /// `ARRAY[...]`, and the `ANY (...)` or `ALL (...)` after a comparison. A bound statement has neither.
    case array, quantifier
  }

  package let kind: Kind
  package var range: ClosedRange<Int>
  /// The operator, the function's name, the column's name or the first token of a cast's type.
  package let token: Int
  /// The lowercase form of `token`.
  package let name: String
  package let children: [Expression]
  package var query: Query?
  package var filter: Expression?
  package var window: Window?
  /// The order of an aggregate's input, from `ORDER BY` or `WITHIN GROUP`.
  var order: [OrderTerm] = []
  /// The tokens of a cast's type.
  var typeTokens = 0..<0
  /// The possible results of `CASE`, which are among `children`.
  var branches: [Expression] = []
  /// Whether the expression needs parentheses, because SQLite would group its tokens differently.
  var isRegrouped = false
  package unowned let select: Select
  package let clause: Select.Clause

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
  }

  package var withoutParentheses: Expression {
    kind == .group ? children[0].withoutParentheses : self
  }
  package var isQualified: Bool { kind == .column && range.count > 1 }
  package var isEquality: Bool { kind == .infix && (name == "=" || name == "==") }
  package var isInequality: Bool { kind == .infix && ["<", "<=", ">", ">="].contains(name) }
  package var isComparison: Bool {
    isEquality || isInequality || (kind == .infix && ["!=", "<>", "is"].contains(name))
  }

  package var isAggregate: Bool { window == nil && combinesRows }

  /// Whether it is a call of an aggregate or a window function.
  var combinesRows: Bool {
    kind == .call && FunctionCatalog.isAggregate(name, argumentCount: children.count)
  }

  /// Whether it is `x IN name`, without parentheses.
  var searchesTable: Bool { kind == .postfix && name == "in" }

  /// The children, and the expressions of a call's filter and window. Subqueries are not entered.
  package var parts: [Expression] {
    guard filter != nil || window != nil || !order.isEmpty else { return children }
    return children + order.map(\.expression) + (filter.map { [$0] } ?? [])
      + (window?.expressions ?? [])
  }

  package func contains(where predicate: (Expression) -> Bool) -> Bool {
    predicate(self) || parts.contains { $0.contains(where: predicate) }
  }

  package func forEach(_ body: (Expression) -> Void) {
    body(self)
    for part in parts { part.forEach(body) }
  }

  /// Returns the operands of a chain of `AND` or `OR`, or the expression itself.
  package func operands(of operation: String) -> [Expression] {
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

package struct OrderTerm {
  package var expression: Expression
  var isDescending: Bool
  /// Nil without a `NULLS` clause.
  var hasNullsFirst: Bool?
  /// The last token, after `DESC` and `NULLS LAST`.
  package var end: Int
}

package final class Window {
  /// The lowercase name of the window that this one is or extends.
  package var base: String?
  package var partition: [Expression] = []
  package var order: [OrderTerm] = []
  /// `rows`, `range` or `groups`.
  var frame: String?
  /// Whether a bound of the frame is a distance, as in `7 PRECEDING`.
  var hasDistance = false

  var expressions: [Expression] { partition + order.map(\.expression) }
}

/// One item of a `FROM` clause.
package final class Source {
  package enum Kind {
    /// A stream or a common table expression.
    case named
    case subquery(Query)
    case function([Expression])
  }

  package let kind: Kind
  /// The tokens, including the alias.
  package var range: ClosedRange<Int>
  /// The token by which columns are qualified.
  var qualifier: Int?
  /// The names after the alias of a subquery, as in `AS t (a, b)`.
  var columnTokens: [Int] = []
  /// Whether an outer join can supply NULL instead of its row.
  package var isOptional = false
  /// Whether it follows `RIGHT JOIN` or `FULL JOIN`.
  package var keepsAllRows = false
  var followsComma = false
  package var condition: Expression?
  /// The names in its `USING` clause.
  package var joinColumnTokens: [Int] = []
  package unowned let select: Select

  init(_ kind: Kind, _ range: ClosedRange<Int>, in select: Select) {
    self.kind = kind
    self.range = range
    self.select = select
  }

  /// The name of the stream, common table expression or function.
  var nameToken: Int { range.lowerBound }
  var isNamed: Bool { if case .named = kind { true } else { false } }
  var isFunction: Bool { if case .function = kind { true } else { false } }
}

/// One `SELECT` or `VALUES`.
package final class Select {
  package enum Clause { case result, from, condition, groupBy, having, orderBy, other }

  package struct Result {
    /// Nil for `*`.
    package var expression: Expression?
    /// The alias, or the qualifier of `*`.
    package var nameToken: Int?
    var starToken = 0
  }

  package var results: [Result] = []
  /// The rows of `VALUES`, which has no `results`.
  package var rows: [Expression] = []
  package var sources: [Source] = []
  package var condition: Expression?
  package var groupTerms: [Expression] = []
  package var having: Expression?
  var windows: [(name: String, definition: Window)] = []
  package var isDistinct = false
  /// The expressions of `DISTINCT ON`.
  var distinctTerms: [Expression] = []
  /// The `ON` conditions of joins in parentheses that no source has.
  var groupConditions: [Expression] = []
  /// The tokens of the result list, and of the whole `SELECT`.
  var resultRange = 0...0
  var range = 0...0
  /// Whether it has a `RIGHT` or `FULL` join, or a join in parentheses.
  package var hasIrregularJoin = false
  /// Whether parentheses make it join its sources in another order than from left to right, or name the result.
  package var hasNestedJoin = false
  /// The words before each `JOIN`, such as `LEFT`.
  var joinWordTokens: [Int] = []
  /// Whether it directly follows `EXISTS`, so that its results do not matter.
  var isExistenceTest = false
  /// The lowercase names in its `USING` clauses.
  var joinColumns: Set<String> = []
  var joinColumnTokens: [Int] { sources.flatMap(\.joinColumnTokens) }
  /// The `UNION`, `EXCEPT` or `INTERSECT` before it, unless it is the first of its query.
  package var operatorToken = 0
  /// The last token of `FROM`, and the last one before the place of `HAVING`.
  package var sourcesEnd = 0
  var groupingEnd = 0
  /// The clause that the parser is reading.
  var currentClause = Clause.result
  package unowned let query: Query

  init(in query: Query) { self.query = query }

  /// The `ORDER BY` terms, unless they belong to a compound statement.
  package var order: [OrderTerm] { query.selects.count == 1 ? query.order : [] }

  /// The expressions that are evaluated after grouping.
  package var outputs: [Expression] {
    results.compactMap(\.expression) + (having.map { [$0] } ?? []) + order.map(\.expression)
  }

  package var isAggregate: Bool {
    !groupTerms.isEmpty || outputs.contains { $0.contains(where: \.isAggregate) }
  }

  var hasStar: Bool { results.contains { $0.expression == nil } }

  /// The stream or common table expression, if `FROM` has nothing else.
  var soleTable: Source? {
    sources.count == 1 && sources[0].isNamed && !hasIrregularJoin ? sources[0] : nil
  }

  var hasWindowCall: Bool { outputs.contains { $0.contains { $0.window != nil } } }

  package var expressions: [Expression] {
    var all = outputs + rows + groupTerms + windows.flatMap(\.definition.expressions)
    for source in sources {
      if case .function(let arguments) = source.kind { all += arguments }
      if let condition = source.condition { all.append(condition) }
    }
    return all + groupConditions + (condition.map { [$0] } ?? [])
  }
}

/// A statement or subquery, with the clauses that apply to all of its `SELECT`s.
package final class Query {
  /// By their lowercase names. `columns` has the tokens of an explicit list of columns.
  var commonTables: [String: (columns: [Int], query: Query)] = [:]
  package var selects: [Select] = []
  /// Whether it combines its `SELECT`s by anything other than `UNION ALL`.
  var hasSetOperation = false
  /// Whether it is a common table expression that is declared `MATERIALIZED`.
  var isMaterialized = false
  package var order: [OrderTerm] = []
  /// The limit, and the offset if there is one.
  package var limits: [Expression] = []
  /// The tokens of `LIMIT`, `OFFSET` and `FETCH`, and the offset by itself.
  var limitTokens = 0..<0
  var offset: Expression?
  package var range = 0...0
  unowned let parent: Query?
  /// The `SELECT` whose columns a correlated subquery can name.
  package unowned let outer: Select?

  init(parent: Query?, outer: Select?) {
    self.parent = parent
    self.outer = outer
  }

  /// Returns the innermost common table expression with this lowercase name.
  func commonTable(named name: String) -> (columns: [Int], query: Query)? {
    sequence(first: self, next: \.parent).lazy.compactMap { $0.commonTables[name] }.first
  }
}
