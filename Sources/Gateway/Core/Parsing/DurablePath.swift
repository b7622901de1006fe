// Finds the stream that a request of the Durable Streams protocol (revision 82f9963) names.
//
// The protocol is a second front end on ordinary streams of one shard. Its handlers only translate headers and offsets:
// `Appender`, `PageReader` and `TailReader` do the work. See docs/design/reads.md#the-durable-streams-protocol.
import Wire

extension Rights {
  package static let createOrManageStreams: Rights = [.createStreams, .manageStreams]
}

/// The path `/v1/stream/chat/42` is the stream `chat~42`.
///
/// A segment with characters that a name cannot have is escaped and marked: `chat/user:42` is `chat~~user_3A42`. No
/// plain path produces a marker. The marker precedes the segment, so the scope for `chat/user/` or `chat/user_*` never
/// covers it.
package enum DurablePath {
  package static let prefix = "/v1/stream/"
  /// The first segment of the protocol's optional subscription API.
  private static let reserved = "__ds"
  private static let marker = "~"
  /// Marks an escaped first segment, because a name must start with a letter or digit.
  private static let firstMarker = "0path~.~"

  /// - Parameter raw: The percent-encoded part of a path after `prefix`.
  /// - Throws: `bad_name`, or `unsupported_method` for the subscription API.
  package static func name(of raw: String) throws(Problem) -> String {
    let path = PercentCoding.decoded(raw, plusIsSpace: false) ?? ""
    let segments = path.utf8.split(separator: UInt8(ascii: "/"), omittingEmptySubsequences: false)
      .map { String(decoding: $0, as: UTF8.self) }
    guard segments[0] != reserved else {
      throw Problem(
        .unsupportedMethod,
        "The subscriptions of the Durable Streams protocol are not implemented. Create a "
          + "subscription with PUT /v1/subscriptions/NAME instead.")
    }
    let name = segments.enumerated().map { escaped($1, isFirst: $0 == 0) }.joined(separator: "~")
    guard ResourceName.isValid(name), !ResourceName.isSystemStream(path),
      path.utf8.allSatisfy({ $0 >= 0x20 && $0 != 0x7f && $0 != UInt8(ascii: "~") }),
      segments.allSatisfy({ !$0.isEmpty && $0 != "." && $0 != ".." })
    else {
      throw Problem(
        .badName,
        "A stream's path must be UTF-8 without \"~\" or control characters, and cannot name a "
          + "system stream. No segment can be empty, \".\" or \"..\". The stream's name can have "
          + "255 characters, of which each escaped byte takes three.",
        facts: [("name", .text(raw))])
    }
    return name
  }

  private static func escaped(_ segment: String, isFirst: Bool) -> String {
    // Only the first segment must start like a name.
    if ResourceName.isValid(isFirst ? segment : "0" + segment) { return segment }
    return segment.utf8.reduce(into: isFirst ? firstMarker : marker) { text, byte in
      switch Unicode.Scalar(byte) {
      case "0"..."9", "A"..."Z", "a"..."z", ".", "-":
        text.unicodeScalars.append(Unicode.Scalar(byte))
      default: text += "_" + String(byte, radix: 16, uppercase: true)
      }
    }
  }

  /// Returns the percent-encoded path of a name that `name(of:)` returned.
  package static func path(of name: String) -> String {
    var isEscaped = name.hasPrefix(firstMarker)
    var segments: [String] = []
    for part in name.dropFirst(isEscaped ? firstMarker.count : 0).split(
      separator: "~", omittingEmptySubsequences: false)
    {
      if !part.isEmpty { segments.append(String(part.map { isEscaped && $0 == "_" ? "%" : $0 })) }
      isEscaped = part.isEmpty
    }
    return prefix + segments.joined(separator: "/")
  }

  /// Returns one spelling for all encodings of a path with escaped segments, because clients differ in the characters
  /// that they percent-encode. Any other path is returned unchanged.
  package static func canonical(_ path: String) -> String {
    guard path.hasPrefix(prefix), let name = try? name(of: String(path.dropFirst(prefix.count))),
      name.hasPrefix(firstMarker) || name.firstRange(of: "~" + marker) != nil
    else { return path }
    return Self.path(of: name)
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
  /// An extension of the protocol.
  package static let closeAfter = "stream-close-after"
  package static let forkedFrom = "stream-forked-from"
  package static let forkOffset = "stream-fork-offset"
  package static let forkSubOffset = "stream-fork-sub-offset"
  package static let dataEncoding = "stream-sse-data-encoding"
}
