// Gives a statement PostgreSQL's meaning, by writing it in the dialect that the executor understands.
//
//     SELECT at::date FROM sales WHERE item LIKE 'T%' ORDER BY due
//
// becomes
//
//     SELECT date(at) AS "at" FROM sales WHERE text_like(item, 'T%') ORDER BY due NULLS LAST
//
// Text that needs no change is copied. A query or view stores the result, so a later binder can decide otherwise
// without invalidating a state, but the functions that a bound statement calls must keep their results.
import Wire

final class Binder {
  /// Replaces a range of tokens.
  typealias Hole = (tokens: ClosedRange<Int>, content: Fragment)

  /// A term of `ORDER BY` can repeat a result column, so nested queries could grow exponentially.
  private static let bytesMax = 4 * StatementRun.textBytesMax

  let text: SQLText
  let types: ExpressionTypes
  /// Whether `first` and `last` follow append order. In a window they follow event time.
  let followsAppendOrder: Bool
  /// Whether the text is the condition or the statement of a ticket.
  let isTicket: Bool
  /// The columns that a grouped primary key determines.
  var dependentColumns: Set<ObjectIdentifier> = []
  /// The results of subqueries that are compared without case.
  var lowercasedResults: Set<ObjectIdentifier> = []
  /// The quoted literals in a `CASE`, `coalesce` or similar form that also has a number, with the type of that number.
  private var quotedNumbers: [ObjectIdentifier: SQLType] = [:]
  /// How values are converted for their consumers. See `convertOperands`.
  var conversions: [ObjectIdentifier: Conversion] = [:]
  /// The number of each `?`, if some form changes the order of expressions.
  private(set) var parameterNumbers: [Int: Int] = [:]

  /// Whether numbers in the text keep more than 15 digits.
  private lazy var hasDecimals =
    !isTicket
    && (types.inputs.contains { $0.columns.contains { $0.scale != nil } }
      || tokens.contains { $0.syntax == "numeric" || $0.syntax == "decimal" })

  var tokens: [SQLToken] { text.tokens }
  var names: NameResolver { types.names }

  /// - Parameter table: Returns what the catalog says about a name, or nil if no stream has it.
  static func bind(
    _ tree: SyntaxTree, followsAppendOrder: Bool = true, isTicket: Bool = false,
    table: @escaping (String) -> DeclaredTable? = { _ in nil }
  ) throws(SQLError) -> SyntaxTree {
    defer { withExtendedLifetime(tree) {} }
    let (text, types) = (tree.text, ExpressionTypes(tree, table: table))
    let binder = Binder(text, types, followsAppendOrder, isTicket || text.clause == .pinned)
    var bound = try binder.expand(tree.root)
    (bound.resultSchema, bound.rejectsMistakes) = (binder.resultSchema(of: tree.root), true)
    return try SyntaxTree(bound)
  }

  private init(
    _ text: SQLText, _ types: ExpressionTypes, _ followsAppendOrder: Bool, _ isTicket: Bool
  ) {
    self.isTicket = isTicket
    (self.text, self.types, self.followsAppendOrder) = (text, types, followsAppendOrder)
    let reordering = ["distinct", "all", "any", "some", "offset", "order", "position", "trim"]
    if tokens.contains(where: { reordering.contains($0.syntax) }) {
      parameterNumbers = StatementParameters.numbers(in: tokens).filter {
        tokens[$0.key].text == "?"
      }
    }
  }

  private func expand(_ root: Query) throws(SQLError) -> SQLText {
    let (start, end) = (tokens[0].range.lowerBound, tokens[root.range.upperBound].range.upperBound)
    var pending: [(part: Fragment.Part, token: Int)] = [
      (.source(end..<text.bytes.count), 0), (.query(root), 0), (.source(0..<start), 0),
    ]
    var (bytes, offsets, changes, changesAtStarts) = ([UInt8](), [Int32](), 0, [Int]())
    var followsText = false
    // Added text must not merge with a word next to it, as in `ORDER BY(x)LIMIT 1`.
    func separate(from next: UInt8?) {
      guard bytes.last?.isSQLNameByte == true, next?.isSQLNameByte == true else { return }
      bytes.append(UInt8(ascii: " "))
      offsets.append(offsets[offsets.count - 1])
    }
    while let (part, token) = pending.popLast() {
      switch part {
      case .source(let range):
        if followsText { separate(from: text.bytes[range].first) }
        followsText = followsText && range.isEmpty
        bytes += text.bytes[range]
        offsets += range.lazy.map { Int32($0) }
      case .text(let added):
        separate(from: added.utf8.first)
        bytes += added.utf8
        offsets += repeatElement(Int32(tokens[token].range.lowerBound), count: added.utf8.count)
        (changes, followsText) = (changes + 1, true)
      case .expression(let value):
        pending += try converted(value).parts.reversed().map { ($0, value.range.lowerBound) }
      case .query(let query):
        pending += try bind(query).parts.reversed().map { ($0, query.range.lowerBound) }
      case .resultStart: changesAtStarts.append(changes)
      case .resultEnd(let name):
        guard changesAtStarts.popLast() != changes else { break }
        pending.append((.text(" AS " + name.sqlQuoted), token))
      }
      guard bytes.count <= Self.bytesMax else {
        throw text.error("The statement is too complex. Split it into views.", at: token)
      }
    }
    return changes == 0 ? text : text.replaced(by: bytes, offsets: offsets)
  }

