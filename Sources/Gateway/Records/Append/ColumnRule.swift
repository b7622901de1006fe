// Rejects the records that do not fit the declared columns of their stream.
import GatewayCore
import Wire

extension RecordRules {
  /// Calls `add` with the key that the columns give the record, or else with its own.
  /// - Throws: `column_mismatch`, without the record's place in the request.
  func admit(
    _ value: UnsafeRawBufferPointer, _ attributes: RecordAttributes,
    add: (UnsafeRawBufferPointer?) throws(Problem) -> Void
  ) throws(Problem) {
    guard attributes.contentType == nil else { throw problem(.notObject) }
    if let key = attributes.key, value[0] == UInt8(ascii: "n") {
      guard isPossible(key: key) else {
        let names = columns.filter(\.isKey).map(\.name).joined(separator: ", ")
        throw Problem(
          .columnMismatch,
          "No row can have this key, so null would delete nothing. A key has the value of "
            + "\(names), and several values form a JSON array without spaces.")
      }
      return try add(key)
    }
    func addMatching(_ key: UnsafeRawBufferPointer) throws(Problem) {
      guard attributes.key?.elementsEqual(key) == false else { return try add(key) }
      throw Problem(
        .columnMismatch,
        "The key differs from the one that the stream's key columns give. Send the record without "
          + "a key.")
    }
    let plainKey: UnsafeRawBufferPointer?
    do { plainKey = try check(value) } catch { throw problem(error) }
    if let plainKey { return try addMatching(plainKey) }
    guard hasKey else { return try add(attributes.key) }
    try key(of: value).withUnsafeBufferPointer { key throws(Problem) in
      try addMatching(UnsafeRawBufferPointer(key))
    }
  }

  private func problem(_ mismatch: Mismatch) -> Problem {
    func problem(_ detail: String, field: String, type: String?) -> Problem {
      let expected: [(name: String, value: Problem.Fact)] =
        type.map { [("expected", .text($0))] } ?? []
      return Problem(.columnMismatch, detail, facts: [("field", .text(field))] + expected)
    }
    switch mismatch {
    case .notObject:
      return Problem(
        .columnMismatch,
        "The stream has columns, so a record must be a JSON object, or null with a key. An array "
          + "of objects needs split=true.")
    case .unknownField(let name):
      let hint = Spelling.nearest(to: name, among: columns.map(\.name)).map {
        "Did you mean \"\($0)\"?"
      }
      let shown = String(name.prefix(100))
      return problem(
        "The stream has no column \"\(shown)\". "
          + (hint ?? "Omit the field, or add it to the stream's columns."), field: shown, type: nil)
    case .missing(let column):
      return problem(
        "The field \"\(column.name)\" is required, and must not be null.", field: column.name,
        type: column.type)
    case .wrongValue(let column, let type):
      let labels = JSONValue.texts(Array(column.labels.prefix(20))).text()
      return problem(
        "The field \"\(column.name)\" has the type \(type.name), so it must be "
          + "\(type == .enumeration ? "one of \(labels)" : type.expectation).", field: column.name,
        type: column.type)
    }
  }
}
