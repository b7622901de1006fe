// Stores the groups of a view, reports the changes of their rows, and drops the groups that `keep` no longer covers.
import NIOCore
import Wire

/// A group's value is its row, the times for `keep` if the view has it, and its accumulators. Invariants:
///
/// - A group is in `Keyspace.rows` if it has a row, and otherwise in `Keyspace.hiddenGroups`. With a top
///   list, `Keyspace.candidates` takes the place of the former, and the list stores and reports the rows.
/// - With `keep`, each group has exactly one entry in `Keyspace.expiry`, at a time no later than its last record. A
///   record therefore does not have to move the entry; the entry moves when it becomes due.
/// - `StateFile.rowCount` is the number of groups that have a row.
/// - While the store holds changes, it writes only to `Keyspace.heldGroups`, which readers do not see.
final class GroupStore {
  /// A copy of a stored group.
  struct Saved {
    fileprivate var bytes: [UInt8]
    fileprivate var changedMilliseconds: Int64 = 0
    fileprivate var queuedMilliseconds: Int64 = 0
    fileprivate var accumulatorsStart = 0
    /// False for a group that has not been visited since `keep` was added.
    fileprivate var isQueued = false

    var byteCount: Int { bytes.count }
    fileprivate var hasRow: Bool { bytes.first != 0 }

    func withAccumulators(_ body: (RawBytes) -> Void) {
      bytes.withUnsafeBytes { body($0.part(from: accumulatorsStart, to: $0.count)) }
    }
  }

  private static let expiriesPerStepMax = 16_384
  private static let heldPageGroups = 256
  private static let heldPagesPerStepMax = 400

  /// False for a table, whose stream already has the changes.
  var reportsChanges = true
  private var isHolding = false
  private var expectsNewGroup = false

  private let state: StateFile
  private let scope: KeyScope
  /// Both are set if the view has or once had `keep`.
  private var keepMilliseconds: Int64?
  private var keepTimes: ContinuousDefinition.KeepTimes?
  private var hasHiddenGroups = false
  private var hasDistinctValues = false
  private var top: TopList?
  private var rowSpace: Keyspace { top == nil ? .rows : .candidates }
  private var key = ByteBuffer()
  private var value = ByteBuffer()

  /// Creates a store of plain rows.
  init(in state: StateFile, scope: KeyScope? = nil) {
    (self.state, self.scope) = (state, scope ?? KeyScope(bank: state.bank))
    for keyspace in [Keyspace.rows, .hiddenGroups, .candidates, .keepTimes] {
      state.allowMergeTree(for: self.scope[keyspace])
    }
  }

  convenience init(
    for statement: ContinuousStatement, _ view: ViewSelect, in state: StateFile,
    hasDistinctValues: Bool = false, rowsCanFail: Bool = false
  ) throws(SQLError) {
    self.init(in: state, scope: statement.keyScope)
    let keep = statement.definition.keepMilliseconds
    assert(keep == nil && !statement.definition.publishesCommits || scope.stage == 0)
    keepTimes = statement.definition.keepTimes ?? keep.map { _ in .inline }
    keepMilliseconds = keepTimes.map { _ in keep ?? .max }
    hasHiddenGroups = view.select.having != nil || statement.isOverTables || rowsCanFail
    self.hasDistinctValues = hasDistinctValues
    // `keep` deletes a range of these values for each group, which is slow in a merge tree.
    if hasDistinctValues, keep == nil {
      state.allowMergeTree(for: scope[.distinctValues])
    }
    top = try TopList(for: statement, view, in: state, keepsDisplaced: true)
  }

  /// The keyspaces that together have each published group once.
  var groupKeyspaces: [KeyRange] { [scope[rowSpace], scope[.hiddenGroups]] }

  /// Returns the row in a stored value. It is empty if the group is hidden.
  static func row(in value: RawBytes) -> RawBytes {
    var decoder = StateDecoder(value)
    return decoder.sized()
  }

  /// Returns the end of a stored value that has its accumulators.
  func accumulators(in value: RawBytes) -> RawBytes {
    var decoder = StateDecoder(value)
    _ = decoder.sized()
    if keepTimes == .inline { _ = (decoder.signed(), decoder.signed()) }
    return decoder.rest
  }

