// Applies what the catalog says about the inputs of a statement: which are tables, and which columns they have.
import EngineCore
import Wire

extension Engine {
  /// Returns the definition to validate. The inputs are not known yet, so every word of the statement may name one.
  func declaringInputs(of original: ContinuousDefinition) -> ContinuousDefinition {
    var definition = original
    let words = definition.sql.split { !$0.isLetter && !$0.isNumber && !"_.-~$".contains($0) }
    let unqualified = words.compactMap { String($0).removing(prefix: "public.") }
    let names = Set(words.map(String.init) + unqualified).subtracting(definition.joins.map(\.table))
      .ordered()
    if definition.kind == .view {
      definition.views = queries(.view, prefix: "", after: nil, limit: .max).map(\.name)
    }
    if definition.kind != .query, !definition.usesEventTime {
      definition.views += names.filter { stream(named: $0)?.table != nil }
    }
    for join in definition.joins
    where join.kind == .latest && !definition.tables.contains(join.table) {
      if stream(named: join.stream)?.table != nil { definition.tables.append(join.table) }
    }
    let streams =
      names.map { ($0, HistoryName.stream(of: $0)) }
      + definition.joins.map { ($0.table, HistoryName.stream(of: $0.stream)) }
    definition.knownTables = streams.compactMap { stream(named: $1)?.declaration(as: $0) }
    definition.declaredTables = definition.knownTables.filter { !$0.columns.isEmpty }.map { table in
      let columns = table.columns.map {
        DeclaredColumn(name: $0.name, scale: $0.scale, ignoresCase: $0.ignoresCase, type: $0.type)
      }
      return DeclaredTable(name: table.name, columns: columns)
    }
    return definition
  }

  /// Returns the plan of a definition from `declaringInputs`, with the parts that come from the catalog.
  func declaringInputs(of validated: ContinuousPlan, _ definition: ContinuousDefinition)
    -> ContinuousPlan
  {
    var plan = validated
    plan.declaredTables = definition.declaredTables.compactMap { table in
      guard let input = plan.inputs.first(where: { $0.table == table.name }) else { return nil }
      let kept = table.columns.filter {
        $0.scale != nil || $0.ignoresCase || input.fields.contains($0.name)
      }
      return kept.isEmpty ? nil : DeclaredTable(name: table.name, columns: kept)
    }
    plan.publishesCommits =
      plan.kind == .view && plan.hasSourceTable
      && plan.inputs.compactMap { stream(named: $0.stream) }.contains {
        $0.table != nil || $0.view?.publishesCommits == true
          || !connectors(that: .write, $0).filter(\.isSource).isEmpty
      }
    return plan
  }
}

extension ContinuousPlan {
  /// Whether an input other than a lookup is a table. With stages or `refresh`, others can be plain streams.
  var hasSourceTable: Bool { inputs.contains { $0.isTable && $0.role == .source } }
}

extension ContinuousQuery {
  var publishesCommits: Bool { spec.settings["storage"]?["commits"] == true }
}

extension Connector {
  var isSource: Bool { StreamReference.Access(ofConnectorWith: spec.settings) == .write }
}

/// A column that a statement uses, and that its source has changed since the state was created.
package struct ChangedColumn: Sendable, Equatable {
  package enum Change: Sendable { case removed, retyped, widened }

  package let stream: String
  package let name: String
  package let change: Change

  package var message: String {
    switch change {
    case .removed: "The column \(name) of \(stream) was renamed or dropped."
    case .retyped: "The column \(name) of \(stream) has got another type."
    case .widened:
      "The decimal places of the column \(name) of \(stream) were declared or increased after "
        + "the statement began, so its results may be inexact."
    }
  }

  /// Set if further records would give wrong results.
  var failure: QueryFailure? {
    switch change {
    case .removed:
      QueryFailure(
        message: message
          + " Change the statement with rebuild=true and then use :reset, or restore the column "
          + "and use :resume.",
        remedy: .replace)
    case .retyped:
      QueryFailure(message: message + " Use :reset to start over with that type.", remedy: .reset)
    case .widened: nil
    }
  }

  /// - Parameter inputs: Those of the current statement.
  static func all(
    in inputs: [ContinuousPlan.Input], of query: ContinuousQuery,
    _ definition: ContinuousDefinition,
    _ engine: Engine
  ) -> [ChangedColumn] {
    zip(inputs, query.currentInputs).flatMap { input, bound -> [ChangedColumn] in
      guard let columns = engine.stream(of: bound.stream)?.columns else { return [] }
      let frozen = definition.declaredTables.first { $0.name == input.table }?.columns ?? []
      let widened = columns.declared.filter { column in
        let scale = frozen.first { $0.name == column.name }?.scale
        return scale.map { $0 < column.scale ?? .max } ?? (bound.isTable && column.scale != nil)
      }
      let retyped = columns.declared.filter { column in
        guard let earlier = frozen.first(where: { $0.name == column.name && $0.type != nil })
        else { return false }
        let (old, new) = (SQLType(earlier), SQLType(DeclaredColumn(name: "", type: column.type)))
        return old != new && (new != .unknown || !column.labels.isEmpty)
          && !(old.isNumeric && new.isNumeric)
      }
      let changes: [(String, Change)] =
        columns.former.map { ($0, .removed) } + retyped.map { ($0.name, .retyped) }
        + widened.map { ($0.name, .widened) }
      return
        changes
        .filter { input.fields.contains($0.0) }
        .map { ChangedColumn(stream: input.stream, name: $0.0, change: $0.1) }
    }
  }
}

/// A table stores only the key and the value of a row.
package enum RecordOnlyColumns {
  private static let names: Set<Substring> = ["_time", "_offset", "_shard", "_headers"]

  /// Returns nil unless `sql` names a column that only a record has, and could mean the one of `table`.
  package static func warning(in sql: String, table: String) -> String? {
    let words = sql.split { !$0.isLetter && !$0.isNumber && $0 != "_" }
    return words.first(where: names.contains).map {
      "The rows of the table \(table) do not keep the \($0) of their records. Use a field of the "
        + "row, or read the records in \(table)\(HistoryName.suffix)."
    }
  }
}
