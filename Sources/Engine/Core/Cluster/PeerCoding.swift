// Encodes and decodes the fields of messages between nodes.
import NIOCore
import Wire

/// A message from another node is malformed.
package struct PeerDecodingError: Error {}

/// Decodes the fields of a message in the order in which they were written.
package struct PeerReader {
  private(set) var buffer: ByteBuffer
  package init(_ buffer: ByteBuffer) { self.buffer = buffer }

  /// Starts after the first byte. Returns nil if the message has another type.
  package init?(_ message: ByteBuffer, of type: PeerMessageType) {
    guard let body = type.body(of: message) else { return nil }
    buffer = body
  }

  mutating func byte() throws(PeerDecodingError) -> UInt8 {
    guard let byte = buffer.readInteger(as: UInt8.self) else { throw PeerDecodingError() }
    return byte
  }

  package mutating func number() throws(PeerDecodingError) -> UInt64 {
    var position = 0
    let value = buffer.withUnsafeReadableBytes { Varint.read($0, at: &position) }
    guard let value else { throw PeerDecodingError() }
    buffer.moveReaderIndex(forwardBy: position)
    return value
  }

  package mutating func count() throws(PeerDecodingError) -> Int {
    guard let count = Int(exactly: try number()) else { throw PeerDecodingError() }
    return count
  }

  package mutating func text() throws(PeerDecodingError) -> String {
    guard let text = buffer.readString(length: try length()) else { throw PeerDecodingError() }
    return text
  }

  private mutating func length() throws(PeerDecodingError) -> Int {
    let count = try count()
    guard count <= buffer.readableBytes else { throw PeerDecodingError() }
    return count
  }

  mutating func offset() throws(PeerDecodingError) -> Offset { Offset(try number()) }
  package mutating func shard() throws(PeerDecodingError) -> ShardID { ShardID(try number()) }

  package mutating func offsets() throws(PeerDecodingError) -> Range<Offset> {
    let (start, end) = (try offset(), try offset())
    guard start <= end else { throw PeerDecodingError() }
    return start..<end
  }

  package mutating func timestamp() throws(PeerDecodingError) -> Timestamp {
    Timestamp(milliseconds: Int64(bitPattern: try number()))
  }

  mutating func digest() throws(PeerDecodingError) -> BodyDigest {
    BodyDigest(high: try number(), low: try number())
  }

  package mutating func optional<Value>(
    _ read: (inout PeerReader) throws(PeerDecodingError) -> Value
  ) throws(PeerDecodingError) -> Value? {
    try byte() == 0 ? nil : try read(&self)
  }

  package mutating func list<Value>(
    _ read: (inout PeerReader) throws(PeerDecodingError) -> Value
  ) throws(PeerDecodingError) -> [Value] {
    var values: [Value] = []
    // Each element needs at least one byte, which bounds the count.
    let count = try length()
    values.reserveCapacity(count)
    for _ in 0..<count { values.append(try read(&self)) }
    return values
  }

  package mutating func counts() throws(PeerDecodingError) -> [Int] {
    try list { reader throws(PeerDecodingError) in try reader.count() }
  }

  mutating func producer() throws(PeerDecodingError) -> ProducerStamp {
    ProducerStamp(id: try text(), epoch: try number(), sequence: try number())
  }

  /// Returns the remaining bytes as a slice.
  mutating func rest() -> ByteBuffer { buffer.readSlice(length: buffer.readableBytes)! }
}

extension ByteBuffer {
  package mutating func writePeer(number: UInt64) { Varint.write(number, into: &self) }
  package mutating func writePeer(_ count: Int) { writePeer(number: UInt64(count)) }
  package mutating func writePeer(_ offset: Offset) { writePeer(number: offset.rawValue) }
  package mutating func writePeer(_ shard: ShardID) { writePeer(number: shard.rawValue) }
  package mutating func writePeer(_ time: Timestamp) {
    writePeer(number: UInt64(bitPattern: time.milliseconds))
  }
  package mutating func writePeer(_ text: String) {
    writePeer(text.utf8.count)
    writeString(text)
  }
  package mutating func writePeer(_ offsets: Range<Offset>) {
    writePeer(offsets.lowerBound)
    writePeer(offsets.upperBound)
  }
  mutating func writePeer(_ stamp: ProducerStamp) {
    writePeer(stamp.id)
    writePeer(number: stamp.epoch)
    writePeer(number: stamp.sequence)
  }
  mutating func writePeer(_ digest: BodyDigest) {
    writePeer(number: digest.high)
    writePeer(number: digest.low)
  }
  package mutating func writePeer<Value>(
    optional value: Value?, _ write: (inout ByteBuffer, Value) -> Void
  ) {
    writeInteger(UInt8(value == nil ? 0 : 1))
    if let value { write(&self, value) }
  }
  package mutating func writePeer<Value>(list: [Value], _ write: (inout ByteBuffer, Value) -> Void)
  {
    writePeer(list.count)
    for value in list { write(&self, value) }
  }
}
