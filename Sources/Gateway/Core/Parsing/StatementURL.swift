// A SQL statement and its parameters, as the query string of `GET /v1/sql` carries them.
import Wire

package struct StatementURL {
  package static let path = "/v1/sql"
  /// The query parameters of `GET /v1/sql`.
  package static let parameters = ["sql", "params", "format", "escape_formulas", "fresh", "ticket"]

  package let sql: String
  /// The JSON text of the parameters, which has not been validated.
  package let parameters: String?

  package init(sql: String, parameters: String?) {
    self.sql = sql
    self.parameters = parameters
  }

  package init(_ query: Query) { self.init(sql: query["sql"] ?? "", parameters: query["params"]) }

  /// The canonical path and query, to which a ticket is bound. Different statements or parameters never have the same
  /// target.
  package var target: String {
    "\(Self.path)?sql=\(Self.encoded(sql))"
      + (parameters.map { "&params=" + Self.encoded($0) } ?? "")
  }

  /// Returns the target of the statement in `head`, or nil unless `head` is a well-formed `GET /v1/sql`.
  static func ticketTarget(of head: RequestHead) -> String? {
    guard head.path == path, head.method == "GET" || head.isHEAD,
      let query = try? Query(head.query ?? "", known: parameters)
    else { return nil }
    return StatementURL(query).target
  }

  /// Whether a ticket for `target` runs a statement. The path of another request cannot contain a question mark.
  static func isTarget(_ target: String) -> Bool { target.utf8.starts(with: "\(path)?".utf8) }

  /// Also encodes `*` and quotes, which DuckDB takes for a wildcard and for the end of a string.
  private static func encoded(_ text: String) -> String { text.percentEncoded(keeping: "-._~") }
}
