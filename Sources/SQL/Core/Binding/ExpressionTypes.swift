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

    /// An input without declared columns may have any field, but an unqualified name prefers a declared column.
    func hasColumn(_ stream: String, _ name: String) -> Bool {
      func declares(_ stream: String) -> Bool {
        self[stream]?.columns.contains { $0.name.asciiLowercased == name } == true
      }
      return TableColumns.Metadata.named(name) != nil || declares(stream)
        || !names.contains(where: declares)
    }
  }

  private static let depthMax = 100

  let names: NameResolver
  private let tables: Tables
  private var known: [ObjectIdentifier: SQLType] = [:]
  private var depth = 0

  init(_ text: SQLText, table: @escaping (String) -> DeclaredTable?) {
    let streams = text.outline.scopes.flatMap(\.tables).filter(text.outline.isStream)
    tables = Tables(names: Set(streams.map { text.tokens[$0.token].text }).ordered(), find: table)
    names = NameResolver(text.tokens, hasColumn: tables.hasColumn)
  }

  var inputs: [DeclaredTable] { tables.names.compactMap { tables[$0] } }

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
  func column(of value: Expression) -> DeclaredColumn? {
    guard case .column(let source, let name) = names.origin(of: value) else { return nil }
    return table(of: source)?.columns.first { $0.name == name }
  }

  /// The type that a cast names.
  func target(of cast: Expression) -> SQLType? {
    SQLType(words: names.tokens[cast.typeTokens].map(\.text.asciiLowercased))
  }

  private func common(_ values: [Expression]) -> SQLType {
    values.lazy.map { self[$0] }.first { $0 != .unknown } ?? .unknown
  }

  private func infer(_ value: Expression) -> SQLType {
    if case let alternatives = ValueKinds.alternatives(of: value), !alternatives.isEmpty {
      return common(alternatives)
    }
    switch (value.kind, value.name) {
    case (.literal, _):
      let token = names.tokens[value.token]
      let keywords: [String: SQLType] = ["current_date": .date, "current_timestamp": .timestamptz]
      return keywords[token.syntax] ?? .unknown
    case (.column, _), (.subquery, _): return infer(names.origin(of: value))
    case (.cast, _):
      let type = target(of: value) ?? .unknown
      return type == .interval ? .duration : type == .paddedText ? .text : type
    case (.call, _): return infer(call: value)
    case (.infix, _): return infer(operation: value)
    case (.prefix, "-"): return self[value.children[0]].isInterval ? .duration : .unknown
    case (.prefix, "not"), (.between, _), (.membership, _), (.exists, _), (.postfix, _):
      return .boolean
    default: return .unknown
    }
  }

  private func infer(_ origin: NameResolver.Origin) -> SQLType {
    switch origin {
    case .column(_, "_time"): .instant
    case .column(let source, let name):
      table(of: source)?.columns.first { $0.name == name }.map(SQLType.init) ?? .unknown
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
    case "sum", "avg": return common(call.children).isInterval ? .duration : .unknown
    default: return .unknown
    }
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
      return left == .date && isWhole(operation.children[1]) ? .date : .unknown
    case "*", "/": return left.isInterval || right.isInterval ? .duration : .unknown
    case "and", "or", "like", "ilike", "~": return .boolean
    default: return operation.isComparison ? .boolean : .unknown
    }
  }

  /// Whether the expression is known to be an integer.
  func isWhole(_ value: Expression) -> Bool {
    let token = names.tokens[value.withoutParentheses.token]
    return self[value] == .integer || token.kind == .number && Int64(token.text) != nil
  }
}
