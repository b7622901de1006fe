// The settings of a query or view as the catalog has them, with the layout of its state and its pending statement.
import EngineCore
import Wire

package struct StoredSettings: Sendable {
  package var current: QuerySettings
  /// The statement that is being built, and the position of its first input in `QuerySpec.inputs`.
  package var replacement: (settings: QuerySettings, firstInput: Int)?

  package init(_ current: QuerySettings) { self.current = current }

  /// Returns nil if the settings are corrupt.
  package init?(of query: ContinuousQuery) {
    let stored: JSONValue =
      query.kind == .table
      ? ["sql": .string("SELECT * FROM \"\(query.name)\" GROUP BY _key")] : query.spec.settings
    guard let current = QuerySettings(stored: stored, kind: query.kind) else { return nil }
    self.current = current
    self.current.definition.keepsTable = query.kind == .table
    guard let next = query.spec.settings["replacement"] else { return }
    guard let settings = QuerySettings(stored: next, kind: query.kind) else { return nil }
    replacement = (settings, query.currentInputs.count)
  }

  package var document: JSONValue {
    var document = current.stored
    if let (settings, firstInput) = replacement {
      var storage = document["storage"]?.asObject ?? [:]
      storage["inputs"] = .int(firstInput)
      (document["storage"], document["replacement"]) = (.object(storage), .object(settings.stored))
    }
    return .object(document)
  }

  /// Returns the members of a stored document that clients see.
  package static func shown(_ document: JSONValue) -> JSONObject {
    var members = document.asObject ?? [:]
    if let text = document["storage"]?["text"] { members["sql"] = text }
    members["storage"] = .none
    members["replacement"] = document["replacement"].map { .object(shown($0)) }
    return members
  }

  var definition: ContinuousDefinition {
    var definition = current.definition
    definition.replacement = replacement.map { [$0.settings.definition] } ?? []
    return definition
  }

  /// Returns the position of each statement: the one in `stored`, or else its start.
  func position(of query: ContinuousQuery, continuing stored: InputPosition?, _ engine: Engine)
    -> InputPosition
  {
    var statements = [(current.definition, query.currentInputs)]
    if let (settings, first) = replacement {
      statements.append((settings.definition, query.spec.inputs[first...]))
    }
    let tables = statements.flatMap { definition, inputs -> [InputPosition.Table] in
      let known = stored?.tables.filter { $0.statement == definition.statementNumber } ?? []
      let names = definition.tables + definition.joins.filter { $0.kind == .latest }.map(\.stream)
      let starts = inputs.map {
        let isView = names.contains($0.stream.name) && engine.stream(of: $0.stream)?.view != nil
        return ($0.start, isView || $0.isTable)
      }
      return known.isEmpty
        ? InputPosition(starts: starts, statement: definition.statementNumber).tables : known
    }
    return InputPosition(tables: tables, watermarkMilliseconds: stored?.watermarkMilliseconds)
  }
}

extension QuerySettings {
  fileprivate init?(stored document: JSONValue, kind: ContinuousQuery.Kind) {
    var members = document.asObject ?? [:]
    (members["storage"], members["replacement"]) = (.none, .none)
    try? self.init(.object(members), kind: kind)
    let storage = document["storage"]
    definition.bound = BoundStatement(sql: definition.sql, isExact: storage?["exact"] == true)
    definition.bound?.resultSchema = storage?["schema"]?.asString
    definition.sql = storage?["text"]?.asString ?? definition.sql
    definition.usesPanes = storage?["panes"] == true
    definition.sharesDistinctValues = storage?["shared_distinct"] == true
    definition.keepTimes = storage?["keep_times"]?.asString.flatMap(
      ContinuousDefinition.KeepTimes.init)
    definition.statementNumber = storage?["statement"]?.asInteger ?? 0
    hasStages = storage?["stages"] == true
    definition.inputFields = (storage?["fields"]?.asArray ?? []).map {
      .init(table: $0[0]?.asString ?? "", name: $0[1]?.asString ?? "", isPresent: $0[2]?.asBool)
    }
    definition.publishesCommits = storage?["commits"] == true
    definition.declaredTables = (storage?["columns"]?.asObject ?? [:]).map { table, columns in
      let declared = (columns.asObject ?? [:]).map {
        DeclaredColumn(name: $0, schema: ["millrace": $1])
      }
      return DeclaredTable(name: table, columns: declared)
    }
  }

  fileprivate var stored: JSONObject {
    var (members, storage) = (document.asObject ?? [:], JSONObject())
    if let bound = definition.bound {
      // A node of the previous release runs the member `sql` as it is.
      members["sql"] = .string(bound.sql)
      if bound.sql != definition.sql { storage["text"] = .string(definition.sql) }
      if bound.isExact { storage["exact"] = true }
      if let schema = bound.resultSchema { storage["schema"] = .string(schema) }
    }
    if definition.usesPanes { storage["panes"] = true }
    if definition.sharesDistinctValues { storage["shared_distinct"] = true }
    if let times = definition.keepTimes { storage["keep_times"] = .string(times.rawValue) }
    if definition.statementNumber != 0 {
      storage["statement"] = .integer(definition.statementNumber)
    }
    if hasStages { storage["stages"] = true }
    if !definition.inputFields.isEmpty {
      storage["fields"] = .array(
        definition.inputFields.map {
          [.string($0.table), .string($0.name), $0.isPresent.map(JSONValue.bool) ?? .null]
        })
    }
    if definition.publishesCommits { storage["commits"] = true }
    if !definition.declaredTables.isEmpty {
      storage["columns"] = .object(
        JSONObject(definition.declaredTables.map { ($0.name, $0.stored) }))
    }
    if !storage.isEmpty { members["storage"] = .object(storage) }
    return members
  }

