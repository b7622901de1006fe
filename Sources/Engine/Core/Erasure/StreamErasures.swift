// A stream's erasures and the progress of their removal from storage, as stored in its catalog entry.
import NIOCore
import Wire

/// One call to `Engine.erase`, without its keys.
package struct ErasureSummary: Sendable, Equatable {
  package var id: UInt64
  package var requestedAt: Timestamp
  package var keyCount: Int
  package var completedAt: Timestamp?
  /// The readers, such as `subscription mirror`, that had not received a delete record when it had to be removed.
  package var missedBy: [String] = []
  /// Whether a restore has repeated the erasure, but not in every resource that can have received its keys.
  package var leavesCopies = false
}

extension ErasureSummary {
  package init(
    _ id: UInt64, keyCount: Int, requestedAt: Timestamp, completedAt: Timestamp?, missedBy: [String]
  ) {
    self.init(
      id: id, requestedAt: requestedAt, keyCount: keyCount, completedAt: completedAt,
      missedBy: missedBy)
  }
}

/// The erasure that began a cascade. Each of its parts in other resources refers to it while it is pending.
package struct ErasureOrigin: Sendable, Hashable {
  /// The incarnation of the stream.
  package var stream: UInt64
  package var id: UInt64

  package init(stream: UInt64, id: UInt64) { (self.stream, self.id) = (stream, id) }

  package var value: JSONValue { [.integer(Int64(stream)), .integer(Int64(id))] }

  package init?(_ value: JSONValue) {
    guard let numbers = value.unsignedIntegers, numbers.count == 2 else { return nil }
    self.init(stream: numbers[0], id: numbers[1])
  }
}

extension JSONValue {
  fileprivate var unsignedIntegers: [UInt64]? {
    let numbers = asArray?.compactMap { $0.asInteger.flatMap { UInt64(exactly: $0) } }
    return numbers?.count == asArray?.count ? numbers : nil
  }
}

