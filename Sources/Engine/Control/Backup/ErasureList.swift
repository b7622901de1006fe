// Keeps a catalog entry for each erasure, so that a restore can repeat it. See docs/design/erasure.md#the-erasure-list.
import Synchronization
import Wire

/// Thread-safe.
///
/// Invariant: an erasure is listed only after it has been applied to this store. A backup that has the entry therefore
/// has the erasure too.
package final class ErasureList: Sendable {
  package static let bucket = "erasures"
  /// Has the random ID that tells this store's exported lists from those of other stores.
  package static let idBucket = "erasure-list"
  private static let idKey = "id"

  private let meta: any MetaStore
  private let settings: EngineSettings
  /// The keys of the pending erasures that `secure` need not store again.
  private let secured = Mutex<Set<String>>([])

  fileprivate init(_ meta: any MetaStore, _ settings: EngineSettings) {
    self.meta = meta
    self.settings = settings
  }

  // MARK: New erasures

  /// Returns a callback that lists the latest erasure of a stream, starts its upload, and then calls `reply`.
  func recording(on executor: any Executor, then reply: @escaping CatalogReply<Stream>)
    -> CatalogReply<Stream>
  {
    { [self] changed in
      guard case .success(let stream) = changed, let latest = stream.erasures?.pending.last else {
        return reply(changed)
      }
      record(ListedErasure(latest, of: stream), on: executor) { result in
        reply(result.map { _ in stream })
      }
    }
  }

  fileprivate func record(
    _ erasure: ListedErasure, on executor: any Executor, reply: @escaping CatalogReply<Void>
  ) {
    // Unlike a conditional write, this one can use the reserve of a full disk.
    meta.put(Self.bucket, erasure.key, erasure.encoded, if: .always, on: executor) {
      [settings] result in
      if let error = result.failure {
        let reason = "the erasure is stored, but is not in the erasure list yet: \(error)"
        return reply(.failure(.failed(reason, applied: .maybe)))
      }
      settings.uploadErasure?(erasure.key) { _ in }
      reply(.success(()))
    }
  }

  /// Makes sure that the pending erasures of `stream` are in the list and in the bucket. They must not complete before
  /// that, because their hashes are then dropped. Replies on any thread with the reason for a failure, or with nil.
  func secure(
    _ stream: Stream, on executor: any Executor, reply: @escaping @Sendable (String?) -> Void
  ) {
    let erasures = (stream.erasures?.pending ?? []).filter {
      !$0.isReplayed
        && !isSecured(ListedErasure.key(.stream, stream.name, id: $0.summary.id, keys: $0.keys))
    }
    secure(erasures.map { ListedErasure($0, of: stream) }[...], on: executor, reply: reply)
  }

  private func isSecured(_ key: String) -> Bool { secured.withLock { $0.contains(key) } }

  fileprivate func secure(
    _ erasures: ArraySlice<ListedErasure>, on executor: any Executor,
    reply: @escaping @Sendable (String?) -> Void
  ) {
    guard let erasure = erasures.first else { return reply(nil) }
    let uploaded: @Sendable (String?) -> Void = { [self] failure in
      if let failure {
        return reply("The erasure must be added to the list in the bucket: \(failure).")
      }
      secured.withLock { _ = $0.insert(erasure.key) }
      secure(erasures.dropFirst(), on: executor, reply: reply)
    }
    put(erasure, on: executor) { [settings] error in
      if let error { return reply("The erasure must be added to the erasure list: \(error).") }
      guard let upload = settings.uploadErasure else { return uploaded(nil) }
      upload(erasure.key, uploaded)
    }
  }

  /// Keeps an existing entry, whose offsets and restore are the original ones.
  func put(
    _ erasure: ListedErasure, on executor: any Executor,
    reply: @escaping @Sendable (MetaError?) -> Void
  ) {
    meta.put(Self.bucket, erasure.key, erasure.encoded, if: .absent, on: executor) { result in
      if case .failure(.conflict) = result { return reply(nil) }
      reply(result.failure)
    }
  }

  // MARK: The whole list

  package func records(in bucket: String = ErasureList.bucket) async throws -> [MetaRecord] {
    try await withCheckedThrowingContinuation { continuation in
      settings.background { [meta] in continuation.resume(with: Result { try meta.list(bucket) }) }
    }
  }

  package func remove(
    _ key: String, from bucket: String = ErasureList.bucket, on executor: any Executor
  ) async throws {
    let result: Result<Void, MetaError> = await withCheckedContinuation { continuation in
      meta.delete(bucket, key, if: .always, on: executor) {
        continuation.resume(returning: $0)
      }
    }
    try result.get()
    secured.withLock { _ = $0.remove(key) }
  }

  /// Gives a store without an ID one, which its backups then contain. After a failure, the next start tries again.
  package func createID(random: UInt64, on executor: any Executor) async {
    guard (try? await records(in: Self.idBucket))?.isEmpty == true else { return }
    let id = Array(String(random, radix: 16).utf8)
    await withCheckedContinuation { (continuation: CheckedContinuation<Void, Never>) in
      meta.put(Self.idBucket, Self.idKey, id, if: .absent, on: executor) { _ in
        continuation.resume()
      }
    }
  }

  static func id(in records: [MetaRecord]) -> String? {
    records.first { $0.key == idKey }.map { String(decoding: $0.value, as: UTF8.self) }
  }
}

