// The erasures in the state of a query, view or table, as stored in its catalog entry.
import NIOCore
import Wire

/// See docs/design/erasure.md#erasure-in-a-state.
///
/// Invariant: the IDs in `recent` followed by those in `pending` increase. Only pending erasures have keys.
package struct StateErasures: Sendable, Equatable {
  /// Where the step of an erasure was committed.
  package struct Retraction: Sendable, Equatable {
    /// The journal offset before the step.
    package var journalOffset: Offset
    /// The changes in a view's stream that removed the keys.
    package var changes: Range<Offset>
    /// Whether the step can have removed later records of the keys too, because the input no longer had them.
    package var isLossy: Bool

    package init(journalOffset: Offset, changes: Range<Offset>, isLossy: Bool = false) {
      (self.journalOffset, self.changes, self.isLossy) = (journalOffset, changes, isLossy)
    }
  }

  package struct Entry: Sendable, Equatable {
    package var summary: ErasureSummary
    package var keys: [ErasedKey] = []
    /// The incarnation of the input stream whose records have the keys. Nil if they are the keys of a view's rows.
    package var input: UInt64?
    /// For each shard of the input, the offset from which records of the keys are kept.
    package var ends: [Offset] = []
    package var origins: [ErasureOrigin] = []
    /// Set until the view that is the input has applied its own erasures. `ends` is then its tail.
    package var awaitsInput = false
    package var retraction: Retraction?
    /// Set once no read returns the data: the latest erasure of a view's own stream at that time, or 0.
    package var streamErasure: UInt64?

    /// The ID that the keys are salted with, if the erasure comes from an erasure list.
    package var listedID: UInt64?

    package var id: UInt64 { summary.id }
    /// Whether the input is a view whose rows have other keys. Its changes up to `ends` then correct the state.
    package var isCorrection: Bool { keys.first?.isEveryKey == true }
    package var isApplied: Bool { streamErasure != nil }
  }

  /// With the erasures of a view's or table's stream, the entry stays below the default message size limit of NATS.
  private static let storedBytesMax = 256 << 10
  /// Beyond the limit, for concurrent cascades that have passed `checkRoom` and have already changed their streams.
  private static let cascadeReserveBytes = 64 << 10
  private static let recentMax = 32
  private static let digestBytes = 32

  package private(set) var pending: [Entry] = []
  /// The latest completed erasures.
  package private(set) var recent: [Entry] = []
  /// The ID up to which the journal has restated the state without the erased keys. The state file is named after it.
  package var sweptThrough: UInt64 = 0
  /// A sentence that says why the owner cannot continue.
  package var obstacle: String?
  /// The time of the last lossy retraction, until an operator accepts the loss.
  package var lostRecordsAt: Timestamp?
  /// The number of the statement whose changes make up a view's stream. Nil if they were hidden and must be replaced.
  package var historyStatement: Int64? = 0

  package init() {}

  /// Whether the erasure is complete, and too old for `recent`.
  package func hasForgotten(_ id: UInt64) -> Bool {
    recent.count == Self.recentMax && id < recent[0].id
  }

  /// Whether one of the erasures is a part of this cascade, or one that has left `recent` can have been.
  package func mayInclude(_ origin: ErasureOrigin) -> Bool {
    hasForgotten(origin.id) || (recent + pending).contains { $0.origins.contains(origin) }
  }

  /// Returns the pending erasure that already does what this request asks for.
  package func repeated(by keys: [[UInt8]], input: UInt64?, ends: [Offset]) -> Entry? {
    pending.last {
      $0.id > sweptThrough && $0.input == input && $0.ends == ends
        && (input != nil || !$0.isApplied)
        && $0.keys.count == keys.count && $0.keys == Self.hashed(keys, for: $0.id)
    }
  }

  /// Adds an erasure unless it repeats a pending one, and returns the ID.
  /// - Throws: `.limit` if too many are pending. The caller must then discard this value.
  package mutating func add(
    _ keys: [[UInt8]], input: UInt64?, ends: [Offset], origin: ErasureOrigin?, now: Timestamp
  ) throws(CatalogError) -> UInt64 {
    var id = repeated(by: keys, input: input, ends: ends)?.id ?? 0
    if id == 0 {
      // An ID from the clock is not reused after a backup is restored.
      id = max(((pending.last ?? recent.last)?.id ?? 0) + 1, UInt64(clamping: now.milliseconds))
      pending.append(
        Entry(
          summary: ErasureSummary(id: id, requestedAt: now, keyCount: keys.count),
          keys: Self.hashed(keys, for: id), input: input, ends: ends,
          awaitsInput: keys == [ErasedKey.everyKey]))
    }
    update(id) { if let origin, !$0.origins.contains(origin) { $0.origins.append(origin) } }
    let reserve = origin == nil ? 0 : Self.cascadeReserveBytes
    guard storedBytes <= Self.storedBytesMax + reserve else {
      throw .limit(
        "Too many erasures are unfinished in the state of this table, view or query. The limit is "
          + "\(Self.storedBytesMax >> 10) KiB, which is about 4,000 keys or 700 requests. Their "
          + "status says what they wait for. Retry when some are done. Several keys in one request "
          + "need less space.")
    }
    return id
  }

  /// - Throws: `.limit` if a cascade with these keys must not begin.
  package func checkRoom(for keys: [[UInt8]], ends: [Offset], now: Timestamp) throws(CatalogError) {
    var trial = self
    _ = try trial.add(keys, input: 0, ends: ends, origin: nil, now: now)
  }

  /// Whether the removal must start before `--erase-interval` has passed, so that the limit is not reached.
  package var isCrowded: Bool {
    pending.reduce(0) { $0 + 350 + 55 * $1.keys.count + 10 * $1.ends.count } > Self.storedBytesMax
      / 2
  }

  /// The progress that is stored later needs up to 100 bytes for each erasure.
  private var storedBytes: Int { value.text().utf8.count + 100 * pending.count }

  /// Like `StreamErasures.adopt`.
  package mutating func adopt(_ erasures: [Entry], isCluster: Bool) -> Int {
    var bytes = storedBytes
    let earlier = Dictionary(grouping: pending, by: \.listedID)
    for (index, erasure) in erasures.enumerated() {
      let isPending = earlier[erasure.listedID]?.contains {
        $0.keys == erasure.keys && $0.input == erasure.input && $0.ends == erasure.ends
      }
      if isPending == true { continue }
      var added = erasure
      added.awaitsInput = added.isCorrection
      added.summary.id = max(erasure.id, ((pending.last ?? recent.last)?.id ?? 0) + 1)
      bytes += Self.encode(added).text().utf8.count + 100
      guard bytes <= Self.storedBytesMax * (isCluster ? 1 : 32) else { return index }
      pending.append(added)
    }
    return erasures.count
  }

  package mutating func update(_ id: UInt64, by change: (inout Entry) -> Void) {
    if let index = pending.firstIndex(where: { $0.id == id }) { change(&pending[index]) }
  }

  /// Completes the erasures up to `id`, and drops their hashes.
  package mutating func complete(through id: UInt64, now: Timestamp) {
    while var entry = pending.first, entry.id <= id {
      (entry.keys, entry.ends, entry.summary.completedAt) = ([], [], now)
      entry.origins = entry.origins.suffix(4)
      recent = (recent + [entry]).suffix(Self.recentMax)
      pending.removeFirst()
    }
  }

  private static func salt(of id: UInt64) -> [UInt8] { Array(String(id).utf8) }

  private static func hashed(_ keys: [[UInt8]], for id: UInt64) -> [ErasedKey] {
    let salt = Self.salt(of: id)
    return keys.map { ErasedKey($0, salt: salt) }
  }
}

