// Caches all catalog entries of one kind by name, and reloads those that have changed in the metadata store.
//
// Any thread may look up an entry, which holds a lock for tens of nanoseconds. Operations on one name run one at a
// time. `Resources/DirectoryWrites.swift` writes the changes.
import Synchronization
import Wire

/// The stored form of a catalog entry.
package protocol DirectoryDocument: Sendable, Equatable {
  static var bucket: String { get }
  var name: String { get }
  /// Distinguishes this entry from all earlier and later ones with the same name.
  var incarnation: UInt64 { get }
  var encoded: [UInt8] { get }
  init(name: String, decoding bytes: [UInt8]) throws(CatalogLoadError)
}

/// The in-memory form of a catalog entry. It is immutable, so each change creates a new object.
package protocol DirectoryEntry: AnyObject, Sendable {
  associatedtype Document: DirectoryDocument
  var name: String { get }
  var revision: Revision { get }
  var incarnation: UInt64 { get }
  var version: EntryVersion { get }
  var document: Document { get }
  /// Called under the directory's lock, for entries whose users hold them without looking them up again.
  func setDistrusted(_ isDistrusted: Bool)
}

extension DirectoryEntry {
  package func setDistrusted(_ isDistrusted: Bool) {}
}

/// The operations of a directory that do not depend on its kind of entry.
package protocol AnyDirectory: Sendable {
  /// Starts applying the changes that other nodes make.
  func follow(on executor: any Executor)
  func refresh(
    _ name: String, on executor: any Executor, then: @escaping @Sendable (MetaError?) -> Void)
  func reloadStale(on executor: any Executor, then: @escaping @Sendable (MetaError?) -> Void)
  func stop()
}