extension Engine {
  package var erasureList: ErasureList { attachments.value { ErasureList(meta, settings) } }

  /// Lists a new erasure in the state of `query`, and starts its upload. Replies on any thread.
  package func listErasure(
    _ id: UInt64, in query: ContinuousQuery, on executor: any Executor,
    reply: @escaping CatalogReply<Void>
  ) {
    let current = self.query(query.kind, named: query.name)
    guard let erasure = current.flatMap({ listed(in: $0, ids: id...id).first }) else {
      return reply(.success(()))
    }
    erasureList.record(erasure, on: executor, reply: reply)
  }

  /// Lists the deletion of a token, and starts its upload. Replies on any thread.
  package func list(
    _ revocation: Revocation, of token: Token, on executor: any Executor,
    reply: @escaping CatalogReply<Void>
  ) {
    list(ListedErasure(revocation, of: token), on: executor, reply: reply)
  }

  /// Lists the copies that an erasure has left, if there are any. Replies on any thread.
  package func listCopies(
    of id: UInt64, in stream: Stream, on executor: any Executor, reply: @escaping CatalogReply<Void>
  ) {
    guard let copies = stream.erasures?.copies.stored(of: id) else { return reply(.success(())) }
    list(ListedErasure(copies: copies, ofErasure: id, in: stream), on: executor, reply: reply)
  }

  private func list(
    _ entry: ListedErasure, on executor: any Executor, reply: @escaping CatalogReply<Void>
  ) {
    // The previous release would take an entry of these types for a corrupt one.
    guard upgrade?.allowsRollback != true else { return reply(.success(())) }
    erasureList.record(entry, on: executor, reply: reply)
  }

  /// Like `ErasureList.secure`, for the erasures up to `id` in the state of `query`.
  package func secureErasures(
    in query: ContinuousQuery, through id: UInt64, on executor: any Executor,
    reply: @escaping @Sendable (String?) -> Void
  ) {
    erasureList.secure(listed(in: query, ids: 0...id)[...], on: executor, reply: reply)
  }

  private func listed(in query: ContinuousQuery, ids: ClosedRange<UInt64>) -> [ListedErasure] {
    let pending = query.spec.erasures.pending.filter { ids.contains($0.id) && $0.listedID == nil }
    return pending.compactMap { entry -> ListedErasure? in
      let use = query.spec.inputs.first { $0.stream.incarnation == entry.input }?.stream
      let input = use.flatMap { stream(of: $0) }
      // Without its input, the entry would stand for the keys of rows.
      guard input != nil || entry.input == nil else { return nil }
      return ListedErasure(
        ListedErasure.Kind(query.kind), ListedErasure.Identity(of: query.document), entry.summary,
        keys: entry.keys, ends: entry.ends, in: input)
    }
  }

  /// Includes every erasure whose request has succeeded on any node, unless its entry has expired.
  package func exportErasures() async throws -> ExportedErasures {
    let time = catalog.time.now
    try await catchUpIfClustered()
    var erasures: [ListedErasure] = []
    for record in try await erasureList.records() {
      guard let erasure = ListedErasure(decoding: record.value) else {
        throw MetaError.failed("the entry \(ErasureList.bucket)/\(record.key) is corrupt")
      }
      erasures.append(erasure)
    }
    let id = ErasureList.id(in: try await erasureList.records(in: ErasureList.idBucket))
    return ExportedErasures(
      listID: id, exportedAt: time, erasures: erasures.sorted { $0.id < $1.id })
  }

  package func catchUpIfClustered() async throws {
    guard isClustered else { return }
    let error: CatalogError? = await withCheckedContinuation { continuation in
      catalog.catchUp(on: lanes[0]) { continuation.resume(returning: $0) }
    }
    if let error { throw error }
  }
}
