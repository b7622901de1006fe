// Follows the catalog entries that describe the whole store.
import Synchronization
import Wire

/// Thread-safe. Invariants: the version never decreases, and only the flag `authentication` is ever cleared.
package final class StoreLayout: Sendable {
  /// The raw value is the key of its counter.
  package enum Flag: String, Sendable {
    /// New small shards share NATS streams.
    case pools
    /// An erasure may have copied shards to new logs.
    case relocations
    /// Clients must authenticate, even on a node that knows no token and no JWT issuer.
    case authentication

    package static let bucket = ShardIDBlock.bucket
    package static let value = Array("1".utf8)

    /// Returns the counters that also apply to a copy of the store, which has its own logs.
    package static func removed(from counters: [MetaRecord]?) -> [MetaRecord] {
      (counters ?? []).filter { ![.pools, .relocations].contains(Flag(rawValue: $0.key)) }
    }
  }

  private struct State {
    var version: Int?
    var flags: Set<Flag>
  }

  private let state: Mutex<State>
  private let meta: any MetaStore
  /// Repeats the flag `authentication`, so that a request needs no lock.
  private let isProtected: Atomic<Bool>

  init(_ contents: CatalogContents, meta: any MetaStore) {
    state = Mutex(State(version: contents.format?.version, flags: contents.flags))
    self.meta = meta
    isProtected = Atomic(contents.flags.contains(.authentication))
  }

  package var requiresAuthentication: Bool { isProtected.load(ordering: .acquiring) }

  /// The store's format version, or nil if the catalog has no entry for it.
  package var version: Int? { state.withLock { $0.version } }

  /// The reason that this node must not serve, if newer nodes have migrated the store while it was unreachable.
  package var refusal: String? {
    version.flatMap { $0 > StoreFormat.latest ? StoreFormat.describeNewer($0) : nil }
  }

  package func has(_ flag: Flag) -> Bool { state.withLock { $0.flags.contains(flag) } }

  /// Replies on `executor` once the flag is durable.
  package func set(
    _ flag: Flag, on executor: any Executor, reply: @escaping @Sendable (MetaError?) -> Void
  ) {
    guard !has(flag) else { return executor.execute { reply(nil) } }
    meta.put(Flag.bucket, flag.rawValue, Flag.value, if: .always, on: executor) { [self] result in
      if case .success = result { note(flag, isSet: true) }
      reply(result.failure)
    }
  }

  /// Replies on `executor` once the flag `authentication` is durably cleared.
  package func allowAnonymousClients(
    on executor: any Executor, reply: @escaping @Sendable (MetaError?) -> Void
  ) {
    guard has(.authentication) else { return executor.execute { reply(nil) } }
    meta.delete(Flag.bucket, Flag.authentication.rawValue, if: .always, on: executor) {
      [self] result in
      if case .success = result { note(.authentication, isSet: false) }
      reply(result.failure)
    }
  }

  private func note(_ flag: Flag, isSet: Bool) {
    state.withLock {
      if isSet { $0.flags.insert(flag) } else if flag == .authentication { $0.flags.remove(flag) }
      isProtected.store($0.flags.contains(.authentication), ordering: .releasing)
    }
  }

  /// Starts applying the changes that other nodes make.
  package func follow() {
    meta.watch(Flag.bucket) { [weak self] change in
      if let flag = Flag(rawValue: change.key) { self?.note(flag, isSet: change.value != nil) }
      if let value = change.value { self?.apply(value, of: change.key) }
    }
  }

  private func apply(_ value: [UInt8], of key: String) {
    guard key == StoreFormat.key else { return }
    let version: Int
    do {
      version = try StoreFormat(decoding: value).version
    } catch {
      guard case .newerFormat(let newer) = error else { return }
      version = newer
    }
    state.withLock { $0.version = max($0.version ?? version, version) }
  }
}
