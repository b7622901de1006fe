// Caches all catalog entries of one kind by name, and writes their changes to the metadata store.
//
// Any thread may look up an entry, which holds a lock for tens of nanoseconds. Changes of one name run one at a time.
// Each is written by compare-and-set and becomes visible once it is durable.
import Storage
import Synchronization
import Wire

/// The stored form of a catalog entry.
protocol DirectoryDocument: Sendable, Equatable {
  static var bucket: String { get }
  var name: String { get }
  /// Distinguishes this entry from all earlier and later ones with the same name.
  var incarnation: UInt64 { get }
  var encoded: [UInt8] { get }
  /// The gated features that the entry uses. `FeatureGate` enables them before the entry is written.
  var features: Set<Feature> { get }
  init(name: String, decoding bytes: [UInt8]) throws(CatalogLoadError)
}

extension DirectoryDocument {
  var features: Set<Feature> { [] }
}

/// The in-memory form of a catalog entry. It is immutable, so each change creates a new object.
protocol DirectoryEntry: AnyObject, Sendable {
  associatedtype Document: DirectoryDocument
  var name: String { get }
  var revision: Revision { get }
  var incarnation: UInt64 { get }
  var version: EntryVersion { get }
  var document: Document { get }
}

final class Directory<Entry: DirectoryEntry>: Sendable {
  typealias Document = Entry.Document
  typealias Reply<Value> = @Sendable (Result<Value, CatalogError>) -> Void
  /// Builds an entry from its document. `before` is the previous revision, whose runtime state is carried over.
  typealias Maker = @Sendable (_ document: Document, Revision, _ before: Entry?) -> Entry
  /// Called after each creation, change or deletion becomes visible, in order per name.
  typealias Watcher = @Sendable (_ before: Entry?, _ now: Entry?) -> Void
  /// Loads the entries that other nodes' documents may refer to, and calls `then` with an error if that failed.
  typealias Preparation =
    @Sendable (_ on: any Executor, _ then: @escaping @Sendable (MetaError?) -> Void) -> Void
  private typealias Retry = @Sendable () -> Void

  private struct State {
    var entries: [String: Entry] = [:]
    var names = NameList()
    /// The names whose cached entry may differ from the store. The value identifies the latest invalidation, so that a
    /// reload does not clear one that happened after it began.
    var stale: [String: UInt64] = [:]
    private var invalidationCount: UInt64 = 0

    mutating func invalidate(_ name: String) {
      invalidationCount += 1
      stale[name] = invalidationCount
    }
  }

  private let state: Mutex<State>
  private let queue = PerNameQueue()
  private let meta: any MetaStore
  private let gate: FeatureGate
  private let make: Maker
  private let changed: Watcher
  private let prepare: Preparation
  /// Whether other nodes also change these entries.
  let isShared: Bool

  /// `changed` is not called for the entries in `stored`.
  init(
    _ stored: [(document: Document, revision: Revision)], meta: any MetaStore, gate: FeatureGate,
    isShared: Bool, make: @escaping Maker, changed: @escaping Watcher,
    prepare: @escaping Preparation = { $1(nil) }
  ) {
    self.isShared = isShared
    self.meta = meta
    self.gate = gate
    self.make = make
    self.changed = changed
    self.prepare = prepare
    var initial = State()
    initial.entries.reserveCapacity(stored.count)
    for (document, revision) in stored {
      let entry = make(document, revision, nil)
      initial.entries[entry.name] = entry
      gate.count(from: [], to: document.features)
    }
    initial.names = NameList(initial.entries.keys)
    state = Mutex(initial)
  }

  // MARK: Lookup

  func entry(named name: String) -> Entry? { state.withLock { $0.entries[name] } }

  /// Returns up to `limit` entries that start with `prefix` and sort after `after`, in order of name.
  func entries(prefix: String, after: String?, limit: Int) -> [Entry] {
    state.withLock { state in
      state.names.page(prefix: prefix, after: after, limit: limit).map { state.entries[$0]! }
    }
  }

