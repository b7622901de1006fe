// Stores the groups of a view, reports the changes of their rows, and drops the groups that `keep` no longer covers.
import NIOCore
import Wire

/// A group's value is its row, the times for `keep` if the view has it, and its accumulators. Invariants:
///
/// - A group is in `Keyspace.rows` if it has a row, and otherwise in `Keyspace.hiddenGroups`.
/// - With `keep`, each group has exactly one entry in `Keyspace.expiry`, at a time no later than its last record. A
///   record therefore does not have to move the entry; the entry moves when it becomes due.
/// - `StateFile.rowCount` is the number of groups that have a row.
final class GroupStore {
  /// A copy of a stored group.
  struct Saved {
    fileprivate var bytes: [UInt8]
    fileprivate var changedMilliseconds: Int64 = 0
    fileprivate var queuedMilliseconds: Int64 = 0
    fileprivate var accumulatorsStart = 0

    var byteCount: Int { bytes.count }
    fileprivate var hasRow: Bool { bytes.first != 0 }

    func withAccumulators(_ body: (RawBytes) -> Void) {
      bytes.withUnsafeBytes { body($0.part(from: accumulatorsStart, to: $0.count)) }
    }
  }

  private static let expiriesPerStepMax = 16_384

  private let state: StateFile
  private let keepMilliseconds: Int64?
  private let hasHiddenGroups: Bool
  private let hasDistinctValues: Bool
  private var key = ByteBuffer()
  private var value = ByteBuffer()

  init(
    in state: StateFile, keepMilliseconds: Int64?, hasHiddenGroups: Bool, hasDistinctValues: Bool
  ) {
    self.state = state
    self.keepMilliseconds = keepMilliseconds
    self.hasHiddenGroups = hasHiddenGroups
    self.hasDistinctValues = hasDistinctValues
  }

  /// Returns the row in a stored value. It is empty if the group is hidden.
  static func row(in value: RawBytes) -> RawBytes {
    var decoder = StateDecoder(value)
    return decoder.sized()
  }

  /// Writes the prefix of the keys under which a group's `DISTINCT` values are stored.
  static func writeDistinctPrefix(of group: RawBytes, into buffer: inout ByteBuffer) {
    buffer.clear()
    buffer.writeInteger(Keyspace.distinctValues.rawValue)
    buffer.writeSized(group)
  }

  func load(_ group: RawBytes) throws(SQLError) -> Saved? {
    var found = try state.get(key(of: group, hasRow: true))
    if found == nil, hasHiddenGroups { found = try state.get(key(of: group, hasRow: false)) }
    guard let found else { return nil }
    var saved = Saved(bytes: Array(found))
    var decoder = StateDecoder(found)
    _ = decoder.sized()
    if keepMilliseconds != nil {
      saved.changedMilliseconds = decoder.signed()
      saved.queuedMilliseconds = decoder.signed()
    }
    saved.accumulatorsStart = found.count - decoder.rest.count
    return saved
  }

  /// Stores a group that has received records, and emits its row if that changed.
  /// - Parameter row: Empty if `HAVING` excludes the group.
  func save(
    _ group: RawBytes, row: RawBytes, accumulators: RawBytes, replacing saved: Saved?,
    nowMilliseconds: Int64, output: StepOutput
  ) throws(SQLError) {
    let changed = max(nowMilliseconds, saved?.changedMilliseconds ?? .min)
    encode(row, accumulators, changed: changed, queued: saved?.queuedMilliseconds ?? changed)
    if saved?.bytes.withUnsafeBytes(value.rawBytes.hasSameBytes) == true { return }
    try state.put(key(of: group, hasRow: !row.isEmpty), value.rawBytes)
    if let saved, saved.hasRow == row.isEmpty {
      try state.delete(key(of: group, hasRow: saved.hasRow))
    }
    if saved == nil, keepMilliseconds != nil {
      try state.put(expiryKey(of: group, at: changed), .empty)
    }
    emit(row, of: group, replacing: saved, to: output)
  }

