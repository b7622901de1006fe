// Writes the matches of an inner interval join as soon as their second record arrives.
import CSQLite
import Wire

/// Each arriving record is joined with the stored records of the other side, so every pair is written once.
final class ImmediateJoin {
  private let statement: ContinuousStatement
  private let source, joined: TimedTable
  private let before, after: Int64
  /// The statement as it is planned for one source record, and for one joined record.
  private let forward, backward: QueryOutputWriter
  private let feed = SourceFeed(includesHeaders: false)

  /// Returns nil unless a join is `immediate`.
  init?(_ statement: ContinuousStatement, tables: [TimedTable]) throws(SQLError) {
    guard let join = statement.definition.joins.first(where: \.isImmediate),
      case .interval(let before, let after) = join.kind
    else { return nil }
    guard statement.inputs.count == 2, let view = try? ViewSelect(statement),
      !view.select.isAggregate,
      view.select.order.isEmpty, view.limit.isEmpty,
      !view.select.sources.contains(where: \.isOptional),
      case let named = view.select.sources.filter(\.isNamed), named.count == 2,
      let first = named.first(where: { view.names.stream(of: $0) != join.table })?.qualifier
    else {
      throw SQLError(
        .invalid,
        "`immediate` needs an inner join of two streams without aggregates, subqueries, DISTINCT "
          + "or LIMIT, because other results are final only at the end of the interval. Remove it.")
    }
    (self.statement, source, joined, self.before, self.after) = (
      statement, tables[0], tables[1], before, after
    )
    forward = try QueryOutputWriter(statement)
    (
      statement.tables[0].hasSingleRow, statement.tables[0].isSmall,
      statement.tables[1].hasSingleRow
    ) = (false, false, true)
    let derived = try statement.derive(
      "SELECT \(view.tokens[first].text.sqlQuoted)._key AS \(SQLText.marker)key, "
        + view.tree.text.source(of: view.select.resultRange.lowerBound..<view.filtering.upperBound))
    backward = try QueryOutputWriter(
      statement, derived: (derived, RowEncoder(statement.compiled, derived: derived)))
    backward.keyColumn = 0
    for table in tables { table.store.indexesExpressions = true }
  }

  func writeMatches(of row: RecordRow, time: Int64, in table: TimedTable, to output: StepOutput)
    throws(SQLError)
  {
    let other = table === source ? joined : source
    (statement.tables[table.input].source, statement.tables[other.input].source) = (
      feed, other.store
    )
    feed.show(row)
    if table === source {
      other.show(time - before..<time + after + 1)
      try forward.writeRows(defaultKey: row.key, to: output)
    } else {
      other.show(time - after..<time + before + 1)
      try backward.writeRows(defaultKey: nil, to: output)
    }
  }
}
