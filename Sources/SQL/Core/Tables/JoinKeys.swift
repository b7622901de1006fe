// Computes the expressions by which a join looks up a stream's records, so that a copy can be indexed on them.
import CSQLite
import Wire

/// What the rewritten statement tells a scan through a call that is always true.
enum ScanHint {
  /// Only records for which the expression equals the call's argument can be in the result.
  case key(JoinKey)
  case newest(NewestRows)

  static let countMax = 64

  static let function: SQLFunction.Step = { context, _, _ in sqlite3_result_int(context, 1) }

  /// Returns the index in the name of a hint's function.
  static func index(inFunctionName name: String) -> Int? {
    guard name.unicodeScalars.last == SQLText.marker else { return nil }
    return SQLText.restoringNames(in: name).removing(prefix: "hint").flatMap { Int($0) }
  }

  static func functionName(_ index: Int) -> String { FunctionCatalog.internalName("hint\(index)") }
}

struct JoinKey {
  var expression: String
  /// The name by which the expression qualifies the stream's columns.
  var qualifier: String
  /// The calls of `json_each` and `json_tree` that the expression reads, by their position in the statement.
  var expansions: [Int: String] = [:]
  /// A record for which one of these is not true needs no keys.
  var conditions: [String] = []
}

/// A record has one row of keys for each combination of the elements that the expressions read.
final class JoinKeyReader {
  private let statement: CompiledStatement
  private let feed = SourceFeed(includesHeaders: false)
  private let owner: SQLConnection

  /// - Parameter keys: Not empty, and all of one table.
  init(_ keys: [JoinKey], owner: SQLConnection) throws(SQLError) {
    let expansions = keys.reduce(into: [Int: String]()) { $0.merge($1.expansions) { $1 } }
    let tables =
      ["_record AS \(keys[0].qualifier.sqlQuoted)"]
      + expansions.ordered { $0.key < $1.key }.map(\.value)
    let sql =
      "SELECT \(keys.map(\.expression).joined(separator: ", ")) "
      + "FROM \(tables.joined(separator: " LEFT JOIN ")) WHERE 1"
      + keys.flatMap(\.conditions).map { " AND (\($0))" }.joined()
    let connection = try SQLConnection(isDeterministic: false)
    (connection.statementTime, connection.isExact) = (owner.statementTime, owner.isExact)
    statement = try CompiledStatement(
      SyntaxTree(SQLText(sql, in: .statement)), on: connection, source: feed)
    self.owner = owner
  }

  /// Calls `body` with the statement at each row of keys.
  func read(_ row: RecordRow, _ body: (OpaquePointer?) throws(SQLError) -> Void) throws(SQLError) {
    feed.show(row)
    statement.connection.deadline = owner.deadline
    statement.connection.isRetracting = owner.isRetracting
    defer { statement.reset() }
    while try statement.step() { try body(statement.handle) }
  }

  /// Passes on the warnings of functions, because a record whose key is NULL is never evaluated again.
  func finish() {
    var observations = statement.takeObservations()
    // The scan itself reports the missing fields, but not the missing paths.
    observations.fields = observations.fields.filter { $0.key.contains("'") }
    owner.notes.formUnion(observations.warnings)
  }
}
