// Converts SQL errors to problem documents, and gives requests access to the SQL services.
import Wire

extension Problem {
  /// - Parameter text: The text of the error's clause, from which the detail quotes an excerpt.
  package init(_ error: SQLError, text: String?) {
    let code: ErrorCode =
      switch error.kind {
      case .invalid: .invalidSQL
      case .unknownStream: .sqlUnknownStream
      case .failed: .sqlFailed
      case .limitExceeded, .diskFull: .sqlLimitExceeded
      case .busy: .sqlBusy
      case .unavailable: .sqlUnavailable
      }
    self.init(code, error.message)
    if retryable { return }
    facts.append(("clause", .text(error.clause.name)))
    guard let position = error.position, position >= 0 else { return }
    facts.append(("position", .long(UInt64(position))))
    guard let text else { return }
    if let last = detail.last, !".?!".contains(last) { detail += "." }
    detail += " " + Self.describe(position, in: text, error.clause)
  }

  /// Converts an error of the filter `spec`.
  package init(_ error: SQLError, in spec: FilterSpec) {
    let text: String? =
      switch error.clause {
      case .statement: nil
      case .pinned: spec.pinned
      case .condition: spec.condition
      case .projection: spec.projection
      }
    self.init(error, text: text)
    // An error of the whole filter, such as a time limit, belongs to no clause.
    if error.clause == .statement { facts.removeAll { $0.name == "clause" } }
  }

  package static let sqlDisabled: Problem = {
    var problem = Problem(.sqlUnavailable, "This server was started without SQL workers.")
    problem.isFinal = true
    return problem
  }()

  /// Returns a sentence that locates `position` and quotes the text around it on one line.
  private static func describe(_ position: Int, in text: String, _ clause: SQLError.Clause)
    -> String
  {
    let contextMax = 30
    let scalars = text.unicodeScalars.map { $0.value < 0x20 ? " " : $0 }
    let position = min(position, scalars.count)
    let (start, end) = (max(0, position - contextMax), min(scalars.count, position + contextMax))
    let before =
      (start > 0 ? "..." : "") + String(String.UnicodeScalarView(scalars[start..<position]))
    let after =
      String(String.UnicodeScalarView(scalars[position..<end])) + (end < scalars.count ? "..." : "")
    let subject =
      switch clause {
      case .statement: "the statement"
      case .pinned: "the ticket's condition"
      case .condition, .projection: "`\(clause.name)`"
      }
    return "At position \(position) of \(subject): \(before)[here]\(after)"
  }
}

extension SQLError.Clause {
  /// The value of a problem's `clause` member.
  fileprivate var name: String {
    switch self {
    case .statement: "sql"
    case .pinned: "ticket"
    case .condition: "where"
    case .projection: "select"
    }
  }
}

extension Request {
  /// - Throws: `sql_unavailable` if the server has no SQL workers.
  package func filters() throws(Problem) -> any FilterEvaluator {
    guard let filters = loop.configuration.filters else { throw .sqlDisabled }
    return filters
  }

  /// - Throws: `sql_unavailable` if the server has no SQL workers.
  package func statements() throws(Problem) -> any StatementRunner {
    guard let statements = loop.configuration.statements else { throw .sqlDisabled }
    return statements
  }
}