  var distinctKeyspace: KeyRange { scope[.distinctValues] }

  /// Writes the prefix of the keys under which a group's `DISTINCT` values are stored.
  func writeDistinctPrefix(of group: RawBytes, into buffer: inout ByteBuffer) {
    buffer.clear()
    scope.write(.distinctValues, into: &buffer)
    buffer.writeSized(group)
  }

  func load(_ group: RawBytes) throws(SQLError) -> Saved? {
    let held = isHolding ? try state.get(key(of: group, in: .heldGroups)) : nil
    var found = held == nil ? try state.get(key(of: group, hasRow: true)) : held
    let isHidden = held.map { $0.first == 0 } ?? (found == nil)
    if found == nil, hasHiddenGroups { found = try state.get(key(of: group, hasRow: false)) }
    guard let found, !found.isEmpty else { return nil }
    var saved = Saved(bytes: Array(found))
    var decoder = StateDecoder(found)
    _ = decoder.sized()
    func readTimes(_ decoder: inout StateDecoder) {
      (saved.changedMilliseconds, saved.queuedMilliseconds, saved.isQueued) = (
        decoder.signed(), decoder.signed(), true
      )
    }
    if keepTimes == .inline { readTimes(&decoder) }
    saved.accumulatorsStart = found.count - decoder.rest.count
    if keepTimes == .separate { try state.get(timesKey(of: group))?.decode(readTimes) }
    if Invariants.isEnabled { checkInvariants(of: saved, isHidden: isHidden) }
    return saved
  }

  /// Returns a copy of the group's row, whether or not a top list has it.
  func row(of group: ByteBuffer) throws(SQLError) -> ByteBuffer? {
    try state.get(scope[rowSpace].start.followed(by: group))?.decode {
      ByteBuffer(bytes: $0.sized())
    }
  }

  private func checkInvariants(of saved: Saved, isHidden: Bool) {
    precondition(saved.hasRow != isHidden, "a group is in the wrong keyspace")
    precondition(
      saved.queuedMilliseconds <= saved.changedMilliseconds, "a group would expire too late")
  }

  /// Stores a group without accumulators, or removes it if `row` is empty.
  func setRow(
    _ row: ByteBuffer, of group: ByteBuffer, nowMilliseconds: Int64 = 0, output: StepOutput
  ) throws(SQLError) {
    defer { withExtendedLifetime((row, group)) {} }
    let saved = try load(group.rawBytes)
    if row.readableBytes > 0 {
      try save(
        group.rawBytes, row: row.rawBytes, accumulators: .empty, replacing: saved,
        nowMilliseconds: nowMilliseconds, output: output)
    } else if let saved {
      try remove(group.rawBytes, saved: saved, output: output)
    }
  }

  /// Like `setRow` for a store of plain rows, but faster for runs of new groups, as in a snapshot.
  func setPlainRow(_ row: RawBytes, of group: RawBytes, output: StepOutput) throws(SQLError) {
    if expectsNewGroup, !row.isEmpty {
      encode(row, .empty, changed: 0, queued: 0)
      if try state.putIfNew(key(of: group, hasRow: true), value.rawBytes) {
        return emit(row, of: group, replacing: nil, to: output)
      }
    }
    let saved = try load(group)
    expectsNewGroup = saved == nil
    if !row.isEmpty {
      try save(
        group, row: row, accumulators: .empty, replacing: saved, nowMilliseconds: 0, output: output)
    } else if let saved {
      try remove(group, saved: saved, output: output)
    }
  }