  func remove(_ group: RawBytes, saved: Saved, output: StepOutput) throws(SQLError) {
    try state.delete(key(of: group, hasRow: saved.hasRow))
    if keepMilliseconds != nil {
      try state.delete(expiryKey(of: group, at: saved.queuedMilliseconds))
    }
    if hasDistinctValues {
      Self.writeDistinctPrefix(of: group, into: &key)
      Self.writeDistinctPrefix(of: group, into: &value)
      value.writeInteger(UInt8.max)
      try state.delete(from: key.rawBytes, to: value.rawBytes)
    }
    emit(.empty, of: group, replacing: saved, to: output)
  }

  /// Drops the groups that are due. Call it after the step's groups have been saved, so that none of those is dropped.
  func expire(nowMilliseconds: Int64, output: StepOutput) throws(SQLError) {
    guard let keepMilliseconds else { return }
    func expiry(_ time: Int64) -> Int64 { Int64(clamping: Int128(time) + Int128(keepMilliseconds)) }
    for count in 0... {
      guard let (queued, group) = try firstQueued() else { return }
      defer { withExtendedLifetime(group) {} }
      let isDue = expiry(queued) <= nowMilliseconds
      guard isDue, count == 0 || (count < Self.expiriesPerStepMax && !output.isFull) else {
        output.result.nextExpiryMilliseconds = expiry(queued)
        if isDue { output.result.hasMore = true }
        return
      }
      guard let saved = try load(group.rawBytes), saved.queuedMilliseconds == queued else {
        throw state.connection.markCorrupt()
      }
      if expiry(saved.changedMilliseconds) <= nowMilliseconds {
        try remove(group.rawBytes, saved: saved, output: output)
      } else {
        try requeue(group.rawBytes, saved: saved)
      }
    }
  }

  private func firstQueued() throws(SQLError) -> (Int64, ByteBuffer)? {
    key.clear()
    key.writeBytes(Keyspace.expiry.start + Keyspace.expiry.end)
    let bounds = key.rawBytes
    var first: (Int64, ByteBuffer)?
    try state.scan(from: bounds.part(from: 0, to: 1), to: bounds.part(from: 1, to: 2)) { entry in
      var decoder = StateDecoder(entry.key)
      _ = decoder.byte()
      first = (decoder.ordered(), ByteBuffer(bytes: decoder.rest))
      return false
    }
    return first
  }

  private func requeue(_ group: RawBytes, saved: Saved) throws(SQLError) {
    let changed = saved.changedMilliseconds
    saved.bytes.withUnsafeBytes { bytes in
      saved.withAccumulators { encode(Self.row(in: bytes), $0, changed: changed, queued: changed) }
    }
    try state.put(key(of: group, hasRow: saved.hasRow), value.rawBytes)
    try state.delete(expiryKey(of: group, at: saved.queuedMilliseconds))
    try state.put(expiryKey(of: group, at: changed), .empty)
  }

  private func emit(
    _ row: RawBytes, of group: RawBytes, replacing saved: Saved?, to output: StepOutput
  ) {
    let isSame = saved?.bytes.withUnsafeBytes { Self.row(in: $0).hasSameBytes(as: row) }
    guard !(isSame ?? row.isEmpty) else { return }
    output.append(key: group, value: row.isEmpty ? RawBytes(literal: "null") : row)
    state.rowCount += (row.isEmpty ? 0 : 1) - (saved?.hasRow == true ? 1 : 0)
  }

  private func encode(_ row: RawBytes, _ accumulators: RawBytes, changed: Int64, queued: Int64) {
    value.clear()
    value.writeSized(row)
    if keepMilliseconds != nil {
      value.writeSigned(changed)
      value.writeSigned(queued)
    }
    value.writeBytes(accumulators)
  }

  /// The result of this method and the next is valid until either is called again.
  private func key(of group: RawBytes, hasRow: Bool) -> RawBytes {
    key.clear()
    key.writeInteger((hasRow ? Keyspace.rows : .hiddenGroups).rawValue)
    key.writeBytes(group)
    return key.rawBytes
  }

  private func expiryKey(of group: RawBytes, at milliseconds: Int64) -> RawBytes {
    key.clear()
    key.writeInteger(Keyspace.expiry.rawValue)
    key.writeOrdered(milliseconds)
    key.writeBytes(group)
    return key.rawBytes
  }
}
