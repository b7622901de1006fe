// Creates, changes and deletes a resource of any kind. The other files in this folder supply the rules of each kind.
import Synchronization
import Wire

/// Receives the result of a change to the catalog.
package typealias CatalogReply<Value> = @Sendable (Result<Value, CatalogError>) -> Void

/// The result of a request to create a resource unless it exists.
package enum Ensured<Entry: Sendable>: Sendable {
  case created(Entry)
  case exists(Entry)

  func convert<Other>(_ created: (Entry) -> Other, _ exists: (Entry) -> Other) -> Other {
    switch self {
    case .created(let entry): created(entry)
    case .exists(let entry): exists(entry)
    }
  }
}

/// One request to create, change or delete a resource. It claims the streams that the resource will use, writes the
/// entry, releases the claims, waits for the other nodes to load the entry, and replies on `executor`.
///
/// A closure that receives a `Reply` must either throw or call it once. It may run on any thread, and runs again after
/// a conflict with another node.
///
/// Invariant: `finish` runs once, and no stream is claimed after that.
final class ResourceChange: Sendable {
  typealias Reply = CatalogReply

  let kind: ResourceKind
  let name: String
  let engine: Engine
  let executor: any Executor
  /// A change is not retried after a stall of this node. The conflicting change may then be a later one of a client
  /// that has given up on this one.
  private let mayRetry: @Sendable () -> Bool
  /// The names of the claimed streams, or nil after `finish`.
  private let claims = Mutex<[String]?>([])

  var catalog: Catalog { engine.catalog }

  init(_ kind: ResourceKind, _ name: String, _ engine: Engine, on executor: any Executor) {
    (self.kind, self.name, self.engine, self.executor) = (kind, name, engine, executor)
    // The margin covers a stall that began just after the caller had decided on the change.
    let start = engine.services.time.monotonic - .seconds(1)
    mayRetry = { !engine.hasStalled(since: start) }
  }

  // MARK: Operations

  /// Creates the entry that `draft` replies with, or checks that the existing one matches.
  /// - Parameters:
  ///   - createOnly: Whether an existing entry fails with `.alreadyExists` instead of being compared.
  ///   - differences: Returns the names of the requested fields that differ from the existing entry.
  ///   - completed: Receives the result before the other nodes are notified.
  func ensure<Entry>(
    in directory: Directory<Entry>, createOnly: Bool, reply: @escaping Reply<Ensured<Entry>>,
    differences: @escaping @Sendable (Entry) throws(CatalogError) -> [String],
    draft: @escaping @Sendable (@escaping Reply<Entry.Document>) throws(CatalogError) -> Void,
    completed: @escaping Reply<Ensured<Entry>> = { _ in }
  ) {
    directory.modify(name, on: executor, mayRetry: mayRetry) { entry, decide throws(CatalogError) in
      guard let entry else { return try draft { decide($0.map { .put($0) }) } }
      if createOnly { throw .alreadyExists }
      let fields = try differences(entry)
      guard fields.isEmpty else { throw .existsDifferently(fields: fields) }
      decide(.success(.keep))
    } reply: { [self] outcome in
      let result = outcome.map { $0.isWritten ? Ensured.created($0.entry!) : .exists($0.entry!) }
      completed(result)
      finish(result, notifies: (try? outcome.get().isWritten) == true, reply: reply)
    }
  }

  /// Replaces the entry with the document that `edit` replies with. An unchanged document is not written.
  /// - Parameter incarnation: If set, an entry with another incarnation fails with `.notFound`.
  func update<Entry>(
    in directory: Directory<Entry>, incarnation: UInt64? = nil, ifRevision: Revision?,
    reply: @escaping Reply<Entry>,
    edit: @escaping @Sendable (Entry, @escaping Reply<Entry.Document>) throws(CatalogError) -> Void
  ) {
    directory.modify(name, on: executor, mayRetry: mayRetry) { entry, decide throws(CatalogError) in
      let entry = try Self.check(entry, incarnation: incarnation, ifRevision: ifRevision)
      try edit(entry) { decide($0.map { $0 == entry.document ? .keep : .put($0) }) }
    } reply: { [self] outcome in
      finish(outcome.map { $0.entry! }, reply: reply)
    }
  }

  /// Like `update`, for a rule that does not wait for anything.
  func edit<Entry>(
    in directory: Directory<Entry>, incarnation: UInt64? = nil, ifRevision: Revision?,
    reply: @escaping Reply<Entry>,
    by rule: @escaping @Sendable (Entry, inout Entry.Document) throws(CatalogError) -> Void
  ) {
    update(in: directory, incarnation: incarnation, ifRevision: ifRevision, reply: reply) {
      entry, reply throws(CatalogError) in
      var document = entry.document
      try rule(entry, &document)
      reply(.success(document))
    }
  }

  /// - Parameters:
  ///   - allow: Throws to prevent the deletion.
  ///   - deleted: Runs before the other nodes are notified.
  func delete<Entry>(
    from directory: Directory<Entry>, incarnation: UInt64? = nil, ifRevision: Revision?,
    reply: @escaping Reply<Void>,
    allow: @escaping @Sendable (Entry) throws(CatalogError) -> Void = { _ in },
    deleted: @escaping @Sendable () -> Void = {}
  ) {
    directory.modify(name, on: executor, mayRetry: mayRetry) {
      [self] entry, decide throws(CatalogError) in
      let entry = try Self.check(entry, incarnation: incarnation, ifRevision: ifRevision)
      try allow(entry)
      engine.keepErasures(of: entry, on: executor) { result in decide(result.map { .delete }) }
    } reply: { [self] outcome in
      if case .success = outcome { deleted() }
      finish(outcome.map { _ in }, reply: reply)
    }
  }