  var count: Int { state.withLock { $0.entries.count } }

  /// Rejects new changes. Those that are already queued still run.
  func stop() { queue.stop() }

  // MARK: Changing

  enum Ensured: Sendable {
    case created(Entry)
    case exists(Entry)
  }

  /// Creates the entry that `draft` replies with, or checks that the existing one matches.
  /// - Parameters:
  ///   - createOnly: Whether an existing entry fails with `.alreadyExists` instead of being compared.
  ///   - differences: Returns the names of the requested fields that differ from the existing entry.
  func ensure(
    _ name: String, createOnly: Bool, on executor: any Executor,
    differences: @escaping @Sendable (Entry) throws(CatalogError) -> [String],
    draft: @escaping @Sendable (_ reply: @escaping Reply<Document>) -> Void,
    reply: @escaping Reply<Ensured>
  ) {
    modify(name, on: executor, reply: reply) { [self] finish in
      ensure(
        name, createOnly: createOnly, attempts: Self.attemptsMax, on: executor,
        differences: differences, draft: draft, finish: finish)
    }
  }

  /// One attempt. The caller has exclusive access to `name`.
  private func ensure(
    _ name: String, createOnly: Bool, attempts: Int, on executor: any Executor,
    differences: @escaping @Sendable (Entry) throws(CatalogError) -> [String],
    draft: @escaping @Sendable (_ reply: @escaping Reply<Document>) -> Void,
    finish: @escaping Reply<Ensured>
  ) {
    if let entry = entry(named: name) {
      if createOnly { return finish(.failure(.alreadyExists)) }
      let different: [String]
      do throws(CatalogError) {
        different = try differences(entry)
      } catch {
        return finish(.failure(error))
      }
      return finish(
        different.isEmpty
          ? .success(.exists(entry)) : .failure(.existsDifferently(fields: different)))
    }
    let retry = Self.retry(attempts) { [self] remaining in
      ensure(
        name, createOnly: createOnly, attempts: remaining, on: executor, differences: differences,
        draft: draft, finish: finish)
    }
    draft { [self] drafted in
      switch drafted {
      case .failure(let error): finish(.failure(error))
      case .success(let document):
        precondition(document.name == name, "a drafted document must have the requested name")
        write(adding: document.features, on: executor, retry: retry) {
          finish($0.map { .created($0) })
        } body: { [self] retry, reply in
          create(document, on: executor, retry: retry, reply: reply)
        }
      }
    }
  }

  /// How often a change is attempted when it conflicts with concurrent writers.
  private static var attemptsMax: Int { 10 }

  /// Returns a closure that runs the next attempt, or nil if this attempt is the last.
  private static func retry(
    _ attempts: Int, _ attempt: @escaping @Sendable (_ attempts: Int) -> Void
  ) -> Retry? {
    guard attempts > 1 else { return nil }
    return { attempt(attempts - 1) }
  }

  /// Runs the write in `body` after enabling `features`. A retry starts only after the gate has seen this attempt end.
  private func write(
    adding features: Set<Feature>, on executor: any Executor, retry: Retry?,
    reply: @escaping Reply<Entry>,
    body: @escaping @Sendable (Retry?, @escaping Reply<Entry>) -> Void
  ) {
    // A nil entry means that the attempt must be repeated.
    let finish: Reply<Entry?> = { result in
      switch result {
      case .success(let entry?): reply(.success(entry))
      case .success(nil): retry?()
      case .failure(let error): reply(.failure(error))
      }
    }
    gate.enable(features, on: executor, reply: finish) { written in
      let conflicted: Retry = { written(.success(nil)) }
      body(retry == nil ? nil : conflicted) { written($0.map { $0 }) }
    }
  }

  private func create(
    _ document: Document, on executor: any Executor, retry: Retry?, reply: @escaping Reply<Entry>
  ) {
    let name = document.name
    meta.put(Document.bucket, name, document.encoded, if: .absent, on: executor) { [self] result in
      guard case .success(let revision) = result else {
        return recoverFromFailedWrite(name, result, on: executor, retry: retry, reply: reply) {
          now in
          now?.incarnation == document.incarnation ? now : nil
        }
      }
      let entry = make(document, revision, nil)
      replace(nil, with: entry)
      reply(.success(entry))
    }
  }