/// A stream keeps this member for the rest of its life, because its frames may contain placeholders.
///
/// Invariants: the IDs in `recent` followed by those in `pending` increase. `scrubbed` has one element per shard
/// while an erasure is pending, and is empty otherwise. Every pending erasure has one end per shard. Decoding rejects
/// a stored value that violates any of these.
package struct StreamErasures: Sendable, Equatable {
  package struct Pending: Sendable, Equatable {
    package var summary: ErasureSummary
    package var keys: [ErasedKey]
    /// The tail of each shard. A key can be in any shard, because clients may choose the shard.
    package var ends: [Offset]
    /// While a reader has not received a delete record of the keys: for each shard, the offset after the last such
    /// record, or 0. The delete records of the keys stay visible, and the removal waits.
    package var keptDeletes: [Offset]?
    /// The cascades that include this erasure.
    package var origins: [ErasureOrigin] = []
    /// Whether the erasure comes from an erasure list, which therefore needs no entry for it.
    package var isReplayed = false
  }

  /// The reason that one shard has not finished.
  package struct Obstacle: Sendable, Equatable {
    package var shard: Int
    package var reason: String
  }

  package static let keysPerRequestMax = 1000
  private static let pendingKeysMax = 10_000
  /// Limits the pending keys times the shards, because each shard's mask holds every key in memory.
  private static let maskEntriesMax = 1 << 20
  /// Keeps the entry, in which these bytes are Base64, below the default message size limit of NATS.
  private static let pendingBytesMax = 512 << 10
  private static let recentMax = 32

  package private(set) var pending: [Pending] = []
  /// The latest completed erasures.
  package private(set) var recent: [ErasureSummary] = []
  package private(set) var completedKeys = 0
  /// For each shard, the ID up to which its storage holds no erased record.
  package private(set) var scrubbed: [UInt64] = []
  package private(set) var obstacle: Obstacle?
  /// For each shard, the greatest end of any erasure. It can be empty.
  package private(set) var erasedBelow: [Offset] = []
  package var openCascades = OpenCascades()
  package var copies = RemainingCopies()

  package init() {}

  /// The ID of the latest erasure, or 0.
  package var generation: UInt64 { pending.last?.summary.id ?? completedThrough }
  /// Rises whenever the masks hide more records.
  package var revision: UInt64 { generation - UInt64(pending.count { $0.keptDeletes != nil }) }
  /// The ID up to which no erasure keeps a delete record.
  package var removableThrough: UInt64 {
    pending.prefix { $0.keptDeletes == nil }.last?.summary.id ?? completedThrough
  }
  package var completedThrough: UInt64 { recent.last?.id ?? 0 }
  package var isFinished: Bool { pending.isEmpty }
  package var pendingKeys: Int { pending.reduce(0) { $0 + $1.keys.count } }

  /// Adds an erasure, unless it only repeats the latest one.
  /// - Throws: `.limit` if too many are pending. Nothing has changed then.
  package mutating func add(
    _ keys: [[UInt8]], ends: [Offset], now: Timestamp, keptDeletes: [Offset]? = nil,
    origin: ErasureOrigin? = nil
  ) throws(CatalogError) {
    if origin == .first {
      try add(keys, ends: ends, now: now, keptDeletes: keptDeletes)
      // The release of the deletes must know of the cascade after it has closed.
      if keptDeletes != nil { pending[pending.count - 1].origins.append(.first) }
      return try openCascades.open(generation, keys: keys)
    }
    func hashed(for id: UInt64) -> [ErasedKey] {
      let salt = Self.salt(of: id)
      return keys.map { ErasedKey($0, salt: salt) }
    }
    if let last = pending.last, last.ends == ends, last.keys == hashed(for: generation) {
      if let origin, !last.origins.contains(origin) {
        pending[pending.count - 1].origins.append(origin)
      }
      return
    }
    // An ID from the clock is not reused after a backup is restored. The step of 2 makes `revision` rise.
    let id = max(generation + 2, UInt64(clamping: now.milliseconds))
    let summary = ErasureSummary(id: id, requestedAt: now, keyCount: keys.count)
    let added = Pending(
      summary: summary, keys: hashed(for: id), ends: ends, keptDeletes: keptDeletes,
      origins: [origin].compactMap { $0 })
    let all = pending + [added]
    let keysMax = min(Self.pendingKeysMax, Self.maskEntriesMax / ends.count)
    guard pendingKeys + keys.count <= keysMax,
      Self.encode(all).readableBytes + all.reduce(0, { $0 + $1.detailBytesMax })
        <= Self.pendingBytesMax
    else {
      throw .limit(
        "The stream has \(pending.count) unfinished erasures with \(pendingKeys) keys. The limit "
          + "is \(keysMax) keys or \(Self.pendingBytesMax >> 10) KiB of state. Check their "
          + "status, and retry when some are done. Several keys in one request need less state.")
    }
    if pending.isEmpty { scrubbed = ends.map { _ in 0 } }
    pending = all
    erasedBelow = erasedBelow.isEmpty ? ends : zip(erasedBelow, ends).map { max($0, $1) }
    if Invariants.isEnabled { checkInvariants() }
  }

  private var hasIncreasingIDs: Bool {
    let ids = recent.map(\.id) + pending.map(\.summary.id)
    return zip(ids, ids.dropFirst()).allSatisfy { $0 < $1 }
  }

  private func checkInvariants() {
    precondition(hasIncreasingIDs, "the erasures are out of order")
    precondition(!isFinished || scrubbed.isEmpty, "progress remains after the last erasure")
    precondition(pending.allSatisfy { $0.ends.count == scrubbed.count }, "an erasure omits a shard")
  }

  package static func salt(of id: UInt64) -> [UInt8] { Array(String(id).utf8) }

  /// Returns the mask of the pending erasures up to `id`, or nil if they cannot match a record of the shard.
  package func mask(ofShard index: Int, through id: UInt64 = .max) -> ErasureMask? {
    let included = pending.prefix { $0.summary.id <= id }
    let entries = included.filter { $0.ends[index] > .zero }.flatMap { erasure in
      let keepsDeletes = erasure.keptDeletes.map { $0[index] > .zero } ?? false
      return erasure.keys.map {
        ErasureMask.Entry(key: $0, end: erasure.ends[index], keepsDeletes: keepsDeletes)
      }
    }
    guard let last = included.last, !entries.isEmpty else { return nil }
    return ErasureMask(generation: last.summary.id, entries: entries)
  }

  /// Returns a mask of the same keys for another store's copy of the stream, whose offsets may differ.
  package func maskOfAllOffsets(through id: UInt64) -> ErasureMask {
    let keys = pending.prefix { $0.summary.id <= id }.flatMap(\.keys)
    return ErasureMask(
      generation: id, entries: keys.map { ErasureMask.Entry(key: $0, end: Offset(.max)) })
  }

  /// Hides the delete records that an erasure has kept, so that its removal can start.
  package mutating func releaseDeletes(of id: UInt64, missedBy readers: [String]) {
    guard let index = pending.firstIndex(where: { $0.summary.id == id && $0.keptDeletes != nil })
    else { return }
    pending[index].keptDeletes = nil
    pending[index].summary.missedBy = readers
  }

  /// The erasures of a stream that has no readers any more.
  package var withoutKeptDeletes: StreamErasures {
    var result = self
    for index in pending.indices { result.pending[index].keptDeletes = nil }
    return result
  }

  /// Records a shard's progress, and completes the erasures that every shard has finished. Their hashes are dropped.
  package mutating func record(
    shard: Int, scrubbedThrough id: UInt64, waitingFor reason: String?, now: Timestamp
  ) {
    guard !isFinished else { return }
    scrubbed[shard] = max(scrubbed[shard], id)
    // Keeping another shard's reason prevents the nodes from overwriting each other in every round.
    if obstacle == nil || obstacle?.shard == shard {
      obstacle = reason.map { Obstacle(shard: shard, reason: String($0.prefix(1000))) }
    }
    let through = scrubbed.min() ?? 0
    let done = pending.prefix { $0.summary.id <= through }.map(\.summary)
    guard !done.isEmpty else { return }
    for var summary in done {
      summary.completedAt = now
      completedKeys += summary.keyCount
      recent.append(summary)
    }
    recent = Array(recent.suffix(Self.recentMax))
    pending.removeFirst(done.count)
    if isFinished { (scrubbed, obstacle) = ([], nil) }
    if Invariants.isEnabled { checkInvariants() }
  }

  /// Returns the erasures of a stream that consists of only this shard. None of the pending ones has any progress.
  package func only(shard index: Int) -> StreamErasures {
    var result = withoutKeptDeletes
    for number in pending.indices { result.pending[number].ends = [pending[number].ends[index]] }
    result.erasedBelow = Array(erasedBelow.dropFirst(index).prefix(1))
    (result.scrubbed, result.obstacle) = (isFinished ? [] : [0], nil)
    (result.openCascades, result.copies) = (OpenCascades(), RemainingCopies())
    return result
  }

  /// Limits the erasures to the records that still exist after a loss, whose offsets will be assigned again.
  package mutating func clamp(to tails: [Offset]) {
    for index in pending.indices {
      pending[index].ends = zip(pending[index].ends, tails).map { min($0, $1) }
      pending[index].keptDeletes = pending[index].keptDeletes.map { zip($0, tails).map(min) }
    }
    if Invariants.isEnabled { checkInvariants() }
  }
}

