// The position of a multi-stream read, and its encoding (docs/dev/formats.md, "Multi-stream cursors").
import GatewayCore
import NIOCore
import Wire

/// Holds the complete position, so that any node can resume the read. Streams are identified by their incarnation,
/// which is much shorter than a name and also tells a recreated stream from the old one.
struct MultiCursor {
  /// The last lifecycle event that the client has received for a stream.
  enum Stage: UInt64 {
    case unannounced, announced, closed
    /// A listed stream was closed and then removed. Its entry stays, so that the read can still end.
    case closedAndRemoved
  }

  struct Entry {
    var incarnation: UInt64
    var stage = Stage.unannounced
    /// The index of the stream's name in the list, or 0 for a prefix.
    var nameIndex = 0
    /// The ID that a single-stream cursor would carry in place of the incarnation. See `RestoreHistory`.
    var restoreID: UInt64?
    /// The offset of the next record in each shard.
    var offsets: [Offset]
  }

  /// In ascending order of incarnation.
  var entries: [Entry] = []
  /// The streams under a prefix whose `closed` event was sent. An entry takes precedence over this set.
  var finished = StreamSet()
  /// The latest restore that `finished` takes into account, or 0.
  var finishedRestoreID: UInt64 = 0
  /// Identifies the scopes under which `finished` was summarized. It is 0 if they cover the whole prefix.
  var scopesHash: UInt64 = 0
  /// The streams that were closed at the first request, and of which `from` selects the last `lastCount` records of
  /// each shard. An entry and `finished` take precedence over this set.
  var startsLate = StreamSet()
  var lastCount: UInt64 = 0
  /// Whether the cursor comes from the end event.
  var isEnded = false
  /// The seed of the checksum, which binds the cursor to its selection.
  private let seed: UInt64

  private static let version: UInt8 = 0x98
  private static let (hasFinished, hasLateStarts): (UInt8, UInt8) = (2, 4)

  init(for selection: StreamSelection) { seed = KeyHash.xxh64(selection.target) }

  /// - Throws: `bad_cursor` if the text is corrupt or was issued for another selection.
  init(decoding text: String, for selection: StreamSelection, parameter: String) throws(Problem) {
    self.init(for: selection)
    guard let bytes = Base64.decode(text, .url), decode(ByteBuffer(bytes: bytes), selection) else {
      throw Problem(
        .badCursor,
        "The value of `\(parameter)` is not a cursor for these streams. Send it exactly as the "
          + "server returned it, with the same `streams` or `prefix`.",
        facts: [("parameter", .text(parameter))])
    }
  }

  private mutating func decode(_ bytes: ByteBuffer, _ selection: StreamSelection) -> Bool {
    var bytes = bytes
    guard bytes.readableBytes > 4, var body = bytes.readSlice(length: bytes.readableBytes - 4),
      bytes.readInteger() == checksum(of: body), let head = body.readInteger(as: UInt8.self),
      head & ~7 == Self.version
    else { return false }
    isEnded = head & 1 == 1
    if head & Self.hasFinished != 0 {
      guard selection.names.isEmpty, let set = StreamSet(reading: &body),
        let restore = body.takeVarint(), let hash = body.takeVarint()
      else { return false }
      (finished, finishedRestoreID, scopesHash) = (set, restore, hash)
    }
    if head & Self.hasLateStarts != 0 {
      guard let set = StreamSet(reading: &body), let count = body.takeVarint() else { return false }
      (startsLate, lastCount) = (set, count)
    }
    var (incarnation, restoreID): (UInt64, UInt64) = (0, 0)
    while body.readableBytes > 0 {
      guard entries.count < 2 * StreamSelection.shardsMax, let step = body.takeVarint(), step > 0,
        step <= .max - incarnation, let tag = body.takeVarint(),
        let stage = Stage(rawValue: tag & 3),
        tag >> 3 < UInt64(ReadTarget.shardsMax)
      else { return false }
      incarnation += step
      var entry = Entry(incarnation: incarnation, stage: stage, offsets: [])
      if !selection.names.isEmpty {
        guard let number = body.takeVarint(), number < UInt64(selection.names.count) else {
          return false
        }
        entry.nameIndex = Int(number)
      }
      if tag & 4 != 0 {
        guard let difference = body.takeVarint() else { return false }
        restoreID ^= difference
        entry.restoreID = restoreID
      }
      for _ in 0...(tag >> 3) {
        guard let offset = body.takeVarint() else { return false }
        entry.offsets.append(Offset(offset))
      }
      entries.append(entry)
    }
    return true
  }