  /// Returns the user's text of `range`, with the content of each hole in its place.
  func source(_ range: ClosedRange<Int>, with holes: [Hole] = []) -> Fragment {
    var (parts, start) = ([Fragment.Part](), tokens[range.lowerBound].range.lowerBound)
    for hole in holes.ordered(by: { $0.tokens.lowerBound < $1.tokens.lowerBound }) {
      parts.append(.source(start..<tokens[hole.tokens.lowerBound].range.lowerBound))
      parts += hole.content.parts
      start = tokens[hole.tokens.upperBound].range.upperBound
    }
    return Fragment(parts: parts + [.source(start..<tokens[range.upperBound].range.upperBound)])
  }

  func holes(_ values: [Expression]) -> [Hole] { values.map { ($0.range, "\($0)") } }

  /// The text of a string literal, which may be in parentheses.
  func literal(_ value: Expression) -> String? {
    let inner = value.withoutParentheses
    return inner.kind == .literal && tokens[inner.token].kind == .string
      ? tokens[inner.token].text : nil
  }

  func error(_ message: String, at value: Expression) -> SQLError {
    text.error(message, at: value.token)
  }

  private func converted(_ value: Expression) throws(SQLError) -> Fragment {
    convertOperands(of: value)
    return switch conversions[ObjectIdentifier(value)] {
    case nil: try bind(value)
    case .around(let prefix, let suffix): "\(prefix)\(try bind(value))\(suffix)"
    case .lookupText: "json_text(\(value.children[0]) -> \(value.children[1]))"
    }
  }

  private func bind(_ value: Expression) throws(SQLError) -> Fragment {
    if let type = quotedNumbers[ObjectIdentifier(value)] { return try constant(value, as: type) }
    let peers = value.name == "nullif" ? value.children : ValueKinds.alternatives(of: value)
    if peers.count > 1, !isTicket,
      let type = peers.lazy.map({ self.types[$0] }).first(where: { $0 == .integer || $0 == .number }
      )
    {
      for peer in peers where literal(peer) != nil { quotedNumbers[ObjectIdentifier(peer)] = type }
    }
    let bound: Fragment? =
      switch value.kind {
      case .cast: try bind(cast: value)
      case .call: try bind(call: value)
      case .infix: try bind(operation: value)
      case .between, .membership: try bind(comparison: value)
      case .conditional: try bind(conditional: value)
      case .literal where hasDecimals && tokens[value.token].kind == .number: longLiteral(value)
      case .array: "json_array(\(value.children))"
      case .quantifier: throw error("Use = ANY (...) or <> ALL (...).", at: value)
      case .parameter: parameterNumbers[value.token].map { "?\(String($0))" }
      case .column where dependentColumns.contains(ObjectIdentifier(value)):
        // SQLite would accept ungrouped columns beside a single `min`, and a view stores less for it than for `first`.
        ignoresCase(value)
          ? "coalesce(min(\(source(value.range))), max(\(source(value.range))))"
          : "first(\(source(value.range)))"
      case .column: try bind(column: value)
      default: nil
      }
    let whole =
      if let bound { bound } else {
        source(value.range, with: try holes(value.children) + clauses(of: value))
      }
    return mixesSpellings(ValueKinds.alternatives(of: value))
      ? canonicalTime(whole, of: types[value]) : whole
  }

  /// Whether these times can have different spellings: that of their source, and those of functions.
  func mixesSpellings(_ values: [Expression]) -> Bool {
    let times = values.filter { $0.name != "null" }
    if types.widestTime(of: times) != nil { return true }
    guard times.count > 1, case let type = types[times[0]],
      type == .timestamp || type == .timestamptz,
      times.allSatisfy({ types[$0] == type })
    else { return false }
    return (type == .timestamp || times.contains(where: hasStoredSpelling))
      && times.contains { types.column(of: $0) == nil }
  }

  private func hasStoredSpelling(_ value: Expression) -> Bool {
    types.column(of: value) != nil
      || ValueKinds.alternatives(of: value).contains(where: hasStoredSpelling)
  }

  func canonicalTime(_ time: Fragment, of type: SQLType) -> Fragment {
    "cast_time(\(time), '\(String(describing: type))')"
  }

  /// The subquery, filter and window of an expression.
  func clauses(of value: Expression) throws(SQLError) -> [Hole] {
    var all = holes(value.filter.map { [$0] } ?? [])
    if let query = value.query { all.append((query.range, "\(query)")) }
    if let window = value.window { all += try holes(of: window) }
    return all
  }
}