// MARK: - Erasures from an erasure list

extension StreamErasures.Pending {
  package init(listedID id: UInt64, requestedAt: Timestamp, keys: [ErasedKey], ends: [Offset]) {
    let summary = ErasureSummary(id: id, requestedAt: requestedAt, keyCount: keys.count)
    self.init(summary: summary, keys: keys, ends: ends, isReplayed: true)
  }

  /// The ID that the keys are salted with. It differs from the erasure's own ID only after `adopt`.
  package var listedID: UInt64 {
    keys.first.flatMap { UInt64(String(decoding: $0.salt, as: UTF8.self)) } ?? summary.id
  }
}

extension StreamErasures {
  /// Adds erasures that were made in another copy of the stream. One that is older than the latest erasure here gets a
  /// new ID. A restore must hide all records at once, so only memory and the size of a NATS message limit the keys.
  /// - Returns: How many of `erasures`, counted from the first, are now pending.
  package mutating func adopt(_ erasures: [Pending], isCluster: Bool) -> Int {
    defer { if Invariants.isEnabled { checkInvariants() } }
    var keyCount = pendingKeys
    var bytes = Self.encode(pending).readableBytes + pending.reduce(0) { $0 + $1.detailBytesMax }
    let earlier = Dictionary(grouping: pending, by: \.listedID)
    for (index, erasure) in erasures.enumerated() {
      let isPending = earlier[erasure.listedID]?.contains { other in
        other.keys == erasure.keys && zip(other.ends, erasure.ends).allSatisfy { $0 >= $1 }
      }
      if isPending == true { continue }
      var added = erasure
      if added.summary.id <= generation { added.summary.id = generation + 2 }
      keyCount += added.keys.count
      bytes += Self.encode([added]).readableBytes + added.detailBytesMax
      guard keyCount * added.ends.count <= 4 * Self.maskEntriesMax,
        bytes <= Self.pendingBytesMax * (isCluster ? 1 : 32)
      else { return index }
      if pending.isEmpty { scrubbed = added.ends.map { _ in 0 } }
      pending.append(added)
    }
    return erasures.count
  }
}

