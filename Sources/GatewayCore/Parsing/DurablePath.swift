// Finds the stream that a request of the Durable Streams protocol (revision 82f9963) names.
//
// The protocol is a second front end on ordinary streams of one shard. Its handlers only translate headers and offsets:
// `Appender`, `PageReader` and `TailReader` do the work. See docs/decisions/031-durable-streams.md.
import Wire

extension Rights {
  package static let createOrManageStreams: Rights = [.createStreams, .manageStreams]
}

/// The path `/v1/stream/chat/42` is the stream `chat~42`.
package enum DurablePath {
  package static let prefix = "/v1/stream/"
  /// The first segment of the protocol's optional subscription API.
  private static let reserved = "__ds"

  /// - Parameter raw: The percent-encoded part of a path after `prefix`.
  /// - Throws: `bad_name`, or `unsupported_method` for the subscription API.
  package static func name(of raw: String) throws(Problem) -> String {
    let path = PercentCoding.decoded(raw, plusIsSpace: false) ?? ""
    let segments = path.split(separator: "/", omittingEmptySubsequences: false)
    guard segments[0] != reserved else {
      throw Problem(
        .unsupportedMethod,
        "The subscriptions of the Durable Streams protocol are not implemented. Create a "
          + "subscription with PUT /v1/subscriptions/NAME instead.")
    }
    let name = segments.joined(separator: "~")
    guard ResourceName.isValid(name), !path.contains("~"),
      segments.allSatisfy({ !$0.isEmpty && $0 != "." && $0 != ".." })
    else {
      throw Problem(
        .badName,
        "A stream's path must start with a letter or digit and have at most 255 characters. It can "
          + "contain ASCII letters, digits, \".\", \"_\", \"-\" and \"/\". No segment can be "
          + "empty, \".\" or \"..\".", facts: [("name", .text(raw))])
    }
    return name
  }

  static func path(of name: String) -> String {
    prefix + name.split(separator: "~", omittingEmptySubsequences: false).joined(separator: "/")
  }
}

extension Request {
  /// Returns the stream that a Durable Streams path names.
  /// - Throws: `stream_not_found`, `stream_replaced` for a deleted stream that has forks, or `exists_differently`.
  package func durableStream() throws(Problem) -> Stream {
    let name = try name()
    if let stream = try durableStream(named: name) { return stream }
    guard !engine.hasForks(name) else { throw Problem(.streamReplaced, deletedSource: name) }
    // This path is more likely a mistyped native one. A cluster node refreshes its catalog first.
    if name.hasSuffix("~records"), hasRefreshedCatalog || !engine.isClustered {
      let native = "/v1/streams/" + head.path.dropFirst(DurablePath.prefix.count)
      throw Problem(.notFound, "No stream exists at this path. Did you mean \(native)?")
    }
    throw Problem(missingDurableStream: name)
  }

  /// Returns nil if the stream does not exist.
  /// - Throws: `exists_differently` if it has several shards.
  package func durableStream(named name: String) throws(Problem) -> Stream? {
    guard let stream = engine.stream(named: name), !engine.hasExpired(stream) else { return nil }
    guard stream.shards.count == 1 else {
      throw Problem(
        .existsDifferently,
        "The stream \"\(name)\" has \(stream.shards.count) shards, but the Durable Streams "
          + "protocol requires one. Use /v1/streams/\(name)/records.",
        facts: [("fields", .list(["shards"]))]
      )
    }
    return stream
  }

  /// Parses the parameters in `known`. The protocol requires that all others are ignored.
  package func query(ignoringAllBut known: [String]) throws(Problem) -> Query {
    guard let raw = head.query else { return Query() }
    let parts = raw.split(separator: "&").filter { known.contains(String($0.prefix { $0 != "=" })) }
    return try Query(parts.joined(separator: "&"), known: known)
  }

  /// Calls `proceed` once the tail and the closed state of `stream` are current, or else fails the request.
  package func refresh(_ stream: Stream, then proceed: @escaping (Request) throws(Problem) -> Void)
  {
    let confined = Confined((self, proceed), to: executor)
    engine.refresh(stream.shards, within: timeLeft, on: executor) { error in
      let (request, proceed) = confined.value
      if let error { return request.fail(Problem(LogError(error))) }
      do throws(Problem) { try proceed(request) } catch { request.fail(error) }
    }
  }
}

extension Problem {
  package init(missingDurableStream name: String) {
    self.init(
      .streamNotFound,
      "The stream \"\(name)\" does not exist; create it with PUT \(DurablePath.path(of: name)). "
        + "This path uses the Durable Streams protocol; the native API is at /v1/streams/.",
      facts: [("stream", .text(name))])
  }

  /// The protocol uses status 410 or 409 for a deleted stream that has forks, depending on the operation.
  package init(_ code: ErrorCode, deletedSource name: String) {
    self.init(
      code,
      "The stream \"\(name)\" was deleted, and its path is reserved until its last fork is "
        + "deleted. Use a fork or another path.", facts: [("stream", .text(name))])
  }
}

/// The names of the protocol's headers.
package enum DurableHeader {
  package static let nextOffset = "stream-next-offset"
  package static let upToDate = "stream-up-to-date"
  package static let closed = "stream-closed"
  package static let cursor = "stream-cursor"
  package static let ttl = "stream-ttl"
  package static let expiresAt = "stream-expires-at"
  package static let forkedFrom = "stream-forked-from"
  package static let forkOffset = "stream-fork-offset"
  package static let forkSubOffset = "stream-fork-sub-offset"
  package static let dataEncoding = "stream-sse-data-encoding"
}
