// Splits an aggregating statement into a part that runs for each record and a part that runs for each changed group.
//
//     SELECT user, sum(total) / count(*) AS mean FROM orders WHERE paid GROUP BY user HAVING mean > 5
//
// becomes
//
//     SELECT user, total, 1 FROM orders WHERE paid           -- feeds the slots: the term, sum and count
//     SELECT s1 / s2 FROM group WHERE s1 / s2 > 5            -- reads the slots of one group
//
// The second statement cannot name a field, so a column that is neither grouped nor aggregated is always found.
import SQLErasure
import Wire

struct AggregatePlan {
  /// A `GROUP BY` term or an aggregate call.
  struct Slot {
    /// A term is stored as the first of its equal values.
    var function: Accumulator.Function
    var isDistinct = false
    /// The column of the input statement. The rank of `min_by` and `max_by` is in the next one.
    var inputColumn: Int
    /// The declared type that gives comparisons the affinity of the original expression, or nil if it has none.
    var type: String?
    /// Whether the slot is a term that shows a field unchanged, so that a boolean stays one.
    var isField = false
    /// Set for a sum of decimals in a format 1 view, which is stored in the units of `DecimalFunctions.toUnits`.
    var scale: Int?
    /// Whether the slot stores the `DecimalDigits.key` of its value.
    var isDecimalKey = false
    /// The text of the term or first argument, and of the call's `FILTER`.
    var argument = ""
    var filter: String?
    /// The identity of a call's argument, if that is a single token.
    var argumentIdentity: [UInt8]?
    /// Set for an aggregate that needs all of its rows. The slot is then a JSON array with the arguments of each row,
    /// and this is the aggregate over its elements.
    var listCall: String?
  }

  enum Result {
    case slot(Int)
    /// A column of the output statement.
    case computed(Int)
  }

  static let slotsMax = 500
  private static let listAggregates = StatementOutline.words(
    "group_concat json_group_array median percentile percentile_at sorted_agg")
  static let groupTable = "\(SQLText.marker)group"

  /// The terms come first.
  private(set) var slots: [Slot] = []
  private(set) var results: [Result] = []
  /// The clauses of the input statement.
  private(set) var inputColumns: [String] = []
  private(set) var from = ""
  private(set) var condition = ""
  var inputSQL: String { inputSQL(selecting: inputColumns) }
  /// Nil if all results are slots and there is no `HAVING`.
  private(set) var outputSQL: String?
  var termCount: Int { terms.count }
  var isGroupedByKey: Bool {
    terms.count == 1 && terms[0].count == 1 && terms[0].first?.column == "_key"
  }

  private let view: ViewOutline
  private var terms: [ViewExpression] = []
  /// The terms that depend on a column, longest first, with their precedence.
  private var matchable: [(slot: Int, precedence: Int?)] = []
  /// The calls of the slots after the terms.
  private var calls: [ViewExpression] = []
  private let mergesPanes: Bool
  private let hasLists: Bool
  private let scalesOfSums: [Int: Int]
  private let longAggregates: [Int: [Bool]]

  func inputSQL(selecting columns: [String]) -> String {
    Self.select(columns, from: from, where: condition)
  }

  /// Every aggregate ignores a row whose arguments are NULL.
  static func filtered(_ input: String, by filter: String) -> String {
    "CASE WHEN \(filter) THEN \(input) END"
  }

  static func columnName(ofSlot slot: Int) -> String { "\(SQLText.marker)\(slot)" }
  static func extraColumnName(ofSlot slot: Int) -> String { "\(SQLText.marker)x\(slot)" }

  /// - Parameter mergesPanes: Whether the output statement reads the partial groups of a whole window. It then has
  ///   every result column, followed by whether each term is a boolean.
  /// - Parameter hasLists: Whether the evaluator supports `Slot.listCall`.
  init(
    _ view: ViewOutline, compiled: CompiledStatement, mergesPanes: Bool = false,
    hasLists: Bool = false
  ) throws(SQLError) {
    (self.mergesPanes, self.hasLists) = (mergesPanes, hasLists)
    self.view = view
    (scalesOfSums, longAggregates) = (compiled.scalesOfSums, compiled.longAggregates)
    for item in view.results where view.tokens[item.upperBound - 1].syntax == "*" {
      throw view.error(
        "A view can select * only from one stream with GROUP BY _key and no aggregate. Name the "
          + "columns.", at: item.upperBound - 1)
    }
    var reader = ViewExpressionReader(view, compiled: compiled)
    for range in view.groupTerms {
      let position = try ordinal(in: range)
      let term = try reader.read(
        position.map { reader.results[$0] } ?? range, resolvingAliases: position == nil)
      try addTerm(term.withoutParentheses)
    }
    matchable = terms.indices.filter { terms[$0].contains { $0.column != nil } }
      .ordered { terms[$0].count > terms[$1].count }.map { ($0, terms[$0].precedence) }

    var computed: [String] = []
    for range in reader.results {
      let (sql, slot) = try rewrite(reader.read(range, resolvingAliases: false).withoutParentheses)
      results.append(slot.map(Result.slot) ?? .computed(computed.count))
      if slot == nil || mergesPanes { computed.append(sql) }
    }
    let having = try rewrite(reader.read(view.having, resolvingAliases: true)).sql
    if mergesPanes {
      outputSQL = try mergeSQL(computed, having: having, reader: &reader)
    } else if !computed.isEmpty || !having.isEmpty {
      outputSQL = Self.select(computed, from: Self.groupTable, where: having)
    }
    from = try reader.read(view.from, resolvingAliases: true).sql
    condition = try reader.read(view.condition, resolvingAliases: true).sql
  }

