// An expression of a view in a form that can be compared with others and have parts replaced.
import CSQLite
import Wire

/// A token, or a column with its qualifier.
struct Atom: Equatable {
  /// The text for SQLite.
  var sql: String
  /// The same for all spellings of one keyword, function or column.
  var identity: [UInt8]
  /// The `syntax` of a keyword or symbol, and otherwise empty.
  var syntax = ""
  /// The name of a column.
  var column: String?
  var isAggregateCall = false
  /// The index of the token in `ViewOutline.text`.
  var token: Int

  static func == (left: Atom, right: Atom) -> Bool { left.identity == right.identity }
}

typealias ViewExpression = ArraySlice<Atom>

extension ViewExpression {
  var sql: String { map(\.sql).joined(separator: " ") }

  var withoutParentheses: ViewExpression {
    var inner = self
    while inner.first?.syntax == "(", inner.end(ofGroupAt: inner.startIndex) == inner.endIndex {
      inner = inner.dropFirst().dropLast()
    }
    return inner
  }

  /// Returns the index after the parenthesis or `CASE` that starts at `start`, or after any other atom.
  func end(ofGroupAt start: Int) -> Int {
    var depth = 0
    for index in start..<endIndex {
      if self[index].syntax == "(" || self[index].syntax == "case" { depth += 1 }
      if self[index].syntax == ")" || self[index].syntax == "end" { depth -= 1 }
      if depth <= 0 { return index + 1 }
    }
    return endIndex
  }

  /// The indices of the atoms that start at the outermost level.
  var topLevel: [Int] {
    Array(sequence(first: startIndex) { end(ofGroupAt: $0) }.prefix { $0 < endIndex })
  }

  /// The precedence of the weakest operator at the outermost level, or nil if the expression is a single operand.
  var precedence: Int? { topLevel.compactMap { Self.precedences[self[$0].syntax] }.min() }

  /// Whether the atoms in `range`, whose weakest operator has this precedence, form a subexpression. For example,
  /// `a + b` is one in `a + b > 1` but not in `a + b * 2`. In doubtful cases the result is false.
  func isSubexpression(_ range: Range<Int>, precedence: Int?) -> Bool {
    guard let precedence else { return true }
    let before = range.lowerBound > startIndex ? self[range.lowerBound - 1].syntax : "("
    let after = range.upperBound < endIndex ? self[range.upperBound].syntax : ")"
    // Comparisons and logical operators have forms with several keywords, such as BETWEEN, so they need delimiters.
    let isArithmetic = precedence > Self.comparison
    let isAfterSign = ["+", "-"].contains(before) && !endsOperand(range.lowerBound - 2)
    let startsHere =
      ["(", ",", "case", "when", "then", "else"].contains(before)
      || (isArithmetic && !isAfterSign && Self.precedences[before] ?? .max < precedence)
    let endsHere =
      [")", ",", "when", "then", "else", "end", "as"].contains(after)
      || (isArithmetic && Self.precedences[after] ?? .max <= precedence)
    return startsHere && endsHere
  }

  private func endsOperand(_ index: Int) -> Bool {
    index >= startIndex && ["", ")", "end"].contains(self[index].syntax)
  }

  private static let comparison = 1

  private static let precedences = Dictionary(
    uniqueKeysWithValues: [
      "or and not",
      "= == != <> < <= > >= is in like glob regexp match between isnull notnull from escape",
      "& | << >>", "+ -", "* / %", "|| -> ->>", "collate ~",
    ].enumerated().flatMap { level, words in StatementOutline.words(words).map { ($0, level) } })
}

/// Turns tokens into atoms. It resolves each name as SQLite does: to a column if a table has one, else to an alias.
struct ViewExpressionReader {
  /// Bounds the growth from replacing aliases with their expressions.
  private static let atomsMax = 200_000

  /// The result columns without their aliases.
  private(set) var results: [Range<Int>] = []
  private var aliases: [[UInt8]: Range<Int>] = [:]
  /// The number of each parameter token in the user's statement.
  private var parameterNumbers: [Int: Int] = [:]
  private var atomCount = 0
  private let view: ViewOutline
  private let tableFunctions: [Int]
  private let fields: [[UInt8]: TableColumns.Field]

  private var outline: StatementOutline { view.text.outline }

