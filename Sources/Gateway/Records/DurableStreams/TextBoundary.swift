// Keeps a character or a CRLF whole in server-sent events, although an append can end inside it.
import GatewayCore
import NIOCore
import Wire

/// The last three bytes of a text stream before some offset. They depend only on the offset, so all readers get the
/// same text from there, whether or not they have reconnected.
struct TextBoundary: Sendable {
  private static let byteCount = 3
  /// The lowest byte is the latest.
  private var bytes: UInt32 = 0

  private func byte(_ distance: Int) -> UInt8 { UInt8(truncatingIfNeeded: bytes >> (8 * distance)) }

  mutating func advance(over text: some BidirectionalCollection<UInt8>) {
    for byte in text.suffix(Self.byteCount) { bytes = bytes << 8 | UInt32(byte) }
  }

  /// The number of bytes at the end that begin a character without completing it.
  var incompleteCount: Int {
    guard let lead = (0..<Self.byteCount).first(where: { byte($0) & 0xc0 != 0x80 }) else {
      return 0
    }
    let length = (~byte(lead)).leadingZeroBitCount
    return length <= 4 && lead + 1 < length ? lead + 1 : 0
  }

  /// Moves past `values`, and returns the characters that end in them. Invalid UTF-8 becomes U+FFFD.
  /// - Parameter isLast: Whether nothing follows that could complete a character.
  mutating func text(of values: ByteBuffer, isLast: Bool) -> String {
    var text = values
    if incompleteCount > 0 {
      text = ByteBuffer(bytes: (0..<incompleteCount).reversed().map(byte))
      text.writeImmutableBuffer(values)
    } else if byte(0) == UInt8(ascii: "\r"), values.readableBytesView.first == UInt8(ascii: "\n") {
      text.moveReaderIndex(forwardBy: 1)
    }
    advance(over: values.readableBytesView)
    if !isLast { text.moveWriterIndex(to: text.writerIndex - incompleteCount) }
    return String(buffer: text)
  }

  /// Reads backward from `offset` to the start of a character. Replies immediately or on `executor`.
  /// - Parameter following: The continuation bytes that have been read already.
  static func read(
    before offset: Offset, in shard: Shard, following: [UInt8] = [], _ engine: Engine,
    on executor: any Executor,
    reply: @escaping @Sendable (Result<TextBoundary, LogError>) -> Void
  ) {
    var known = TextBoundary()
    known.advance(over: following)
    guard offset > shard.earliest, following.count < byteCount,
      following.allSatisfy({ $0 & 0xc0 == 0x80 })
    else { return reply(.success(known)) }
    let previous = Offset(offset.rawValue - 1)
    engine.read(shard, from: previous, bytesMax: 1, on: executor) { [known] outcome in
      if case .failed(let error) = outcome { return reply(.failure(error)) }
      guard case .frames(let chunk) = outcome else { return reply(.success(known)) }
      var end: [UInt8] = []
      chunk.forEachRecord(from: previous) { record in
        if record.offset == previous { end = Array(record.value.suffix(byteCount)) }
        return false
      }
      guard !end.isEmpty else { return reply(.success(known)) }
      read(
        before: previous, in: shard, following: end + following, engine, on: executor, reply: reply)
    }
  }
}
