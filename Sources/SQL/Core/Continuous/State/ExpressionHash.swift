// The SQL function with which a state file indexes its records on an expression, such as `lower(email)`.
import CSQLite
import Wire

/// Belongs to one `StateConnection`.
final class ExpressionHash {
  /// `expression_hash(stored value, expression, qualifier)`. It is NULL if the record makes the expression fail. A
  /// fourth argument says that the statement `isExact`.
  static let functionName = "expression_hash"

  private var readers: [[String]: JoinKeyReader] = [:]

  /// Returns the call for an index, or nil if a record can have several values.
  static func call(for key: JoinKey, owner: SQLConnection) -> String? {
    guard key.expansions.isEmpty, (try? JoinKeyReader([key], owner: owner)) != nil else {
      return nil
    }
    let texts = [key.expression, key.qualifier].map { "x'\($0.utf8.hexText)'" }
    return "\(functionName)(v, \((texts + (owner.isExact ? ["1"] : [])).joined(separator: ", ")))"
  }

  func register(on database: OpaquePointer) -> Int32 {
    sqlite3_create_function(
      database, Self.functionName, -1, SQLITE_UTF8 | SQLITE_DETERMINISTIC | SQLITE_INNOCUOUS,
      Unmanaged.passUnretained(self).toOpaque(),
      { context, count, arguments in
        let function = Unmanaged<ExpressionHash>.fromOpaque(sqlite3_user_data(context))
          .takeUnretainedValue()
        do throws(SQLError) {
          try function.run(context, (0..<Int(count)).map { SQLValue.bytes(of: arguments?[$0]) })
        } catch {
          if !error.isCausedByRecord { sqlite3_result_error_nomem(context) }
        }
      }, nil, nil)
  }

  private func run(_ context: OpaquePointer?, _ arguments: [RawBytes]) throws(SQLError) {
    guard let value = StateEntry.value(inStored: arguments[0]) else { return }
    let texts = arguments.dropFirst().map(\.string)
    if readers[texts] == nil {
      let owner = try SQLConnection(isDeterministic: true)
      owner.isExact = texts.count > 2
      readers[texts] = try JoinKeyReader(
        [JoinKey(expression: texts[0], qualifier: texts[1])], owner: owner)
    }
    try readers[texts]?.read(StateRecord.read(value)) { statement in
      var hash = RecordHash()
      hash.add(SQLValue(sqlite3_column_value(statement, 0)))
      sqlite3_result_int64(context, hash.value)
    }
  }
}
