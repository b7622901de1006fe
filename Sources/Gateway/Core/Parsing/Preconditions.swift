// Evaluates ETags and the precondition headers of requests (RFC 9110 §13).
import Wire

extension Request {
  /// Whether a PUT has `If-None-Match: *`, and so must not accept an existing resource.
  /// - Throws: `bad_header` for any other precondition.
  package func createsOnly() throws(Problem) -> Bool {
    guard try header("if-match") == nil else {
      throw Problem(
        .badHeader,
        "If-Match is not supported on PUT, which never modifies an existing resource. Use it with "
          + "PATCH or DELETE.",
        facts: [("header", .text("if-match"))])
    }
    guard let condition = try header("if-none-match") else { return false }
    guard condition.trimmed() == "*" else {
      throw Problem(
        .badHeader, "On PUT, If-None-Match must be *, which means create only.",
        facts: [("header", .text("if-none-match"))])
    }
    return true
  }
}

/// The entity tags in a precondition header (RFC 9110 §8.8.3).
package struct EntityTags {
  /// Returns the ETag of a catalog entry. ETags never repeat, even if the resource is deleted and recreated.
  package static func tag(of version: EntryVersion) -> String {
    "\"\(version.incarnation)-\(version.revision)\""
  }

  package let isAny: Bool
  private let tags: [String]

  package init(_ text: String) {
    isAny = text.trimmed() == "*"
    tags = text.split(separator: ",").map { $0.trimmed() }
  }

  /// The comparison for If-Match, in which a weak tag never matches.
  package func matchesStrongly(_ tag: String) -> Bool { isAny || tags.contains(tag) }
  /// The comparison for If-None-Match.
  package func matchesWeakly(_ tag: String) -> Bool {
    isAny || tags.contains(tag) || tags.contains("W/" + tag)
  }
}