  /// For each term of the row's key, the position of the result that shows it, if there is one.
  var keyResults: [Int?] {
    guard !isGroupedByKey else { return [] }
    return terms.indices.map { term in
      results.firstIndex { if case .slot(term) = $0 { true } else { false } }
    }
  }

  /// Returns the identity of the `_key` of this table, provided that the statement reads the table only once.
  func keyIdentity(of table: String) -> [UInt8]? {
    let uses = view.text.outline.scopes[0].tables.filter {
      SQLText.restoringNames(in: view.tokens[$0.token].text) == table
    }
    guard uses.count == 1 else { return nil }
    return Array("\0\(uses[0].qualifier)\0_key".utf8)
  }

  /// Returns the term that is the `_key` of this table.
  func term(withKeyOf table: String) -> Int? {
    guard let identity = keyIdentity(of: table) else { return nil }
    return terms.firstIndex { $0.count == 1 && $0.first?.identity == identity }
  }

  /// Returns where the keys of the groups have the record keys of this table, if they do.
  func rowKeyLayout(of table: String) -> RowKeyLayout? {
    term(withKeyOf: table).map { terms.count == 1 ? .soleTerm : RowKeyLayout(positions: [$0]) }
  }

  /// The kinds of the columns of `groupTable`, given those of the input statement.
  func columnKinds(_ inputKinds: [ValueKind]) -> [String: ValueKind] {
    let kinds = slots.enumerated().map { index, slot -> (String, ValueKind) in
      let input = inputKinds.dropFirst(slot.inputColumn).first ?? .unknown
      if slot.function == .decimalSum { return (Self.columnName(ofSlot: index), .decimal) }
      let keepsKind = slot.function.choosesValue || (slot.function == .sum && input == .decimal)
      let isFloating =
        slot.function == .avg || slot.function.isSpread || slot.function.adds && input == .floating
      return (Self.columnName(ofSlot: index), keepsKind ? input : isFloating ? .floating : .number)
    }
    return Dictionary(uniqueKeysWithValues: kinds)
  }

  private mutating func mergeSQL(
    _ columns: [String], having: String, reader: inout ViewExpressionReader
  ) throws(SQLError) -> String {
    var order: [String] = []
    for term in view.order {
      var sql = view.result(sortedBy: term).map { "\($0 + 1)" }
      if sql == nil { sql = try rewrite(reader.read(term.expression, resolvingAliases: true)).sql }
      order.append(
        "\(sql ?? "") \(term.isDescending ? "DESC" : "") "
          + "NULLS \(term.hasNullsFirst ? "FIRST" : "LAST")"
      )
    }
    let clauses = [
      ("GROUP BY", terms.indices.map(Self.columnName).joined(separator: ", ")), ("HAVING", having),
      ("ORDER BY", order.joined(separator: ", ")),
      ("LIMIT", try reader.read(view.limit, resolvingAliases: false).sql),
    ]
    return Self.select(
      columns + terms.indices.map(Self.extraColumnName), from: Self.groupTable, where: "")
      + clauses.filter { !$0.1.isEmpty }.map { " \($0.0) \($0.1)" }.joined()
  }

  /// Combines a slot's partial results. Its extra column has the count of an average, or the rank of a chosen value.
  private func merged(_ slot: Int) -> String {
    let (value, extra) = (Self.columnName(ofSlot: slot), Self.extraColumnName(ofSlot: slot))
    let function = slots[slot].function
    guard !slots[slot].isDistinct else { return "\(function.rawValue)(DISTINCT \(value))" }
    return switch function {
    case .count: "coalesce(sum(\(value)), 0)"
    case .avg: "(total(\(value)) / nullif(sum(\(extra)), 0))"
    case .sum, .decimalSum, .total, .min, .max: "\(function.rawValue)(\(value))"
    default: "min_by(\(value), \(extra))"
    }
  }

