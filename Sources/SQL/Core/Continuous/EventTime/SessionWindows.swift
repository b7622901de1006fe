// Session windows: runs of records of one group that are less than a gap apart.
import NIOCore
import SQLErasure
import Wire

/// A session lasts from its first record until the gap after its last. Its records are found by their group and time,
/// so merging sessions moves no record.
///
/// Invariants:
///
/// - The sessions of a group do not overlap, and each stored record is in one of them.
/// - Each session has one entry under `sessionsByGroup` and one under `sessionsByEnd`, whose value is its start.
final class SessionWindows: TimeGrouping {
  private let gap: Int64
  private let by: RecordExpression?
  private let tables: [TimedTable]
  private let state: StateFile
  /// The groups that received records since `flush`. A group starts with its length, so none is a prefix of another.
  private var addedGroups = KeyTable()
  private var addedTimes: [[Int64]] = []
  private var watermark = EventTime.beforeAll
  private var key = ByteBuffer()
  private var group = ByteBuffer()
  /// A lower bound on the starts of the open sessions, and when a scan may raise it again.
  private var startBound: Int64?
  private var nextScanNanoseconds = Int64.min
  /// The sessions that the latest erasure has removed, by a hash of their group.
  private var erased: [UInt64: [Range<Int64>]] = [:]

  init(gap: Int64, by: String?, tables: [TimedTable], state: StateFile) throws(SQLError) {
    self.gap = gap
    self.tables = tables
    self.state = state
    self.by = try by.map { text throws(SQLError) in
      try RecordExpression(
        text, option: "window.by", owner: tables[0].connection, table: tables[0].declaration)
    }
    if self.by?.usesHeaders == true {
      for table in tables { table.needsHeaders = true }
    }
  }

  func begin(at watermark: Int64) { self.watermark = watermark }

  /// A record is late if its own session would have closed, and it is not part of one that is still open.
  func isLate(_ row: RecordRow, time: Int64, in table: TimedTable) throws(SQLError) -> Bool {
    guard time + gap <= watermark else { return false }
    try flush()
    try setGroup(of: row)
    return try sessions(of: Array(group.rawBytes), overlapping: time..<time + gap).isEmpty
  }

  /// Closed sessions leave no trace, so a record behind the watermark may belong to one, unless it is in an open
  /// session that cannot overlap any.
  func isPartlyLate(_ row: RecordRow, time: Int64, in table: TimedTable) throws(SQLError) -> Bool {
    try flush()
    try setGroup(of: row)
    guard try sessions(of: Array(group.rawBytes), overlapping: time..<time + 1).isEmpty else {
      return try time < state.time(.overlappingSessions)
    }
    try state.setTime(.overlappingSessions, to: watermark)
    return true
  }

  private func setGroup(of row: RecordRow) throws(SQLError) {
    key.clear()
    try by?.evaluate(for: row) { GroupKey.write(single: $0, isAlwaysText: false, into: &key) }
    try GroupKey.checkSize(key.rawBytes)
    group.clear()
    group.writeSized(key.rawBytes)
  }

  func add(_ row: RecordRow, time: Int64, to table: TimedTable) throws(SQLError) {
    try setGroup(of: row)
    try table.add(row, time: time, group: group.rawBytes)
    if let number = addedGroups.number(of: group.rawBytes) {
      addedTimes[number].append(time)
    } else {
      addedGroups.add(group.rawBytes)
      addedTimes.append([time])
    }
  }

  func flush() throws(SQLError) {
    defer { (addedGroups, addedTimes) = (KeyTable(), []) }
    for (group, number) in addedGroups.sorted(where: { _ in true }) {
      var runs: [Range<Int64>] = []
      for time in addedTimes[number].sorted() {
        if let last = runs.last, time < last.upperBound {
          runs[runs.count - 1] = last.lowerBound..<time + gap
        } else {
          runs.append(time..<time + gap)
        }
      }
      for run in runs { try merge(run, into: Array(group)) }
    }
  }

  func close(upTo watermark: Int64, with emitter: inout Emitter) throws(SQLError) -> Bool {
    while let (group, session) = try firstToEnd(), session.upperBound <= watermark {
      let buffer = ByteBuffer(bytes: group)
      defer { withExtendedLifetime(buffer) {} }
      var decoder = StateDecoder(buffer.rawBytes)
      for table in tables { table.show(session, group: buffer.rawBytes) }
      guard try emitter.emit(window: session, group: by == nil ? nil : decoder.sized()) else {
        return false
      }
      for table in tables { try table.delete(session, group: buffer.rawBytes) }
      try remove(session, of: group)
    }
    return true
  }

  func nextClose() throws(SQLError) -> Int64? { try firstToEnd()?.session.upperBound }

  /// Whether each session consists of the records of one key of one input.
  var isByKey: Bool { tables.count == 1 && by?.text.filter { !$0.isWhitespace } == "_key" }

