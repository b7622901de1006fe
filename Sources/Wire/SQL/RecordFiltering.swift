// The interface through which reads and subscriptions evaluate SQL expressions over records.
import NIOCore

/// The SQL expressions that select and reshape records. At least one of them is set.
package struct FilterSpec: Hashable, Sendable {
  /// A condition imposed by a ticket. It runs first and separately, so the other expressions, their errors and their
  /// warnings see only its matches. A record for which it raises an error does not match and is not reported.
  package var pinned: String?
  /// The `where` expression.
  package var condition: String?
  /// The `select` list, whose result replaces the record's value with a JSON object.
  package var projection: String?
  /// The columns of the stream that is read, which give the expressions their types. They are never stored.
  package var table: DeclaredTable?

  /// Returns nil if there is no expression.
  package init?(
    pinned: String? = nil, condition: String?, projection: String?, table: DeclaredTable? = nil
  ) {
    guard pinned != nil || condition != nil || projection != nil else { return nil }
    self.pinned = pinned
    self.condition = condition
    self.projection = projection
    self.table = table
  }

  /// Compares bytes, as SQL does. `String` would treat the composed and decomposed forms of a character as equal.
  package static func == (left: Self, right: Self) -> Bool {
    func isSame(_ left: String?, _ right: String?) -> Bool {
      guard let left, let right else { return left == right }
      return left.utf8.elementsEqual(right.utf8)
    }
    return isSame(left.pinned, right.pinned) && isSame(left.condition, right.condition)
      && isSame(left.projection, right.projection) && left.table == right.table
  }
}

/// The outcome of a filter for a range of one shard's records. Records that are not listed did not match.
package struct FilterResult: Sendable {
  package struct Match: Sendable {
    package var offset: Offset
    /// The projected value as JSON on one line, or nil if the filter has no projection.
    package var value: ByteBuffer?

    package init(offset: Offset, value: ByteBuffer?) {
      self.offset = offset
      self.value = value
    }
  }

  /// A record for which the condition or the projection raised an error.
  package struct Failure: Sendable {
    package var offset: Offset
    package var message: String

    package init(offset: Offset, message: String) {
      self.offset = offset
      self.message = message
    }
  }

  /// In offset order.
  package var matches: [Match] = []
  /// In offset order.
  package var failures: [Failure] = []
  /// The exclusive end of the evaluated range. It is after the start, and before the requested end only if the
  /// output reached a size limit. The caller then evaluates the remainder with another call.
  package var end: Offset
  package var fields = FieldObservations()
  /// Set only in a worker's response to a request for equalities.
  package var equalities: FilterEqualities?

  package init(end: Offset) { self.end = end }
}

/// Evaluates filters outside the server process. Replies run on any thread, and never within the call.
package protocol FilterEvaluator: AnyObject, Sendable {
  /// Checks the syntax, functions and size of `spec` without evaluating a record.
  func check(_ spec: FilterSpec, reply: @escaping @Sendable (SQLError?) -> Void)

  /// Finds equalities that hold for every record which matches the condition of `spec`, or else its pinned one. Any
  /// of them may be omitted.
  func findEqualities(
    in spec: FilterSpec, reply: @escaping @Sendable (Result<FilterEqualities, SQLError>) -> Void)

  /// Evaluates `spec` for the records of `chunk` whose offsets are in `range`, which must not be empty.
  /// - Parameter shard: The value of `_shard`.
  func evaluate(
    _ spec: FilterSpec, chunk: FrameChunk, range: Range<Offset>, shard: Int,
    reply: @escaping @Sendable (Result<FilterResult, SQLError>) -> Void)
}
