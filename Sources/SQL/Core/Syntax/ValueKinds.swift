// Infers what is certain about an expression's values before the statement runs.
import Wire

package enum ValueKind {
  case unknown, null, number
  /// A `DECIMAL` that a view's group stores.
  case decimal
  /// A quotient, an average or a similar number that a view's group stores.
  case floating
  /// The result of a comparison or a logical operator.
  case predicate
  /// Milliseconds since 1970, and a difference between such times.
  case instant, duration
  /// A constant that is not a time.
  case plainText
  /// A constant or a function's result that is a time.
  case timeText
  /// Any other text.
  case text

  package var isNumeric: Bool {
    [.number, .decimal, .floating, .predicate, .instant, .duration].contains(self)
  }
  package var isText: Bool { [.plainText, .timeText, .text].contains(self) }

  init(text: String) {
    var text = text
    let isTime = text.withUTF8 {
      TimeText(RawBytes($0)) != nil || TimeText.resemblesTime(RawBytes($0))
    }
    self = isTime ? .timeText : .plainText
  }
}

package final class ValueKinds {
  private static let numberFunctions = Set(
    words:
      """
      abs array_contains avg bucket_wait cast_boolean cast_whole ceil ceiling count cume_dist \
      date_part dense_rank enum_position exp floor instr interval_part money_amount percentile_at \
      json_array_length julianday length ln log log10 log2 median mod ntile percent_rank \
      percentile pow power random rank round round_even row_number sign sqrt stddev stddev_pop \
      stddev_samp sum total trunc unicode unixepoch var_pop var_samp variance
      """)
  private static let textFunctions = Set(
    words:
      """
      concat concat_ws decimal_text format group_concat hex json_text json_type lower ltrim \
      printf regexp_extract regexp_replace rtrim sha256 split_part strftime text_left text_right \
      text_slice time trim typeof unicode_lower unicode_upper upper
      """)
  private static let timeTextFunctions = Set(
    words:
      "add_interval date date_trunc datetime from_local iso to_local to_timestamp")
  /// The functions that return their first argument from some row.
  private static let pickingFunctions = Set(
    words:
      """
      castable first first_value last last_value likelihood likely max_by min_by nth_value \
      nullif only_row unlikely
      """)
  private static let arithmetic = Set(words: "* / % & | << >>")

  let names: NameResolver
  /// The kinds of parameters, and of the columns of a view's group.
  private let declared: [String: ValueKind]
  private var known: [ObjectIdentifier: ValueKind] = [:]
  private var depth = 0

  init(_ names: NameResolver, declared: [String: ValueKind]) {
    self.names = names
    self.declared = declared
  }

  package subscript(expression: Expression) -> ValueKind {
    let id = ObjectIdentifier(expression)
    if let kind = known[id] { return kind }
    depth += 1
    defer { depth -= 1 }
    guard depth < SyntaxParser.heightMax else { return .unknown }
    known[id] = .unknown
    let kind = infer(expression)
    known[id] = kind
    return kind
  }

  package subscript(origin: NameResolver.Origin) -> ValueKind {
    switch origin {
    case .column(_, "_time"): .instant
    case .column(_, "_shard"), .column(_, "_offset"): .number
    case .column(_, "_key"): .text
    case .column(_, let name): declared[name] ?? .unknown
    case .expressions(let arms): common(arms)
    case .unknown: .unknown
    }
  }

  /// Whether SQLite converts the other operand of a comparison to this one's type.
  func converts(_ origin: NameResolver.Origin) -> Bool {
    switch origin {
    case .column(_, let name): ["_time", "_shard", "_offset", "_key"].contains(name)
    case .expressions(let arms): arms.count > 1 || arms[0].kind == .cast
    case .unknown: false
    }
  }

  /// Returns the operands, one of which is the expression's value. It is empty if the value is computed.
  static func alternatives(of expression: Expression) -> [Expression] {
    let children = expression.children
    switch (expression.kind, expression.name) {
    case (.group, _), (.collate, _), (.prefix, "+"): return children
    case (.conditional, _): return expression.branches
    case (.call, "coalesce"), (.call, "ifnull"), (.call, "min"), (.call, "max"),
      (.call, "greatest"), (.call, "least"):
      return children
    case (.call, "iif"): return Array(children.dropFirst())
    case (.call, "lag"), (.call, "lead"): return Array(children.prefix(1) + children.dropFirst(2))
    case (.call, let name) where pickingFunctions.contains(name): return Array(children.prefix(1))
    default: return []
    }
  }

  private func common(_ expressions: [Expression]) -> ValueKind {
    let kinds = Set(expressions.map { self[$0] }).subtracting([.null])
    guard kinds.count > 1 else { return kinds.first ?? .null }
    if kinds.allSatisfy(\.isNumeric) { return kinds.contains(.instant) ? .instant : .number }
    return kinds.allSatisfy(\.isText) ? .text : .unknown
  }

  private func infer(_ expression: Expression) -> ValueKind {
    if case let alternatives = Self.alternatives(of: expression), !alternatives.isEmpty {
      return common(alternatives)
    }
    let (token, name) = (names.tokens[expression.token], expression.name)
    switch expression.kind {
    case .literal where token.kind == .string: return ValueKind(text: token.text)
    case .literal where token.kind == .blob: return .unknown
    case .literal where name.hasPrefix("current_"):
      return name == "current_time" ? .text : .timeText
    case .literal: return name == "null" ? .null : .number
    case .parameter: return declared[token.text] ?? .unknown
    case .column: return declared[token.text] ?? self[names.origin(of: expression)]
    case .subquery: return self[names.origin(of: expression)]
    case .call: return infer(call: expression)
    case .cast:
      if name.contains("char") || name == "text" || name == "clob" { return .text }
      if name == "blob" { return .unknown }
      return self[expression.children[0]] == .instant ? .instant : .number
    case .prefix: return name == "not" ? .predicate : .number
    case .infix: return infer(operation: expression)
    case .between, .membership, .exists, .postfix: return .predicate
    default: return .unknown
    }
  }

  private func infer(call: Expression) -> ValueKind {
    switch call.name {
    case "ms":
      guard let argument = call.children.first?.withoutParentheses else { return .unknown }
      return self[argument] == .plainText && argument.name != "now" ? .duration : .instant
    case "now", "tumble": return .instant
    case "interval_ms": return .duration
    case "text_like", "text_ilike", "starts_with": return .predicate
    case "cast_time": return call.children.last?.name == "time" ? .text : .timeText
    case "cast_integer":
      return call.children.first.map { self[$0] } == .instant ? .instant : .number
    case DecimalFunctions.fromUnits, LongDecimalFunctions.fromKey, "decimal_sum": return .number
    case _ where Self.numberFunctions.contains(call.name): return .number
    case _ where Self.timeTextFunctions.contains(call.name): return .timeText
    default: return Self.textFunctions.contains(call.name) ? .text : .unknown
    }
  }

  private func infer(operation: Expression) -> ValueKind {
    let (left, right) = (self[operation.children[0]], self[operation.children[1]])
    switch operation.name {
    case "||": return .text
    case "->", "->>": return .unknown
    case "+" where left == .instant || right == .instant: return .instant
    case "-" where left == .instant && right == .instant: return .duration
    case "-" where left == .instant && right.isNumeric: return .instant
    case "+" where left == .timeText && right == .duration,
      "-" where left == .timeText && right == .duration:
      return .instant
    case "+", "-", "*": return left == .duration || right == .duration ? .duration : .number
    default: return Self.arithmetic.contains(operation.name) ? .number : .predicate
    }
  }
}