extension StateErasures.Entry {
  package init(
    listedID id: UInt64, requestedAt: Timestamp, keys: [ErasedKey], input: UInt64?, ends: [Offset]
  ) {
    let summary = ErasureSummary(id: id, requestedAt: requestedAt, keyCount: keys.count)
    self.init(summary: summary, keys: keys, input: input, ends: ends, listedID: id)
  }
}

// MARK: - Stored form

extension JSONValue {
  fileprivate init(unsigned number: UInt64) { self = .integer(Int64(number)) }

  fileprivate var unsigned: UInt64? { asInteger.flatMap { UInt64(exactly: $0) } }

  fileprivate var offsets: [Offset]? {
    let offsets = asArray?.compactMap { $0.unsigned.map { Offset($0) } }
    return offsets?.count == asArray?.count ? offsets : nil
  }
}

extension StateErasures.Retraction {
  package var value: JSONValue {
    let offsets =
      [journalOffset, changes.lowerBound, changes.upperBound] + (isLossy ? [Offset(1)] : [])
    return .array(offsets.map { JSONValue(unsigned: $0.rawValue) })
  }

  package init?(_ value: JSONValue) {
    guard let offsets = value.offsets, (3...4).contains(offsets.count), offsets[1] <= offsets[2]
    else {
      return nil
    }
    self.init(
      journalOffset: offsets[0], changes: offsets[1]..<offsets[2], isLossy: offsets.count == 4)
  }
}

