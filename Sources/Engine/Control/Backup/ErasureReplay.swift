// Adds the listed erasures that a store lacks to its streams. See docs/decisions/056-erasure-list.md.
import Wire

/// A running store, or the catalog of one that is being restored.
protocol ErasureTarget {
  func records(in bucket: String) async throws -> [MetaRecord]
  func stream(named name: String) throws -> StoredStream?
  func streams(prefix: String) throws -> [StoredStream]
  /// The tables, views and queries whose state can be older than an applied erasure.
  func readers() throws -> [ErasureReplay.Reader]
  func tails(of stream: StoredStream) async throws -> [Offset]
  /// Returns the offset of the first record after `time`, or the tail. Returns nil if the records cannot be read here.
  func offset(after time: Timestamp, in stream: StoredStream, shard: Int) async throws -> Offset?
  /// Returns the result of `StreamErasures.adopt`, once the records are hidden.
  func add(_ erasures: [StreamErasures.Pending], to stream: StoredStream) async throws -> Int
  func list(_ erasures: [ListedErasure]) async throws
}

/// The outcome of applying a list. Repeating a replay is harmless, even after a failure.
package struct ErasureReplay: Sendable {
  package struct Reader: Sendable {
    package let kind: ContinuousQuery.Kind
    package let name: String
    let inputs: [String]

    init(_ kind: ContinuousQuery.Kind, _ name: String, _ spec: QuerySpec) {
      (self.kind, self.name, inputs) = (kind, name, spec.inputs.map(\.stream.name))
    }
  }

  /// The prefix of the streams that a restore from the bucket creates for single shards of deleted streams.
  package static let recoveredPrefix = "recovered-"

  /// The number of erasures that became pending in a stream.
  package private(set) var applied = 0
  /// The number of erasures that exceed the limit of their stream, and were not applied.
  package private(set) var excess = 0
  /// The number of erasures that were applied only to the records that are known to precede them.
  private var incomplete = 0
  /// The erased keys may still be in the state of these resources.
  package private(set) var readers: [Reader] = []
  private var unsupported: Set<String> = []

  /// - Throws: `InvalidErasureList` before any change if `exported` belongs to another store.
  init(_ archived: [ListedErasure], _ exported: ExportedErasures?, to target: some ErasureTarget)
    async throws
  {
    if let exported { try await Self.checkOrigin(of: exported, target) }
    var known = Set(try await target.records(in: ErasureList.bucket).map(\.key))
    let all = (archived + (exported?.erasures ?? [])).sorted { $0.id < $1.id }
    var missing = all.filter { known.insert($0.key).inserted }
    unsupported = Set(
      missing.filter { $0.kind != .stream }.map { "\($0.kind.rawValue) \($0.name)" })
    missing.removeAll { $0.kind != .stream }
    var unfinished: Set<String> = []
    var affected: Set<String> = []
    for (stream, erasures) in try Self.streams(for: missing, in: target) {
      let before = applied
      unfinished.formUnion(try await apply(erasures, to: stream, target))
      if applied > before { affected.insert(stream.name) }
    }
    if !affected.isEmpty {
      readers = try target.readers().filter { !affected.isDisjoint(with: $0.inputs) }
    }
    // The erasures of streams that this store lacks are listed too, because an older backup may have those streams.
    try await target.list(missing.filter { !unfinished.contains($0.key) })
  }

  /// A backup of an earlier release has no list ID, so a stream that both have is proof too.
  private static func checkOrigin(of list: ExportedErasures, _ target: some ErasureTarget)
    async throws
  {
    let own = ErasureList.id(in: try await target.records(in: ErasureList.idBucket))
    if own == nil ? list.erasures.isEmpty : own == list.listID { return }
    for erasure in list.erasures {
      if let stream = try target.stream(named: erasure.name), erasure.wasMade(in: stream) { return }
    }
    throw InvalidErasureList(
      description: "the erasure list belongs to another store: its list_id differs, and none of "
        + "its erasures was made in a stream of this store. Export the list from the server "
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
        $0.name != stream.name && stream.incarnation &- $0.incarnation < UInt64($0.ends.count)
      }
      found.append((stream, ofShard))
    }
    return found.filter { !$0.1.isEmpty }
  }

  /// Returns the keys of the erasures that must be applied again.
  private mutating func apply(
    _ erasures: [ListedErasure], to stream: StoredStream, _ target: some ErasureTarget
  ) async throws -> [String] {
    let tails = try await target.tails(of: stream)
    var unfinished: [String] = []
    var needed: [(key: String, pending: StreamErasures.Pending)] = []
    for erasure in erasures {
      let (ends, isExact) = try await Self.ends(of: erasure, in: stream, tails: tails, target)
      if !isExact { unfinished.append(erasure.key) }
      guard ends.contains(where: { $0 > .zero }) else { continue }
      let pending = StreamErasures.Pending(
        listedID: erasure.id, requestedAt: erasure.requestedAt, keys: erasure.keys, ends: ends)
      needed.append((erasure.key, pending))
    }
    incomplete += unfinished.count
    guard !needed.isEmpty else { return unfinished }
    let count = try await target.add(needed.map { $0.pending }, to: stream)
    applied += count
    excess += needed.count - count
    return unfinished + needed[count...].map { $0.key }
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
    let names = Set(readers.map { "\($0.kind.rawValue) \($0.name)" }).union(unsupported).sorted()
    if !names.isEmpty {
      warnings.append(
        """
        Erased keys can still be in the state of these resources, which can also serve them: \
        \(names.joined(separator: ", ")). Repeat the erasures of their input streams with \
        `millrace streams erase --cascade`.
        """)
    }
    if incomplete > 0 {
      warnings.append(
        """
        \(incomplete) erasures are applied only in part, because they depend on the times of \
        records in the bucket. The server completes them from the bucket's list when it starts. \
        For an exported list, run `millrace erasures apply FILE` before you let clients in.
        """)
    }
    return warnings
  }
}
