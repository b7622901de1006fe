// The opaque read position that clients store and send back.
import NIOCore

/// The position at which a reader of one shard, or of all shards of a stream, continues.
///
/// The text form is the unpadded base64url encoding of:
///
///     2 bytes   0x73, 0x5F, where F is four bits of flags; the text thus starts with "c1" (cursor, version 1)
///     varint    incarnation
///     varint    the shard index, or the shard count for a cursor of all shards
///     varints   the offsets, each as its zigzag-encoded difference from the previous one (the first from 0)
///     4 bytes   CRC32C of the preceding bytes, little-endian
///
/// Differences keep the text short when shards fill evenly: 64 shards need fewer than 512 characters while adjacent
/// offsets differ by less than 2^34. Each position has exactly one text form. See docs/dev/formats.md.
public struct Cursor: Hashable, Sendable {
  public enum Place: Hashable, Sendable {
    case shard(Int, Offset)
    /// The next offset of each shard, in order of shard index. Never empty.
    case allShards([Offset])
  }

  /// The stream's incarnation. A cursor is not valid for a later stream with the same name.
  public var incarnation: UInt64
  public var place: Place
  /// Whether the reader has been notified that its read is complete.
  public var isEnded: Bool
  /// An optional suffix, which is written after a dot. The caller must remove it before `init(decoding:)`.
  public var mark: String?

  public init(incarnation: UInt64, place: Place, isEnded: Bool = false) {
    self.incarnation = incarnation
    self.place = place
    self.isEnded = isEnded
  }

  /// The index of the cursor's shard, or nil for a cursor of all shards.
  public var shardIndex: Int? { if case .shard(let index, _) = place { index } else { nil } }

  /// The next offset of each shard that the cursor covers.
  public var positions: [Offset] {
    switch place {
    case .shard(_, let offset): [offset]
    case .allShards(let offsets): offsets
    }
  }

  private static let magic: UInt8 = 0x73
  private static let version: UInt8 = 0x50
  private static let endedFlag: UInt8 = 1
  private static let allShardsFlag: UInt8 = 2
  /// Longer text cannot be a cursor: 64 shards with the largest possible differences need 900 bytes.
  static let textBytesMax = 1024
}

/// The reason that a text is not a valid cursor.
public enum CursorFault: Error, Equatable, Sendable {
  /// The text is not base64url, or is truncated, modified or followed by other data.
  case damaged
  /// The checksum is valid, but the version or a flag is unknown.
  case unknownVersion
}

extension Cursor {
  /// Parses text that `encoded` produced.
  public init(decoding text: String) throws(CursorFault) {
    guard text.utf8.count <= Self.textBytesMax, let bytes = Base64.decode(text, .url) else {
      throw .damaged
    }
    let read: Result<Cursor, CursorFault> = bytes.withUnsafeBytes { raw in
      do throws(CursorFault) { return .success(try Cursor(bytes: raw)) } catch {
        return .failure(error)
      }
    }
    self = try read.get()
  }

  private init(bytes: UnsafeRawBufferPointer) throws(CursorFault) {
    guard bytes.count >= 2 + 4 else { throw .damaged }
    let body = UnsafeRawBufferPointer(rebasing: bytes.dropLast(4))
    guard CRC32C.checksum(body) == bytes.little(UInt32.self, at: body.count) else {
      throw .damaged
    }
    guard body[0] == Self.magic else { throw .damaged }
    let flags = body[1] & 0x0f
    guard body[1] & 0xf0 == Self.version, flags <= Self.endedFlag | Self.allShardsFlag else {
      throw .unknownVersion
    }
    var position = 2
    guard let incarnation = Varint.read(body, at: &position),
      let number = Varint.read(body, at: &position), number <= UInt64(UInt32.max)
    else { throw .damaged }
    let isAll = flags & Self.allShardsFlag != 0
    // Each offset needs at least one byte. Checking this first prevents a huge allocation.
    let count = isAll ? Int(number) : 1
    guard count > 0, count <= body.count - position else { throw .damaged }
    var offsets: [Offset] = []
    offsets.reserveCapacity(count)
    var previous: UInt64 = 0
    for _ in 0..<count {
      guard let zigzag = Varint.read(body, at: &position) else { throw .damaged }
      previous &+= (zigzag >> 1) ^ (0 &- (zigzag & 1))
      offsets.append(Offset(previous))
    }
    guard position == body.count else { throw .damaged }
    self.init(
      incarnation: incarnation,
      place: isAll ? .allShards(offsets) : .shard(Int(number), offsets[0]),
      isEnded: flags & Self.endedFlag != 0)
  }

  /// Appends the text form to `buffer`.
  public func write(into buffer: inout ByteBuffer) {
    var body = ByteBuffer()
    body.reserveCapacity(64)
    writeBytes(into: &body)
    body.withUnsafeReadableBytes { Base64.encode($0, .url, into: &buffer) }
    if let mark {
      buffer.writeInteger(UInt8(ascii: "."))
      buffer.writeString(mark)
    }
  }

  /// Returns the text that appears in `cursor` fields and in the `id:` lines of server-sent events.
  public func encoded() -> String {
    var buffer = ByteBuffer()
    write(into: &buffer)
    return String(buffer: buffer)
  }

  private func writeBytes(into body: inout ByteBuffer) {
    var flags = isEnded ? Self.endedFlag : 0
    if case .allShards = place { flags |= Self.allShardsFlag }
    body.writeInteger(Self.magic)
    body.writeInteger(Self.version | flags)
    Varint.write(incarnation, into: &body)
    var previous: UInt64 = 0
    func write(_ offset: Offset) {
      let difference = offset.rawValue &- previous
      Varint.write(difference << 1 ^ (0 &- difference >> 63), into: &body)
      previous = offset.rawValue
    }
    switch place {
    case .shard(let index, let offset):
      Varint.write(UInt64(index), into: &body)
      write(offset)
    case .allShards(let offsets):
      precondition(!offsets.isEmpty, "a cursor needs at least one shard")
      Varint.write(UInt64(offsets.count), into: &body)
      for offset in offsets { write(offset) }
    }
    let checksum = body.withUnsafeReadableBytes { CRC32C.checksum($0) }
    body.writeInteger(checksum, endianness: .little)
  }
}
