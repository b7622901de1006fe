// Adds the listed erasures that a store lacks to its streams, tables, views, queries and journals.
import Wire

/// A running store, or the catalog of one that is being restored.
protocol ErasureTarget {
  func records(in bucket: String) async throws -> [MetaRecord]
  func stream(named name: String) throws -> StoredStream?
  func streams(prefix: String) throws -> [StoredStream]
  /// False if the tables, views and queries start without state.
  var hasQueryState: Bool { get }
  func readers() throws -> [ErasureReplay.Reader]
  func tails(of stream: StoredStream) async throws -> [Offset]
  /// Returns the offset of the first record after `time`, or the tail. Returns nil if the records cannot be read here.
  func offset(after time: Timestamp, in stream: StoredStream, shard: Int) async throws -> Offset?
  /// Returns the result of `StreamErasures.adopt`, once the records are hidden.
  func add(_ erasures: [StreamErasures.Pending], to stream: StoredStream) async throws -> Int
  /// Returns the result of `StateErasures.adopt`.
  func add(_ erasures: [StateErasures.Entry], to reader: ErasureReplay.Reader) async throws -> Int
  /// Adds a `JournalCleanup` to the subscriptions and connectors of the streams.
  func cleanJournals(of streams: [StoredStream], origin: ErasureOrigin, requestedAt: Timestamp)
    async throws
  /// Calls `RemainingCopies.adopt`.
  func add(copies: [(id: UInt64, stored: JSONValue?)], to stream: StoredStream) async throws
  func revoke(_ revocation: Revocation) async throws
  func list(_ erasures: [ListedErasure]) async throws
}

extension ErasureOrigin {
  /// Stands for the cascades of a replay, which the list does not record. No stream has the incarnation 0.
  fileprivate init(replayedThrough time: Timestamp) {
    self.init(stream: 0, id: UInt64(clamping: time.milliseconds))
  }

  /// The request time of the latest erasure of a replay, or nil if this is the origin of a cascade.
  package var replayedThrough: Timestamp? {
    stream == 0 && id > 0 ? Timestamp(milliseconds: Int64(clamping: id)) : nil
  }
}

