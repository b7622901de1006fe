// The catalog's storage interface: a small, durable key-value store with compare-and-set.
//
// SQLite and a JetStream stream implement it, so it offers only what both can: atomic changes of a single key.
import Wire

/// The version of a key, which increases with each change.
public struct Revision: Hashable, Comparable, Sendable, CustomStringConvertible {
  public let rawValue: UInt64
  public init(_ rawValue: UInt64) { self.rawValue = rawValue }
  public static func < (left: Self, right: Self) -> Bool { left.rawValue < right.rawValue }
  public var description: String { String(rawValue) }
}

public struct MetaRecord: Sendable, Equatable {
  public var key: String
  public var value: [UInt8]
  public var revision: Revision
  public init(key: String, value: [UInt8], revision: Revision) {
    self.key = key
    self.value = value
    self.revision = revision
  }
}

/// The precondition of a change.
public enum MetaCondition: Sendable, Equatable {
  case absent
  case at(Revision)
  case always
}

public enum MetaError: Error, Sendable, Equatable {
  /// The condition failed and nothing changed. Carries the current revision, or nil if the key is absent.
  case conflict(Revision?)
  /// The operation had no effect.
  case failed(String)
  /// The outcome is unknown.
  case undecided(String)
}

extension MetaError: CustomStringConvertible {
  public var description: String {
    switch self {
    case .conflict: "the entry was modified concurrently"
    case .failed(let reason), .undecided(let reason): reason
    }
  }
}

/// An update or deletion of a key.
public struct MetaChange: Sendable, Equatable {
  public var key: String
  /// Nil for a deletion.
  public var value: [UInt8]?
  /// Greater than all earlier revisions of the key.
  public var revision: Revision
  public init(key: String, value: [UInt8]?, revision: Revision) {
    self.key = key
    self.value = value
    self.revision = revision
  }
}

public protocol MetaStore: AnyObject, Sendable {
  /// Returns all entries of `bucket`, sorted by key. Blocks, so it is meant for startup.
  func list(_ bucket: String) throws(MetaError) -> [MetaRecord]

  /// Replies on `executor` with the key's durable value, or nil. By then, earlier changes of the key with an unknown
  /// outcome are resolved, and `watch` has reported all changes that were made before this call.
  func get(
    _ bucket: String, _ key: String, on executor: any Executor,
    reply: @escaping @Sendable (Result<MetaRecord?, MetaError>) -> Void)

  /// Sets `key` if `condition` holds, and replies on `executor` once that is durable. Concurrent calls share a sync.
  func put(
    _ bucket: String, _ key: String, _ value: [UInt8], if condition: MetaCondition,
    on executor: any Executor,
    reply: @escaping @Sendable (Result<Revision, MetaError>) -> Void)

  /// Removes `key` if `condition` holds, and replies on `executor` once that is durable.
  func delete(
    _ bucket: String, _ key: String, if condition: MetaCondition, on executor: any Executor,
    reply: @escaping @Sendable (Result<Void, MetaError>) -> Void)

  /// Calls `changed` serially with the changes that other nodes have made to `bucket` since this store was opened, in
  /// order for each key. Changes that are already known may be included. Call this at most once per bucket.
  func watch(_ bucket: String, changed: @escaping @Sendable (MetaChange) -> Void)

  /// Completes the queued changes. Replies on any executor.
  func close(reply: @escaping @Sendable () -> Void)
}

extension MetaStore {
  /// A store that is not shared has no changes to report.
  public func watch(_ bucket: String, changed: @escaping @Sendable (MetaChange) -> Void) {}
}

/// A shared store, which keeps a tombstone for each deleted key so that other nodes learn of the deletion.
package protocol PurgingMetaStore {
  /// Purges each tombstone one to two intervals after its deletion, while `isDue` is true on at least one node. Call
  /// this on every node, once the watches are registered.
  func purgeTombstones(every interval: Duration, while isDue: @escaping @Sendable () -> Bool)
}
