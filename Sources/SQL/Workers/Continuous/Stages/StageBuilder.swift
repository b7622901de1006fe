// Turns the blocks of a statement into the definitions of its stages, and decides what each stage stores.
import Wire

struct StageBuilder {
  private static let stagesMax = 64
  /// The inputs of all stages share one byte of the keys.
  private static let inputsMax = 250

  private(set) var plan = StagePlan()
  private let planner: StagePlanner
  private let view: ContinuousDefinition
  private var built: Set<ObjectIdentifier> = []
  private var inputCount = 0

  init(_ planner: StagePlanner, of view: ContinuousDefinition) throws(SQLError) {
    (self.planner, self.view) = (planner, view)
    try add(planner.plan(), output: nil, arm: nil)
  }

  private mutating func build(_ relation: Relation) throws(SQLError) {
    guard built.insert(ObjectIdentifier(relation)).inserted else { return }
    for (index, block) in relation.blocks.enumerated() {
      try add(block, output: relation, arm: relation.blocks.count > 1 ? index : nil)
    }
  }

  private mutating func add(_ block: Block, output: Relation?, arm: Int?) throws(SQLError) {
    var relations: [Relation] = []
    for case let relation? in block.items.map(\.relation)
    where !relations.contains(where: { $0 === relation }) {
      relations.append(relation)
      try build(relation)
    }
    for threshold in block.items.flatMap(block.thresholds) { try build(threshold.source) }
    guard plan.stages.count < Self.stagesMax, inputCount + relations.count <= Self.inputsMax else {
      throw planner.refusal("more than \(Self.stagesMax) subqueries", at: 0)
    }
    var definition = ContinuousDefinition(kind: .view, sql: block.sql)
    let foreign = StageText.aliases(in: definition.sql).subtracting(block.items.map(\.alias))
    let tokens = SQLToken.all(in: Array(definition.sql.utf8))
    if let index = tokens.firstIndex(where: { foreign.contains($0.syntax) }) {
      throw planner.refusal(
        "a subquery that uses \(tokens[index + 2].text) of the outer row outside its own WHERE",
        at: 0)
    }
    definition.parameters = planner.parameters
    definition.per = block.per
    definition.statementNumber = view.statementNumber
    definition.joins = view.joins.filter { join in relations.contains { $0.name == join.table } }
    definition.declaredTables = relations.map { .init(name: $0.name, columns: $0.declaredColumns) }
    var stage = StageDefinition(definition: definition, output: output?.name, arm: arm)
    stage.options.number = output == nil ? 0 : UInt8(plan.stages.count + 1)
    stage.options.firstInput = inputCount
    stage.options.numberColumn = block.numberColumn
    stage.options.auxiliaryAliases = Set(block.items.filter(\.isAuxiliary).map(\.alias))
    stage.options.removesHiddenMembers =
      output == nil && block.columns.contains { $0.star?.relation?.blocks.isEmpty == false }
    for relation in relations { stage.options.fieldKinds.merge(relation.kinds) { $1 } }
    inputCount += relations.count
    try chooseStorage(of: &stage, block, relations)
    if output == nil { try finishLast(&stage) }
    stage.definition.bound = view.bound.map {
      BoundStatement(sql: stage.definition.sql, isExact: $0.isExact)
    }
    plan.stages.append(stage)
  }

