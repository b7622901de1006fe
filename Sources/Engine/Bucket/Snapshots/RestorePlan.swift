// Derives the catalog and the empty logs of a restored store from a snapshot and the listing of its bucket.
import Engine
import Wire

/// All journals are lost. Subscriptions continue at their floors and views are computed again. Queries and connectors
/// would repeat their output, so they wait for a reset.
package struct RestorePlan {
  struct RestoredStream {
    var document: StoredStream
    var shards: [RestoredShard]

    var tails: [Offset] { shards.map(\.tail) }

    func clamp(_ offsets: [Offset]) -> [Offset] { zip(offsets, tails).map { min($0, $1) } }
  }

  /// What the restore does to a subscription, query, view or connector.
  struct Effect {
    enum Outcome: String {
      case continues, paused, rebuilt
      case needsReset = "needs_reset"
    }
    var kind: String
    var name: String
    var outcome: Outcome
    var detail: String
  }

  /// Exceeds the number of epochs that the lost store can have claimed after its snapshot.
  private static let skippedEpochs: UInt64 = 100_000

  let choice: SnapshotChoice
  package private(set) var seed = StoreSeed()
  private(set) var streams: [String: RestoredStream] = [:]
  private(set) var effects: [Effect] = []
  /// The objects of the shards that the snapshot does not know.
  private(set) var unknownShards: [ShardID: [TierObject]] = [:]

  package var connectorKey: String { choice.snapshot.connectorKey }
  package var hasGaps: Bool { streams.values.contains { $0.shards.contains { !$0.gaps.isEmpty } } }

  /// - Parameter includesDeleted: Also restores the trimmed and deleted records whose objects still exist.
  package init(_ choice: SnapshotChoice, in bucket: BucketReader, includesDeleted: Bool)
    async throws
  {
    self.choice = choice
    seed.entries = try Migrations.apply(to: choice.snapshot.entries)
    seed.entries[CatalogSnapshot.erasureKeysBucket] = nil
    try await restoreShards(from: bucket, includesDeleted: includesDeleted)
    try rewrite(StoredStream.self) { $0.restore(stream: &$1) }
    try rewrite(StoredSubscription.self) { $0.restore(subscription: &$1) }
    try rewrite(StoredQuery.self) { $0.restore(query: &$1) }
    try rewrite(StoredConnector.self) { $0.restore(connector: &$1) }
    restoreCounters()
  }

  package var identity: TierIdentity { choice.identity }

  /// Returns the catalog to apply erasures to. Its list has those of `archived` that the snapshot already includes.
  package mutating func catalog(listing archived: [ListedErasure]) -> RestoredCatalog {
    let included = Set(
      (choice.snapshot.entries[CatalogSnapshot.erasureKeysBucket] ?? []).map(\.key))
    let listed = archived.filter { included.contains($0.key) }.map { ($0.key, $0.encoded) }
    store([ErasureList.bucket: Dictionary(listed) { $1 }])
    let shards = Dictionary(streams.values.flatMap(\.shards).map { ($0.id, $0) }) { $1 }
    let catalog = RestoredCatalog(seed.entries, tails: shards.mapValues(\.tail)) { id, time in
      guard let shard = shards[id], let last = shard.lastObject else { return shards[id]?.tail }
      return last.lastTime <= time ? shard.tail : nil
    }
    catalog.hasQueryState = false
    return catalog
  }

  /// - Parameter changes: New values by bucket and key.
  package mutating func store(_ changes: [String: [String: [UInt8]]]) {
    for (bucket, values) in changes {
      var all = records(in: bucket)
      for (key, value) in values {
        all[key] = MetaRecord(key: key, value: value, revision: all[key]?.revision ?? Revision(1))
      }
      seed.entries[bucket] = Array(all.values)
    }
  }

  private mutating func restoreShards(from bucket: BucketReader, includesDeleted: Bool) async throws
  {
    let store = choice.identity.id
    let found = try await bucket.inventory(of: choice.identity.predecessors + [store])
    var listed = Dictionary(grouping: found.intact + found.incomplete, by: \.shard)
    let incomplete = Set(found.incomplete.map(\.name))
    // Local records are lost, so the uploads of former stores must be compared again.
    var tiers = records(in: TierEntry.bucket).filter { !$0.key.hasPrefix(FormerShard.prefix) }
    // The objects are verified in this location, so the store can use it even if the marker is lost.
    var identity = choice.identity
    identity.location = nil
    tiers[TierIdentity.key]?.value = identity.encoded
    if includesDeleted { try addStreams(for: listed, &tiers) }
    for record in seed.entries[StoredStream.bucket] ?? [] {
      let stream = try StoredStream(name: record.key, decoding: record.value)
      var shards: [RestoredShard] = []
      for id in stream.shards {
        let entry = tiers["\(id)"].flatMap { TierEntry.decode($0.value) }
        guard entry != nil || tiers["\(id)"] == nil else {
          throw CatalogLoadError.document(key: "\(TierEntry.bucket)/\(id)", reason: "it is invalid")
        }
        var shard = RestoredShard(
          id, of: stream, before: choice.snapshot.positions.shards[id], entry: entry,
          listed: listed.removeValue(forKey: id) ?? [], incomplete: incomplete, store: store,
          includesDeleted: includesDeleted)
        if let last = shard.lastObject, last.end == shard.tail,
          last.end > shard.before?.offsets.upperBound ?? .zero, try await bucket.endsWithClose(last)
        {
          shard.isClosed = true
        }
        tiers["\(id)"] = shard.entry.map {
          MetaRecord(key: "\(id)", value: $0.encode(), revision: record.revision)
        }
        shards.append(shard)
      }
      seed.shards += shards.compactMap(\.checkpoint)
      streams[stream.name] = RestoredStream(document: stream, shards: shards)
    }
    seed.entries[TierEntry.bucket] = Array(tiers.values)
    // A shard with an entry but no stream was deleted.
    unknownShards = listed.mapValues { $0.filter { $0.store == store } }
      .filter { tiers["\($0.key)"] == nil && !$0.value.isEmpty }
  }

  /// Gives each shard that has objects but no stream a stream of its own, which continues its pending erasures.
  private mutating func addStreams(
    for listed: [ShardID: [TierObject]], _ tiers: inout [String: MetaRecord]
  ) throws {
    var orphans = listed
    for record in seed.entries[StoredStream.bucket] ?? [] {
      for id in try StoredStream(name: record.key, decoding: record.value).shards {
        orphans[id] = nil
      }
    }
    let erasures = try Self.takeErasures(of: Set(orphans.keys), from: &tiers)
    for (id, objects) in orphans {
      let entry = tiers["\(id)"].flatMap { TierEntry.decode($0.value) }
      guard entry != nil || objects.contains(where: { $0.store == choice.identity.id }) else {
        continue
      }
      var stream = StoredStream(
        name: "\(ErasureReplay.recoveredPrefix)\(entry?.stream.prefix(64) ?? "shard")-\(id)",
        spec: StreamSpec(retention: Retention(age: nil, bytes: nil)),
        createdAt: choice.snapshot.time, shards: [id])
      stream.erasures = erasures[id]
      seed.entries[StoredStream.bucket, default: []].append(
        MetaRecord(key: stream.name, value: stream.encoded, revision: Revision(1)))
    }
  }

  /// Removes the saved erasures of the deleted streams that had these shards, and returns the latest ones by shard.
  private static func takeErasures(of shards: Set<ShardID>, from tiers: inout [String: MetaRecord])
    throws -> [ShardID: StreamErasures]
  {
    var found: [ShardID: StreamErasures] = [:]
    for (key, record) in tiers where key.hasPrefix(SavedErasures.prefix) {
      guard let stream = StoredStream(savedErasures: record.value), let erasures = stream.erasures
      else {
        throw CatalogLoadError.document(key: "\(TierEntry.bucket)/\(key)", reason: "it is invalid")
      }
      guard !shards.isDisjoint(with: stream.shards) else { continue }
      tiers[key] = nil
      for (index, id) in stream.shards.enumerated()
      where erasures.generation > found[id]?.generation ?? 0 {
        found[id] = erasures.only(shard: index)
      }
    }
    return found
  }

  private func records(in bucket: String) -> [String: MetaRecord] {
    Dictionary((seed.entries[bucket] ?? []).map { ($0.key, $0) }) { $1 }
  }

  private mutating func rewrite<Document: DirectoryDocument>(
    _: Document.Type, _ change: (inout RestorePlan, inout Document) -> Void
  ) throws {
    for (index, record) in (seed.entries[Document.bucket] ?? []).enumerated() {
      var document = try Document(name: record.key, decoding: record.value)
      change(&self, &document)
      seed.entries[Document.bucket]?[index].value = document.encoded
    }
  }

  private func find(_ name: String, _ incarnation: UInt64) -> RestoredStream? {
    streams[name].flatMap { $0.document.incarnation == incarnation ? $0 : nil }
  }

  private mutating func restore(stream: inout StoredStream) {
    guard let restored = streams[stream.name] else { return }
    stream.erasures?.clamp(to: restored.tails)
    // Tiering was turned on after the snapshot.
    if stream.spec.tier == nil, restored.shards.contains(where: { $0.entry != nil }) {
      stream.spec.tier = TierPolicy(local: nil)
    }
    restore(tableOf: &stream, restored)
    guard var view = stream.view else { return }
    var incomplete: Set<String> = []
    for (index, input) in view.spec.inputs.enumerated() {
      guard let source = find(input.stream.name, input.stream.incarnation) else { continue }
      view.spec.inputs[index].start = source.clamp(input.start)
      if !input.isTable,
        zip(input.start, source.shards).contains(where: { $0 < $1.offsets.lowerBound })
      {
        incomplete.insert(input.stream.name)
      }
    }
    stream.view = view
    var detail = "Its rows are computed again from its inputs, and its changes restart at offset 0."
    if !incomplete.isEmpty {
      detail += """
         The first records of \(incomplete.sorted().joined(separator: ", ")) are gone, so it stops \
        until you accept that with `millrace views resume \(view.name) --skip`.
        """
    }
    effects.append(Effect(kind: "view", name: view.name, outcome: .rebuilt, detail: detail))
  }

  /// The bucket has only the table's history, because journals are not uploaded.
  private mutating func restore(tableOf stream: inout StoredStream, _ restored: RestoredStream) {
    guard stream.table != nil else { return }
    let start = restored.shards.map { $0.gaps.last?.upperBound ?? $0.offsets.lowerBound }
    let isComplete = start.allSatisfy { $0 == .zero } && restored.shards.allSatisfy(\.lost.isEmpty)
    stream.table?.spec.inputs[0].start = start
    stream.table?.spec.isCompleteTable = isComplete
    let detail =
      "Its rows are computed again from its restored history."
      + (isComplete ? "" : " Rows without a record there are missing until you reset its source.")
    effects.append(Effect(kind: "table", name: stream.name, outcome: .rebuilt, detail: detail))
  }

  private mutating func restore(subscription: inout StoredSubscription) {
    guard let source = find(subscription.spec.stream, subscription.spec.streamIncarnation) else {
      return
    }
    let floors = choice.snapshot.positions.floors[subscription.journal]
    let start = source.clamp(floors ?? source.shards.map(\.offsets.lowerBound))
    subscription.spec.startPlaces = start
    subscription.spec.dismissed = DismissedLosses()
    var effect = Effect(kind: "subscription", name: subscription.name, outcome: .paused, detail: "")
    if source.document.view != nil {
      effect.detail = "Once resumed, it delivers all changes of the rebuilt view."
    } else if let floors {
      let missed = zip(floors, source.shards).reduce(0) { sum, pair in
        let (floor, lost) = (pair.0, pair.1.lost)
        return sum
          + lost.upperBound.distance(from: min(max(floor, lost.lowerBound), lost.upperBound))
      }
      effect.outcome = subscription.spec.state == .active ? .continues : .paused
      effect.detail =
        "Its offsets are \(start.map(\.description).joined(separator: ", "))."
        + (missed == 0 ? "" : " It had not finished \(missed) of the lost records.")
    } else {
      effect.detail =
        "The snapshot lacks its position. Seek it, or resume it to deliver all records."
    }
    if effect.outcome == .paused, subscription.spec.state == .active {
      subscription.spec.state = .paused
    }
    effects.append(effect)
  }

  private mutating func restore(query: inout StoredQuery) {
    query.spec.needsReset = true
    let detail = """
      Its position and state are lost. `millrace queries reset \(query.name)` starts it over, \
      which can repeat earlier output. To avoid that, create a query with a later start.
      """
    effects.append(Effect(kind: "query", name: query.name, outcome: .needsReset, detail: detail))
  }

  private mutating func restore(connector: inout StoredConnector) {
    connector.spec.settings = connector.spec.settings.merging(["paused": true, "needs_reset": true])
    let detail = """
      Its checkpoint and log are lost, and it is paused. After `millrace connectors reset \
      \(connector.name)` and `resume`, it starts over, which can repeat records.
      """
    effects.append(
      Effect(kind: "connector", name: connector.name, outcome: .needsReset, detail: detail))
  }

  private mutating func restoreCounters() {
    var counters = records(in: ShardIDBlock.bucket)
    func set(_ key: String, _ value: [UInt8]) {
      counters[key] = MetaRecord(key: key, value: value, revision: Revision(1))
    }
    let epoch = counters[CatalogContents.epochKey].flatMap {
      UInt64(String(decoding: $0.value, as: UTF8.self))
    }
    set(CatalogContents.epochKey, Array(String((epoch ?? 0) + Self.skippedEpochs).utf8))
    let shards = streams.values.flatMap(\.shards)
    let next = counters[ShardIDBlock.key].flatMap {
      UInt64(String(decoding: $0.value, as: UTF8.self))
    }
    if let last = shards.map(\.id.rawValue).max(), last >= next ?? 0 {
      set(ShardIDBlock.key, Array(String(last + 1).utf8))
    }
    seed.entries[ShardIDBlock.bucket] = StoreLayout.Flag.removed(from: Array(counters.values))
  }
}
