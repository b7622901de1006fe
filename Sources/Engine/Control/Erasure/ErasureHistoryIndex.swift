// Keeps the bucket `erasure-history` in memory, so that a status request looks only at the entries that concern it.
import Synchronization
import Wire

/// Thread-safe. The first status request loads the bucket. All writes to it must go through this class.
package final class ErasureHistoryIndex: Sendable {
  enum Term: Hashable {
    case stream(String)
    case cascade(ErasureOrigin)
    case replay
    case corrupt
  }

  private struct Entry {
    /// Nil if the entry is corrupt.
    var history: ErasureHistory?
    var revision: Revision

    var terms: [Term] {
      guard let history else { return [.corrupt] }
      return history.origins.map(Term.cascade) + (history.replayed.isEmpty ? [] : [.replay])
        + (history.kind == .stream ? [.stream(history.name)] : [])
    }
  }

  private enum Phase {
    case unused
    /// A listing that is in progress can still have the removed keys.
    case loading(removed: Set<String>)
    case loaded
  }

  /// Invariant: `keys` has exactly the terms of `entries`.
  private struct State {
    var phase = Phase.unused
    var entries: [String: Entry] = [:]
    var keys: [Term: Set<String>] = [:]

    mutating func set(_ key: String, to entry: Entry?) {
      if case .unused = phase { return }
      if let entry, let known = entries[key], known.revision >= entry.revision { return }
      if entry == nil, case .loading(let removed) = phase {
        phase = .loading(removed: removed.union([key]))
      }
      for term in entries[key]?.terms ?? [] {
        keys[term]?.remove(key)
        if keys[term]?.isEmpty == true { keys[term] = nil }
      }
      entries[key] = entry
      for term in entry?.terms ?? [] { keys[term, default: []].insert(key) }
    }
  }

  private let state = Mutex(State())
  private let meta: any MetaStore
  private let list: ErasureList

  fileprivate init(_ meta: any MetaStore, _ list: ErasureList) {
    (self.meta, self.list) = (meta, list)
  }

  /// In a cluster, catch up with the catalog afterwards.
  /// - Throws: If the bucket is unreadable, or an entry that can be about `name` or its cascades is corrupt.
  package func load(for name: String) async throws {
    let phase = state.withLock { state in
      let before = state.phase
      if case .unused = before { state.phase = .loading(removed: []) }
      return before
    }
    switch phase {
    case .unused:
      meta.watch(ErasureHistory.bucket) { [weak self] in self?.note($0.key, $0.value, $0.revision) }
      try await readBucket()
    case .loading: try await readBucket()
    case .loaded: break
    }
    let corrupt = state.withLock { $0.keys[.corrupt] ?? [] }
    if let key = corrupt.first(where: { ErasureHistory.mayConcern(name, key: $0) }) {
      throw MetaError.failed("the entry \(ErasureHistory.bucket)/\(key) is corrupt")
    }
  }

  private func readBucket() async throws {
    for record in try await list.records(in: ErasureHistory.bucket) {
      let entry = Entry(history: ErasureHistory(decoding: record.value), revision: record.revision)
      state.withLock { state in
        guard case .loading(let removed) = state.phase, !removed.contains(record.key) else {
          return
        }
        state.set(record.key, to: entry)
      }
    }
    state.withLock { $0.phase = .loaded }
  }

  private func note(_ key: String, _ value: [UInt8]?, _ revision: Revision) {
    let entry = value.map { Entry(history: ErasureHistory(decoding: $0), revision: revision) }
    state.withLock { $0.set(key, to: entry) }
  }

  /// Writes nothing if the history is empty.
  func save(
    _ history: ErasureHistory, on executor: any Executor, reply: @escaping CatalogReply<Void>
  ) {
    guard let key = history.key else { return reply(.success(())) }
    let value = history.encoded
    // Unlike a conditional write, this one can use the reserve of a full disk.
    meta.put(ErasureHistory.bucket, key, value, if: .always, on: executor) { [self] result in
      reply(
        result.map { note(key, value, $0) }.mapError {
          .failed("the status of the erasures cannot be saved: \($0)", applied: .no)
        })
    }
  }

  package func remove(_ key: String, on executor: any Executor) async throws {
    try await list.remove(key, from: ErasureHistory.bucket, on: executor)
    state.withLock { $0.set(key, to: nil) }
  }

  /// Returns the latest entry of each resource, newest resource first. A deletion that failed has left an earlier one.
  fileprivate func histories(with term: Term) -> [ErasureHistory] {
    let entries = state.withLock { state in
      (state.keys[term] ?? []).compactMap { state.entries[$0] }
    }
    var latest: [UInt64: ErasureHistory] = [:]
    for history in entries.sorted(by: { $0.revision < $1.revision }).compactMap(\.history) {
      latest[history.incarnation] = history
    }
    return latest.values.sorted { $0.incarnation > $1.incarnation }
  }
}

/// The lookups find nothing until `erasureHistories` is loaded.
extension Engine {
  package var erasureHistories: ErasureHistoryIndex {
    let list = erasureList
    return attachments.value { ErasureHistoryIndex(meta, list) }
  }

  /// Returns the deleted streams and views that had this name, newest first.
  package func deletedErasureHistories(for name: String) -> [ErasureHistory] {
    deletedHistories(with: .stream(name))
  }

  /// Returns the resources that were deleted before their part of the cascade was done.
  package func deletedParts(of cascade: ErasureOrigin) -> [ErasureHistory] {
    deletedHistories(with: .cascade(cascade))
  }

  /// The resources that were deleted before they had repeated the erasures of a list.
  package var deletedPartsOfReplays: [ErasureHistory] { deletedHistories(with: .replay) }

  private func deletedHistories(with term: ErasureHistoryIndex.Term) -> [ErasureHistory] {
    erasureHistories.histories(with: term).filter { history in
      guard history.kind == .stream else {
        let current = catalog.user(history.kind, named: history.name) as? any JournaledReader
        return current?.incarnation != history.incarnation
      }
      return catalog.stream(named: history.name, incarnation: history.incarnation) == nil
    }
  }
}
