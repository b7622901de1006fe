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
    definition.declaredTables = definition.knownTables.compactMap { table in
      let special = table.columns.filter { $0.scale != nil || $0.ignoresCase }.map {
        DeclaredColumn(name: $0.name, scale: $0.scale, ignoresCase: $0.ignoresCase)
      }
      return special.isEmpty ? nil : DeclaredTable(name: table.name, columns: special)
    }
    return definition
  }

  /// Returns the plan of a definition from `declaringInputs`, with the parts that come from the catalog.
  func declaringInputs(of validated: ContinuousPlan, _ definition: ContinuousDefinition)
    -> ContinuousPlan
  {
    var plan = validated
    plan.declaredTables = definition.declaredTables.filter { table in
      plan.inputs.contains { $0.table == table.name }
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
  package let stream: String
  package let name: String
  /// False if the column has decimal places that the statement does not know.
  package let isGone: Bool

  package var message: String {
    isGone
      ? "The column \(name) of \(stream) was renamed or dropped, so it is read as NULL."
      : "The decimal places of the column \(name) of \(stream) were declared or increased after "
        + "the statement began, so its results may be inexact."
  }

  /// - Parameter inputs: Those of the current statement.
  static func all(
    in inputs: [ContinuousPlan.Input], of query: ContinuousQuery,
    _ definition: ContinuousDefinition,
    _ engine: Engine
  ) -> [ChangedColumn] {
    zip(inputs, query.currentInputs).flatMap { input, bound -> [ChangedColumn] in
      guard let columns = engine.stream(of: bound.stream)?.spec.columns else { return [] }
      let frozen = definition.declaredTables.first { $0.name == input.table }?.columns ?? []
      let widened = columns.declared.filter { column in
        let scale = frozen.first { $0.name == column.name }?.scale
        return scale.map { $0 < column.scale ?? .max } ?? (bound.isTable && column.scale != nil)
      }
      return (columns.former.map { ($0, true) } + widened.map { ($0.name, false) })
        .filter { input.fields.contains($0.0) }
        .map { ChangedColumn(stream: input.stream, name: $0.0, isGone: $0.1) }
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
