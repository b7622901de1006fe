// Applies an erasure list to the catalog of a restored store, before any server has started on it.
import Wire

/// Collects the changes in memory, so a rejected list changes nothing.
package final class RestoredCatalog {
  package typealias Search = (ShardID, _ after: Timestamp) throws -> Offset?

  package var isForCluster = false
  /// False if the tables, views and queries start without state.
  package var hasQueryState = true
  /// The new values, by bucket and key.
  package private(set) var changes: [String: [String: [UInt8]]] = [:]

  private let entries: [String: [MetaRecord]]
  private var streamValues: [String: [UInt8]]
  private let shardTails: [ShardID: Offset]
  private let search: Search

  /// - Parameter search: Implements `ErasureTarget.offset`, for shards that have had records.
  package init(
    _ entries: [String: [MetaRecord]], tails: [ShardID: Offset], search: @escaping Search
  ) {
    self.entries = entries
    streamValues = Dictionary((entries[StoredStream.bucket] ?? []).map { ($0.key, $0.value) }) {
      $1
    }
    shardTails = tails
    self.search = search
  }

  /// Blocks.
  package convenience init(directory: String) throws(MigrationFailure) {
    let source = try MigrationSource(directory)
    let shards = Dictionary(source.plan.shards.map { ($0.id, $0) }) { $1 }
    let tiered = Set((source.documents[TierEntry.bucket] ?? []).map(\.key))
    self.init(source.documents, tails: shards.mapValues(\.tail)) { id, time in
      guard let shard = shards[id] else { return Offset.zero }
      if shard.lastTimestamp <= time { return shard.tail }
      var (low, high) = (shard.earliest, shard.tail)
      while low < high {
        let middle = low + high.distance(from: low) / 2
        let frame = try source.read(id, from: middle, bytesMax: 1).frames(under: Epoch(0))[0]
        if frame.timestamp > time { high = middle } else { low = middle + 1 }
      }
      // The records before the first local one may be in the bucket.
      return low == shard.earliest && low > .zero && tiered.contains("\(id)") ? nil : low
    }
  }

  /// Nil if the store had not used a bucket.
  package var tierIdentity: TierIdentity? {
    entries[TierIdentity.bucket]?.first { $0.key == TierIdentity.key }
      .flatMap { TierIdentity(decoding: $0.value) }
  }

  package var listedKeys: Set<String> { Set((entries[ErasureList.bucket] ?? []).map(\.key)) }

  package func replay(archived: [ListedErasure], exported: ExportedErasures?) async throws
    -> ErasureReplay
  {
    try await ErasureReplay(archived, exported, to: self)
  }

  /// Stores the changes durably. The list comes last, because it marks the erasures as applied.
  package func save(to directory: String) async throws {
    guard !changes.isEmpty else { return }
    let thread = ThreadExecutor(name: "catalog")
    defer { thread.stop() }
    let meta = try SQLiteMeta(path: "\(directory)/catalog.db", on: thread)
    var failure: MetaError?
    for bucket in [
      StoredStream.bucket, StoredQuery.bucket, StoredSubscription.bucket,
      StoredConnector.bucket, StoredToken.bucket, ErasureList.bucket,
    ] {
      guard failure == nil, let values = changes[bucket], !values.isEmpty else { continue }
      let errors: [MetaError?] = await withCheckedContinuation { continuation in
        // Writes that are queued by one job share a transaction.
        thread.execute {
          let all = JoinAll<MetaError?>(values.count) { continuation.resume(returning: $0) }
          for (index, entry) in values.enumerated() {
            meta.put(bucket, entry.key, entry.value, if: .always, on: thread) {
              all.finish(index, $0.failure)
            }
          }
        }
      }
      failure = errors.compactMap { $0 }.first
    }
    await withCheckedContinuation { (continuation: CheckedContinuation<Void, Never>) in
      meta.close { continuation.resume() }
    }
    if let failure { throw failure }
  }
}

extension RestoredCatalog: ErasureTarget {
  func records(in bucket: String) -> [MetaRecord] {
    (entries[bucket] ?? []).map {
      MetaRecord(key: $0.key, value: changes[bucket]?[$0.key] ?? $0.value, revision: $0.revision)
    }
  }

  func stream(named name: String) throws -> StoredStream? {
    guard let value = streamValues[name] else { return nil }
    return try StoredStream(name: name, decoding: value)
  }