  /// Replaces the entry with the document that `edit` replies with. An unchanged document is not written.
  func change(
    _ name: String, ifRevision: Revision?, on executor: any Executor,
    edit: @escaping @Sendable (Entry, _ reply: @escaping Reply<Document>) -> Void,
    reply: @escaping Reply<Entry>
  ) {
    modify(name, on: executor, reply: reply) { [self] finish in
      change(
        name, ifRevision: ifRevision, attempts: Self.attemptsMax, on: executor, edit: edit,
        finish: finish)
    }
  }

  /// One attempt. The caller has exclusive access to `name`.
  private func change(
    _ name: String, ifRevision: Revision?, attempts: Int, on executor: any Executor,
    edit: @escaping @Sendable (Entry, _ reply: @escaping Reply<Document>) -> Void,
    finish: @escaping Reply<Entry>
  ) {
    let entry: Entry
    do throws(CatalogError) {
      entry = try find(name, ifRevision: ifRevision)
    } catch {
      return finish(.failure(error))
    }
    let retry = Self.retry(attempts) { [self] remaining in
      change(
        name, ifRevision: ifRevision, attempts: remaining, on: executor, edit: edit, finish: finish)
    }
    edit(entry) { [self] edited in
      switch edited {
      case .failure(let error): finish(.failure(error))
      case .success(let document) where document == entry.document: finish(.success(entry))
      case .success(let document):
        precondition(
          document.name == name && document.incarnation == entry.incarnation,
          "a change must keep the name and incarnation of \(name)")
        let added = document.features.subtracting(entry.document.features)
        write(adding: added, on: executor, retry: retry, reply: finish) { [self] retry, reply in
          change(entry, to: document, on: executor, retry: retry, reply: reply)
        }
      }
    }
  }

  private func change(
    _ entry: Entry, to document: Document, on executor: any Executor, retry: Retry?,
    reply: @escaping Reply<Entry>
  ) {
    meta.put(
      Document.bucket, entry.name, document.encoded, if: .at(entry.revision), on: executor
    ) { [self] result in
      guard case .success(let revision) = result else {
        return recoverFromFailedWrite(entry.name, result, on: executor, retry: retry, reply: reply)
        { now in
          now?.document == document ? now : nil
        }
      }
      let changed = make(document, revision, entry)
      replace(entry, with: changed)
      reply(.success(changed))
    }
  }

  private func find(_ name: String, ifRevision: Revision?) throws(CatalogError) -> Entry {
    guard let entry = entry(named: name) else { throw .notFound }
    if let ifRevision, ifRevision != entry.revision { throw .revisionMismatch(entry.version) }
    return entry
  }

  /// - Parameter allow: Throws to prevent the deletion.
  func delete(
    _ name: String, ifRevision: Revision?, on executor: any Executor,
    allow: @escaping @Sendable (Entry) throws(CatalogError) -> Void, reply: @escaping Reply<Void>
  ) {
    modify(name, on: executor, reply: reply) { [self] finish in
      delete(
        name, ifRevision: ifRevision, attempts: Self.attemptsMax, on: executor, allow: allow,
        finish: finish)
    }
  }

  /// One attempt. The caller has exclusive access to `name`.
  private func delete(
    _ name: String, ifRevision: Revision?, attempts: Int, on executor: any Executor,
    allow: @escaping @Sendable (Entry) throws(CatalogError) -> Void, finish: @escaping Reply<Void>
  ) {
    let entry: Entry
    do throws(CatalogError) {
      entry = try find(name, ifRevision: ifRevision)
      try allow(entry)
    } catch {
      return finish(.failure(error))
    }
    let retry = Self.retry(attempts) { [self] remaining in
      delete(
        name, ifRevision: ifRevision, attempts: remaining, on: executor, allow: allow,
        finish: finish)
    }
    meta.delete(Document.bucket, name, if: .at(entry.revision), on: executor) { [self] result in
      guard case .success = result else {
        return recoverFromFailedWrite(name, result, on: executor, retry: retry, reply: finish) {
          now in
          now?.incarnation == entry.incarnation ? nil : ()
        }
      }
      replace(entry, with: nil)
      finish(.success(()))
    }
  }

