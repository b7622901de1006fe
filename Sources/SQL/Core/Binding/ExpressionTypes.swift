// Infers the types of an unbound statement's expressions, from the declared columns of its inputs.
import Wire

final class ExpressionTypes {
  /// The inputs by the names that the statement uses, each of which is looked up once.
  private final class Tables {
    let find: (String) -> DeclaredTable?
    let names: [String]
    private var known: [String: DeclaredTable?] = [:]

    init(names: [String], find: @escaping (String) -> DeclaredTable?) {
      (self.names, self.find) = (names, find)
    }

    /// `public.orders` means `orders`, unless a stream has the longer name.
    subscript(name: String) -> DeclaredTable? {
      if let table = known[name] { return table }
      guard known.count < CompiledStatement.streamsMax else { return nil }
      let table = find(name) ?? name.removing(prefix: "public.").flatMap(find)
      known[name] = .some(table)
      return table
    }

    /// An input whose columns are not complete may have any field, but an unqualified name prefers a declared column.
    func hasColumn(_ stream: String, _ name: String) -> Bool {
      func declares(_ stream: String) -> Bool {
        self[stream]?.columns.contains { $0.name.asciiLowercased == name } == true
      }
      return TableColumns.Metadata.named(name) != nil || declares(stream)
        || name.hasPrefix(DeclaredColumn.changeFieldPrefix)
        || self[stream]?.isComplete != true && !names.contains(where: declares)
    }
  }

  private static let depthMax = 100
  private static let textFunctions = Set(
    words:
      """
      btrim concat concat_ws left lower ltrim replace right rtrim split_part substr substring trim \
      upper
      """
  )

  let names: NameResolver
  private let tables: Tables
  private var known: [ObjectIdentifier: SQLType] = [:]

  private lazy var hasCaselessColumns = inputs.contains {
    $0.columns.contains(where: \.ignoresCase)
  }
  private var depth = 0

  init(_ tree: SyntaxTree, table: @escaping (String) -> DeclaredTable?) {
    let streams = tree.sources.filter(tree.isStream)
    tables = Tables(names: Set(streams.map(tree.name)).ordered(), find: table)
    names = NameResolver(tree.tokens, hasColumn: tables.hasColumn)
  }

  var inputs: [DeclaredTable] { tables.names.compactMap { tables[$0] } }

  /// - Parameter name: In lowercase.
  func declaresAnywhere(_ name: String) -> Bool {
    inputs.contains { $0.columns.contains { $0.name.asciiLowercased == name } }
  }

  func table(of source: Source) -> DeclaredTable? {
    names.stream(of: source).flatMap { tables[$0] }
  }

  subscript(value: Expression) -> SQLType {
    if let type = known[ObjectIdentifier(value)] { return type }
    depth += 1
    defer { depth -= 1 }
    guard depth < Self.depthMax else { return .unknown }
    known[ObjectIdentifier(value)] = .unknown
    let type = infer(value)
    known[ObjectIdentifier(value)] = type
    return type
  }

  /// The declared column whose value the expression has unchanged.
  func column(of value: Expression) -> DeclaredColumn? { column(at: names.origin(of: value)) }

  func column(at origin: NameResolver.Origin) -> DeclaredColumn? {
    guard case .column(let source, let name) = origin else { return nil }
    return table(of: source)?.columns.first { $0.name == name }
  }

  /// Whether the value can be that of a column whose source ignores case.
  func ignoresCase(_ value: Expression) -> Bool {
    hasCaselessColumns && choices(of: value).contains { column(of: $0)?.ignoresCase == true }
  }

  /// Whether a statement with declared columns can rely on the value being text or NULL.
  func isDeclaredText(_ value: Expression) -> Bool {
    guard self[value] == .text || ignoresCase(value),
      inputs.contains(where: { !$0.columns.isEmpty })
    else { return false }
    return choices(of: value).allSatisfy { choice in
      self[choice] == .text || column(of: choice)?.ignoresCase == true
        || choice.kind == .literal
          && (choice.name == "null" || names.tokens[choice.token].kind == .string)
    }
  }

  /// The expressions among which `CASE`, `coalesce`, `UNION` and similar forms choose the value.
  private func choices(of value: Expression) -> [Expression] {
    var (pending, seen, found) = ([value], Set<ObjectIdentifier>(), [Expression]())
    while let next = pending.popLast() {
      guard seen.insert(ObjectIdentifier(next)).inserted else { continue }
      var sources = ValueKinds.alternatives(of: next)
      if [.column, .subquery].contains(next.kind),
        case .expressions(let arms) = names.origin(of: next)
      {
        sources = arms
      }
      if sources.isEmpty { found.append(next) } else { pending += sources }
    }
    return found
  }

