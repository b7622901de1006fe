// A known reason why a copy differs from its input.
import Wire

package struct CopyDifference: Equatable, Sendable {
  /// Determines the repair. The raw values are stored.
  package enum Cause: String, Sendable {
    /// Another client changed the destination's table.
    case table
    /// Another client changed some rows of a table that no other connector writes.
    case edited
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
    /// `overwrite` writes each record of a change stream as a row.
    case versions

    /// Whether wrong rows can remain after the input has been loaded again.
    package var needsReplacement: Bool { self == .surplus || self == .settings }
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
  private static let lastingMax = 8

  /// Keeps the latest difference of each cause. Lasting ones are unrelated to each other, so several are kept.
  /// A program repeats its findings in every run. Those may have been dismissed, so they never replace later ones.
  /// Returns whether the list has changed.
  @discardableResult
  package mutating func note(_ difference: CopyDifference) -> Bool {
    func isRelated(_ other: CopyDifference) -> Bool {
      other.cause == difference.cause
        && (other.cause != .lasting || other.message == difference.message)
    }
    if contains(where: { $0 == difference || isRelated($0) && $0.at > difference.at }) {
      return false
    }
    removeAll(where: isRelated)
    append(difference)
    let lasting = indices.filter { self[$0].cause == .lasting }
    guard lasting.count > Self.lastingMax,
      let oldest = lasting.min(by: { self[$0].at < self[$1].at })
    else { return true }
    return remove(at: oldest) != difference
  }
}
