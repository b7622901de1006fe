// The changes of a state file, as the journal stores them.
import NIOCore
import Wire

/// Each change states its outcome in full, so that applying it again, or to a partial state, is harmless.
struct StateChanges {
  enum Operation: UInt8 {
    /// Followed by a key and a value.
    case put = 1
    /// Followed by a key and an empty string.
    case delete
    /// Followed by the first key and the key after the range.
    case deleteRange
  }

  /// The size of all changes since the last `take`.
  private(set) var byteCount = 0
  private var blocks: [ByteBuffer] = []
  private var current = ByteBuffer()

  mutating func add(_ operation: Operation, _ first: RawBytes, _ second: RawBytes) {
    // The operation and two lengths need at most 11 bytes.
    let size = first.count + second.count + 11
    if current.readableBytes + size > StepResult.changeBytesTarget { endBlock() }
    current.writeInteger(operation.rawValue)
    current.writeSized(first)
    current.writeSized(second)
    byteCount += size
  }

  mutating func take() -> [ByteBuffer] {
    endBlock()
    defer { self = StateChanges() }
    return blocks
  }

  static func forEach(
    in block: ByteBuffer, _ body: (Operation, RawBytes, RawBytes) throws(SQLError) -> Void
  ) throws(SQLError) {
    defer { withExtendedLifetime(block) {} }
    var decoder = StateDecoder(block.rawBytes)
    while !decoder.isAtEnd {
      let (code, first, second) = (decoder.byte(), decoder.sized(), decoder.sized())
      guard let operation = Operation(rawValue: code), !decoder.isTruncated else {
        throw SQLError(
          .failed,
          "The journal contains a state change that this version cannot read. Upgrade the server, "
            + "or reset the query or view.")
      }
      try body(operation, first, second)
    }
  }

  private mutating func endBlock() {
    guard current.readableBytes > 0 else { return }
    blocks.append(current)
    current = ByteBuffer()
  }
}