  private static func select(_ columns: [String], from: String, where condition: String) -> String {
    "SELECT \(columns.isEmpty ? "1" : columns.joined(separator: ", ")) FROM \(from)"
      + (condition.isEmpty ? "" : " WHERE \(condition)")
  }

  /// Returns the index of the result column that a term such as `2` stands for.
  private func ordinal(in term: Range<Int>) throws(SQLError) -> Int? {
    let operands = view.tokens[term].filter { !["(", ")", "+", "-"].contains($0.syntax) }
    guard operands.count == 1, operands[0].kind == .number else { return nil }
    guard term.count == 1, let number = Int(operands[0].text),
      view.results.indices.contains(number - 1)
    else {
      throw view.error(
        "A number in GROUP BY must be the position of a result column. Name the column instead.",
        at: term.lowerBound)
    }
    return number - 1
  }

  private mutating func addTerm(_ term: ViewExpression) throws(SQLError) {
    var slot = Slot(function: .first, inputColumn: inputColumns.count, argument: term.sql)
    let outermost = term.topLevel
    if term.count == 1, let name = term.first?.column {
      let metadata = TableColumns.Metadata.named(name)
      slot.type = metadata?.type ?? "BLOB"
      slot.isField = metadata == nil
    } else if outermost.count == 2, term.first?.syntax == "cast" {
      let inner = term.dropFirst(2).dropLast()
      slot.type = inner.topLevel.first { inner[$0].syntax == "as" }.map { inner[($0 + 1)...].sql }
    }
    terms.append(term)
    try add(slot, inputs: [term.sql], at: term)
  }

  /// Replaces aggregate calls and terms with the columns of their slots. Also returns the slot if it stands alone.
  private mutating func rewrite(_ expression: ViewExpression) throws(SQLError) -> (
    sql: String, slot: Int?
  ) {
    var parts: [String] = []
    var lastSlot: Int?
    var index = expression.startIndex
    while index < expression.endIndex {
      let atom = expression[index]
      if let (slot, end) = try slot(startingAt: index, in: expression) {
        // The unary plus removes a column's affinity.
        let name = Self.columnName(ofSlot: slot)
        if let call = slots[slot].listCall {
          parts.append("(SELECT \(call) FROM json_each(\(name)))")
          (lastSlot, index) = (nil, end)
          continue
        }
        let column = slots[slot].type == nil ? "(+\(name))" : name
        let value = mergesPanes && slot >= termCount ? merged(slot) : column
        let converted =
          slots[slot].isDecimalKey
          ? "\(LongDecimalFunctions.fromKey)(\(value))"
          : slots[slot].scale.map { "\(DecimalFunctions.fromUnits)(\(value), \($0))" }
        parts.append(converted ?? value)
        (lastSlot, index) = (converted == nil ? slot : nil, end)
      } else if atom.column != nil {
        throw view.error(explainUngrouped(atom), at: atom.token)
      } else {
        parts.append(atom.sql)
        index += 1
      }
    }
    return (parts.joined(separator: " "), parts.count == 1 ? lastSlot : nil)
  }

  private func explainUngrouped(_ column: Atom) -> String {
    let outline = view.text.outline
    let isAlias = outline.indices(with: .alias).contains { view.tokens[$0].text == column.sql }
    guard !isAlias || !view.having.contains(column.token) else {
      return "In HAVING, \(column.sql) means the field and not the result column of the same name. "
        + "Repeat the column's expression, or give it another name."
    }
    let isInExpression = terms.contains { $0.contains(column) }
    return
      "\(column.sql) is neither in GROUP BY nor inside an aggregate, so its value would come from "
      + "an arbitrary record. Add it to GROUP BY, or use last(\(column.sql))."
      + (isInExpression ? " To use a GROUP BY expression, repeat all of it in parentheses." : "")
  }

  private mutating func slot(startingAt start: Int, in expression: ViewExpression) throws(SQLError)
    -> (Int, end: Int)?
  {
    guard expression[start].isAggregateCall else {
      let match = matchable.first { slot, precedence in
        expression[start...].starts(with: terms[slot])
          && expression.isSubexpression(start..<start + terms[slot].count, precedence: precedence)
      }
      return match.map { ($0.slot, start + terms[$0.slot].count) }
    }
    let argumentsEnd = expression.end(ofGroupAt: start + 1)
    let hasFilter =
      expression[argumentsEnd...].prefix(2).map(\.sql.asciiLowercased) == ["filter", "("]
    let end = hasFilter ? expression.end(ofGroupAt: argumentsEnd + 1) : argumentsEnd
    let call = expression[start..<end]
    if let known = calls.firstIndex(of: call) { return (terms.count + known, end) }
    try addAggregate(
      call, arguments: expression[(start + 2)..<(argumentsEnd - 1)],
      filter: hasFilter ? expression[(argumentsEnd + 3)..<(end - 1)] : nil)
    return (slots.count - 1, end)
  }

