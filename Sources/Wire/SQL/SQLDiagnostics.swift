// The errors and warnings of SQL statements and expressions.

/// The reason that a statement or filter was rejected or stopped.
package struct SQLError: Error, Sendable, Equatable {
  package enum Kind: UInt8, Sendable {
    /// The text has a syntax error, or uses something that is not allowed.
    case invalid
    /// The statement names a stream that does not exist or that the caller may not read.
    case unknownStream
    /// The statement raised an error while it ran, such as an integer overflow.
    case failed
    /// The statement exceeded its limit on time, memory, temporary files or rows.
    case limitExceeded
    /// Too many statements or filters are in use. A later attempt may succeed.
    case busy
    /// A worker could not start or exited for another reason. A later attempt may succeed.
    case unavailable
    /// The disk has too little space for temporary files or state. A later attempt may succeed.
    case diskFull
  }

  /// The text that an error refers to.
  package enum Clause: UInt8, Sendable {
    case statement, pinned, condition, projection
  }

  package var kind: Kind
  /// A complete message, which names the limit or suggests a correction where there is one.
  package var message: String
  package var clause: Clause
  /// The zero-based position of the error in the clause's text, in Unicode scalars.
  package var position: Int?
  /// Whether a continuous query can continue by dropping the window or record that failed.
  package var isSkippable = false

  package init(
    _ kind: Kind, _ message: String, in clause: Clause = .statement, at position: Int? = nil
  ) {
    self.kind = kind
    self.message = message
    self.clause = clause
    self.position = position
  }
}

/// What an evaluation saw of the fields that its text names. Warnings are derived from the observations of all batches.
package struct FieldObservations: Sendable, Equatable {
  package struct Field: Sendable, Equatable {
    package var occurred = false
    package var wasText = false
    package var wasNumber = false
    /// Whether the text compares the field directly with a literal of that type.
    package var isComparedWithText = false
    package var isComparedWithNumber = false
    /// A field with a similar name that occurred in records without this field.
    package var similarName: String?

    package init() {}
  }

  /// The number of records that were observed. Records that a pinned condition excludes are not counted.
  package var records = 0
  /// By the name of a field, or by the text of a JSON path lookup.
  package var fields: [String: Field] = [:]
  /// Complete warnings that hold regardless of other batches. Their number is bounded by the length of the text.
  package var notes: Set<String> = []

  package init() {}

  private static let streamInfix = " of the stream "

  /// The key of the additional entry for a field that a statement reads in several streams.
  package static func name(ofField name: String, in stream: String) -> String {
    name + streamInfix + stream
  }

  package mutating func merge(_ other: FieldObservations) {
    records += other.records
    notes.formUnion(other.notes)
    fields.merge(other.fields) { mine, theirs in
      var field = mine
      field.occurred = mine.occurred || theirs.occurred
      field.wasText = mine.wasText || theirs.wasText
      field.wasNumber = mine.wasNumber || theirs.wasNumber
      field.isComparedWithText = mine.isComparedWithText || theirs.isComparedWithText
      field.isComparedWithNumber = mine.isComparedWithNumber || theirs.isComparedWithNumber
      field.similarName = mine.similarName ?? theirs.similarName
      return field
    }
  }

  /// The messages about fields, followed by the notes.
  package var warnings: [String] { fieldWarnings + notes.ordered() }

  /// Messages about fields that never occurred and about text that is compared with numbers, sorted by field.
  private var fieldWarnings: [String] {
    guard records > 0 else { return [] }
    return fields.ordered { $0.key < $1.key }.compactMap { name, field in
      if !field.occurred {
        // One warning is enough for a field that no stream has.
        let plain = name.lastIndex(of: " ").map {
          String(name[...$0].dropLast(Self.streamInfix.count))
        }
        if let plain, name.hasPrefix(plain + Self.streamInfix), fields[plain]?.occurred == false {
          return nil
        }
        let hint = field.similarName.map { " Did you mean \($0)?" } ?? ""
        return
          "The field \(name) does not occur in any scanned record, so it is always NULL.\(hint)"
      }
      if field.wasText, field.isComparedWithNumber {
        return
          "The field \(name) contains text but is compared with a number, which it never "
          + "equals. Use CAST(... AS numeric) to compare it as a number."
      }
      if field.wasNumber, field.isComparedWithText {
        return "The field \(name) contains numbers but is compared with text, which never equals a "
          + "number. Remove the quotes, or use CAST(... AS TEXT)."
      }
      if field.wasText, field.wasNumber {
        return "The field \(name) contains both text and numbers. Text sorts after every number."
      }
      return nil
    }
  }
}

extension SQLError {
  package static func explainHiddenField(_ name: String, of stream: String) -> String {
    "The name \(name) is ambiguous, because it is both a result column and a field of "
      + "\(stream). Qualify the field with the stream, or rename the result column."
  }
}
