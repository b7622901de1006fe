// The columns of the tables of one statement.
import Wire

/// All tables have the same columns in the same order, so that `SELECT *` over different streams can be combined:
///
///     star, six metadata columns, the fields that the statement names, end of star
///
/// `*` expands to all visible columns. In a result, that whole run is replaced by the members of the first column,
/// which holds the record. In a subquery, the other columns pass the fields on.
package struct TableColumns {
  package enum Metadata: Int, CaseIterable {
    case value = 1
    case key, time, shard, offset, headers

    var name: String {
      switch self {
      case .value: "_value"
      case .key: "_key"
      case .time: "_time"
      case .shard: "_shard"
      case .offset: "_offset"
      case .headers: "_headers"
      }
    }

    package var type: String {
      switch self {
      case .value, .headers: "BLOB"
      case .key: "TEXT"
      case .time, .shard, .offset: "INTEGER"
      }
    }

    package static func named(_ name: String) -> Metadata? { allCases.first { $0.name == name } }
  }

  struct Field {
    /// The name in JSON.
    var name: String
    /// The name in SQLite. See `SQLText.distinguish`.
    var internalName: String
    /// The streams in which the column has a placeholder name, so that the name can refer to a result column.
    var withheldFrom: Set<String>
  }

  static let star = 0
  static var firstField: Int { 7 }
  static let starName = "\(SQLText.marker)star"
  static let starEndName = "\(SQLText.marker)end"

  var fields: [Field] = []
  /// The names that refer to a result column or to `json_each`, where the user could also have meant a field. Records
  /// are searched for them, so that a warning can point out the conflict.
  var hiddenNames: [String] = []
  /// Those of `hiddenNames` that refer to a result column, where PostgreSQL would choose the field.
  var hidingAliases: Set<String> = []
  /// The metadata that a statement reads through a subquery's `*`. The rest is hidden, so that it does not affect
  /// `SELECT DISTINCT *`.
  var visibleMetadata: Set<Metadata> = []

  func definition(for stream: String) -> String {
    var columns = ["\(Self.starName) BLOB"]
    for column in Metadata.allCases {
      columns.append(
        "\(column.name) \(column.type)\(visibleMetadata.contains(column) ? "" : " HIDDEN")")
    }
    for (index, field) in fields.enumerated() {
      let name =
        field.withheldFrom.contains(stream) ? "\(SQLText.marker)\(index)" : field.internalName
      // A type that contains BLOB converts no value. Its number identifies the field behind a result column.
      columns.append("\(name.sqlQuoted) BLOB_\(index)")
    }
    columns.append("\(Self.starEndName) BLOB")
    // Without a row ID, `rowid` and `oid` are ordinary field names.
    return "CREATE TABLE x(\(columns.joined(separator: ", ")), PRIMARY KEY(_shard, _offset)) "
      + "WITHOUT ROWID"
  }

  /// Returns the index of the field that a result column with this declared type shows.
  static func field(declaredAs type: String) -> Int? {
    type.removing(prefix: "BLOB_").flatMap { Int($0) }
  }
}