package final class Directory<Entry: DirectoryEntry>: AnyDirectory {
  package typealias Document = Entry.Document
  package typealias Reply<Value> = @Sendable (Result<Value, CatalogError>) -> Void
  /// Builds an entry from its document. `before` is the previous revision, whose runtime state is carried over.
  package typealias Maker = @Sendable (_ document: Document, Revision, _ before: Entry?) -> Entry
  /// Called after each creation, change or deletion becomes visible, in order per name.
  typealias Watcher = @Sendable (_ before: Entry?, _ now: Entry?) -> Void
  /// Loads the entries that other nodes' documents may refer to, and calls `then` with an error if that failed.
  typealias Preparation =
    @Sendable (_ on: any Executor, _ then: @escaping @Sendable (MetaError?) -> Void) -> Void

  /// Invariants: `names` holds the keys of `entries`, and every name in `distrusted` is in `stale`.
  private struct State {
    var entries: [String: Entry] = [:]
    var names = NameList()
    /// The names whose cached entry may differ from the store. The value identifies the latest invalidation, so that a
    /// reload does not clear one that happened after it began.
    var stale: [String: UInt64] = [:]
    /// The names whose change another node may already have confirmed to its client, although it is not loaded here.
    var distrusted: Set<String> = []
    var highestIncarnation: UInt64 = 0
    /// For each name that may be in the process of being created, `highestIncarnation` when that began.
    var creations: [String: UInt64] = [:]
    private var invalidationCount: UInt64 = 0

    mutating func invalidate(_ name: String) {
      invalidationCount += 1
      stale[name] = invalidationCount
    }
  }

  private let state: Mutex<State>
  private let queue = PerNameQueue()
  package let meta: any MetaStore
  package let layout: StoreLayout
  package let make: Maker
  private let changed: Watcher
  private let prepare: Preparation
  /// Whether other nodes also change these entries.
  package let isShared: Bool

  /// `changed` is not called for the entries in `stored`.
  init(
    _ stored: [(document: Document, revision: Revision)], meta: any MetaStore, layout: StoreLayout,
    isShared: Bool, make: @escaping Maker, changed: @escaping Watcher,
    prepare: @escaping Preparation = { $1(nil) }
  ) {
    self.isShared = isShared
    self.meta = meta
    self.layout = layout
    self.make = make
    self.changed = changed
    self.prepare = prepare
    var initial = State()
    initial.entries.reserveCapacity(stored.count)
    for (document, revision) in stored {
      let entry = make(document, revision, nil)
      initial.entries[entry.name] = entry
      initial.highestIncarnation = max(initial.highestIncarnation, entry.incarnation)
    }
    initial.names = NameList(initial.entries.keys)
    state = Mutex(initial)
  }

  // MARK: Lookup

  package func entry(named name: String) -> Entry? { state.withLock { $0.entries[name] } }

  /// Returns up to `limit` entries that start with `prefix` and sort after `after`, in order of name.
  func entries(prefix: String, after: String?, limit: Int) -> [Entry] {
    state.withLock { state in
      state.names.page(prefix: prefix, after: after, limit: limit).map { state.entries[$0]! }
    }
  }

  package var count: Int { state.withLock { $0.entries.count } }

  /// Concurrent creations can finish out of order. Unless the directory is shared, none that is unfinished will get
  /// this incarnation or a lower one.
  var announcedIncarnation: UInt64 {
    state.withLock { $0.creations.values.min() ?? $0.highestIncarnation }
  }

  /// Rejects new changes. Those that are already queued still run.
  package func stop() { queue.stop() }

  // MARK: Updating the cache

  /// Runs `body` after all earlier operations on `name`. Later ones wait until `body` calls `finish`.
  package func withExclusiveAccess<Value>(
    of name: String, on executor: any Executor, reply: @escaping Reply<Value>,
    _ body: @escaping @Sendable (_ finish: @escaping Reply<Value>) -> Void
  ) {
    let isQueued = queue.enqueue(name) { [self] done in
      state.withLock { if $0.entries[name] == nil { $0.creations[name] = $0.highestIncarnation } }
      let finish: Reply<Value> = { [self] outcome in
        state.withLock { $0.creations[name] = nil }
        done()
        reply(outcome)
      }
      guard isStale(name) else { return body(finish) }
      reload(name, on: executor) { reloaded in
        guard case .failure(let error) = reloaded else { return body(finish) }
        finish(.failure(.unreadable(error)))
      }
    }
    if !isQueued { reply(.failure(.stopping)) }
  }

  /// Whether `name` must be reloaded before use. In a cluster, a missing entry may have just been created elsewhere.
  private func isStale(_ name: String) -> Bool {
    state.withLock { $0.stale[name] != nil || isShared && $0.entries[name] == nil }
  }

  /// Marks the cached entry as possibly different from the store.
  package func invalidate(_ name: String) { state.withLock { $0.invalidate(name) } }

  /// Makes a durable change visible. The caller has exclusive access to the name.
  package func replace(_ before: Entry?, with now: Entry?) {
    guard let name = before?.name ?? now?.name else { return }
    state.withLock { state in
      assert(state.entries[name] === before, "\(name) was changed without exclusive access")
      state.entries[name] = now
      if before == nil { state.names.insert(name) }
      if now == nil { state.names.remove(name) }
      state.entries.shrinkIfSparse()
      state.highestIncarnation = max(state.highestIncarnation, now?.incarnation ?? 0)
    }
    changed(before, now)
  }
}

// MARK: Reloading from the metadata store

extension Directory {
  package func follow(on executor: any Executor) {
    meta.watch(Document.bucket) { [self] in handleChange($0, on: executor) }
  }

  /// Handles a watch notification by reloading the entry, unless the change is already cached.
  func handleChange(_ change: MetaChange, on executor: any Executor) {
    let isNew = state.withLock { state in
      let known = state.entries[change.key]?.revision
      // The deletion of an uncached entry matters only if a pending reload could still add that entry.
      let isNew =
        known.map { $0 < change.revision }
        ?? (change.value != nil || state.stale[change.key] != nil)
      if isNew { state.invalidate(change.key) }
      return isNew
    }
    if isNew { reloadStale(change.key, on: executor) }
  }

  private func reloadStale(_ name: String, on executor: any Executor) {
    // The notification's value is not used, because it may be an old revision of an entry that has been deleted.
    resolve(name, on: executor) { [self] error in
      if error == nil { return }
      executor.schedule(after: .seconds(1)) { self.reloadStale(name, on: executor) }
    }
  }