  /// Stores a group that has received records, and emits its row if that changed.
  /// - Parameter row: Empty if `HAVING` excludes the group.
  func save(
    _ group: RawBytes, row: RawBytes, accumulators: RawBytes, replacing saved: Saved?,
    nowMilliseconds: Int64, output: StepOutput
  ) throws(SQLError) {
    let changed = max(nowMilliseconds, saved?.changedMilliseconds ?? .min)
    let queued = saved.flatMap { $0.isQueued ? $0.queuedMilliseconds : nil }
    if keepTimes != nil { try saveTimes(of: group, changed: changed, queued: queued) }
    encode(row, accumulators, changed: changed, queued: queued ?? changed)
    if saved?.bytes.withUnsafeBytes(value.rawBytes.hasSameBytes) == true { return }
    if isHolding { return try state.put(key(of: group, in: .heldGroups), value.rawBytes) }
    try state.put(key(of: group, hasRow: !row.isEmpty), value.rawBytes)
    if let saved, saved.hasRow == row.isEmpty {
      try state.delete(key(of: group, hasRow: saved.hasRow))
    }
    emit(row, of: group, replacing: saved, to: output)
  }

  func remove(_ group: RawBytes, saved: Saved, output: StepOutput) throws(SQLError) {
    if isHolding { return try state.put(key(of: group, in: .heldGroups), .empty) }
    try state.delete(key(of: group, hasRow: saved.hasRow))
    if keepTimes == .separate { try state.delete(timesKey(of: group)) }
    if saved.isQueued {
      try state.delete(expiryKey(of: group, at: saved.queuedMilliseconds))
    }
    if hasDistinctValues {
      writeDistinctPrefix(of: group, into: &key)
      writeDistinctPrefix(of: group, into: &value)
      value.writeInteger(UInt8.max)
      try state.delete(from: key.rawBytes, to: value.rawBytes)
    }
    emit(.empty, of: group, replacing: saved, to: output)
  }

  /// Runs `body`, whose changes readers see only if `isPartial` is false, together with those that were held before.
  /// If they exceed a step, `hasMore` is set.
  func saveCommit(isPartial: Bool, output: StepOutput, _ body: () throws(SQLError) -> Void)
    throws(SQLError)
  {
    precondition(keepTimes == nil && !hasDistinctValues, "only a view over tables holds changes")
    let held = scope[.heldGroups]
    let hasHeld = try !state.first(1, in: held).isEmpty
    isHolding = isPartial || hasHeld
    defer { isHolding = false }
    try body()
    guard !isPartial, hasHeld else { return }
    isHolding = false
    for page in 0... {
      let entries = try state.first(Self.heldPageGroups, in: held)
      guard let last = entries.last else { return }
      guard page < Self.heldPagesPerStepMax, page == 0 || !output.hasEnoughBytes else {
        return output.result.hasMore = true
      }
      for (key, value) in entries { try publish(key.dropping(first: 1), value, output: output) }
      try state.delete(KeyRange(start: held.start, end: last.key.successor))
    }
  }

  private func publish(_ group: ByteBuffer, _ held: ByteBuffer, output: StepOutput) throws(SQLError)
  {
    defer { withExtendedLifetime((group, held)) {} }
    let saved = try load(group.rawBytes)
    var decoder = StateDecoder(held.rawBytes)
    if held.readableBytes > 0 {
      let row = decoder.sized()
      try save(
        group.rawBytes, row: row, accumulators: decoder.rest, replacing: saved, nowMilliseconds: 0,
        output: output)
    } else if let saved {
      try remove(group.rawBytes, saved: saved, output: output)
    }
  }

  /// Applies `keep` and updates the top list. Call it after the step's groups have been saved.
  func finish(_ step: ContinuousStep, output: StepOutput) throws(SQLError) {
    // A record that the step has left could belong to a group that seems idle.
    try expire(
      nowMilliseconds: output.result.hasMore ? .min : step.expiryMilliseconds, output: output)
    if keepTimes == .separate {
      try queueOlderGroups(nowMilliseconds: step.nowMilliseconds, output: output)
    }
    try updateTopList(output: output)
  }

  func updateTopList(output: StepOutput) throws(SQLError) {
    try top?.update(output: output, row: row(of:))
  }

  /// - Parameter queued: The time of the group's entry in `Keyspace.expiry`, or nil to add one.
  private func saveTimes(of group: RawBytes, changed: Int64, queued: Int64?) throws(SQLError) {
    if queued == nil { try state.put(expiryKey(of: group, at: changed), .empty) }
    guard keepTimes == .separate else { return }
    var times = ByteBuffer()
    times.writeSigned(changed)
    times.writeSigned(queued ?? changed)
    try state.put(timesKey(of: group), times)
  }

