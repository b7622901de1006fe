// Decodes journal records strictly, and never traps on invalid input.
import NIOCore
import Wire

/// Reads what `JournalFormat` writes, and throws for anything else: missing or trailing bytes, non-canonical numbers,
/// adjacent ranges or invalid UTF-8.
struct JournalReader: FormatReader {
  let bytes: UnsafeRawBufferPointer
  var position = 0

  private init(_ bytes: UnsafeRawBufferPointer) { self.bytes = bytes }

  // MARK: Records

  static func entry(_ bytes: UnsafeRawBufferPointer) throws(FormatFault) -> JournalEntry {
    var reader = JournalReader(bytes)
    guard try reader.byte() == JournalFormat.version else {
      throw reader.fault("unsupported format version (expected \(JournalFormat.version))")
    }
    switch try reader.byte() {
    case JournalFormat.changesKind:
      return .changes(try reader.changes())
    case JournalFormat.snapshotKind:
      let index = try reader.number()
      let count = try reader.number()
      guard index < count else { throw reader.fault("snapshot part number out of range") }
      return .snapshotPart(index: index, count: count, bytes: Array(bytes[reader.position...]))
    default: throw reader.fault("unknown record type")
    }
  }

  /// Decodes a snapshot from its concatenated parts.
  static func state(_ bytes: [UInt8]) throws(FormatFault) -> DispatchState {
    try bytes.withUnsafeBytes { raw in
      Result { () throws(FormatFault) in
        var reader = JournalReader(raw)
        let state = try reader.state()
        try reader.end()
        return state
      }
    }.get()
  }

  // MARK: Changes

  private mutating func changes() throws(FormatFault) -> DispatchChanges {
    var changes = DispatchChanges()
    for _ in 0..<(try count()) {
      let cursor = try cursor()
      if let last = changes.settled.last, last.cursor >= cursor {
        throw fault("settled delivery cursors out of order")
      }
      changes.settled.append(DispatchChanges.Settled(cursor: cursor, offsets: try ranges()))
    }
    while position < bytes.count { changes.events.append(try event()) }
    return changes
  }

  private mutating func event() throws(FormatFault) -> DispatchEvent {
    let raw = try byte()
    guard let tag = JournalFormat.EventTag(rawValue: raw) else {
      throw fault("unknown change type")
    }
    switch tag {
    case .attempted: return .attempted(try cursor(), try attempt())
    case .undeliverable: return .undeliverable(try undeliverable())
    case .deadLettered: return .deadLettered(serial: try varint(), at: try location())
    case .dropped:
      return .dropped(
        try cursor(), shardIndex: try shardIndex(), offset: try offset(), deliveries: try number(),
        reason: try text(), at: try time())
    case .missing: return .missing(try cursor(), try ranges(), below: try offset())
    case .batchFormed: return .batchFormed(try batch())
    case .batchTried:
      return .batchTried(
        try varint(), deliveries: try number(), failures: try number(), notBefore: try time())
    case .batchEnded: return .batchEnded(try varint())
    case .cursorAdded: return .cursorAdded(try cursorState())
    case .cursorRemoved: return .cursorRemoved(try cursor())
    }
  }

  // MARK: State

  private mutating func state() throws(FormatFault) -> DispatchState {
    var state = DispatchState(startOffsets: [])
    for _ in 0..<(try count()) {
      let cursor = try cursorState()
      if let last = state.cursors.last, last.cursor >= cursor.cursor {
        throw fault("delivery cursors out of order")
      }
      state.cursors.append(cursor)
    }
    for _ in 0..<(try count()) { state.undeliverable.append(try undeliverable()) }
    for _ in 0..<(try count()) { state.batches.append(try batch()) }
    state.nextDeadLetter = try varint()
    state.nextBatch = try varint()
    state.nextCursor = try cursor().rawValue
    state.history = try history()
    return state
  }

