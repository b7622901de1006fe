// The streams that a multi-stream read covers: a list of names or a prefix.
import Wire

package enum StreamSelection {
  /// Sorted and without duplicates. The streams need not exist yet.
  case names([String])
  case prefix(String)

  package static let path = "/v1/records"
  /// The query parameters of a multi-stream read.
  package static let parameters = [
    "streams", "prefix", "from", "cursor", "live", "event", "limit", "max_bytes", "wait",
    "lastEventId", "ticket",
  ]
  /// The limit for the shards that one read follows. A cursor has an offset for each, and this keeps it below the
  /// 8 KiB that proxies commonly allow for one header.
  package static let shardsMax = 500

  package init(_ query: Query) throws(Problem) {
    switch (query["streams"], query["prefix"]) {
    case (let list?, nil):
      let names = list.split(separator: ",", omittingEmptySubsequences: false).map(String.init)
      if let invalid = names.first(where: { !ResourceName.isStream($0) }) {
        throw Query.invalid(
          "streams", "\"\(invalid)\" is not a stream name. \(Self.rule(for: invalid))")
      }
      let unique = Set(names).ordered()
      guard unique.count <= Self.shardsMax else { throw Self.overLimit }
      self = .names(unique)
    case (nil, let prefix?):
      guard prefix.isEmpty || ResourceName.isValid(prefix) else {
        throw Query.invalid(
          "prefix",
          "\"\(prefix)\" is not the start of a stream name. Do not add a wildcard. "
            + Self.rule(for: prefix))
      }
      self = .prefix(prefix)
    default:
      throw Query.invalid(
        "streams", "Set exactly one of streams=NAME,NAME and prefix=TEXT to select the streams.")
    }
  }

  private static func rule(for name: String) -> String {
    guard name.contains("/") else { return ResourceName.rule }
    return "For a path of the Durable Streams protocol, write \"~\" in place of each \"/\"."
  }

  /// The canonical path and query, to which tickets and cursors are bound.
  package var target: String {
    switch self {
    case .names(let names): "\(Self.path)?streams=\(names.joined(separator: ","))"
    case .prefix(let prefix): "\(Self.path)?prefix=\(prefix)"
    }
  }

  /// The text for which the ticket of a request must have been issued. For a multi-stream read it includes the
  /// selection, and otherwise it is the path.
  static func ticketTarget(of head: RequestHead) -> String {
    guard head.path == path,
      let query = try? Query(head.query ?? "", known: StreamSelection.parameters),
      let selection = try? StreamSelection(query)
    else { return DurablePath.canonical(head.path) }
    return selection.target
  }

  /// The listed names, or none for a prefix.
  package var names: [String] { if case .names(let names) = self { names } else { [] } }

  /// Every selected name starts with one of these.
  package var prefixes: [String] { if case .prefix(let prefix) = self { [prefix] } else { names } }

  /// - Throws: `forbidden` unless the client may read every listed stream, or some name with the prefix.
  package func authorize(_ request: Request) throws(Problem) {
    for name in names { try request.require(.readStreams, on: name) }
    guard case .prefix(let prefix) = self else { return }
    let overlaps = request.access.scopes.onlyReading.all.contains { scope in
      let pattern = scope.pattern ?? "*"
      return pattern.hasPrefix(prefix)
        || pattern.hasSuffix("*") && prefix.hasPrefix(pattern.dropLast())
    }
    if !overlaps { try request.require(.readStreams, on: prefix + "*") }
  }

  package static var overLimit: Problem {
    Problem(
      .tooManyShards,
      "The selected streams have more than \(shardsMax) shards in total, which is the limit for "
        + "one read. Use a longer prefix or a shorter list, or close finished streams, which do "
        + "not count for a prefix.",
      facts: [("shards_max", .number(shardsMax))])
  }
}
