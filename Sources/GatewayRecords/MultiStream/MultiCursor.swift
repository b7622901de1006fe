// The position of a multi-stream read, and its encoding (docs/formats.md, "Multi-stream cursors").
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
  /// Whether the cursor comes from the end event.
  var isEnded = false
  /// The seed of the checksum, which binds the cursor to its selection.
  private let seed: UInt64

  private static let version: UInt8 = 0x98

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
      head & ~1 == Self.version
    else { return false }
    isEnded = head & 1 == 1
    var (incarnation, restoreID): (UInt64, UInt64) = (0, 0)
    while body.readableBytes > 0 {
      guard entries.count < StreamSelection.shardsMax, let step = body.takeVarint(), step > 0,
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
    body.writeInteger(Self.version | (isEnded ? 1 : 0))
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

  /// Records that the next record of `shard` in `stream`, which must have an entry, is at `offset`.
  mutating func move(_ stream: Stream, shard: Int, to offset: Offset) {
    let index = index(of: stream.incarnation)
    entries[index].offsets[shard] = offset
    entries[index].updateRestoreID(for: stream)
  }
}

extension MultiCursor.Entry {
  mutating func updateRestoreID(for stream: Stream) {
    guard !stream.restores.isEmpty else { return }
    let id = stream.restores.cursor(incarnation: incarnation, place: .allShards(offsets))
      .incarnation
    restoreID = id == incarnation ? nil : id
  }
}

extension ByteBuffer {
  fileprivate mutating func putVarint(_ value: UInt64) {
    var rest = value
    while rest >= 0x80 {
      writeInteger(UInt8(truncatingIfNeeded: rest) | 0x80)
      rest >>= 7
    }
    writeInteger(UInt8(rest))
  }

  fileprivate mutating func takeVarint() -> UInt64? {
    var value: UInt64 = 0
    for shift in stride(from: 0, to: 64, by: 7) {
      guard let byte = readInteger(as: UInt8.self) else { return nil }
      value |= UInt64(byte & 0x7f) << UInt64(shift)
      if byte < 0x80 { return value }
    }
    return nil
  }
}