  private mutating func cursorState() throws(FormatFault) -> CursorState {
    let id = try cursor()
    let shardIndex = try shardIndex()
    let parts = try byte()
    guard parts <= 3 else { throw fault("unknown delivery cursor flags") }
    let end = parts & 1 == 0 ? nil : try offset()
    let only = parts & 2 == 0 ? nil : try ranges()
    var state = CursorState(
      cursor: id, shardIndex: shardIndex, end: end, only: only, floor: try offset())
    state.settled = try ranges()
    for _ in 0..<(try count()) {
      let attempt = try attempt()
      if let last = state.attempts.last, last.offset >= attempt.offset {
        throw fault("delivery attempts out of order")
      }
      state.attempts.append(attempt)
    }
    return state
  }

  private mutating func attempt() throws(FormatFault) -> CursorState.Attempt {
    CursorState.Attempt(
      offset: try offset(), deliveries: try number(), failures: try number(),
      notBefore: try time(), isIsolated: try flag())
  }

  private mutating func undeliverable() throws(FormatFault) -> Undeliverable {
    Undeliverable(
      serial: try varint(), cursor: try flag() ? try cursor() : nil, shardIndex: try shardIndex(),
      offset: try offset(), deliveries: try number(), reason: try text(), at: try time())
  }

  private mutating func location() throws(FormatFault) -> DeadLetterLocation? {
    try flag() ? DeadLetterLocation(shard: try number(), offset: try offset()) : nil
  }

  private mutating func batch() throws(FormatFault) -> BatchState {
    let id = try varint()
    var members: [BatchState.Members] = []
    for _ in 0..<(try count()) {
      members.append(BatchState.Members(cursor: try cursor(), offsets: try ranges()))
    }
    return BatchState(
      id: id, members: members, deliveries: try number(), failures: try number(),
      notBefore: try time())
  }

  private mutating func history() throws(FormatFault) -> DispatchHistory {
    var history = DispatchHistory()
    for _ in 0..<(try count()) {
      history.deadLetters.append(
        DispatchHistory.DeadLetter(
          serial: try flag() ? try varint() : nil, shardIndex: try shardIndex(),
          offset: try offset(),
          deliveries: try number(), reason: try text(), at: try time(), location: try location()))
    }
    history.deadLetterCount = try number()
    history.droppedCount = try number()
    for _ in 0..<(try count()) {
      let shardIndex = try shardIndex()
      let start = try offset()
      let end = try self.end(of: start, length: try number())
      history.gaps.append(DispatchHistory.Gap(shardIndex: shardIndex, offsets: start..<end))
    }
    history.gapRecords = try number()
    for _ in 0..<(try count()) { history.failed.append(try ranges()) }
    return history
  }

  // MARK: Primitives

  private func end() throws(FormatFault) {
    guard position == bytes.count else { throw fault("unexpected trailing bytes") }
  }

  private mutating func flag() throws(FormatFault) -> Bool {
    let value = try byte()
    guard value <= 1 else { throw fault("invalid boolean") }
    return value == 1
  }

  private mutating func cursor() throws(FormatFault) -> CursorID {
    guard let value = UInt32(exactly: try varint()) else {
      throw fault("invalid delivery cursor ID")
    }
    return CursorID(value)
  }

  private mutating func shardIndex() throws(FormatFault) -> Int {
    guard let value = UInt16(exactly: try varint()) else { throw fault("invalid shard index") }
    return Int(value)
  }

  private func end(of start: Offset, length: Int) throws(FormatFault) -> Offset {
    // Both values are below 2^62, so the sum cannot overflow, but it may exceed the range of valid offsets.
    let end = start + length
    guard end.rawValue < 1 << 62 else { throw fault("offset out of range") }
    return end
  }

  private mutating func text() throws(FormatFault) -> String { try text(try count()) }

  private mutating func ranges() throws(FormatFault) -> OffsetRanges {
    let count = try count()
    var found: [Range<Offset>] = []
    found.reserveCapacity(count)
    var last = Offset.zero
    for index in 0..<count {
      let distance = try number()
      let length = try number()
      guard length > 0, distance > 0 || index == 0 else {
        throw fault("empty or adjacent offset ranges")
      }
      let start = try end(of: last, length: distance)
      last = try end(of: start, length: length)
      found.append(start..<last)
    }
    return OffsetRanges(merging: found)
  }
}
