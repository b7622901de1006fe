// The opaque ID that a consumer sends back to acknowledge one delivery of a record.
import NIOCore

/// Identifies one delivery of one record of a subscription.
///
/// The text form is `a`, followed by the unpadded base64url encoding of:
///
///     varints   track, offset, lease, epoch
///     2 bytes   the lower half of the CRC32C of the 8-byte salt and the varints; little-endian
///
/// The salt is the subscription's incarnation, which the text does not contain. An ID from another subscription
/// therefore fails the checksum. Each delivery has exactly one text form.
public struct AckID: Hashable, Sendable {
  /// The index of the subscription's delivery cursor, which belongs to a shard or to a replay.
  public var track: UInt32
  public var offset: Offset
  /// The serial number of the delivery's lease. It increases for as long as the subscription has the same owner.
  public var lease: UInt64
  /// The low bits of the owner's epoch, which invalidate earlier IDs after a restart.
  public var epoch: UInt32

  public init(track: UInt32, offset: Offset, lease: UInt64, epoch: UInt32) {
    self.track = track
    self.offset = offset
    self.lease = lease
    self.epoch = epoch
  }

  /// The maximum length of the text: the prefix, two 32-bit varints, two 64-bit varints and the checksum.
  public static let textBytesMax = 1 + (bytesMax * 4 + 2) / 3
  private static let bytesMax = 5 + 10 + 10 + 5 + 2
  private static let prefix = UInt8(ascii: "a")
}

/// The text is not an ack ID of this subscription. It is truncated, modified or from another subscription.
public struct AckIDDamaged: Error, Equatable, Sendable {
  public init() {}
}

extension AckID {
  /// Appends the text form to `buffer`.
  public func write(into buffer: inout ByteBuffer, salt: UInt64) {
    withUnsafeTemporaryAllocation(byteCount: Self.bytesMax, alignment: 8) { body in
      var count = 0
      Varint.write(UInt64(track), to: body, at: &count)
      Varint.write(offset.rawValue, to: body, at: &count)
      Varint.write(lease, to: body, at: &count)
      Varint.write(UInt64(epoch), to: body, at: &count)
      let checksum = Self.checksum(UnsafeRawBufferPointer(rebasing: body[..<count]), salt: salt)
      body[count] = UInt8(truncatingIfNeeded: checksum)
      body[count + 1] = UInt8(truncatingIfNeeded: checksum >> 8)
      buffer.writeInteger(Self.prefix)
      Base64.encode(UnsafeRawBufferPointer(rebasing: body[..<(count + 2)]), .url, into: &buffer)
    }
  }

  public func encoded(salt: UInt64) -> String {
    var buffer = ByteBuffer()
    write(into: &buffer, salt: salt)
    return String(buffer: buffer)
  }

  /// Parses text that `write` produced with the same salt, and rejects all other text.
  public init(text: UnsafeRawBufferPointer, salt: UInt64) throws(AckIDDamaged) {
    guard text.count > 1, text.count <= Self.textBytesMax, text[0] == Self.prefix else {
      throw AckIDDamaged()
    }
    let encoded = UnsafeRawBufferPointer(rebasing: text.dropFirst())
    let read: AckID? = withUnsafeTemporaryAllocation(
      byteCount: Self.bytesMax + 3, alignment: 8
    ) { body in
      guard let count = Base64.decode(encoded, .url, into: body) else { return nil }
      return AckID(bytes: UnsafeRawBufferPointer(rebasing: body[..<count]), salt: salt)
    }
    guard let read else { throw AckIDDamaged() }
    self = read
  }

  public init(decoding text: String, salt: UInt64) throws(AckIDDamaged) {
    var text = text
    let read: AckID? = text.withUTF8 { encoded in
      try? AckID(text: UnsafeRawBufferPointer(encoded), salt: salt)
    }
    guard let read else { throw AckIDDamaged() }
    self = read
  }

  private init?(bytes: UnsafeRawBufferPointer, salt: UInt64) {
    guard bytes.count >= 4 + 2 else { return nil }
    let body = UnsafeRawBufferPointer(rebasing: bytes.dropLast(2))
    guard Self.checksum(body, salt: salt) == bytes.little(UInt16.self, at: body.count) else {
      return nil
    }
    var position = 0
    guard let track = Varint.read(body, at: &position), let track = UInt32(exactly: track),
      let offset = Varint.read(body, at: &position),
      let lease = Varint.read(body, at: &position),
      let epoch = Varint.read(body, at: &position), let epoch = UInt32(exactly: epoch),
      position == body.count
    else { return nil }
    self.init(track: track, offset: Offset(offset), lease: lease, epoch: epoch)
  }

  private static func checksum(_ body: UnsafeRawBufferPointer, salt: UInt64) -> UInt16 {
    let salted = withUnsafeBytes(of: salt.littleEndian) { CRC32C.checksum($0) }
    return UInt16(truncatingIfNeeded: CRC32C.checksum(body, continuing: salted))
  }
}
