// Bloom filters of the keys in runs of frames, which let a read by key skip the other runs.
import NIOCore
import Wire

extension UInt64 {
  /// Calls `body` with each of this key hash's bits in a filter of `count` bits. Returns false as soon as `body` does.
  fileprivate func forEachBit(of count: Int, _ body: (Int) -> Bool) -> Bool {
    // Double hashing is as effective as ten independent hashes (Kirsch and Mitzenmacher, 2006).
    let (first, step) = (UInt32(truncatingIfNeeded: self), UInt32(self >> 32) | 1)
    for probe in 0..<KeyFilter.hashCount {
      let bitHash = first &+ UInt32(probe) &* step
      guard body(Int((UInt64(bitHash) * UInt64(count)) >> 32)) else { return false }
    }
    return true
  }
}

/// The format of a filter file, which has one block for each run of frames.
package enum KeyFilter {
  package static let headerBytes = 32
  /// Twenty bits per key and ten hash functions give one false positive in about 11,000 runs.
  package static let bitsPerKey = 20
  package static let hashCount = 10

  /// Builds the filter blocks for consecutive frames.
  package struct Writer {
    /// A run ends with the frame that reaches this size.
    private let runBytes: Int
    private var start: Offset?
    private var end = Offset.zero
    private var frameBytes = 0
    private var keys: [KeyDigest] = []
    package private(set) var hasKeys = false
    package private(set) var blocks = ByteBuffer()

    package init(runBytes: Int) { self.runBytes = runBytes }

    package mutating func add(_ header: FrameHeader, _ frame: UnsafeRawBufferPointer) {
      if start == nil { start = header.baseOffset }
      end = header.endOffset
      frameBytes += header.frameBytes
      if !header.flags.contains(.plain) {
        _ = header.forEachRecord(in: frame, from: header.baseOffset) { record in
          if let key = record.key { keys.append(KeyDigest(key)) }
          return true
        }
      }
      if frameBytes >= runBytes { endRun() }
    }

    package mutating func endRun() {
      guard let start else { return }
      hasKeys = hasKeys || !keys.isEmpty
      let words = (keys.count * KeyFilter.bitsPerKey + 63) / 64
      var filter = [UInt64](repeating: 0, count: words)
      for key in keys {
        _ = key.hash.forEachBit(of: 64 * words) { bit in
          filter[bit / 64] |= 1 << UInt64(bit % 64)
          return true
        }
      }
      var body = ByteBuffer()
      body.writeInteger(UInt32(8 * words), endianness: .little)
      body.writeInteger(start.rawValue, endianness: .little)
      body.writeInteger(end.rawValue, endianness: .little)
      body.writeInteger(UInt64(frameBytes), endianness: .little)
      for word in filter { body.writeInteger(word, endianness: .little) }
      blocks.writeInteger(KeyFilter.checksum(body.readableBytesView), endianness: .little)
      blocks.writeBuffer(&body)
      (self.start, frameBytes) = (nil, 0)
      keys.removeAll(keepingCapacity: true)
    }
  }

  package struct Block {
    package var offsets: Range<Offset>
    package var frameBytes: Int
    package var mayContain: Bool
  }

  /// Calls `body` for each block of the file, until it returns false or a block is corrupt.
  package static func forEachBlock(
    of file: ByteBuffer, hashes: [UInt64], _ body: (Block) -> Bool
  ) {
    file.withUnsafeReadableBytes { file in
      var position = 0
      while position + headerBytes <= file.count {
        func number<Value: FixedWidthInteger>(_ at: Int, _: Value.Type) -> Value {
          Value(littleEndian: file.loadUnaligned(fromByteOffset: position + at, as: Value.self))
        }
        let filterBytes = Int(number(4, UInt32.self))
        let end = position + headerBytes + filterBytes
        guard filterBytes % 8 == 0, end <= file.count,
          number(0, UInt32.self)
            == checksum(UnsafeRawBufferPointer(rebasing: file[(position + 4)..<end]))
        else { return }
        let (first, last) = (Offset(number(8, UInt64.self)), Offset(number(16, UInt64.self)))
        let frameBytes = Int(truncatingIfNeeded: number(24, UInt64.self))
        guard first < last, frameBytes > 0 else { return }
        let mayContain =
          filterBytes > 0
          && hashes.contains { hash in
            hash.forEachBit(of: 8 * filterBytes) { bit in
              file[position + headerBytes + bit / 8] & (1 << UInt8(bit % 8)) != 0
            }
          }
        guard body(Block(offsets: first..<last, frameBytes: frameBytes, mayContain: mayContain))
        else {
          return
        }
        position = end
      }
    }
  }

  /// The seed makes the checksum of zeros nonzero, so that a hole in the file is not a valid block.
  private static func checksum(_ bytes: some Sequence<UInt8>) -> UInt32 {
    bytes.withContiguousStorageIfAvailable {
      CRC32C.checksum(UnsafeRawBufferPointer($0), continuing: 0x4d52_4b46)
    } ?? Array(bytes).withUnsafeBytes { CRC32C.checksum($0, continuing: 0x4d52_4b46) }
  }
}