  private mutating func addAggregate(
    _ call: ViewExpression, arguments: ViewExpression, filter: ViewExpression?
  ) throws(SQLError) {
    let token = call[call.startIndex].token
    let name = view.tokens[token].text.asciiLowercased
    let isDistinct = arguments.first?.syntax == "distinct"
    let list = arguments.dropFirst(isDistinct || arguments.first?.syntax == "all" ? 1 : 0)
    if hasLists, Self.listAggregates.contains(name) {
      let commas = list.topLevel.filter { list[$0].syntax == "," }
      let elements = (0...commas.count).map { "value->>\($0)" }.joined(separator: ", ")
      var slot = Slot(function: .min, inputColumn: inputColumns.count)
      slot.listCall = "\(name)(\(isDistinct ? "DISTINCT " : "")\(elements))"
      let ends = [list.startIndex - 1] + commas + [list.endIndex]
      let values = zip(ends, ends.dropFirst()).enumerated().map { index, end in
        let value = list[(end.0 + 1)..<end.1].sql
        guard longAggregates[token]?.dropFirst(index).first == true else { return value }
        // The numbers in a list are read as reals, so the sort keys of `sorted_agg` become text.
        guard index < 3 else {
          return "'_' || nullif(hex(\(LongDecimalFunctions.key)(\(value))), '')"
        }
        let isRounded = name.contains("percentile") || name == "median"
        return "\(isRounded ? LongDecimalFunctions.nearest : LongDecimalFunctions.short)(\(value))"
      }
      let row = "json_array(\(values.joined(separator: ", ")))"
      calls.append(call)
      return try add(slot, inputs: [filter.map { Self.filtered(row, by: $0.sql) } ?? row], at: call)
    }
    guard var function = Accumulator.Function(rawValue: name) else {
      let written = ["sorted_agg": "string_agg() or array_agg", "percentile_at": "percentile_cont"]
      throw view.error(
        "A view cannot use \(written[name] ?? name)() here, because its state would grow with "
          + "every record. Use it in a query with a `window`, or in a view over a table. Other "
          + "views support count, sum, total, avg, min, max, first, last, min_by, max_by, stddev "
          + "and variance.", at: token)
    }
    var inputs = [list.isEmpty || list.sql == "*" ? "1" : list.sql]
    if let comma = list.topLevel.first(where: { list[$0].syntax == "," }) {
      inputs = [list[..<comma].sql, list[(comma + 1)...].sql]
      if function == .maxBy, list[comma...].contains(where: { $0.column == "_time" }) {
        function = .latest
      }
    }
    let isLong = longAggregates[token]?.last == true
    let isDecimalKey = isLong && (function == .min || function == .max)
    if isLong, function == .sum { function = .decimalSum }
    if isDecimalKey || isLong && (function.hasRank || function.isSpread) {
      let conversion = function.isSpread ? LongDecimalFunctions.nearest : LongDecimalFunctions.key
      inputs[inputs.count - 1] = "\(conversion)(\(inputs[inputs.count - 1]))"
    }
    let scale = scalesOfSums[token]
    if let scale { inputs[0] = "\(DecimalFunctions.toUnits)(\(inputs[0]), \(scale))" }
    let argument = inputs[0]
    if let filter { inputs = inputs.map { Self.filtered($0, by: filter.sql) } }
    calls.append(call)
    try add(
      Slot(
        function: function, isDistinct: isDistinct && ![.min, .max, .first].contains(function),
        inputColumn: inputColumns.count, scale: scale, isDecimalKey: isDecimalKey,
        argument: argument, filter: filter?.sql,
        argumentIdentity: list.count == 1 ? list.first?.identity : nil),
      inputs: inputs, at: call)
  }

  private mutating func add(_ slot: Slot, inputs: [String], at expression: ViewExpression)
    throws(SQLError)
  {
    guard slots.count < Self.slotsMax else {
      throw view.error(
        "A view can have at most \(Self.slotsMax) aggregates and GROUP BY terms.",
        at: expression[expression.startIndex].token)
    }
    slots.append(slot)
    inputColumns += inputs
  }
}
