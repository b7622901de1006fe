// An expression of a definition, such as `time`, that is evaluated for one record at a time.
import CSQLite
import Wire

final class RecordExpression {
  private enum Method {
    case appendTime
    /// The common case of a plain field, which needs no run of SQLite.
    case field
    case statement(CompiledStatement, SourceFeed)
  }

  let text: String
  let usesHeaders: Bool
  private let method: Method
  /// Set for `Method.field`.
  private var scanner: FieldScanner?
  /// The connection whose deadline applies.
  private let owner: SQLConnection

  /// - Parameters:
  ///   - option: The name of the expression in errors.
  ///   - table: The declared columns, which are known only during validation.
  init(_ text: String, option: String, owner: SQLConnection, table: DeclaredTable? = nil)
    throws(SQLError)
  {
    self.text = text
    self.owner = owner
    do throws(SQLError) {
      guard text.utf8.count <= CompiledFilter.textBytesMax else {
        throw SQLError(
          .invalid, "It has \(text.utf8.count) bytes. The limit is \(CompiledFilter.textBytesMax).")
      }
      // The line break ends a trailing comment.
      let written = SQLText(
        text, in: .statement, prefix: "SELECT (", suffix: "\n) AS _result FROM _record")
      // The columns only reveal mistakes, because the meaning must be the same without them.
      if table != nil { _ = try written.boundAsFilter(of: table, subject: "The expression") }
      var sql = try written.boundAsFilter(subject: "The expression").text
      sql.rejectsMistakes = owner.isExact
      let connection = try SQLConnection(isDeterministic: true)
      connection.isExact = owner.isExact
      let feed = SourceFeed(includesHeaders: false)
      let statement = try CompiledStatement(SyntaxTree(sql), on: connection, source: feed)
      usesHeaders = statement.usesHeaders
      let tokens = sql.userTokens.map { sql.tokens[$0] }
      if tokens.count == 1, tokens[0].isName, tokens[0].text == "_time" {
        method = .appendTime
      } else if tokens.count == 1, let field = statement.columns.fields.first {
        (method, scanner) = (.field, FieldScanner(names: [field.name]))
      } else {
        method = .statement(statement, feed)
      }
    } catch {
      // A position would be taken for one in the statement.
      throw SQLError(error.kind, "`\(option)` is invalid. \(error.message)")
    }
  }

  deinit { scanner?.free() }

  /// Returns what the expression has seen of its fields since the last call.
  func takeObservations() -> FieldObservations {
    guard case .statement(let statement, _) = method else { return FieldObservations() }
    return statement.takeObservations()
  }

  /// Calls `body` with the expression's value, which is valid during the call.
  @inline(always)
  func evaluate<Result>(for row: RecordRow, _ body: (SQLValue) -> Result) throws(SQLError) -> Result
  {
    switch method {
    case .appendTime: return body(.integer(row.timeMilliseconds))
    case .field:
      scanner?.scan(row)
      return SQLValue.decoding(json: scanner?.slots[0].value ?? .empty, body)
    case .statement(let statement, let feed):
      feed.show(row)
      statement.connection.deadline = owner.deadline
      defer { statement.reset() }
      return body(
        try statement.step() ? SQLValue(sqlite3_column_value(statement.handle, 0)) : .null)
    }
  }
}