  /// Writes the cursor as base64url.
  func write(hasNames: Bool, into buffer: inout ByteBuffer) {
    var body = ByteBuffer()
    body.reserveCapacity(16 + 8 * entries.count)
    let sets =
      (finished.isEmpty ? 0 : Self.hasFinished) | (startsLate.isEmpty ? 0 : Self.hasLateStarts)
    body.writeInteger(Self.version | sets | (isEnded ? 1 : 0))
    if !finished.isEmpty {
      finished.write(into: &body)
      body.putVarint(finishedRestoreID)
      body.putVarint(finished.hasSummary ? scopesHash : 0)
    }
    if !startsLate.isEmpty {
      startsLate.write(into: &body)
      body.putVarint(lastCount)
    }
    var (incarnation, restoreID): (UInt64, UInt64) = (0, 0)
    for entry in entries {
      body.putVarint(entry.incarnation - incarnation)
      incarnation = entry.incarnation
      let flags = entry.stage.rawValue | (entry.restoreID == nil ? 0 : 4)
      body.putVarint(UInt64(entry.offsets.count - 1) << 3 | flags)
      if hasNames { body.putVarint(UInt64(entry.nameIndex)) }
      if let id = entry.restoreID {
        body.putVarint(id ^ restoreID)
        restoreID = id
      }
      for offset in entry.offsets { body.putVarint(offset.rawValue) }
    }
    body.writeInteger(checksum(of: body))
    body.withUnsafeReadableBytes { Base64.encode($0, .url, into: &buffer) }
  }

  private func checksum(of body: ByteBuffer) -> UInt32 {
    body.withUnsafeReadableBytes { UInt32(truncatingIfNeeded: KeyHash.xxh64($0, seed: seed)) }
  }

  /// The index at which the entry for `incarnation` is or belongs.
  private func index(of incarnation: UInt64) -> Int {
    var (low, high) = (0, entries.count)
    while low < high {
      let middle = (low + high) / 2
      if entries[middle].incarnation < incarnation { low = middle + 1 } else { high = middle }
    }
    return low
  }

  subscript(incarnation: UInt64) -> Entry? {
    get {
      let index = index(of: incarnation)
      return index < entries.count && entries[index].incarnation == incarnation
        ? entries[index] : nil
    }
    set {
      let index = index(of: incarnation)
      let exists = index < entries.count && entries[index].incarnation == incarnation
      switch (newValue, exists) {
      case (let entry?, true): entries[index] = entry
      case (let entry?, false): entries.insert(entry, at: index)
      case (nil, true): entries.remove(at: index)
      case (nil, false): break
      }
    }
  }

  func hasFinished(_ stream: Stream) -> Bool {
    self[stream.incarnation] == nil && finished.covers(stream)
  }

  /// The offsets at which to start a stream that has no entry.
  func start(of stream: Stream) -> [Offset] {
    startsLate.covers(stream) ? lateStart(of: stream) : stream.shards.map(\.earliest)
  }

  func lateStart(of stream: Stream) -> [Offset] {
    stream.shards.map { shard in
      let tail = shard.tail.rawValue
      return max(shard.earliest, Offset(tail - min(tail, lastCount)))
    }
  }

  /// Records that the next record of `shard` in `stream`, which must have an entry, is at `offset`.
  mutating func move(_ stream: Stream, shard: Int, to offset: Offset) {
    let index = index(of: stream.incarnation)
    entries[index].offsets[shard] = offset
    entries[index].updateRestoreID(for: stream)
  }
}

extension MultiCursor.Entry {
  mutating func updateRestoreID(for stream: Stream) {
    // The same start for all streams keeps the text short.
    let mark = stream.starts.currentMark
    guard !stream.restores.isEmpty || mark != 0 else { return }
    let id =
      stream.restores.cursor(incarnation: incarnation, place: .allShards(offsets))
      .incarnation &+ mark
    restoreID = id == incarnation ? nil : id
  }
}

extension ByteBuffer {
  mutating func putVarint(_ value: UInt64) {
    var rest = value
    while rest >= 0x80 {
      writeInteger(UInt8(truncatingIfNeeded: rest) | 0x80)
      rest >>= 7
    }
    writeInteger(UInt8(rest))
  }

  mutating func takeVarint() -> UInt64? {
    var value: UInt64 = 0
    for shift in stride(from: 0, to: 64, by: 7) {
      guard let byte = readInteger(as: UInt8.self) else { return nil }
      value |= UInt64(byte & 0x7f) << UInt64(shift)
      if byte < 0x80 { return value }
    }
    return nil
  }
}

extension MultiCursor {
  /// False for a stream that is finished and has not been restored since.
  func mayHaveEvents(_ stream: Stream) -> Bool {
    !hasFinished(stream) || stream.restores.tails(after: finishedRestoreID) != nil
  }

  /// Returns how many streams in the summary of `finished` are no longer among `streams`.
  /// - Throws: `bad_cursor` if the summary may cover streams that the client has not read.
  func countRemovedFromSummary(
    _ streams: some Sequence<Stream>, _ selection: StreamSelection, _ scopes: Scopes
  ) throws(Problem) -> Int {
    guard finished.hasSummary else { return 0 }
    let count = streams.count { hasFinished($0) && !finished.lists($0.incarnation) }
    guard count <= finished.summarizedCount,
      scopesHash == 0 || scopesHash == selection.hash(of: scopes)
    else {
      throw Problem(
        .badCursor,
        "The cursor no longer identifies the finished streams, because the token's scopes have "
          + "changed or a backup was restored. Read again without a cursor.")
    }
    return finished.summarizedCount - count
  }
}