  /// Gives times to the next groups that existed before `keep`. An empty cursor means that a keyspace is done.
  private func queueOlderGroups(nowMilliseconds: Int64, output: StepOutput) throws(SQLError) {
    for keyspace in [rowSpace, .hiddenGroups] {
      let cursorKey = ByteBuffer(bytes: [
        Keyspace.keepTimes.byte(in: scope.bank), keyspace.rawValue,
      ])
      var keys = scope[keyspace]
      keys.start = try state.get(cursorKey) ?? keys.start
      guard keys.start.readableBytes > 0 else { continue }
      let entries = try state.first(Self.expiriesPerStepMax, in: keys)
      for entry in entries {
        let group = entry.key.dropping(first: 1).rawBytes
        if try state.get(timesKey(of: group)) == nil {
          try saveTimes(of: group, changed: nowMilliseconds, queued: nil)
        }
      }
      try state.put(cursorKey, entries.last?.key.successor ?? ByteBuffer())
      if !entries.isEmpty { output.result.hasMore = true }
    }
  }

  private func timesKey(of group: RawBytes) -> ByteBuffer {
    ByteBuffer(bytes: [Keyspace.keepTimes.byte(in: scope.bank), 0] + group)
  }

  private func expire(nowMilliseconds: Int64, output: StepOutput) throws(SQLError) {
    guard let keepMilliseconds, keepMilliseconds < .max else { return }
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
    try state.first(1, in: scope[.expiry]).first?.key.dropping(first: 1).decode {
      ($0.ordered(), ByteBuffer(bytes: $0.rest))
    }
  }

  private func requeue(_ group: RawBytes, saved: Saved) throws(SQLError) {
    let changed = saved.changedMilliseconds
    saved.bytes.withUnsafeBytes { bytes in
      saved.withAccumulators { encode(Self.row(in: bytes), $0, changed: changed, queued: changed) }
    }
    try state.put(key(of: group, hasRow: saved.hasRow), value.rawBytes)
    try state.delete(expiryKey(of: group, at: saved.queuedMilliseconds))
    try saveTimes(of: group, changed: changed, queued: nil)
  }

  private func emit(
    _ row: RawBytes, of group: RawBytes, replacing saved: Saved?, to output: StepOutput
  ) {
    let isSame = saved?.bytes.withUnsafeBytes { Self.row(in: $0).hasSameBytes(as: row) }
    guard !(isSame ?? row.isEmpty) else { return }
    if let top {
      return (saved?.bytes ?? []).withUnsafeBytes {
        top.change(group, from: Self.row(in: $0), to: row)
      }
    }
    if reportsChanges {
      output.append(key: group, value: row.isEmpty ? RawBytes(literal: "null") : row)
    }
    state.rowCount += (row.isEmpty ? 0 : 1) - (saved?.hasRow == true ? 1 : 0)
  }

  private func encode(_ row: RawBytes, _ accumulators: RawBytes, changed: Int64, queued: Int64) {
    value.clear()
    value.writeSized(row)
    if keepTimes == .inline {
      value.writeSigned(changed)
      value.writeSigned(queued)
    }
    value.writeBytes(accumulators)
  }

  private func key(of group: RawBytes, hasRow: Bool) -> RawBytes {
    key(of: group, in: hasRow ? rowSpace : .hiddenGroups)
  }

  /// The result of this method and the next is valid until either is called again.
  private func key(of group: RawBytes, in keyspace: Keyspace) -> RawBytes {
    key.clear()
    scope.write(keyspace, into: &key)
    key.writeBytes(group)
    return key.rawBytes
  }

  private func expiryKey(of group: RawBytes, at milliseconds: Int64) -> RawBytes {
    key.clear()
    scope.write(.expiry, into: &key)
    key.writeOrdered(milliseconds)
    key.writeBytes(group)
    return key.rawBytes
  }
}