  private mutating func chooseStorage(
    of stage: inout StageDefinition, _ block: Block, _ relations: [Relation]
  ) throws(SQLError) {
    let passesOn = block.isPlain && stage.output != nil
    let tables = relations.filter { $0.input?.isTable == true }.map(\.name)
    let mapsTable = block.items.count == 1 && tables.count == 1 && !block.items[0].hasMovingBounds
    if block.readsOneStream && (passesOn || !block.isPlain) || mapsTable && passesOn {
      stage.definition.tables = tables
      if passesOn { (stage.definition.kind, stage.hasKeys) = (.query, mapsTable) }
      return
    }
    if let lookup = stage.definition.joins.first {
      throw SQLError(
        .invalid,
        "This statement must follow the changes of \(lookup.table). Move it from `join` to "
          + "`tables`."
      )
    }
    stage.definition.tables = relations.map(\.name)
    for relation in relations {
      var rules = InputGate.Rules(
        kind: relation.isAppendOnly ? .stream : relation.input == nil ? .stage : .table)
      for item in block.items where item.relation === relation {
        rules.uses.append(use(of: item, in: block))
        let conditions = (item.outerConditions ?? block.conditions).map(\.sql)
        if rules.kind == .stream, item.expiringConditions.isDisjoint(with: conditions) {
          plan.storedStreams.formUnion(streams(behind: relation))
        }
      }
      plan.readsClock = plan.readsClock || rules.readsClock
      stage.definition.sql = try adapt(stage.definition.sql, to: rules)
      for index in rules.uses.indices {
        rules.uses[index].filter = try adapt(rules.uses[index].filter, to: rules)
        rules.uses[index].timeFilter = try adapt(rules.uses[index].timeFilter, to: rules)
        for (position, gap) in rules.uses[index].gaps.enumerated() {
          rules.uses[index].gaps[position].sql = try adapt(gap.sql, to: rules)
        }
        for (position, threshold) in rules.uses[index].thresholds.enumerated() {
          rules.uses[index].thresholds[position].sql = try adapt(threshold.sql, to: rules)
        }
      }
      stage.options.inputs[relation.name] = rules
    }
  }

  private func streams(behind relation: Relation) -> [String] {
    relation.input.map { [$0.table] }
      ?? relation.blocks.compactMap { $0.items[0].relation }.flatMap(streams(behind:))
  }

  private func use(of item: Block.Item, in block: Block) -> InputGate.Use {
    let own = (item.outerConditions ?? block.conditions).map(\.sql).filter {
      sql in
      StageText.aliases(in: sql) == [item.alias]
        && !item.thresholds.contains { sql.contains($0.comparison.name) }
    }
    let thresholds = block.thresholds(of: item).map { comparison, source in
      var threshold = comparison
      threshold.stage = plan.stages.first { $0.output == source.name }?.options.number ?? 0
      return threshold
    }
    let clock = InputGate.clock(of: item.alias)
    return InputGate.Use(
      alias: item.alias, table: item.sql, filter: StageText.all(own.filter { !$0.contains(clock) }),
      timeFilter: StageText.all(own.filter { $0.contains(clock) }),
      gaps: block.clockGaps(of: item), thresholds: thresholds)
  }

  /// A stored record of a stream has its position as `_key`, and the gate adds to the headers.
  private func adapt(_ sql: String, to rules: InputGate.Rules) throws(SQLError) -> String {
    guard rules.changesRecords else { return sql }
    var text = SQLText(sql, in: .statement)
    let tokens = text.tokens
    for index in tokens.indices.dropFirst(2)
    where tokens[index - 1].syntax == "."
      && rules.uses.contains(where: { $0.alias == tokens[index - 2].syntax })
    {
      if tokens[index].syntax == "_key", rules.kind == .stream {
        text.replace(index - 2, with: InputGate.originalKey(of: tokens[index - 2].text))
        for unused in [index - 1, index] { text.replace(unused, with: "") }
      }
      if tokens[index].syntax == "_headers", !text.syntax(at: index + 1).hasPrefix("->") {
        throw planner.refusal(
          "_headers as a whole, unlike _headers->>'name', in this statement", at: 0)
      }
    }
    return String(decoding: text.rewritten, as: UTF8.self)
  }

  private func finishLast(_ stage: inout StageDefinition) throws(SQLError) {
    stage.definition.publishesCommits = view.publishesCommits
    guard stage.options.inputs.isEmpty else {
      guard view.keepMilliseconds != nil else { return }
      throw SQLError(
        .invalid,
        "`keep` does not apply to this statement. Remove it, or send \"keep\":null in a rebuild. A "
          + "condition such as _time > now() - ms('30d') drops old records instead.")
    }
    stage.definition.keepMilliseconds = view.keepMilliseconds
    stage.definition.keepTimes = view.keepTimes
  }
}
