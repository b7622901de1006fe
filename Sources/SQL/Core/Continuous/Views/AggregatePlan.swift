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
    /// Set if that term or argument is the `_key` of a table.
    var keyTable: String?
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
  private static let listAggregates = Set(
    words:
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
  let termCount: Int
  private(set) var isGroupedByKey = false

  private let view: ViewSelect
  /// The terms that depend on a column.
  private var terms: [(slot: Int, value: Expression, identity: [UInt8])] = []
  /// The slot of each aggregate call, by its identity.
  private var calls: [[UInt8]: Int] = [:]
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
    _ view: ViewSelect, compiled: CompiledStatement, mergesPanes: Bool = false,
    hasLists: Bool = false
  ) throws(SQLError) {
    (self.mergesPanes, self.hasLists) = (mergesPanes, hasLists)
    self.view = view
    (scalesOfSums, longAggregates) = (compiled.scalesOfSums, compiled.longAggregates)
    let select = view.select
    termCount = select.groupTerms.count
    for star in select.results where star.expression == nil {
      throw view.error(
        "A view can select * only from one stream with GROUP BY _key and no aggregate. Name the "
          + "columns.", at: star.starToken)
    }
    for term in select.groupTerms { try addTerm(term) }
    var computed: [String] = []
    for result in select.results.compactMap(\.expression) {
      let (sql, slot) = try rewrite(result.withoutParentheses)
      results.append(slot.map(Result.slot) ?? .computed(computed.count))
      if slot == nil || mergesPanes { computed.append(sql) }
    }
    var having = ""
    if let condition = select.having { having = try rewrite(condition).sql }
    if mergesPanes {
      outputSQL = try mergeSQL(computed, having: having)
    } else if !computed.isEmpty || !having.isEmpty {
      outputSQL = Self.select(computed, from: Self.groupTable, where: having)
    }
    (from, condition) = (view.sql(view.from), view.sql(select.condition))
  }

  /// For each term of the row's key, the position of the result that shows it, if there is one.
  var keyResults: [Int?] {
    guard !isGroupedByKey else { return [] }
    return (0..<termCount).map { term in
      results.firstIndex { if case .slot(term) = $0 { true } else { false } }
    }
  }

  func readsOnce(_ table: String) -> Bool {
    view.select.sources.count { view.names.stream(of: $0) == table } == 1
  }

  /// Returns the term that is the `_key` of this table, provided that the statement reads the table only once.
  func term(withKeyOf table: String) -> Int? {
    readsOnce(table) ? slots[..<termCount].firstIndex { $0.keyTable == table } : nil
  }

  /// Returns where the keys of the groups have the record keys of this table, if they do.
  func rowKeyLayout(of table: String) -> RowKeyLayout? {
    term(withKeyOf: table).map { termCount == 1 ? .soleTerm : RowKeyLayout(positions: [$0]) }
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

  private mutating func mergeSQL(_ columns: [String], having: String) throws(SQLError) -> String {
    var order: [String] = []
    for term in view.select.order {
      var sql = view.result(sortedBy: term.expression).map { "\($0 + 1)" }
      if sql == nil { sql = try rewrite(term.expression).sql }
      order.append(
        "\(sql ?? "") \(term.isDescending ? "DESC" : "") "
          + "NULLS \(term.hasNullsFirst ?? !term.isDescending ? "FIRST" : "LAST")"
      )
    }
    let terms = 0..<termCount
    let clauses = [
      ("GROUP BY", terms.map(Self.columnName).joined(separator: ", ")), ("HAVING", having),
      ("ORDER BY", order.joined(separator: ", ")), ("LIMIT", view.sql(view.limit)),
    ]
    return Self.select(columns + terms.map(Self.extraColumnName), from: Self.groupTable, where: "")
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

  private func keyTable(_ value: Expression) -> String? {
    view.isKey(value) ? view.names.source(of: value).flatMap(view.names.stream) : nil
  }

  private mutating func addTerm(_ written: Expression) throws(SQLError) {
    let operands = view.tokens[written.range].filter { !["(", ")", "+", "-"].contains($0.syntax) }
    let named = view.names.expression(ofTerm: written)
    guard operands.map(\.kind) != [.number] || written.kind == .literal && named !== written else {
      throw view.error(
        "A number in GROUP BY must be the position of a result column. Name the column instead.",
        at: written.range.lowerBound)
    }
    let term = named.withoutParentheses
    var slot = Slot(
      function: .first, inputColumn: inputColumns.count, argument: view.sql(term),
      keyTable: keyTable(term))
    if term.kind == .column {
      let metadata = TableColumns.Metadata.named(view.tokens[term.token].text)
      slot.type = metadata?.type ?? "BLOB"
      slot.isField = metadata == nil
    } else if term.kind == .cast {
      slot.type = view.sql(term.typeTokens)
    }
    isGroupedByKey = termCount == 1 && view.isKey(term)
    if term.contains(where: { $0.kind == .column || $0.query != nil }) {
      terms.append((slots.count, term, view.identity(of: term)))
    }
    try add(slot, inputs: [slot.argument], at: written)
  }

  /// Replaces aggregate calls and terms with the columns of their slots. Also returns the slot if it stands alone.
  private mutating func rewrite(_ expression: Expression) throws(SQLError) -> (
    sql: String, slot: Int?
  ) {
    var replacements: [Int: (end: Int, sql: String)] = [:]
    var pending = [expression]
    while let part = pending.popLast() {
      let sql: String
      if let alias = view.names.aliased(by: part) {
        sql = "(\(try rewrite(alias).sql))"
      } else if let slot = try slot(of: part) {
        let (value, isPlain) = value(ofSlot: slot)
        if part === expression { return (value, isPlain ? slot : nil) }
        sql = value
      } else if part.kind == .column, view.names.source(of: part)?.select === view.select {
        throw view.error(explainUngrouped(part), at: part.range.lowerBound)
      } else {
        pending += (part.parts + (part.query?.selects.flatMap(\.expressions) ?? [])).reversed()
        continue
      }
      replacements[part.range.lowerBound] = (part.range.upperBound, sql)
    }
    return (view.sql(Range(expression.range), replacing: replacements), nil)
  }

  /// Returns how the output statement reads a slot, and whether that is the stored value.
  private func value(ofSlot slot: Int) -> (sql: String, isPlain: Bool) {
    let name = Self.columnName(ofSlot: slot)
    if let call = slots[slot].listCall {
      return ("(SELECT \(call) FROM json_each(\(name)))", false)
    }
    // The unary plus removes a column's affinity.
    let column = slots[slot].type == nil ? "(+\(name))" : name
    let value = mergesPanes && slot >= termCount ? merged(slot) : column
    let converted =
      slots[slot].isDecimalKey
      ? "\(LongDecimalFunctions.fromKey)(\(value))"
      : slots[slot].scale.map { "\(DecimalFunctions.fromUnits)(\(value), \($0))" }
    return (converted ?? value, converted == nil)
  }

  private func explainUngrouped(_ column: Expression) -> String {
    let name = view.sql(column)
    if column.clause == .having, !column.isQualified,
      view.names.result(named: column.name, in: view.select) != nil
    {
      return "In HAVING, \(name) means the field and not the result column of the same name. "
        + "Repeat the column's expression, or give it another name."
    }
    let isInExpression = terms.contains {
      $0.value.contains { $0.kind == .column && $0.name == column.name }
    }
    return
      "\(name) is neither in GROUP BY nor inside an aggregate, so its value would come from "
      + "an arbitrary record. Add it to GROUP BY, or use last(\(name))."
      + (isInExpression ? " To use a GROUP BY expression, repeat all of it in parentheses." : "")
  }

  /// Returns nil unless the expression is a term or an aggregate call.
  private mutating func slot(of value: Expression) throws(SQLError) -> Int? {
    guard value.isAggregate, value.select === view.select else {
      let similar = terms.filter { $0.value.kind == value.kind && $0.value.name == value.name }
      let identity = similar.isEmpty ? [] : view.identity(of: value)
      return similar.first { $0.identity == identity }?.slot
    }
    let identity = view.identity(of: value)
    if calls[identity] == nil {
      calls[identity] = slots.count
      try addAggregate(value)
    }
    return calls[identity]
  }

  private mutating func addList(_ call: Expression, isDistinct: Bool) throws(SQLError) {
    let (name, isLong) = (call.name, longAggregates[call.token] ?? [])
    let elements = call.children.indices.map { "value->>\($0)" }.joined(separator: ", ")
    var slot = Slot(function: .min, inputColumn: inputColumns.count)
    slot.listCall = "\(name)(\(isDistinct ? "DISTINCT " : "")\(elements))"
    let values = call.children.map(view.sql).enumerated().map { index, value in
      guard isLong.dropFirst(index).first == true else { return value }
      // The numbers in a list are read as reals, so the sort keys of `sorted_agg` become text.
      guard index < 3 else {
        return "'_' || nullif(hex(\(LongDecimalFunctions.key)(\(value))), '')"
      }
      let isRounded = name.contains("percentile") || name == "median"
      return "\(isRounded ? LongDecimalFunctions.nearest : LongDecimalFunctions.short)(\(value))"
    }
    let row = "json_array(\(values.joined(separator: ", ")))"
    let input = call.filter.map { Self.filtered(row, by: view.sql($0)) } ?? row
    try add(slot, inputs: [input], at: call)
  }

  private mutating func addAggregate(_ call: Expression) throws(SQLError) {
    let (token, name, filter) = (call.token, call.name, call.filter.map(view.sql))
    let isDistinct = view.tokens[token + 2].syntax == "distinct"
    if hasLists, Self.listAggregates.contains(name) {
      return try addList(call, isDistinct: isDistinct)
    }
    guard var function = Accumulator.Function(rawValue: name) else {
      let written = ["sorted_agg": "string_agg() or array_agg", "percentile_at": "percentile_cont"]
      throw view.error(
        "A view cannot use \(written[name] ?? name)() here, because its state would grow with "
          + "every record. Use it in a query with a `window`, or in a view over a table. Other "
          + "views support count, sum, total, avg, min, max, first, last, min_by, max_by, stddev "
          + "and variance.", at: token)
    }
    var inputs = call.children.isEmpty ? ["1"] : call.children.map(view.sql)
    if function == .maxBy, let rank = call.children.last,
      rank.contains(where: {
        view.resolved($0).kind == .column && view.resolved($0).name == "_time"
      })
    {
      function = .latest
    }
    let isLong = longAggregates[token]?.last == true
    let isDecimalKey = isLong && (function == .min || function == .max)
    if isLong, function == .sum { function = .decimalSum }
    if isDecimalKey || isLong && (function.hasRank || function.isSpread || function == .avg) {
      let conversion =
        function == .avg
        ? LongDecimalFunctions.averaged
        : function.isSpread ? LongDecimalFunctions.nearest : LongDecimalFunctions.key
      inputs[inputs.count - 1] = "\(conversion)(\(inputs[inputs.count - 1]))"
    }
    let scale = scalesOfSums[token]
    if let scale { inputs[0] = "\(DecimalFunctions.toUnits)(\(inputs[0]), \(scale))" }
    let argument = inputs[0]
    if let filter { inputs = inputs.map { Self.filtered($0, by: filter) } }
    try add(
      Slot(
        function: function, isDistinct: isDistinct && ![.min, .max, .first].contains(function),
        inputColumn: inputColumns.count, scale: scale, isDecimalKey: isDecimalKey,
        argument: argument, filter: filter,
        keyTable: call.children.count == 1 ? keyTable(view.resolved(call.children[0])) : nil),
      inputs: inputs, at: call)
  }

  private mutating func add(_ slot: Slot, inputs: [String], at expression: Expression)
    throws(SQLError)
  {
    guard slots.count < Self.slotsMax else {
      throw view.error(
        "A view can have at most \(Self.slotsMax) aggregates and GROUP BY terms.",
        at: expression.range.lowerBound)
    }
    slots.append(slot)
    inputColumns += inputs
  }
}