// MARK: - Stored form

extension StreamErasures.Pending {
  /// Nil if there are none.
  fileprivate var details: JSONValue? {
    var members = JSONObject()
    members["kept_deletes"] = keptDeletes.map { .array($0.map { .integer(Int64($0.rawValue)) }) }
    if !origins.isEmpty { members["origins"] = .array(origins.map(\.value)) }
    if isReplayed { members["listed_id"] = .integer(Int64(listedID)) }
    if summary.leavesCopies { members["leaves_copies"] = true }
    if !summary.missedBy.isEmpty {
      members["missed_by"] = .array(summary.missedBy.map(JSONValue.string))
    }
    return members.isEmpty ? nil : .object(members)
  }

  fileprivate var detailBytesMax: Int {
    (keptDeletes.map { 40 + 12 * $0.count } ?? 0) + 60 * origins.count + (isReplayed ? 75 : 0)
  }
}

extension StreamErasures {
  private static let digestBytes = 32

  var value: JSONValue {
    let completed = recent.map { summary -> JSONValue in
      let times = [summary.requestedAt, summary.completedAt ?? summary.requestedAt]
      let numbers = [Int64(summary.id), Int64(summary.keyCount)] + times.map(\.milliseconds)
      return .array(numbers.map(JSONValue.integer))
    }
    var members: JSONObject = [
      "pending": .string(Self.encode(pending).withUnsafeReadableBytes { Base64.encode($0) }),
      "scrubbed": .array(scrubbed.map { .integer(Int64($0)) }),
      "recent": .array(completed),
      "completed_keys": .integer(Int64(completedKeys)),
    ]
    if let obstacle {
      members["obstacle"] = [
        "shard": .integer(Int64(obstacle.shard)), "reason": .string(obstacle.reason),
      ]
    }
    if !erasedBelow.isEmpty {
      members["erased_below"] = .array(erasedBelow.map { .integer(Int64($0.rawValue)) })
    }
    openCascades.write(into: &members)
    copies.write(into: &members)
    var details = JSONObject()
    for erasure in recent.map({ Pending(summary: $0, keys: [], ends: []) }) + pending {
      details[String(erasure.summary.id)] = erasure.details
    }
    if !details.isEmpty { members["details"] = .object(details) }
    return .object(members)
  }

