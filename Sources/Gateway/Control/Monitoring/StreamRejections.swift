// Handles `GET /v1/streams/{stream}/rejections`, and decides what a client may see of a rejection.
import Engine
import Wire

enum StreamRejections {
  nonisolated(nonsending) static func list(_ request: Request) async throws(Problem) {
    _ = try request.query([])
    let name = try request.name()
    let generation = request.loop.gateway.generation(ofStream: name)
    let (answers, missing) = await request.askNodes(.streamRejections(name, generation: generation))
    let items = merged(answers.flatMap { $0.answer.asArray ?? [] })
      .compactMap { redacted($0, of: name, for: request.access) }
    guard generation != nil || !items.isEmpty || !missing.isEmpty else {
      throw Problem(missing: .stream, name)
    }
    request.respond(["items": .array(items), "missing_nodes": request.missingNodes(missing)])
  }

  /// This node's answer to `NodeQuestion.streamRejections`. It includes the rejections from a time when no stream had
  /// the name, and omits those of a deleted stream.
  static func local(of name: String, generation: UInt64?, _ gateway: Gateway) -> JSONValue {
    let groups = gateway.rejections.streams.flatMap { $0.groups(of: name) }
      .filter { $0.cause.generation == nil || $0.cause.generation == generation }
    return .array(groups.reversed().map(document(of:)))
  }

  static func document(of group: RejectionHistory.Group) -> JSONValue {
    var document = group.latest.document
    document["first_time"] = .time(group.first)
    document["count"] = .int(group.count)
    document["code"] = .string(group.cause.reason)
    document["token"] = group.cause.token.map(JSONValue.string) ?? JSONValue.null
    document["user_agent"] = group.cause.userAgent.map(JSONValue.string) ?? JSONValue.null
    return .object(document)
  }

  /// RFC 3339 times in UTC sort chronologically.
  static func isNewer(_ item: JSONValue, _ other: JSONValue) -> Bool {
    item["time"]?.asString ?? "" > other["time"]?.asString ?? ""
  }

  /// Combines the items that have the same code, token and user agent, and returns the newest first.
  private static func merged(_ items: [JSONValue]) -> [JSONValue] {
    let groups = Dictionary(grouping: items.sorted(by: isNewer)) { item in
      ["code", "token", "user_agent"].map { item[$0]?.asString }
    }
    return groups.values.compactMap { parts -> JSONValue? in
      guard var item = parts[0].asObject,
        let first = parts.compactMap({ $0["first_time"]?.asString }).min()
      else { return .none }
      item["first_time"] = .string(first)
      item["count"] = .integer(parts.compactMap { $0["count"]?.asInteger }.reduce(0, +))
      return .object(item)
    }.sorted(by: isNewer)
  }

  /// The errors with these statuses describe a request's headers or size, and never its records.
  private static let statusesWithoutContent: Set<Int64> = [401, 403, 404, 405, 408, 413, 415, 429]

  /// Removes the error messages that can quote records.
  static func forgetDetails(of names: [String], _ gateway: Gateway) {
    for log in gateway.rejections.streams {
      for name in names {
        log.forgetDetails(of: name) { !statusesWithoutContent.contains(Int64($0.status)) }
      }
    }
  }

  /// Returns what the client may see of `item`, or nil if that is nothing. A token that can only append may be public,
  /// for example in a web page, so it sees neither other tokens nor addresses.
  static func redacted(_ item: JSONValue, of name: String, for access: Access) -> JSONValue? {
    if access.scopes.allow(.readStreams, on: name) { return item }
    guard var document = item.asObject else { return .none }
    if !access.scopes.allow(.manageStreams, on: name) {
      guard item["token"]?.asString == access.holder else { return .none }
      document["address"] = JSONValue.null
    }
    if !statusesWithoutContent.contains(item["status"]?.asInteger ?? 0) {
      document["detail"] = .string(
        "The error can quote records, so it requires the scope streams:read.")
    }
    return .object(document)
  }
}
