// The stored state of cascading erasures: unfinished requests, and the clean-ups that they leave to journals.
import Synchronization
import Wire

extension ErasureOrigin {
  /// Makes an erasure the first of a cascade. No stream has the incarnation 0.
  package static let first = ErasureOrigin(stream: 0, id: 0)
}

extension Engine {
  /// A claim of this producer fences nothing, and replies once every append that the shard has accepted is durable.
  package static let barrierProducer = "_subscription.barrier"
}

/// The cascades that began in one stream, and whose requests have not reached every resource yet.
package struct OpenCascades: Sendable, Equatable {
  private static let countMax = 1000

  /// The digest of each cascade's keys, by the ID of its first erasure.
  private var digests: [UInt64: String] = [:]

  package var ids: [UInt64] { digests.keys.ordered() }

  /// Returns the cascade that a request with these keys continues. Their order does not matter.
  package func id(of keys: [[UInt8]]) -> UInt64? {
    let digest = Self.digest(of: keys)
    return ids.first { digests[$0] == Self.salted(digest, for: $0) }
  }

  mutating func open(_ id: UInt64, keys: [[UInt8]]) throws(CatalogError) {
    guard digests.count < Self.countMax else {
      throw .limit(
        "The stream has reached its limit of \(Self.countMax) interrupted cascades. Repeat their "
          + "requests first.")
    }
    digests[id] = Self.salted(Self.digest(of: keys), for: id)
  }

  package mutating func close(_ id: UInt64) { digests[id] = nil }

  static func digest(of keys: [[UInt8]]) -> [UInt8] {
    let digests = Set(keys).map { $0.withUnsafeBytes { Digest.sha256($0) } }
    return digests.ordered { $0.lexicographicallyPrecedes($1) }.flatMap { $0 }
      .withUnsafeBytes { Digest.sha256($0) }
  }

  static func salted(_ digest: [UInt8], for id: UInt64) -> String {
    ErasedKey(digest, salt: Array(String(id).utf8)).digest.withUnsafeBytes { Base64.encode($0) }
  }

  func write(into members: inout JSONObject) {
    guard !digests.isEmpty else { return }
    var stored = JSONObject()
    for id in ids { stored[String(id)] = digests[id].map(JSONValue.string) }
    members["open_cascades"] = .object(stored)
  }
}

extension OpenCascades {
  init(in reader: StoredFields) throws(CatalogLoadError) {
    guard reader["open_cascades"] != nil else { return }
    for (name, digest) in try reader.texts("open_cascades") {
      guard let id = UInt64(name) else { throw reader.damage("erasures.open_cascades") }
      digests[id] = digest
    }
  }
}

/// The cascades for which the journal of a subscription or connector still has to discard what it holds of erased
/// records.
///
/// Invariant: the requests are ordered by time, and have different origins.
package struct JournalCleanup: Sendable, Equatable {
  package struct Request: Sendable, Hashable {
    package var origin: ErasureOrigin
    package var time: Timestamp
  }

  private static let requestsMax = 2000

  package private(set) var requests: [Request] = []
  /// The reason that the last attempt did not finish, in full sentences.
  package var obstacle: String?

  package var isEmpty: Bool { requests.isEmpty }

  package mutating func add(_ origin: ErasureOrigin, now: Timestamp) throws(CatalogError) {
    requests.removeAll { $0.origin == origin }
    guard requests.count < Self.requestsMax else {
      throw .limit(
        "Its journal has reached the limit of \(Self.requestsMax) unfinished erasures. Retry when "
          + "they are done, and send several keys in one request.")
    }
    requests.append(Request(origin: origin, time: now))
  }

  package mutating func complete(_ done: Set<Request>) {
    requests.removeAll(where: done.contains)
    obstacle = nil
  }

  func write(into members: inout JSONObject) {
    guard !isEmpty else { return }
    var stored: JSONObject = [
      "requests": .array(requests.map { [$0.origin.value, .integer($0.time.milliseconds)] })
    ]
    if let obstacle { stored["obstacle"] = .string(obstacle) }
    members["cleanup"] = .object(stored)
  }
}

extension JournalCleanup {
  init(in reader: StoredFields) throws(CatalogLoadError) {
    guard let stored = reader["cleanup"] else { return }
    requests = try StoredFields(name: reader.name, value: stored).array("requests") { request in
      guard let origin = request[0].flatMap({ ErasureOrigin($0) }), let time = request[1]?.asInteger
      else { return nil }
      return Request(origin: origin, time: Timestamp(milliseconds: time))
    }
    obstacle = stored["obstacle"]?.asString
  }
}

/// A resource whose journal can quote records.
package protocol CleanedJournalOwner: JournaledReader {
  var cleanup: JournalCleanup { get }
}

extension Subscription: CleanedJournalOwner {
  package var cleanup: JournalCleanup { spec.cleanup }
}

extension Connector: CleanedJournalOwner {
  package var cleanup: JournalCleanup { spec.cleanup }
}

/// The resources that have a pending `JournalCleanup`. Thread-safe.
package final class JournalCleanupIndex: Sendable {
  private let owners = Mutex<[UInt64: any CleanedJournalOwner]>([:])
  /// Called on any thread after a resource with a pending clean-up has changed.
  package let changed = WatcherBox<@Sendable () -> Void>()

  /// In order of creation.
  package var pending: [any CleanedJournalOwner] {
    owners.withLock { Array($0.values) }.ordered { $0.incarnation < $1.incarnation }
  }

  func replace(_ before: (any CleanedJournalOwner)?, with now: (any CleanedJournalOwner)?) {
    if let now, !now.cleanup.isEmpty {
      owners.withLock { $0[now.incarnation] = now }
      changed.watcher?()
    } else if let before, !before.cleanup.isEmpty {
      owners.withLock { $0[before.incarnation] = nil }
    }
  }
}