  init(_ reader: StoredFields, shardCount: Int) throws(CatalogLoadError) {
    guard let bytes = Base64.decode(try reader.text("pending")),
      let decoded = Self.decode(ByteBuffer(bytes: bytes), shardCount: shardCount)
    else { throw reader.damage("erasures.pending") }
    pending = decoded
    scrubbed = try reader.array("scrubbed") { $0.asInteger.flatMap { UInt64(exactly: $0) } }
    guard scrubbed.count == (decoded.isEmpty ? 0 : shardCount) else {
      throw reader.damage("erasures.scrubbed")
    }
    recent = try reader.array("recent") { stored -> ErasureSummary? in
      guard let numbers = stored.asArray?.compactMap(\.asInteger), numbers.count == 4,
        let id = UInt64(exactly: numbers[0])
      else { return nil }
      return ErasureSummary(
        id: id, requestedAt: Timestamp(milliseconds: numbers[2]), keyCount: Int(numbers[1]),
        completedAt: Timestamp(milliseconds: numbers[3]))
    }
    guard hasIncreasingIDs else { throw reader.damage("erasures.recent") }
    completedKeys = Int(try reader.integer("completed_keys"))
    obstacle = try reader.optional("obstacle") { stored -> Obstacle? in
      guard let shard = stored["shard"]?.asInteger, let reason = stored["reason"]?.asString else {
        return nil
      }
      return Obstacle(shard: Int(shard), reason: reason)
    }
    if let ends = try reader.optional("erased_below", { $0.unsignedIntegers }) {
      guard ends.count == shardCount else { throw reader.damage("erasures.erased_below") }
      erasedBelow = ends.map { Offset($0) }
    }
    openCascades = try OpenCascades(in: reader)
    copies = try RemainingCopies(in: reader)
    guard let details = try reader.optional("details", { $0.asObject }) else { return }
    func addDetails(to summary: inout ErasureSummary) {
      let stored = details[String(summary.id)]
      summary.missedBy = stored?["missed_by"]?.asArray?.compactMap(\.asString) ?? []
      summary.leavesCopies = stored?["leaves_copies"] == true
    }
    for index in recent.indices { addDetails(to: &recent[index]) }
    for (index, id) in decoded.map(\.summary.id).enumerated() {
      let stored = details[String(id)]
      addDetails(to: &pending[index].summary)
      pending[index].origins = stored?["origins"]?.asArray?.compactMap(ErasureOrigin.init) ?? []
      if let listed = stored?["listed_id"]?.asInteger {
        let salt = Self.salt(of: UInt64(clamping: listed))
        pending[index].isReplayed = true
        pending[index].keys = decoded[index].keys.map {
          ErasedKey(hash: $0.hash, salt: salt, digest: $0.digest)
        }
      }
      guard let kept = stored?["kept_deletes"] else { continue }
      guard let offsets = kept.unsignedIntegers, offsets.count == shardCount else {
        throw reader.damage("erasures.details")
      }
      pending[index].keptDeletes = offsets.map { Offset($0) }
    }
  }

  private static func encode(_ pending: [Pending]) -> ByteBuffer {
    var buffer = ByteBuffer()
    for erasure in pending {
      let time = UInt64(clamping: erasure.summary.requestedAt.milliseconds)
      for number in [erasure.summary.id, time, UInt64(erasure.keys.count)] {
        Varint.write(number, into: &buffer)
      }
      for end in erasure.ends { Varint.write(end.rawValue, into: &buffer) }
      for key in erasure.keys {
        buffer.writeInteger(key.hash, endianness: .little)
        buffer.writeBytes(key.digest)
      }
    }
    return buffer
  }

  private static func decode(_ bytes: ByteBuffer, shardCount: Int) -> [Pending]? {
    var (rest, pending) = (bytes, [Pending]())
    while rest.readableBytes > 0 {
      var reader = PeerReader(rest)
      guard let id = try? UInt64(reader.count()), id > pending.last?.summary.id ?? 0,
        let time = try? reader.timestamp(), let count = try? reader.count(),
        let ends = try? (0..<shardCount).map({ _ in try reader.offset() })
      else { return nil }
      rest = reader.rest()
      let salt = salt(of: id)
      var keys: [ErasedKey] = []
      for _ in 0..<count {
        guard let hash = rest.readInteger(endianness: .little, as: UInt64.self),
          let digest = rest.readBytes(length: digestBytes)
        else { return nil }
        keys.append(ErasedKey(hash: hash, salt: salt, digest: digest))
      }
      let summary = ErasureSummary(id: id, requestedAt: time, keyCount: count)
      pending.append(Pending(summary: summary, keys: keys, ends: ends))
    }
    return pending
  }
}
