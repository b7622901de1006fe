// The parameter `format` of a read, with which a tool that cannot set headers loads a whole stream or view.
import GatewayCore

package enum ExportFormat: Equatable, Sendable {
  case ndjson
  case csv(escapesFormulas: Bool)

  static let parameters = ["format", "escape_formulas"]

  /// Returns nil if the query has no `format`.
  init?(_ query: Query) throws(Problem) {
    let escapesFormulas = try query.flag("escape_formulas") ?? true
    switch query["format"] {
    case nil: return nil
    case "ndjson": self = .ndjson
    case "csv": self = .csv(escapesFormulas: escapesFormulas)
    default: throw Query.invalid("format", "The value must be ndjson or csv.")
    }
    guard query["live"] == nil else {
      throw Query.invalid("format", "This parameter does not apply to a live read.")
    }
  }

  /// Responds to HEAD without a length, so that DuckDB loads the result with one GET instead of requesting ranges.
  func respondToProbe(_ request: Request) {
    let type = self == .ndjson ? ReadFormat.ndjson : "text/csv; charset=utf-8"
    request.respondHead(200, Headers([("content-type", type), ("cache-control", "no-store")]))
  }
}

/// The records or rows that an export returns as a table.
package enum ExportSource {
  case records(ExportScans)
  case view(name: String, fresh: Bool, includesKey: Bool)
}

/// Responds with a table. A SQL worker finds its columns and encodes it, which the module `Gateway` arranges.
package typealias Exporter = @Sendable (Request, ExportSource, ExportFormat) throws(Problem) -> Void