extension StateErasures {
  var value: JSONValue {
    var members: JSONObject = [
      "pending": .array(pending.map(Self.encode)), "recent": .array(recent.map(Self.encode)),
      "swept": JSONValue(unsigned: sweptThrough),
    ]
    if historyStatement != 0 { members["history"] = .integer(historyStatement ?? -1) }
    if let obstacle { members["obstacle"] = .string(obstacle) }
    if let lostRecordsAt { members["lost_at"] = .integer(lostRecordsAt.milliseconds) }
    return .object(members)
  }

  init?(_ value: JSONValue) {
    guard let pending = value["pending"]?.asArray, let recent = value["recent"]?.asArray,
      let swept = value["swept"]?.unsigned
    else { return nil }
    self.pending = pending.compactMap(Self.decode)
    self.recent = recent.compactMap(Self.decode)
    (sweptThrough, obstacle) = (swept, value["obstacle"]?.asString)
    if let number = value["history"]?.asInteger { historyStatement = number < 0 ? nil : number }
    lostRecordsAt = value["lost_at"]?.asInteger.map { Timestamp(milliseconds: $0) }
    guard self.pending.count == pending.count, self.recent.count == recent.count else { return nil }
  }

  private static func encode(_ entry: Entry) -> JSONValue {
    var keys = ByteBuffer()
    for key in entry.keys {
      keys.writeInteger(key.hash, endianness: .little)
      keys.writeBytes(key.digest)
    }
    var members: JSONObject = [
      "id": JSONValue(unsigned: entry.id), "count": .int(entry.summary.keyCount),
      "requested_at": .integer(entry.summary.requestedAt.milliseconds),
      "keys": .string(keys.withUnsafeReadableBytes { Base64.encode($0) }),
      "ends": .array(entry.ends.map { JSONValue(unsigned: $0.rawValue) }),
      "origins": .array(entry.origins.map(\.value)),
    ]
    if let id = entry.listedID { members["listed_id"] = JSONValue(unsigned: id) }
    if entry.awaitsInput { members["awaits_input"] = true }
    if let input = entry.input { members["input"] = JSONValue(unsigned: input) }
    if let retraction = entry.retraction { members["retraction"] = retraction.value }
    if let id = entry.streamErasure { members["stream_erasure"] = JSONValue(unsigned: id) }
    if let time = entry.summary.completedAt {
      members["completed_at"] = .integer(time.milliseconds)
    }
    return .object(members)
  }

  private static func decode(_ value: JSONValue) -> Entry? {
    guard let id = value["id"]?.unsigned, let count = value["count"]?.asInteger,
      let time = value["requested_at"]?.asInteger, let ends = value["ends"]?.offsets,
      let text = value["keys"]?.asString, let bytes = Base64.decode(text)
    else { return nil }
    var entry = Entry(
      summary: ErasureSummary(
        id: id, requestedAt: Timestamp(milliseconds: time), keyCount: Int(count),
        completedAt: value["completed_at"]?.asInteger.map { Timestamp(milliseconds: $0) }))
    var rest = ByteBuffer(bytes: bytes)
    entry.listedID = value["listed_id"]?.unsigned
    let salt = Self.salt(of: entry.listedID ?? id)
    while rest.readableBytes > 0 {
      guard let hash = rest.readInteger(endianness: .little, as: UInt64.self),
        let digest = rest.readBytes(length: digestBytes)
      else { return nil }
      entry.keys.append(ErasedKey(hash: hash, salt: salt, digest: digest))
    }
    (entry.input, entry.ends) = (value["input"]?.unsigned, ends)
    entry.origins = value["origins"]?.asArray?.compactMap { ErasureOrigin($0) } ?? []
    entry.awaitsInput = value["awaits_input"] == true
    entry.retraction = value["retraction"].flatMap { Retraction($0) }
    entry.streamErasure = value["stream_erasure"]?.unsigned
    return entry
  }
}