  func streams(prefix: String) throws -> [StoredStream] {
    try streamValues.keys.filter { $0.hasPrefix(prefix) }.compactMap { try stream(named: $0) }
  }

  func readers() throws -> [ErasureReplay.Reader] {
    var readers: [ErasureReplay.Reader] = []
    for name in streamValues.keys {
      let stream = try self.stream(named: name)
      if let table = stream?.table { readers.append(.init(kind: .table, document: table)) }
      if let view = stream?.view { readers.append(.init(kind: .view, document: view)) }
    }
    for record in records(in: StoredQuery.bucket) {
      let query = try StoredQuery(name: record.key, decoding: record.value)
      readers.append(.init(kind: .query, document: query))
    }
    return readers
  }

  func tails(of stream: StoredStream) -> [Offset] { stream.shards.map { shardTails[$0] ?? .zero } }

  func offset(after time: Timestamp, in stream: StoredStream, shard: Int) throws -> Offset? {
    try search(stream.shards[shard], time)
  }

  func add(_ erasures: [StreamErasures.Pending], to stream: StoredStream) throws -> Int {
    var changed = try self.stream(named: stream.name) ?? stream
    var stored = changed.erasures ?? StreamErasures()
    let count = stored.adopt(erasures, isCluster: isForCluster)
    changed.erasures = stored
    store(changed)
    return count
  }

  func add(_ erasures: [StateErasures.Entry], to reader: ErasureReplay.Reader) throws -> Int {
    var query = reader.document
    let count = query.spec.erasures.adopt(erasures, isCluster: isForCluster)
    if reader.kind == .query {
      store(query)
    } else if var stream = try self.stream(named: query.name) {
      if reader.kind == .view { stream.view = query } else { stream.table = query }
      store(stream)
    }
    return count
  }

  func cleanJournals(of streams: [StoredStream], origin: ErasureOrigin, requestedAt: Timestamp)
    throws
  {
    // A cluster is restored into new logs, but the files of a single server can have frames of deleted shards.
    if !isForCluster {
      changes[PendingSweeps.bucket, default: [:]][PendingSweeps.key(of: origin)] =
        PendingSweeps.value
    }
    let incarnations = Set(streams.map(\.incarnation))
    for record in records(in: StoredSubscription.bucket) {
      var subscription = try StoredSubscription(name: record.key, decoding: record.value)
      guard incarnations.contains(subscription.spec.streamIncarnation) else { continue }
      try subscription.spec.cleanup.add(origin, now: requestedAt)
      store(subscription)
    }
    for record in records(in: StoredConnector.bucket) {
      var connector = try StoredConnector(name: record.key, decoding: record.value)
      if incarnations.isDisjoint(with: connector.spec.streams.map(\.incarnation)) { continue }
      try connector.spec.cleanup.add(origin, now: requestedAt)
      store(connector)
    }
  }

  func add(copies: [(id: UInt64, stored: JSONValue?)], to stream: StoredStream) throws {
    var changed = try self.stream(named: stream.name) ?? stream
    changed.erasures = changed.erasures ?? StreamErasures()
    for (id, stored) in copies { changed.erasures?.copies.adopt(stored, of: id) }
    store(changed)
  }

  func revoke(_ revocation: Revocation) throws {
    let (name, successor) = (revocation.token, revocation.successor)
    if let record = records(in: StoredToken.bucket).first(where: { $0.key == name }) {
      var token = try StoredToken(name: name, decoding: record.value)
      guard revocation.apply(to: &token) else { return }
      store(token)
    }
    for record in records(in: StoredSubscription.bucket) {
      var webhook = try StoredSubscription(name: record.key, decoding: record.value)
      guard webhook.spec.sendsRecords(for: name) else { continue }
      webhook.spec.revoke(name, successor: successor)
      store(webhook)
    }
    for record in records(in: StoredConnector.bucket) {
      var destination = try StoredConnector(name: record.key, decoding: record.value)
      guard destination.spec.sendsRecords(for: name) else { continue }
      destination.spec.revoke(name, successor: successor)
      store(destination)
    }
  }

  private func store<Document: DirectoryDocument>(_ document: Document) {
    let value = document.encoded
    changes[Document.bucket, default: [:]][document.name] = value
    if document is StoredStream { streamValues[document.name] = value }
  }

  func list(_ erasures: [ListedErasure]) {
    for erasure in erasures {
      changes[ErasureList.bucket, default: [:]][erasure.key] = erasure.encoded
    }
  }
}
