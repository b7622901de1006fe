// Parses and validates the fields `where` and `select` of subscriptions and sinks.
import Wire

extension FilterFields {
  init(_ object: JSONFields) throws(Problem) {
    self.init()
    condition = try Self.expression("where", in: object)
    projection = try Self.expression("select", in: object)
  }

  private static func expression(_ name: String, in object: JSONFields) throws(Problem)
    -> Field<String?>
  {
    if object[name] == .null { return .set(nil) }
    guard let text = try object.text(name) else { return .absent }
    // An empty condition is often an unset variable, and must not deliver every record.
    guard !text.allSatisfy(\.isWhitespace) else {
      throw JSONFields.badValue(
        "/\(name)", "the expression is empty. Omit the field, or set it to null to remove it.")
    }
    return .set(text)
  }
}

extension Request {
  /// Returns once a worker has accepted the expressions in `fields`.
  nonisolated(nonsending) func check(_ fields: FilterFields, reading stream: String)
    async throws(Problem)
  {
    var requested: FilterSpec?
    fields.patch(&requested)
    requested?.table = engine.stream(named: stream)?.filterTable
    guard let spec = requested else { return }
    let filters = try filters()
    let error = await wait { filters.check(spec, reply: $0) }
    if let error { throw Problem(error, in: spec) }
  }
}
