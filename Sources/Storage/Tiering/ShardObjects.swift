// Lists, stores and deletes the objects of one shard, and keeps their index.
import NIOCore
import StorageCore
import Wire

/// Confined to `executor`.
final class ShardObjects {
  let shard: ShardID
  let context: TierContext
  let executor: any Executor
  private var index: TierIndex?
  private var isListing = false
  /// The callers that wait for the next listing to start.
  private var waiting: [Reply<TierIndex>] = []
  private let jobs = JobQueue(concurrentMax: 1)
  /// Whether a request failed since the last listing, which may have left an object behind or found one missing.
  var needsCheck = false
  /// An offset that could not be read. A bucket may allow listings and still deny downloads.
  var unreadable: Offset?

  init(_ shard: ShardID, _ context: TierContext, on executor: any Executor) {
    self.shard = shard
    self.context = context
    self.executor = executor
  }

  var entry: TierEntry? { context.table[shard] }

  /// The index, unless it needs a listing.
  var current: TierIndex? {
    guard let entry, index?.isCurrent(for: entry) == true else { return nil }
    return index
  }

  /// Runs one background job of this shard at a time, within the node's limit.
  func runJob<Value>(
    _ job: @escaping (@escaping Reply<Value>) -> Void, reply: @escaping Reply<Value>
  ) {
    jobs.start(on: executor) { [self] in
      context.jobs.start(on: executor) { [self] in
        let finish: Reply<Value> = { [self] result in
          context.jobs.finish()
          jobs.finish()
          reply(result)
        }
        if context.table.isOpen { job(finish) } else { finish(.failure(.gone)) }
      }
    }
  }

  func update(_ change: @escaping (inout TierEntry) -> Void, reply: @escaping Reply<TierEntry>) {
    context.table.update(shard, on: executor, change, reply: reply)
  }

  /// Replies with an index that is at least as new as the entry is now.
  func withIndex(_ reply: @escaping Reply<TierIndex>) {
    if let current { reply(.success(current)) } else { list(reply) }
  }

  /// Replies with the index from a listing that starts after this call.
  func list(_ reply: @escaping Reply<TierIndex>) {
    waiting.append(reply)
    if !isListing { startListing() }
  }

  private func startListing() {
    var callers = exchange(&waiting, with: [])
    guard let entry else { return callers.forEach { $0(.failure(.gone)) } }
    isListing = true
    list(entry.stores.keys.ordered()[...], for: entry, found: []) { [self] result in
      switch result {
      case .success(let listed):
        if current == nil || listed.isCurrent(for: self.entry ?? entry) { index = listed }
      // The later callers would only wait for the same failure again.
      case .failure: callers += exchange(&waiting, with: [])
      }
      isListing = false
      if !waiting.isEmpty { startListing() }
      for reply in callers { reply(result) }
    }
  }

  private func list(
    _ stores: ArraySlice<String>, for entry: TierEntry, found: [ListedObject],
    reply: @escaping Reply<TierIndex>
  ) {
    guard let store = stores.first else {
      return context.fetcher.decompressor.execute { [executor, reply = executor.confine(reply)] in
        let usable = found.compactMap { listed -> TierObject? in
          guard let object = TierObject(name: listed.name) else { return nil }
          // An object of the wrong size counts as missing, but is still deleted after a trim.
          return object.storedBytes == listed.bytes || object.end <= entry.earliest ? object : nil
        }
        let index = TierIndex(entry, listed: usable)
        executor.execute { reply(.success(index)) }
      }
    }
    context.objects.list(
      TierObject.prefix(store: store, shard: shard), on: executor,
      reply: after(reply) {
        self.list(stores.dropFirst(), for: entry, found: found + $0, reply: reply)
      })
  }

  /// An object of a related store. The entry has not committed its records from `start` on.
  struct Copy {
    var object: TierObject
    var start = Offset.zero
  }