  /// Reloads all entries that are stale now. Calls `then` on `executor`, with the first error if any reload failed.
  package func reloadStale(
    on executor: any Executor, then: @escaping @Sendable (MetaError?) -> Void
  ) {
    let names = Array(state.withLock { $0.stale.keys })
    guard !names.isEmpty else { return executor.run { then(nil) } }
    let all = JoinAll<MetaError?>(names.count) { errors in
      executor.run { then(errors.lazy.compactMap { $0 }.first) }
    }
    for (index, name) in names.enumerated() {
      resolve(name, on: executor) { all.finish(index, $0) }
    }
  }

  /// Reloads `name` if it is still stale after the operations that are queued for it.
  private func resolve(
    _ name: String, on executor: any Executor, then: @escaping @Sendable (MetaError?) -> Void
  ) {
    refresh(
      name, if: { [self] in state.withLock { $0.stale[name] != nil } }, on: executor,
      then: then)
  }

  /// Reloads `name` after the operations that are queued for it. Calls `then`, with an error if the reload failed.
  package func refresh(
    _ name: String, on executor: any Executor, then: @escaping @Sendable (MetaError?) -> Void
  ) {
    refresh(name, if: { true }, on: executor, then: then)
  }

  private func refresh(
    _ name: String, if isDue: @escaping @Sendable () -> Bool, on executor: any Executor,
    then: @escaping @Sendable (MetaError?) -> Void
  ) {
    let isQueued = queue.enqueue(name) { [self] done in
      guard isDue() else {
        done()
        return then(nil)
      }
      reload(name, on: executor) { [self] reloaded in
        if case .failure = reloaded { invalidate(name) }
        done()
        then(reloaded.failure)
      }
    }
    if !isQueued { executor.execute { then(nil) } }
  }

  /// Like `refresh`, but distrusts the entry if the reload fails or exceeds `timeout`, until a later reload succeeds.
  package func refreshOrDistrust(
    _ name: String, within timeout: Duration, on executor: any Executor,
    then: @escaping @Sendable (MetaError?) -> Void
  ) {
    let distrust: @Sendable () -> Void = { [self] in
      state.withLock { state in
        state.invalidate(name)
        state.distrusted.insert(name)
        state.entries[name]?.setDistrusted(true)
      }
      reloadStale(name, on: executor)
    }
    let timer = executor.schedule(after: timeout, distrust)
    refresh(name, on: executor) { error in
      timer.cancel()
      if error != nil { distrust() }
      then(error)
    }
  }

  func isDistrusted(_ name: String) -> Bool { state.withLock { $0.distrusted.contains(name) } }

  /// Reads `name` from the store and updates the cache. The caller has exclusive access to `name`.
  package func reload(
    _ name: String, on executor: any Executor,
    then: @escaping @Sendable (Result<Void, MetaError>) -> Void
  ) {
    let invalidation = state.withLock { $0.stale[name] }
    meta.get(Document.bucket, name, on: executor) { [self] result in
      prepare(executor) { [self] error in
        do throws(MetaError) {
          let record = try result.get()
          if let error, record != nil { throw error }
          try adopt(name, record)
        } catch {
          return then(.failure(error))
        }
        // An entry that was invalidated during the read stays stale.
        state.withLock { state in
          guard state.stale[name] == invalidation else { return }
          state.stale[name] = nil
          state.distrusted.remove(name)
          state.entries[name]?.setDistrusted(false)
        }
        then(.success(()))
      }
    }
  }

  private func adopt(_ name: String, _ record: MetaRecord?) throws(MetaError) {
    let known = entry(named: name)
    guard let record else {
      if let known { replace(known, with: nil) }
      return
    }
    let document: Document
    do {
      document = try Document(name: name, decoding: record.value)
    } catch {
      throw .failed("\(error)")
    }
    if let known, known.incarnation == document.incarnation {
      guard known.revision != record.revision else { return }
      replace(known, with: make(document, record.revision, known))
    } else {
      if let known { replace(known, with: nil) }
      replace(nil, with: make(document, record.revision, nil))
    }
  }
}