  private static func check<Entry: DirectoryEntry>(
    _ entry: Entry?, incarnation: UInt64?, ifRevision: Revision?
  ) throws(CatalogError) -> Entry {
    guard let entry else { throw .notFound }
    if let ifRevision, ifRevision != entry.revision { throw .revisionMismatch(entry.version) }
    if let incarnation, incarnation != entry.incarnation { throw .notFound }
    return entry
  }

  /// Returns a callback for a step that precedes the operation. A failure of that step ends the request.
  func prepare<Value, Final: Sendable>(
    reply: @escaping Reply<Final>, then operation: @escaping @Sendable (Value) -> Void
  ) -> Reply<Value> {
    onSuccess(else: { [self] in finish($0, reply: reply) }) { operation($0) }
  }

  /// The watches of other nodes lag by a few milliseconds, and a client that has the response must not see the old
  /// entry on another node. A successful change therefore waits for those nodes.
  private func finish<Value: Sendable>(
    _ result: Result<Value, CatalogError>, notifies: Bool = true, reply: @escaping Reply<Value>
  ) {
    guard let claimed = claims.withLock({ $0.take() }) else {
      preconditionFailure("the change of \(name) has finished twice")
    }
    for stream in claimed { catalog.ledger.release(stream, for: kind, name) }
    guard notifies, case .success = result, let router = engine.router else {
      return engine.services.mailboxes.post(to: executor) { reply(result) }
    }
    router.broadcast(CatalogNotification(kind, name).message, on: executor) { reply(result) }
  }

  // MARK: Steps

  /// In a cluster, first loads every change that other nodes have made.
  func catchUp(reply: @escaping Reply<Void>) {
    guard catalog.streams.isShared else { return reply(.success(())) }
    catalog.catchUp(on: executor) { reply($0.map { .failure($0) } ?? .success(())) }
  }

  /// Replies with the stream that `reference` names, which can then be deleted only by force until the request ends.
  /// It waits for any change of the stream that is in progress, because that change may delete it.
  func claim(_ reference: StreamReference, reply: @escaping Reply<Stream>) {
    assert(ResourceKind.protectingStreams.contains(kind), "a claim of a \(kind) has no effect")
    let (stream, field) = (reference.name, reference.field)
    catalog.streams.withExclusiveAccess(of: stream, on: executor, reply: reply) { [self] finish in
      guard let found = engine.stream(named: stream) else {
        return finish(.failure(.noStream(stream, field: field)))
      }
      if reference.access == .write, found.view != nil {
        return finish(.failure(.appendsToView(stream, field: field)))
      }
      if reference.access == .write, found.spec.columns?.rules != nil {
        let reason =
          "the stream \"\(stream)\" has declared columns, which only appends and inboxes can "
          + "check. Use another stream, or set its columns to null."
        return finish(.failure(.invalid(field: field, reason: reason)))
      }
      catalog.ledger.claim(stream, for: kind, name)
      let isOpen = claims.withLock { $0?.append(stream) != nil }
      precondition(isOpen, "the change of \(name) claimed \(stream) after it had finished")
      finish(.success(found))
    }
  }

  func claimAll(_ references: [StreamReference], reply: @escaping Reply<[Stream]>) {
    forEach(references[...], reply: reply) { [self] in claim($0, reply: $1) }
  }

  /// Runs `step` for one item at a time, and replies with all values or with the first error.
  func forEach<Item: Sendable, Value: Sendable>(
    _ items: ArraySlice<Item>, after values: [Value] = [], reply: @escaping Reply<[Value]>,
    step: @escaping @Sendable (Item, @escaping Reply<Value>) -> Void
  ) {
    guard let item = items.first else { return reply(.success(values)) }
    let next: Reply<Value> = onSuccess(else: reply) { [self] value in
      let proceed: @Sendable () -> Void = { [self] in
        forEach(items.dropFirst(), after: values + [value], reply: reply, step: step)
      }
      // Steps usually reply immediately, so a long list would overflow the stack.
      if values.count % 32 == 31 { executor.execute(proceed) } else { proceed() }
    }
    step(item, next)
  }

  /// Allocates `count` shard IDs, and replies with the document that `build` makes from them and the current time.
  func allocateShards<Document>(
    _ count: Int, reply: @escaping Reply<Document>,
    build: @escaping @Sendable ([ShardID], Timestamp) -> Document
  ) {
    if kind != .stream || count == 1 && !ResourceName.isSystemStream(name) {
      do { try engine.checkRoomInPools(for: count) } catch { return reply(.failure(error)) }
    }
    catalog.shardIDs.allocate(count, on: executor) { [self] ids in
      reply(ids.map { build($0, catalog.time.now) })
    }
  }

  /// - Parameter flag: The server's flag that raises the limit, if it has one.
  func checkLimit(
    _ count: Int, of kind: ResourceKind, below limit: Int, flag: String? = nil
  ) throws(CatalogError) {
    guard count >= limit else { return }
    throw .limit(
      "This node has reached its limit of \(limit) \(kind.rawValue)s. Delete a \(kind.rawValue) "
        + (flag.map { "or raise --\($0)." } ?? "first."))
  }
}

extension CatalogError {
  static func appendsToView(_ name: String, field: String) -> CatalogError {
    .invalid(
      field: field,
      reason: "\"\(name)\" is a view, and only the view appends to its stream. Use another stream.")
  }
}