  /// Returns a search that removes whole sessions. It requires `isByKey`.
  func search(_ target: ErasureTarget) -> StateSearch {
    erased = [:]
    let keyspace = KeyRange(prefix: EventTimeKey.sessionsByGroup.prefix)
    let removal = StateSearch.Removal.call { [self] key, _ throws(SQLError) in
      guard let start = try state.get(keyspace.start.followed(by: key)) else { return }
      defer { withExtendedLifetime((key, start)) {} }
      let endAt = key.readableBytes - 8
      let session = Self.session(StateEntry(key: key.rawBytes, value: start.rawBytes), endAt: endAt)
      let group = key.rawBytes.part(from: 0, to: endAt)
      try tables[0].delete(session, group: group)
      try remove(session, of: Array(group))
      erased[KeyHash.xxh64(group), default: []].append(session)
    }
    return StateSearch(keyspace, removal) { key, _ in
      var decoder = StateDecoder(key)
      return RowKeyLayout.soleTerm.matches(decoder.sized(), target.keys)
    }
  }

  /// Whether the record was in a session that the latest erasure has removed.
  func wasErased(_ row: RecordRow, time: Int64) throws(SQLError) -> Bool {
    try setGroup(of: row)
    return erased[KeyHash.xxh64(group.rawBytes)]?.contains { $0.contains(time) } ?? false
  }

  /// Returns a time at or before the start of every open session. Long scans for it take at most 2% of the time.
  func earliestStart() throws(SQLError) -> Int64? {
    let began = Deadline.nowNanoseconds
    if began < nextScanNanoseconds, try firstToEnd() != nil { return startBound }
    let keys = KeyRange(prefix: EventTimeKey.sessionsByEnd.prefix)
    defer { withExtendedLifetime(keys) {} }
    var count = 0
    startBound = nil
    try state.scan(from: keys.start.rawBytes, to: keys.end.rawBytes) { entry in
      var start = StateDecoder(entry.value)
      (startBound, count) = (min(startBound ?? .max, start.ordered()), count + 1)
      return true
    }
    nextScanNanoseconds = count < 256 ? .min : began + 50 * (Deadline.nowNanoseconds - began)
    return startBound
  }

  private func sessions(of group: [UInt8], overlapping run: Range<Int64>) throws(SQLError)
    -> [Range<Int64>]
  {
    let first = Self.keyByGroup(group, end: run.lowerBound + 1)
    let last = Self.keyByGroup(group, end: .max)
    defer { withExtendedLifetime((first, last)) {} }
    var overlapping: [Range<Int64>] = []
    try state.scan(from: first.rawBytes, to: last.rawBytes) { entry in
      let session = Self.session(entry, endAt: entry.key.count - 8)
      guard session.overlaps(run) else { return false }
      overlapping.append(session)
      return true
    }
    if Invariants.isEnabled { checkInvariants(of: overlapping) }
    return overlapping
  }

  private func checkInvariants(of sessions: [Range<Int64>]) {
    for (earlier, later) in zip(sessions, sessions.dropFirst()) {
      precondition(earlier.upperBound <= later.lowerBound, "two sessions of a group overlap")
    }
  }

  /// Replaces the sessions that overlap `run` with one that covers them all.
  private func merge(_ run: Range<Int64>, into group: [UInt8]) throws(SQLError) {
    let overlapping = try sessions(of: group, overlapping: run)
    let merged = overlapping.reduce(run) {
      min($0.lowerBound, $1.lowerBound)..<max($0.upperBound, $1.upperBound)
    }
    guard overlapping != [merged] else { return }
    startBound = min(startBound ?? .max, merged.lowerBound)
    for session in overlapping { try remove(session, of: group) }
    for key in Self.keys(of: merged, group: group) { try state.put(key, time: merged.lowerBound) }
  }

  private func remove(_ session: Range<Int64>, of group: [UInt8]) throws(SQLError) {
    for key in Self.keys(of: session, group: group) {
      defer { withExtendedLifetime(key) {} }
      try state.delete(key.rawBytes)
    }
  }

  private func firstToEnd() throws(SQLError) -> (group: [UInt8], session: Range<Int64>)? {
    let (first, last) = (EventTimeKey.sessionsByEnd.prefix, EventTimeKey.sessionsByEnd.end)
    defer { withExtendedLifetime((first, last)) {} }
    var found: ([UInt8], Range<Int64>)?
    try state.scan(from: first.rawBytes, to: last.rawBytes) { entry in
      let endAt = first.readableBytes
      found = (Array(entry.key.dropFirst(endAt + 8)), Self.session(entry, endAt: endAt))
      return false
    }
    return found
  }

  private static func keys(of session: Range<Int64>, group: [UInt8]) -> [ByteBuffer] {
    var byEnd = EventTimeKey.sessionsByEnd.prefix
    byEnd.writeOrdered(session.upperBound)
    byEnd.writeBytes(group)
    return [keyByGroup(group, end: session.upperBound), byEnd]
  }

  private static func keyByGroup(_ group: [UInt8], end: Int64) -> ByteBuffer {
    var key = EventTimeKey.sessionsByGroup.prefix
    key.writeBytes(group)
    key.writeOrdered(end)
    return key
  }

  /// - Parameter endAt: The position of the session's end in the key.
  private static func session(_ entry: StateEntry, endAt: Int) -> Range<Int64> {
    var start = StateDecoder(entry.value)
    var end = StateDecoder(entry.key.part(from: endAt, to: entry.key.count))
    return start.ordered()..<end.ordered()
  }
}
