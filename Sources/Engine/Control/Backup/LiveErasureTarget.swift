// Applies an erasure list to a running store.
import Synchronization
import Wire

extension Engine {
  /// On return, every node hides the records of the applied erasures.
  package func replayErasures(archived: [ListedErasure] = [], exported: ExportedErasures? = nil)
    async throws -> ErasureReplay
  {
    try await catchUpIfClustered()
    return try await ErasureReplay(archived, exported, to: LiveErasureTarget(engine: self))
  }

  /// Like `replayErasures`, but also waits for the tables, views and queries, which must be running.
  package func applyErasures(_ exported: ExportedErasures) async throws -> ErasureReplay {
    var replay = try await replayErasures(exported: exported)
    replay.retracting = await waitForReplayedRetractions()
    return replay
  }

  /// Waits up to 30 seconds for the retractions of replayed erasures. Returns the resources that have not finished.
  package func waitForReplayedRetractions() async -> [String] {
    let deadline = services.time.monotonic + Duration.seconds(30)
    while true {
      let waiting = allQueries.filter { query in
        query.spec.erasures.pending.contains { $0.listedID != nil && !$0.isApplied }
      }
      guard !waiting.isEmpty, !hasStopped, services.time.monotonic < deadline else {
        return waiting.map { "\($0.kind.rawValue) \($0.name)" }
      }
      await sleep(.milliseconds(20))
    }
  }

  /// Never returns if the first lane stops meanwhile, which is why the continuation is unchecked.
  package func sleep(_ delay: Duration) async {
    await withUnsafeContinuation { (continuation: UnsafeContinuation<Void, Never>) in
      _ = lanes[0].schedule(after: delay) { continuation.resume() }
    }
  }
}

private struct LiveErasureTarget: ErasureTarget {
  /// The entries that are written at once share a sync.
  private static let writesAtOnce = 64

  let engine: Engine
  var hasQueryState: Bool { true }
  private var executor: any Executor { engine.lanes[0] }

  func records(in bucket: String) async throws -> [MetaRecord] {
    try await engine.erasureList.records(in: bucket)
  }

  func stream(named name: String) -> StoredStream? { engine.stream(named: name)?.document }

  func streams(prefix: String) -> [StoredStream] {
    engine.streams(prefix: prefix, after: nil, limit: .max).map(\.document)
  }

  func readers() -> [ErasureReplay.Reader] {
    engine.allQueries.map { ErasureReplay.Reader(kind: $0.kind, document: $0.document) }
  }

  private func live(_ stream: StoredStream) throws -> Stream {
    guard let live = engine.catalog.stream(named: stream.name, incarnation: stream.incarnation)
    else { throw CatalogError.failed("the stream \(stream.name) was deleted", applied: .maybe) }
    return live
  }

  private func wait<Value: Sendable>(_ start: (@escaping @Sendable (Value) -> Void) -> Void) async
    -> Value
  {
    await withCheckedContinuation { continuation in start { continuation.resume(returning: $0) } }
  }

  func tails(of stream: StoredStream) async throws -> [Offset] {
    let shards = try live(stream).shards
    let error: AppendError? = await wait { engine.refresh(shards, on: executor, then: $0) }
    if let error { throw error }
    return shards.map(\.tail)
  }

  func offset(after time: Timestamp, in stream: StoredStream, shard index: Int) async throws
    -> Offset?
  {
    let shard = try live(stream).shards[index]
    let found: Result<Offset, LogError> = await wait {
      engine.find(time + Duration.milliseconds(1), in: shard, on: executor, reply: $0)
    }
    return try found.get()
  }

  func add(_ erasures: [StreamErasures.Pending], to stream: StoredStream) async throws -> Int {
    let (current, isCluster, count) = (try live(stream), engine.isClustered, AdoptedCount())
    let stored: Result<Stream, CatalogError> = await wait { reply in
      engine.changeErasures(of: current, on: executor, reply: reply) { stored in
        count.value.store(stored.adopt(erasures, isCluster: isCluster), ordering: .releasing)
      }
    }
    let changed = try stored.get()
    let confirmed: Result<Void, ErasureConfirmation.Failure> = await wait {
      ErasureConfirmation(engine, on: executor).request(for: changed, reply: $0)
    }
    try confirmed.get()
    return count.value.load(ordering: .acquiring)
  }

  func add(_ erasures: [StateErasures.Entry], to reader: ErasureReplay.Reader) async throws -> Int {
    guard let query = engine.query(reader.kind, named: reader.document.name),
      query.incarnation == reader.document.incarnation
    else { throw CatalogError.failed("the \(reader.label) was deleted", applied: .maybe) }
    let (isCluster, count) = (engine.isClustered, AdoptedCount())
    let result: Result<Void, CatalogError> = await wait { reply in
      engine.changeErasures(in: query, on: executor, reply: reply) { stored in
        count.value.store(stored.adopt(erasures, isCluster: isCluster), ordering: .releasing)
      }
    }
    try result.get()
    return count.value.load(ordering: .acquiring)
  }

  func cleanJournals(of streams: [StoredStream], origin: ErasureOrigin, requestedAt: Timestamp)
    async throws
  {
    if let error = await engine.requestSweep(for: origin) { throw error }
    for stream in try streams.map(live) {
      let users =
        engine.catalog.users(of: stream, .subscription)
        + engine.catalog.users(of: stream, .connector)
      for case let owner as any CleanedJournalOwner in users {
        let result: Result<Void, CatalogError> = await wait { reply in
          engine.changeCleanup(of: owner, on: executor, reply: reply) {
            cleanup throws(CatalogError) in
            try cleanup.add(origin, now: requestedAt)
          }
        }
        if let error = result.failure, error != .notFound { throw error }
      }
    }
  }

  func add(copies: [(id: UInt64, stored: JSONValue?)], to stream: StoredStream) async throws {
    let current = try live(stream)
    let stored: Result<Stream, CatalogError> = await wait { reply in
      engine.changeCopies(of: current, on: executor, reply: reply) {
        for (id, stored) in copies { $0.adopt(stored, of: id) }
      }
    }
    _ = try stored.get()
  }

  func revoke(_ revocation: Revocation) async throws {
    try await engine.replay(revocation, on: executor)
  }

  func list(_ erasures: [ListedErasure]) async throws {
    for start in stride(from: 0, to: erasures.count, by: Self.writesAtOnce) {
      let batch = erasures[start...].prefix(Self.writesAtOnce)
      let errors: [MetaError?] = await wait { reply in
        let all = JoinAll<MetaError?>(batch.count, then: reply)
        for (index, erasure) in batch.enumerated() {
          engine.erasureList.put(erasure, on: executor) { all.finish(index, $0) }
        }
      }
      if let error = errors.compactMap({ $0 }).first { throw error }
    }
  }
}

private final class AdoptedCount: Sendable {
  let value = Atomic(0)
}
