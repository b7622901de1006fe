// A known reason why a copy differs from its input.
import Wire

package struct CopyDifference: Equatable, Sendable {
  /// Determines the repair. The raw values are stored.
  package enum Cause: String, Sendable {
    /// Another client changed the destination's table.
    case table
    /// The table can have rows that the input does not have.
    case surplus
    /// Another connector has replaced the rows of a shared table.
    case displaced
    /// The sink's settings changed after it had written rows.
    case settings
    /// The source's log does not list the rows of some change.
    case sourceGap = "source_gap"
    /// The keys of a mirrored stream's earlier rows were trimmed.
    case trimmedKeys = "trimmed_keys"
    /// Copying again would give the same result.
    case lasting
  }

  package var cause: Cause
  /// Can quote a key.
  package var message: String
  package var at: Timestamp

  package init(_ cause: Cause, _ message: String, at: Timestamp) {
    (self.cause, self.message, self.at) = (cause, message.cut(toBytes: 1 << 10), at)
  }

  /// Reads a `document`, or the `gap` of a program's trace.
  init?(_ document: JSONValue?, cause: Cause? = nil) {
    guard let message = document?["message"]?.asString, let at = document?["at"]?.asInteger,
      let cause = document?["cause"]?.asString.flatMap(Cause.init) ?? cause
    else { return nil }
    self.init(cause, message, at: Timestamp(milliseconds: at))
  }

  var document: JSONValue {
    [
      "cause": .string(cause.rawValue), "message": .string(message),
      "at": .integer(at.milliseconds),
    ]
  }
}

extension [CopyDifference] {
  /// Keeps the latest difference of each cause.
  package mutating func note(_ difference: CopyDifference) {
    self = filter { $0.cause != difference.cause } + [difference]
  }
}