  /// Runs `body` with exclusive access to `name`, and updates the feature markers before it replies.
  private func modify<Value: Sendable>(
    _ name: String, on executor: any Executor, reply: @escaping Reply<Value>,
    _ body: @escaping @Sendable (_ finish: @escaping Reply<Value>) -> Void
  ) {
    let finish: Reply<Value> = { [gate] outcome in
      gate.updateMarkers(on: executor) { reply(outcome) }
    }
    withExclusiveAccess(of: name, on: executor, reply: finish, body)
  }

  /// Runs `body` after all earlier operations on `name`. Later ones wait until `body` calls `finish`.
  func withExclusiveAccess<Value>(
    of name: String, on executor: any Executor, reply: @escaping Reply<Value>,
    _ body: @escaping @Sendable (_ finish: @escaping Reply<Value>) -> Void
  ) {
    let isQueued = queue.enqueue(name) { [self] done in
      let finish: Reply<Value> = { outcome in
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

  private func replace(_ before: Entry?, with now: Entry?) {
    guard let name = before?.name ?? now?.name else { return }
    state.withLock { state in
      state.entries[name] = now
      if before == nil { state.names.insert(name) }
      if now == nil { state.names.remove(name) }
    }
    gate.count(from: before?.document.features ?? [], to: now?.document.features ?? [])
    changed(before, now)
  }
}

// MARK: Reloading from the metadata store

extension Directory {
  /// Handles a failed write. After a conflict or an unknown outcome, it reloads the entry, which updates the cached
  /// revision and shows whether the write was applied.
  /// - Parameters:
  ///   - retry: Repeats the change after a conflict, based on the reloaded entry.
  ///   - done: Returns the operation's result if the reloaded entry shows that the write was applied.
  private func recoverFromFailedWrite<Value, Change>(
    _ name: String, _ failed: Result<Change, MetaError>, on executor: any Executor, retry: Retry?,
    reply: @escaping Reply<Value>, done: @escaping @Sendable (Entry?) -> Value?
  ) {
    guard case .failure(let error) = failed else {
      preconditionFailure("only a failed write needs recovery")
    }
    guard error.invalidatesCache else { return reply(.failure(CatalogError(error))) }
    state.withLock { $0.invalidate(name) }
    reload(name, on: executor) { [self] reloaded in
      guard case .success = reloaded else { return reply(.failure(CatalogError(error))) }
      guard case .undecided(let reason) = error else {
        if let retry { return retry() }
        return reply(.failure(CatalogError(error)))
      }
      if let value = done(entry(named: name)) { return reply(.success(value)) }
      reply(.failure(.failed(reason, applied: .no)))
    }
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
  func reloadStale(on executor: any Executor, then: @escaping @Sendable (MetaError?) -> Void) {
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
  func refresh(
    _ name: String, if isDue: @escaping @Sendable () -> Bool = { true }, on executor: any Executor,
    then: @escaping @Sendable (MetaError?) -> Void
  ) {
    let isQueued = queue.enqueue(name) { [self] done in
      guard isDue() else {
        done()
        return then(nil)
      }
      reload(name, on: executor) { [self] reloaded in
        if case .failure = reloaded { state.withLock { $0.invalidate(name) } }
        done()
        then(reloaded.failure)
      }
    }
    if !isQueued { executor.execute { then(nil) } }
  }

  /// Reads `name` from the store and updates the cache. The caller has exclusive access to `name`.
  private func reload(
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
        state.withLock { if $0.stale[name] == invalidation { $0.stale[name] = nil } }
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