  /// Whether PostgreSQL computes the value in floating point.
  func isFloating(_ value: Expression, depth: Int = 0) -> Bool {
    guard self[value] == .number, depth < 20 else { return false }
    let origin = names.origin(of: value)
    if let column = column(at: origin) { return SQLType.isFloating(column.type ?? "") }
    guard let inner = origin.expression else { return false }
    if inner.kind == .cast { return SQLType.isFloating(inner.name) }
    let alternatives = ValueKinds.alternatives(of: inner)
    return (alternatives.isEmpty ? inner.children : alternatives).contains {
      isFloating($0, depth: depth + 1)
    }
  }

  /// Whether the value is an integer whose sum is a `numeric` in PostgreSQL.
  private func isBigint(_ value: Expression, depth: Int = 0) -> Bool {
    guard self[value] == .integer, depth < 20 else { return false }
    let origin = names.origin(of: value)
    if let column = column(at: origin) { return column.type == "bigint" }
    guard let inner = origin.expression else { return false }
    if inner.kind == .cast { return ["bigint", "int8"].contains(inner.name) }
    return ["count", "sum"].contains(inner.name)
      || inner.children.contains { isBigint($0, depth: depth + 1) }
  }

  /// The type that a cast names.
  func target(of cast: Expression) -> SQLType? {
    SQLType(words: names.tokens[cast.typeTokens].map(\.text.asciiLowercased))
  }

  /// The type to which PostgreSQL converts these values, or nil unless they have different types of time.
  func widestTime(of values: [Expression]) -> SQLType? {
    let present = [SQLType.timestamptz, .timestamp, .date].filter { type in
      values.contains { self[$0] == type }
    }
    return present.count > 1 ? present[0] : nil
  }

  private func common(_ values: [Expression]) -> SQLType {
    if values.count > 1, let time = widestTime(of: values) { return time }
    let type = values.lazy.map { self[$0] }.first { $0 != .unknown } ?? .unknown
    return type == .integer ? numeric(values.filter { $0.name != "null" }) : type
  }

  /// The type of a number that is computed from these.
  private func numeric(_ values: [Expression]) -> SQLType {
    if values.contains(where: { self[$0] == .number }) { return .number }
    return values.contains { self[$0] == .integer } && values.allSatisfy(isWhole)
      ? .integer : .unknown
  }

  private func infer(_ value: Expression) -> SQLType {
    if case let alternatives = ValueKinds.alternatives(of: value), !alternatives.isEmpty {
      return common(alternatives)
    }
    switch (value.kind, value.name) {
    case (.literal, _):
      let token = names.tokens[value.token]
      let keywords: [String: SQLType] = [
        "current_date": .date, "current_timestamp": .timestamptz, "true": .boolean,
        "false": .boolean,
      ]
      return keywords[token.syntax] ?? .unknown
    case (.column, _), (.subquery, _): return infer(names.origin(of: value))
    case (.cast, _):
      let type = target(of: value) ?? .unknown
      return type == .interval ? .duration : type == .paddedText ? .text : type
    case (.call, _): return infer(call: value)
    case (.infix, _): return infer(operation: value)
    case (.prefix, "-"):
      return self[value.children[0]].isInterval ? .duration : numeric(value.children)
    case (.prefix, "not"), (.between, _), (.membership, _), (.exists, _), (.postfix, _):
      return .boolean
    default: return .unknown
    }
  }

  func infer(_ origin: NameResolver.Origin) -> SQLType {
    switch origin {
    case .column(_, "_time"): .instant
    case .column: column(at: origin).map(SQLType.init) ?? .unknown
    case .expressions(let arms): common(arms)
    case .unknown: .unknown
    }
  }

  private func infer(call: Expression) -> SQLType {
    switch call.name {
    case "now", "tumble": return .instant
    case "ms":
      let argument = call.children.first.map { names.tokens[$0.token] }
      let isDuration = argument?.kind == .string && DurationText.parse(argument?.text ?? "") != nil
      return isDuration ? .duration : .instant
    case "count", "length", "char_length": return .integer
    case "extract", "date_part": return .number
    case "date": return .date
    case "iso", "to_timestamp": return .timestamptz
    case "date_trunc":
      return call.children.count == 2 && self[call.children[1]] == .timestamp
        ? .timestamp : .timestamptz
    case "sum", "avg":
      let type = common(call.children)
      if call.name == "sum", call.children.contains(where: { isBigint($0) }) { return .number }
      return type.isInterval ? .duration : call.name == "sum" && type.isNumeric ? type : .unknown
    case "bool_and", "bool_or", "every": return .boolean
    case "abs", "ceil", "ceiling", "floor", "round", "trunc":
      return call.children.first.map { self[$0] } == .number ? .number : .unknown
    case "to_char": return .text
    case _ where Self.textFunctions.contains(call.name): return text(from: call)
    default: return .unknown
    }
  }