/// The outcome of applying a list. Repeating a replay is harmless, even after a failure.
/// - SeeAlso: docs/design/erasure.md#the-erasure-list
package struct ErasureReplay: Sendable {
  /// A table, view or query.
  struct Reader: Sendable {
    let kind: ContinuousQuery.Kind
    let document: StoredQuery

    var label: String { "\(kind.rawValue) \(document.name)" }
  }

  /// The prefix of the streams that a restore from the bucket creates for single shards of deleted streams.
  package static let recoveredPrefix = "recovered-"

  /// The number of erasures that became pending, and of repeated revocations.
  package private(set) var applied = 0
  /// The number of erasures that exceed the limit of their resource, and were not applied.
  package private(set) var excess = 0
  /// The labels of the readers that still serve erased keys, until their next steps have retracted them.
  var retracting: [String] = []
  /// The keys of the erasures that were applied only to the records that are known to precede them.
  private var incomplete: Set<String> = []
  /// The keys of the erasures that must be applied again.
  private var unfinished: Set<String> = []
  /// The labels of the readers whose state can keep erased keys.
  private var untouched: Set<String> = []
  private var unreached = UnreachedCopies()
  /// The erasures that became pending, by the incarnation of their stream.
  private var hidden: [UInt64: [StreamErasures.Pending]] = [:]
  /// The names of the streams and views in which erasures became pending.
  private var affected: Set<String> = []

  /// - Throws: `InvalidErasureList` before any change if `exported` belongs to another store.
  init(_ archived: [ListedErasure], _ exported: ExportedErasures?, to target: some ErasureTarget)
    async throws
  {
    if let exported { try await Self.checkOrigin(of: exported, target) }
    var known = Set(try await target.records(in: ErasureList.bucket).map(\.key))
    let all = (archived + (exported?.erasures ?? [])).sorted { $0.id < $1.id }
    let missing = all.filter { known.insert($0.key).inserted }
    guard !missing.isEmpty else { return }
    for revocation in missing.compactMap(\.revocation) {
      try await target.revoke(revocation)
      applied += 1
    }
    let streams = try Self.streams(for: missing.filter { $0.kind == .stream }, in: target)
    unreached = try await UnreachedCopies(of: streams, listed: missing, in: target)
    for (stream, erasures) in streams { try await apply(erasures, to: stream, target) }
    for (name, entries) in Dictionary(grouping: missing.filter { $0.kind == .copies }, by: \.name) {
      guard let stream = try target.stream(named: name) else { continue }
      let own = entries.filter { stream.createdAt <= $0.requestedAt }
      try await target.add(copies: own.map { ($0.id, $0.value["copies"]) }, to: stream)
    }
    let inStates = Dictionary(grouping: missing.filter { $0.kind != .stream }, by: \.resource)
    // A view waits for the erasures of the views that it reads, so those come first.
    for reader in try target.readers().sorted(by: { $0.document.createdAt < $1.document.createdAt })
    {
      try await apply(
        inStates[ListedErasure.Identity(of: reader.document)] ?? [], to: reader, target)
    }
    // A store without query state has lost its other journals too.
    if target.hasQueryState, !affected.isEmpty, case let times = missing.map(\.requestedAt),
      let first = times.min(), let last = times.max()
    {
      try await target.cleanJournals(
        of: affected.sorted().compactMap { try target.stream(named: $0) },
        origin: ErasureOrigin(replayedThrough: last), requestedAt: first)
    }
    // The erasures of resources that this store lacks are listed too, because an older backup may have those.
    let skipped = unfinished.union(incomplete)
    try await target.list(missing.filter { !skipped.contains($0.key) })
  }

  /// A backup may have no list ID, so a stream that both have is proof too.
  private static func checkOrigin(of list: ExportedErasures, _ target: some ErasureTarget)
    async throws
  {
    let own = ErasureList.id(in: try await target.records(in: ErasureList.idBucket))
    if own == nil ? list.erasures.isEmpty : own == list.listID { return }
    for erasure in list.erasures {
      let name = erasure.stream?.name ?? erasure.name
      if let stream = try target.stream(named: name), erasure.wasMade(in: stream) { return }
    }
    throw InvalidErasureList(
      description: "the erasure list belongs to another store: its list_id differs, and none of "
        + "its erasures belongs to a stream of this store. Export the list from the server "
        + "that the backup was taken from.")
  }

  /// An erasure also applies to an earlier stream with the same name, which a restore has brought back.
  private static func streams(for erasures: [ListedErasure], in target: some ErasureTarget) throws
    -> [(StoredStream, [ListedErasure])]
  {
    guard !erasures.isEmpty else { return [] }
    var found: [(StoredStream, [ListedErasure])] = []
    for (name, group) in Dictionary(grouping: erasures, by: \.name).sorted(by: { $0.key < $1.key })
    {
      guard let stream = try target.stream(named: name) else { continue }
      let earlier = group.filter {
        $0.wasMade(in: stream) || (stream.view == nil && stream.createdAt <= $0.requestedAt)
      }
      found.append((stream, earlier))
    }
    for stream in try target.streams(prefix: recoveredPrefix) {
      // The shards of a stream have consecutive IDs.
      let ofShard = erasures.filter {
        $0.name != stream.name
          && stream.incarnation &- $0.resource.incarnation < UInt64($0.ends.count)
      }
      found.append((stream, ofShard))
    }
    return found.filter { !$0.1.isEmpty }
  }

  private mutating func apply(
    _ erasures: [ListedErasure], to stream: StoredStream, _ target: some ErasureTarget
  ) async throws {
    let tails = try await target.tails(of: stream)
    var (keys, needed) = ([String](), [StreamErasures.Pending]())
    for erasure in erasures {
      let (ends, isExact) = try await Self.ends(of: erasure, in: stream, tails: tails, target)
      if !isExact { incomplete.insert(erasure.key) }
      guard ends.contains(where: { $0 > .zero }) else { continue }
      keys.append(erasure.key)
      var pending = StreamErasures.Pending(
        listedID: erasure.id, requestedAt: erasure.requestedAt, keys: erasure.keys, ends: ends)
      // The readers of a view would otherwise keep the rows whose deletes they had not received before the backup.
      if stream.view != nil { pending.keptDeletes = ends }
      pending.summary.leavesCopies = !unreached.hashes.isDisjoint(with: erasure.keys.map(\.hash))
      needed.append(pending)
    }
    guard !needed.isEmpty else { return }
    let count = try await target.add(needed, to: stream)
    let leaving = needed.prefix(count).map(\.summary).filter(\.leavesCopies)
    if !leaving.isEmpty, stream.view == nil {
      try await target.add(copies: leaving.map { ($0.id, nil) }, to: stream)
    }
    hidden[stream.incarnation, default: []] += needed.prefix(count)
    affected.insert(stream.name)
    applied += count
    excess += needed.count - count
    unfinished.formUnion(keys.dropFirst(count))
  }

  private mutating func apply(
    _ erasures: [ListedErasure], to reader: Reader, _ target: some ErasureTarget
  ) async throws {
    guard target.hasQueryState else {
      // A view is computed again from inputs that still have the records of an erased row.
      if erasures.contains(where: { $0.stream == nil }) { untouched.insert(reader.label) }
      return
    }
    var (keys, needed) = ([String](), [StateErasures.Entry]())
    // Decoding a stream takes as long as it has erasures, so each input is decoded once.
    var streams: [String: StoredStream] = [:]
    for name in Set(erasures.compactMap(\.stream?.name)) {
      streams[name] = try target.stream(named: name)
    }
    for erasure in erasures {
      var (input, ends) = (UInt64?.none, [Offset]())
      if let name = erasure.stream?.name {
        guard let stream = streams[name], erasure.wasMade(in: stream) else { continue }
        let tails = try await target.tails(of: stream)
        let found = try await Self.ends(of: erasure, in: stream, tails: tails, target)
        if !found.isExact { incomplete.insert(erasure.key) }
        guard found.ends.contains(where: { $0 > .zero }) else { continue }
        (input, ends) = (stream.incarnation, found.ends)
      }
      keys.append(erasure.key)
      needed.append(
        StateErasures.Entry(
          listedID: erasure.id, requestedAt: erasure.requestedAt, keys: erasure.keys, input: input,
          ends: ends))
    }
    let lacking = uncovered(in: reader, by: needed)
    // A key can be erased from a table only if it has no row, but the record that deleted the row may be lost.
    if reader.kind == .table {
      keys += lacking.map {
        ListedErasure.key(.stream, reader.document.name, id: $0.id, keys: $0.keys)
      }
    } else if !lacking.isEmpty {
      untouched.insert(reader.label)
    }
    let all = reader.kind == .table ? needed + lacking : needed
    guard !all.isEmpty else { return }
    let count = try await target.add(all, to: reader)
    if reader.kind == .view { affected.insert(reader.document.name) }
    applied += min(count, needed.count)
    excess += all.count - count
    unfinished.formUnion(keys.dropFirst(count))
  }

  /// Returns the replayed erasures of the reader's inputs that `entries` do not repeat in its state.
  private func uncovered(in reader: Reader, by entries: [StateErasures.Entry])
    -> [StateErasures.Entry]
  {
    var entriesByHash: [UInt64: [StateErasures.Entry]] = [:]
    for entry in entries {
      for key in entry.keys { entriesByHash[key.hash, default: []].append(entry) }
    }
    var lacking: [StateErasures.Entry] = []
    for input in Set(reader.document.spec.inputs.map(\.stream.incarnation)).sorted()
    where !entries.contains(where: { $0.isCorrection && $0.input == input }) {
      for erasure in hidden[input] ?? [] {
        let isCovered = erasure.keys.allSatisfy { key in
          (entriesByHash[key.hash] ?? []).contains { entry in
            entry.input == input && zip(entry.ends, erasure.ends).allSatisfy { $0 >= $1 }
          }
        }
        guard !isCovered else { continue }
        lacking.append(
          StateErasures.Entry(
            listedID: erasure.listedID, requestedAt: erasure.summary.requestedAt,
            keys: erasure.keys, input: input, ends: erasure.ends))
      }
    }
    return lacking
  }

  /// The erasure's own ends are valid for the records that `stream` shares with the store that made the erasure. A
  /// restore has given the later offsets to other records, so the timestamps decide about those.
  private static func ends(
    of erasure: ListedErasure, in stream: StoredStream, tails: [Offset],
    _ target: some ErasureTarget
  ) async throws -> (ends: [Offset], isExact: Bool) {
    let isOnSameBranch =
      erasure.wasMade(in: stream) && (erasure.restoreID.map(stream.restores.contains) ?? true)
    let diverged = stream.restores.tails(after: erasure.restoreID ?? 0) ?? tails
    var (ends, isExact) = ([Offset](), true)
    for (shard, tail) in tails.enumerated() {
      let shared = isOnSameBranch ? min(diverged[shard], tail) : .zero
      if isOnSameBranch, erasure.ends[shard] < shared {
        ends.append(erasure.ends[shard])
      } else if shared == tail || stream.view != nil {
        // The later changes of a view must still add up to its rows.
        ends.append(shared)
      } else {
        let later = try await target.offset(after: erasure.requestedAt, in: stream, shard: shard)
        ends.append(min(max(shared, later ?? shared), tail))
        if later == nil { isExact = false }
      }
    }
    return (ends, isExact)
  }

  /// The steps that remain for the operator, except for `excess`.
  package var warnings: [String] {
    var warnings: [String] = []
    if !untouched.isEmpty {
      warnings.append(
        """
        Erased keys can still be in the state of these resources, which can also serve them: \
        \(untouched.sorted().joined(separator: ", ")). Repeat the erasures of their input streams \
        with `millrace streams erase`, and those of single rows.
        """)
    }
    for (kind, names) in [
      ("dead-letter streams", unreached.deadLetters), ("forks or fork sources", unreached.forks),
    ] where !names.isEmpty {
      warnings.append(
        """
        Erased keys can still be in these \(kind): \(names.sorted().joined(separator: ", ")). \
        Erase the keys there with `millrace streams erase`.
        """)
    }
    if !retracting.isEmpty {
      warnings.append(
        """
        These resources serve erased keys until they have retracted them, which they do before any \
        other work: \(retracting.joined(separator: ", ")).
        """)
    }
    if !incomplete.isEmpty {
      warnings.append(
        """
        \(incomplete.count) erasures are applied only in part, because they depend on the times of \
        records in the bucket. The server completes them from the bucket's list when it starts. \
        For an exported list, run `millrace erasures apply FILE` before you let clients in.
        """)
    }
    return warnings
  }
}
