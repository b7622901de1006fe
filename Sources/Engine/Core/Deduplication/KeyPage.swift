// A part of a shard's idempotency keys, which its owner sends to one coordinator in a cluster.
import NIOCore
import Wire

package struct KeyPage: Sendable {
  package struct Request: Sendable {
    /// The index of the coordinator shard.
    var home: Int
    var from: Offset

    /// The number of keys to examine. First pages are small, because all shards are asked for them at once.
    fileprivate var scannedMax: Int { from == .zero ? 128 : 8192 }

    func write(into buffer: inout ByteBuffer) {
      buffer.writePeer(home)
      buffer.writePeer(from)
    }

    static func read(_ reader: inout PeerReader) throws(PeerDecodingError) -> Request {
      Request(home: try reader.count(), from: try reader.offset())
    }
  }

  private(set) var keys = KeyLog()
  /// Where the next page starts, or nil if this is the last.
  private(set) var next: Offset?

  package init(of log: KeyLog, for request: Request, shardCount: Int) {
    let remaining = log.firstNumber(from: request.from)..<log.numbers.upperBound
    keys.append(remaining.prefix(request.scannedMax), of: log, home: request.home, of: shardCount)
    next = remaining.dropFirst(request.scannedMax).first.map { log[$0].offsets.lowerBound }
  }

  package func write(into buffer: inout ByteBuffer) {
    buffer.writePeer(keys.count)
    for number in keys.numbers {
      keys.withEntry(number) { key, use in
        buffer.writePeer(key.count)
        buffer.writeBytes(key)
        buffer.writePeer(use.digest)
        buffer.writePeer(use.offsets)
        buffer.writePeer(use.timestamp)
      }
    }
    if let next { buffer.writePeer(next) }
  }

  init(_ reader: inout PeerReader) throws(PeerDecodingError) {
    var previous = Offset.zero
    for _ in 0..<(try reader.count()) {
      let key = try reader.text()
      let use = KeyUse(
        digest: try reader.digest(), offsets: try reader.offsets(),
        timestamp: try reader.timestamp())
      guard key.utf8.count <= UInt8.max, use.offsets.lowerBound >= previous,
        use.offsets.upperBound.rawValue < 1 << 62
      else { throw PeerDecodingError() }
      previous = use.offsets.lowerBound
      key.withKeyBytes { keys.append($0, use) }
    }
    if reader.buffer.readableBytes > 0 { next = try reader.offset() }
  }
}

extension KeyLog {
  /// Adds the entries of `other` whose coordinator is the shard with the index `home`.
  mutating func append(_ numbers: Range<Int>, of other: KeyLog, home: Int, of shardCount: Int) {
    for number in numbers {
      other.withEntry(number) { key, use in
        guard KeyHash.shardIndex(of: KeyHash.xxh64(key), shardCount: shardCount) == home else {
          return
        }
        append(key, use)
      }
    }
  }
}