  /// Adds what validation has decided, so that it holds for the life of the state.
  package func adopting(_ plan: ContinuousPlan) -> QuerySettings {
    var settings = self
    settings.definition.tables = plan.inputs.filter(\.isTable).map(\.table).ordered()
    settings.definition.bound = plan.bound
    settings.definition.usesPanes = plan.usesPanes
    settings.definition.sharesDistinctValues = plan.sharesDistinctValues
    settings.hasStages = !plan.stages.isEmpty
    settings.definition.publishesCommits = plan.publishesCommits
    if plan.publishesCommits { settings.definition.keepTimes = nil }
    settings.definition.declaredTables = plan.declaredTables
    return settings
  }

  /// Returns these settings for the existing state of `earlier`, which has the same statement.
  package func continuing(_ earlier: QuerySettings) -> QuerySettings {
    var settings = self
    let (old, hadKeep) = (earlier.definition, earlier.definition.keepMilliseconds != nil)
    settings.definition.bound = old.bound
    settings.definition.usesPanes = old.usesPanes
    settings.definition.sharesDistinctValues = old.sharesDistinctValues
    settings.definition.publishesCommits = old.publishesCommits
    settings.definition.declaredTables = old.declaredTables
    (settings.definition.inputFields, settings.hasStages) = (old.inputFields, earlier.hasStages)
    (settings.definition.statementNumber, settings.definition.keepTimes) = (
      old.statementNumber, old.keepTimes
    )
    if old.keepTimes == nil, old.refreshMilliseconds == nil,
      hadKeep != (definition.keepMilliseconds != nil)
    {
      settings.definition.keepTimes = hadKeep ? .inline : .separate
    }
    return settings
  }

  /// Returns these settings with the names bound as in `existing`, if that has the same statement. A repeated request
  /// then reads no input, and succeeds even if an input has gained a field.
  package func bindingNames(asIn existing: ContinuousQuery?) -> QuerySettings {
    let stored = existing.flatMap(StoredSettings.init(of:))
    guard let newest = stored.map({ $0.replacement?.settings ?? $0.current }),
      newest.definition.sql == definition.sql
        || newest.definition.bound == BoundStatement(sql: definition.sql, isExact: false)
    else { return self }
    var settings = self
    settings.definition.sql = newest.definition.sql
    settings.definition.bound = newest.definition.bound
    settings.definition.inputFields = newest.definition.inputFields
    return settings
  }

  /// Returns these settings for a new state, whose statement is bound again. It can learn the fields of inputs that
  /// had no records before.
  package var unbound: QuerySettings {
    var settings = self
    settings.definition.bound = nil
    settings.definition.inputFields.removeAll { $0.isPresent == nil }
    return settings
  }

  /// Returns these settings with a new number, for the half of the state file that `current` does not use.
  /// - Parameter revision: That of the view. Each revision gets at most one replacement, so no number repeats.
  package func replacing(_ current: QuerySettings, at revision: Revision) -> QuerySettings {
    var settings = self
    settings.definition.statementNumber =
      (Int64(revision.rawValue) + 1 + current.definition.statementNumber >> 1) << 1 | ~current
      .definition.statementNumber & 1
    return settings
  }
}

extension DeclaredTable {
  fileprivate var stored: JSONValue {
    .object(
      JSONObject(
        columns.map { column in
          var details = column.details
          // A node of the previous release does not read `any_scale` here.
          (details["scale"], details["any_scale"]) = (column.scale.map(JSONValue.int), .none)
          return (column.name, .object(details))
        }))
  }
}

extension ContinuousQuery {
  /// The inputs without those of a pending statement.
  package var currentInputs: ArraySlice<QuerySpec.Input> {
    spec.inputs.prefix(
      spec.settings["storage"]?["inputs"]?.asInteger.map { max(1, Int($0)) } ?? spec.inputs.count)
  }

  package var statementNumber: Int64 { spec.settings["storage"]?["statement"]?.asInteger ?? 0 }

  /// Whether the current statement has stages or `refresh`. Such a view can read any mixture of tables and streams,
  /// and can depend on the clock.
  package var hasStagesOrRefresh: Bool {
    spec.settings["refresh"] != nil || spec.settings["storage"]?["stages"] == true
  }

  /// The stream of each current input, or nil for a lookup table, whose changes produce no results.
  package var drivingInputs: [ConnectorSpec.Use?] {
    guard let join = spec.settings["join"]?.asObject else { return currentInputs.map { $0.stream } }
    let joins = join.map { $1["latest"] == true }
    let isLookup = Array(repeating: false, count: max(0, currentInputs.count - joins.count)) + joins
    return zip(currentInputs, isLookup).map { $1 ? nil : $0.stream }
  }

  package var usesEventTime: Bool {
    spec.settings["window"] != nil
      || drivingInputs.dropFirst().contains { $0 != nil } && kind == .query
  }
}