  /// Replies with the shard's objects in related stores that the entry has not committed, the adopted ones first.
  func listCopies(_ reply: @escaping Reply<[Copy]>) {
    func list(_ stores: ArraySlice<String>, found: [Copy]) {
      guard let store = stores.first else {
        let owns = context.options.owns
        return reply(.success(found.filter { owns($0.object) } + found.filter { !owns($0.object) }))
      }
      context.objects.list(
        TierObject.prefix(store: store, shard: shard), on: executor,
        reply: after(reply) { (listed: [ListedObject]) in
          let copies = listed.compactMap { TierObject(name: $0.name) }.map { Copy(object: $0) }
          list(stores.dropFirst(), found: found + copies)
        })
    }
    context.options.listRelatedStores(
      executor,
      after(reply) { [self] (related: [String]) in
        let (stores, own) = (related.filter { entry?.stores[$0] == nil }, context.options.storeID)
        guard stores.count < related.count else { return list(stores[...], found: []) }
        let listed: Reply<TierIndex> = onLocalSuccess(else: reply) { index in
          let copies = index.leftovers(besides: own).map { object -> Copy in
            let isRead = index.spans(from: object.base).first?.object == object
            let committed = index.entry.stores[object.store] ?? .zero
            return Copy(object: object, start: isRead ? committed : .zero)
          }
          list(stores[...], found: copies)
        }
        self.list(listed)
      })
  }

  /// Replies with the old versions of the shard's objects, in this store and in those that it has adopted.
  func listOldVersions(_ reply: @escaping Reply<[ObjectVersion]>) {
    func list(_ stores: ArraySlice<String>, found: [ObjectVersion]) {
      guard let store = stores.first else { return reply(.success(found)) }
      context.objects.listOldVersions(
        TierObject.prefix(store: store, shard: shard), on: executor,
        reply: after(reply) { list(stores.dropFirst(), found: found + $0) })
    }
    let options = context.options
    options.listRelatedStores(
      executor,
      after(reply) { (related: [String]) in
        list([options.storeID] + related.filter(options.hasAdopted), found: [])
      })
  }

  func delete(_ version: ObjectVersion, reply: @escaping Reply<Void>) {
    context.objects.delete(version, on: executor, reply: after(reply) { reply(.success(())) })
  }

  func put(_ object: TierObject, _ body: ByteBuffer, reply: @escaping Reply<Void>) {
    context.objects.put(
      object.name, body, on: executor,
      reply: after(reply) { [context] in
        context.health.uploadedBytes.add(object.storedBytes)
        reply(.success(()))
      })
  }

  /// Commits an upload that started from the entry `start`. Replies with false if the entry has moved on.
  func commit(
    _ object: TierObject, after start: TierEntry, reply: @escaping Reply<Bool>
  ) {
    update { entry in
      guard entry.hasSameChain(as: start) else { return }
      entry.append(object)
      entry.overlapBytes += object.bytes
    } reply: { [self] result in
      let isCommitted = result.map { $0.head == object.id }
      if isCommitted == .success(true) { index?.append(object) } else { needsCheck = true }
      let isRejected = entry?.deletedAt != nil && (try? result.get().head) == start.head
      guard entry == nil || isRejected else { return reply(isCommitted) }
      // The stream was deleted during the upload, so its last listing or erasure may have missed the object.
      delete([object]) { _ in reply(isCommitted) }
    }
  }

  /// Makes sure that no object in `index.uncommitted` can ever be committed. Replies with false if one may have been.
  func fenceUploads(after index: TierIndex, reply: @escaping Reply<Bool>) {
    var isFenced = false
    update { entry in
      isFenced = entry.head == index.entry.head
      if isFenced { entry.fence += 1 }
    } reply: { result in
      reply(result.map { _ in isFenced })
    }
  }

  /// The reason that nothing may be deleted, if a clone of this server's disk has uploaded under the same store ID.
  func conflict(in index: TierIndex) -> LogError? {
    let options = context.options
    guard !options.isShared, !options.takesOver, index.isCurrent(for: entry ?? index.entry),
      index.hasSecondChain(in: options.storeID)
    else { return nil }
    return .lost(
      "a copy of this server has uploaded to the same bucket, so no objects are deleted; stop the "
        + "copy, and then restart the server that you keep with --tier-take-over")
  }

  /// Deletes those of `objects` that this store owns.
  func delete(_ objects: ArraySlice<TierObject>, reply: @escaping Reply<Void>) {
    let rest = objects.drop { !context.options.owns($0) }
    guard let object = rest.first else { return reply(.success(())) }
    context.objects.delete(
      object.name, on: executor,
      reply: after(reply) { self.delete(rest.dropFirst(), reply: reply) })
  }

  private func after<Value: Sendable, Final>(
    _ reply: @escaping Reply<Final>, _ next: @escaping (Value) -> Void
  ) -> @Sendable (Result<Value, ObjectError>) -> Void {
    executor.confine { [self] result in
      guard context.table.isOpen else { return reply(.failure(.gone)) }
      if case .failure = result { needsCheck = true }
      onLocalSuccess(else: reply, next)(result.mapError { .bucket($0.description) })
    }
  }
}