  /// Text that is computed only from undeclared fields can still be a time.
  private func text(from value: Expression) -> SQLType {
    value.children.contains { self[$0] == .text } ? .text : .unknown
  }

  private func infer(operation: Expression) -> SQLType {
    let (left, right) = (self[operation.children[0]], self[operation.children[1]])
    switch operation.name {
    case "at": return left == .timestamp ? .timestamptz : .timestamp
    case "+", "-":
      if left.isInterval, right.isInterval { return .duration }
      if left.isInterval || right.isInterval {
        let time = left.isInterval ? right : left
        return time == .date ? .timestamp : time
      }
      if left.isTime, right.isTime { return left == .date && right == .date ? .integer : .duration }
      return left == .date && isWhole(operation.children[1])
        ? .date : left.isTime || right.isTime ? .unknown : numeric(operation.children)
    case "*", "/":
      return left.isInterval || right.isInterval ? .duration : numeric(operation.children)
    case "||": return text(from: operation)
    case "and", "or", "like", "ilike", "~": return .boolean
    default: return operation.isComparison ? .boolean : .unknown
    }
  }

  /// Whether the expression is known to be an integer.
  func isWhole(_ value: Expression) -> Bool {
    let token = names.tokens[value.withoutParentheses.token]
    return self[value] == .integer || token.kind == .number && Int64(token.text) != nil
  }

  /// The number of digits after the point with which PostgreSQL prints the value, if that is the same for all rows.
  func scale(of value: Expression, depth: Int = 0) -> Int? {
    let origin = names.origin(of: value)
    if let column = column(at: origin) {
      return SQLType(column) == .integer
        ? 0 : column.scale == DeclaredColumn.anyScale ? nil : column.scale
    }
    guard depth < 8, let inner = origin.expression else { return nil }
    func scales(_ values: [Expression]) -> [Int]? {
      let all = values.compactMap { scale(of: $0, depth: depth + 1) }
      return all.count == values.count ? all : nil
    }
    switch (inner.kind, inner.name) {
    case (.literal, let digits) where digits.allSatisfy({ $0.isNumber || $0 == "." }):
      return names.tokens[inner.token].kind == .number
        ? digits.drop { $0 != "." }.dropFirst().count : nil
    case (.infix, "+"), (.infix, "-"): return scales(inner.children)?.max()
    case (.infix, "*"): return scales(inner.children)?.reduce(0, +)
    case (.prefix, "-"), (.call, "abs"), (.call, "sum"): return scales(inner.children)?.first
    case (.call, "count"): return 0
    case (.call, "round"), (.call, "trunc"):
      return inner.children.count == 2 ? Int(inner.children[1].name) : nil
    case (.cast, "numeric"), (.cast, "decimal"):
      let sizes = names.tokens[inner.typeTokens].compactMap { Int($0.text) }
      return sizes.isEmpty ? scales(inner.children)?.first : sizes.dropFirst().first ?? 0
    default:
      let all = Set(scales(ValueKinds.alternatives(of: inner).filter { $0.name != "null" }) ?? [])
      return all.count == 1 ? all.first : nil
    }
  }

  /// The names of a source's columns, if all of them are known.
  /// - Parameter allowsMore: Whether the declared columns of an input suffice if it may have others.
  func columnNames(of source: Source, allowsMore: Bool = false, depth: Int = 0) -> [String]? {
    guard let (renamed, query) = names.subquery(of: source) else {
      guard let table = table(of: source), table.isComplete || allowsMore else { return nil }
      return table.columns.isEmpty ? nil : table.columns.map(\.name)
    }
    guard renamed.isEmpty else { return renamed.map { names.tokens[$0].text } }
    var all: [String] = []
    for result in query.selects[0].results {
      let value = result.expression?.withoutParentheses
      if let token = result.nameToken ?? (value?.kind == .column ? value?.token : nil), value != nil
      {
        all.append(names.tokens[token].text)
        continue
      }
      // With one source for each star, the work is linear in the depth.
      guard value == nil, depth < Self.depthMax,
        query.selects[0].results.count(where: { $0.expression == nil }) == 1,
        case let sources = names.sources(ofStar: result, in: query.selects[0]), sources.count == 1,
        let inner = columnNames(of: sources[0], allowsMore: allowsMore, depth: depth + 1)
      else { return nil }
      all += inner
    }
    return all.isEmpty || Set(all).count < all.count ? nil : all
  }
}
