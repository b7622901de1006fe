// The settings of short-lived streams, and their form in a stream's catalog entry.
import Wire

/// When a stream is deleted automatically.
package enum StreamExpiry: Sendable, Equatable {
  case at(Timestamp)
  /// After this long without an append, a read or an open live reader.
  case idle(Duration)

  /// The longest idle TTL, which keeps all arithmetic on times far from an overflow.
  package static let idleMax = Duration.seconds(3650 * 86_400)
}

/// The stream that a fork was copied from.
package struct StreamFork: Sendable, Equatable {
  /// The incarnation of the first stream in the chain of forks, whose offsets remain valid in this one.
  package var origin: UInt64
  package var source: String
  package var sourceIncarnation: UInt64
  /// The offset in the source at which the copy ends.
  package var offset: Offset
  /// The length of the prefix that was copied from the data at `offset`.
  package var subOffset: Int
  /// The sources of `source`, nearest first.
  var ancestors: [String] = []
  /// The earlier forks that appended some of the inherited records, in order of offset.
  var branches: [Branch] = []

  /// The point from which a fork has its own records.
  struct Branch: Sendable, Equatable {
    var incarnation: UInt64
    var offset: Offset
  }

  package init(
    origin: UInt64, source: String, sourceIncarnation: UInt64, offset: Offset, subOffset: Int = 0
  ) {
    self.origin = origin
    self.source = source
    self.sourceIncarnation = sourceIncarnation
    self.offset = offset
    self.subOffset = subOffset
  }
}

/// The part of a stream's configuration that requires the feature `lifecycle`.
package struct StreamLifecycle: Sendable, Equatable {
  /// The media type that every append must have, in lower case and without parameters. It cannot be changed.
  package var contentType: String?
  /// The `charset` with which the Durable Streams protocol created the stream, in lower case.
  package var charset: String?
  package var expiry: StreamExpiry?
  /// The time without an append after which the server closes the stream.
  package var closeAfter: Duration?
  package var fork: StreamFork?

  package init() {}

  package var isEmpty: Bool { self == StreamLifecycle() }
  package var idleTTL: Duration? { if case .idle(let ttl) = expiry { ttl } else { nil } }
  package var expiresAt: Timestamp? { if case .at(let time) = expiry { time } else { nil } }

  /// Whether the stream's text has a charset that is not a subset of UTF-8.
  package var hasForeignCharset: Bool { charset.map { !Self.isUTF8(charset: $0) } ?? false }

  package static func isUTF8(charset: String) -> Bool {
    charset == "utf-8" || charset == "utf8" || charset == "us-ascii"
  }

  /// Whether the `ExpirySchedule` must check the stream.
  var hasDeadline: Bool { expiry != nil || closeAfter != nil }

  func store(in document: inout JSONObject) {
    if let charset { document["charset"] = .string(charset) }
    if let closeAfter { document["close_after_ms"] = .integer(closeAfter.milliseconds) }
    if let contentType { document["content_type"] = .string(contentType) }
    if let expiresAt { document["expires_at"] = .integer(expiresAt.milliseconds) }
    if let idleTTL { document["idle_ttl_ms"] = .integer(idleTTL.milliseconds) }
    if let fork {
      document["fork"] = [
        "origin": "\(fork.origin)", "source": .string(fork.source),
        "source_incarnation": "\(fork.sourceIncarnation)", "offset": "\(fork.offset)",
        "sub_offset": .integer(Int64(fork.subOffset)),
        "ancestors": .array(fork.ancestors.map(JSONValue.string)),
        "branches": .array(
          fork.branches.map { ["incarnation": "\($0.incarnation)", "offset": "\($0.offset)"] }),
      ]
    }
  }

  init(in reader: StoredFields) throws(CatalogLoadError) {
    contentType = try reader.optional("content_type", \.asString)
    charset = try reader.optional("charset", \.asString)
    closeAfter = try reader.optional("close_after_ms") { $0.asInteger.map { .milliseconds($0) } }
    if let time = try reader.optional("expires_at", \.asInteger) {
      expiry = .at(Timestamp(milliseconds: time))
    } else if let ttl = try reader.optional("idle_ttl_ms", \.asInteger) {
      expiry = .idle(.milliseconds(ttl))
    }
    if let value = reader["fork"] {
      let stored = StoredFields(name: reader.name, value: value)
      fork = StreamFork(
        origin: try stored.unsigned("origin"), source: try stored.text("source"),
        sourceIncarnation: try stored.unsigned("source_incarnation"),
        offset: Offset(try stored.unsigned("offset")),
        subOffset: Int(try stored.integer("sub_offset")))
      fork?.ancestors = try stored.array("ancestors") { $0.asString }
      for branch in try stored.array("branches", { StoredFields(name: reader.name, value: $0) }) {
        let (incarnation, offset) = (
          try branch.unsigned("incarnation"), try branch.unsigned("offset")
        )
        fork?.branches.append(StreamFork.Branch(incarnation: incarnation, offset: Offset(offset)))
      }
    }
  }
}

/// The lifecycle fields of a request. Setting one kind of expiry replaces the other.
package struct LifecycleFields: Sendable, Equatable {
  package var contentType: Field<String?> = .absent
  package var expiresAt: Field<Timestamp?> = .absent
  package var idleTTL: Field<Duration?> = .absent
  package var closeAfter: Field<Duration?> = .absent
  package var charset: Field<String?> = .absent
  package var fork: Field<StreamFork?> = .absent

  package init() {}

  func patch(_ lifecycle: inout StreamLifecycle) {
    contentType.patch(&lifecycle.contentType)
    charset.patch(&lifecycle.charset)
    closeAfter.patch(&lifecycle.closeAfter)
    fork.patch(&lifecycle.fork)
    if case .set(let time) = expiresAt, time != nil || lifecycle.expiresAt != nil {
      lifecycle.expiry = time.map(StreamExpiry.at)
    }
    if case .set(let ttl) = idleTTL, ttl != nil || lifecycle.idleTTL != nil {
      lifecycle.expiry = ttl.map(StreamExpiry.idle)
    }
  }

  func compare(with lifecycle: StreamLifecycle, _ different: inout FieldDifferences) {
    different.compare(contentType, with: lifecycle.contentType, "content_type")
    different.compare(expiresAt, with: lifecycle.expiresAt, "expires_at")
    different.compare(idleTTL, with: lifecycle.idleTTL, "idle_ttl")
    different.compare(closeAfter, with: lifecycle.closeAfter, "close_after")
    different.compare(fork, with: lifecycle.fork, "fork")
  }
}