  /// The statement must not select `*`.
  init(_ view: ViewOutline, compiled: CompiledStatement) {
    self.view = view
    tableFunctions = view.text.outline.indices(with: .tableFunction)
    fields = Dictionary(compiled.columns.fields.map { (Self.folded($0.internalName), $0) }) { $1 }
    for (position, item) in view.results.enumerated() {
      // SQLite accepts most keywords as aliases, so its column name is the reliable sign of one.
      let last = item.upperBound - 1
      let name = compiled.resultColumns[position].internalName
      guard item.count > 1, !outline.isQualified(last), name == view.tokens[last].text,
        view.tokens[last].isName || view.tokens[last].kind == .string
      else {
        results.append(item)
        continue
      }
      let expression = item.dropLast(outline.syntax(at: last - 1) == "as" ? 2 : 1)
      results.append(expression)
      aliases.merge([Self.folded(view.tokens[last].text): expression]) { first, _ in first }
    }
    parameterNumbers = StatementParameters.numbers(in: view.tokens)
  }

  mutating func read(_ range: Range<Int>, resolvingAliases: Bool) throws(SQLError) -> ViewExpression
  {
    var atoms: ViewExpression = []
    var index = range.lowerBound
    while index < range.upperBound {
      defer { index += 1 }
      atomCount += 1
      guard atomCount <= Self.atomsMax else {
        throw view.error(
          "The statement has more than \(Self.atomsMax) tokens after replacing its aliases.",
          at: index)
      }
      var last = index
      while last + 2 < range.upperBound, outline.syntax(at: last + 1) == "." { last += 2 }
      let isName = last > index || outline.contexts[index].role == .column
      if isName, let atom = column(index...last) {
        atoms.append(atom)
        index = last
      } else if isName, resolvingAliases, let alias = aliases[Self.folded(view.tokens[index].text)]
      {
        let inner = try read(alias, resolvingAliases: false)
        let (open, close) = (symbol("(", at: index), symbol(")", at: index))
        atoms += inner.precedence == nil ? inner : [open] + inner + [close]
      } else {
        atoms.append(atom(at: index))
      }
    }
    return atoms
  }

  /// Returns nil for a name without a qualifier that no table has.
  private func column(_ range: ClosedRange<Int>) -> Atom? {
    let name = view.tokens[range.upperBound].text
    let owner = owner(of: name)
    guard range.count > 1 || owner != nil else { return nil }
    var qualifier = range.count > 1 ? view.tokens[range.upperBound - 2].text.asciiLowercased : owner

    if tableFunctions.count == 1,
      !outline.scopes[0].tables.contains(where: { $0.qualifier == qualifier })
    {
      qualifier = ""
    }
    return Atom(
      sql: view.text.source(of: Range(range)),
      identity: [0] + Self.folded(qualifier ?? "") + [0] + Self.folded(name), column: name,
      token: range.lowerBound)
  }

  /// Returns the qualifier of the first table that has the column, which is empty for a table-valued function.
  private func owner(of name: String) -> String? {
    let tables = outline.scopes[0].tables
    let folded = name.asciiLowercased
    if TableColumns.Metadata.named(folded) != nil { return tables.first?.qualifier }
    if let field = fields[Self.folded(name)],
      let table = tables.first(where: {
        !field.withheldFrom.contains(SQLText.restoringNames(in: view.tokens[$0.token].text))
      })
    {
      return table.qualifier
    }
    let isOfFunction = tableFunctions.contains {
      JSONEachTable.columnNames.contains(folded)
        || (view.tokens[$0].text.asciiLowercased == "json_tree"
          && ["id", "parent"].contains(folded))
    }
    return isOfFunction ? "" : nil
  }

  private func atom(at index: Int) -> Atom {
    let token = view.tokens[index]
    let sql = parameterNumbers[index].map { "?\($0)" } ?? view.text.source(of: index..<index + 1)
    let role = outline.contexts[index].role
    // LIKE and its relatives are operators before a parenthesis too.
    let isSyntax = token.kind == .symbol || (token.isKeyword && role == .other)
    return Atom(
      sql: sql, identity: token.isName ? Self.folded(token.text) : Array(sql.utf8),
      syntax: isSyntax ? token.syntax : "", isAggregateCall: outline.isAggregateCall(index),
      token: index)
  }

  private func symbol(_ text: String, at index: Int) -> Atom {
    Atom(sql: text, identity: Array(text.utf8), syntax: text, token: index)
  }

  private static func folded(_ name: String) -> [UInt8] { Array(name.asciiLowercased.utf8) }
}
