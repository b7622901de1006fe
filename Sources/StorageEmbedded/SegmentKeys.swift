// Bloom filters of the keys in each run of a segment's frames, which let a read by key skip the other runs.
//
// Filter files are never synced, so readers verify them. A run without a valid filter may contain any key.
import NIOCore
import StorageCore
import Wire

extension KeyDigest {
  /// Calls `body` with each of this key's bits in a filter of `count` bits. Stops and returns false if `body` does.
  fileprivate func forEachBit(of count: Int, _ body: (Int) -> Bool) -> Bool {
    // Double hashing is as effective as ten independent hashes (Kirsch and Mitzenmacher, 2006).
    let (first, step) = (UInt32(truncatingIfNeeded: hash), UInt32(hash >> 32) | 1)
    for probe in 0..<KeyFilter.hashCount {
      let bitHash = first &+ UInt32(probe) &* step
      guard body(Int((UInt64(bitHash) * UInt64(count)) >> 32)) else { return false }
    }
    return true
  }
}

/// The format of a filter file, which has one block for each run of frames.
enum KeyFilter {
  static let headerBytes = 32
  /// Twenty bits per key and ten hash functions give one false positive in about 11,000 runs.
  static let bitsPerKey = 20
  static let hashCount = 10

  /// Builds the filter blocks for consecutive frames.
  struct Writer {
    /// A run ends with the frame that reaches this size.
    private let runBytes: Int
    private var start: Offset?
    private var end = Offset.zero
    private var frameBytes = 0
    private var keys: [KeyDigest] = []
    private(set) var hasKeys = false
    private(set) var blocks = ByteBuffer()

    init(runBytes: Int) { self.runBytes = runBytes }

    mutating func add(_ header: FrameHeader, _ frame: UnsafeRawBufferPointer) {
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

    mutating func endRun() {
      guard let start else { return }
      hasKeys = hasKeys || !keys.isEmpty
      let words = (keys.count * KeyFilter.bitsPerKey + 63) / 64
      var filter = [UInt64](repeating: 0, count: words)
      for key in keys {
        _ = key.forEachBit(of: 64 * words) { bit in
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

  struct Block {
    var offsets: Range<Offset>
    var frameBytes: Int
    var mayContain: Bool
  }

  /// Calls `body` for each block of the file, until it returns false or a block is corrupt.
  static func forEachBlock(
    of file: ByteBuffer, _ key: KeyDigest, _ body: (Block) -> Bool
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
          && key.forEachBit(of: 8 * filterBytes) { bit in
            file[position + headerBytes + bit / 8] & (1 << UInt8(bit % 8)) != 0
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

extension SegmentReader {
  /// Returns the first run at or after `from` that may contain `key`, or an empty run at the end of the segment.
  /// - Parameter isClosed: whether the segment is complete, in which case a missing filter file is rebuilt.
  func seek(
    _ key: KeyDigest, in segment: SegmentCheckpoint, from: Offset, isClosed: Bool
  ) throws(SegmentReadError) -> KeyRun {
    var file = filterFile(of: segment)
    // A lookup usually reads only a block's header and two of its bits.
    var scanned = file.readableBytes / 8
    if file.readableBytes == 0, isClosed {
      file = try rebuildFilterFile(of: segment)
      scanned += segment.bytes
    }
    var next = from
    var run: KeyRun?
    var hasRunEnded = false
    KeyFilter.forEachBlock(of: file, key) { block in
      guard block.offsets.upperBound > next else { return true }
      if block.offsets.lowerBound > next {
        // No block covers this gap, because its checkpoint had no keys or its block was lost.
        run = run ?? KeyRun(offsets: next..<next)
        run!.bytes = .max
        run!.offsets = run!.offsets.lowerBound..<block.offsets.lowerBound
      }
      guard block.mayContain else {
        hasRunEnded = run != nil
        next = block.offsets.upperBound
        return !hasRunEnded
      }
      let bytes = run?.bytes ?? 0
      run = KeyRun(
        offsets: (run?.offsets.lowerBound ?? next)..<block.offsets.upperBound,
        bytes: bytes == .max ? .max : bytes + block.frameBytes)
      next = block.offsets.upperBound
      return true
    }
    if !hasRunEnded, next < segment.endOffset {
      run = KeyRun(offsets: (run?.offsets.lowerBound ?? next)..<segment.endOffset)
    }
    var found = run ?? KeyRun(offsets: segment.endOffset..<segment.endOffset)
    found.scannedBytes = scanned
    return found
  }

  private func filterFile(of segment: SegmentCheckpoint) -> ByteBuffer {
    var bytes = ByteBuffer()
    let path = SegmentFiles.keys(segment.shard, segment.baseOffset)
    guard let file = try? disk.open(path, create: false) else { return bytes }
    defer { file.close() }
    guard let size = try? file.size(), size <= segment.bytes + (1 << 20) else { return bytes }
    _ = try? file.read(at: 0, count: size, into: &bytes)
    return bytes
  }

  /// Rebuilds the filters of a segment that predates them or lost them in a crash.
  private func rebuildFilterFile(of segment: SegmentCheckpoint) throws(SegmentReadError)
    -> ByteBuffer
  {
    var writer = KeyFilter.Writer(runBytes: options.indexEveryBytes)
    var next = segment.baseOffset
    while next < segment.endOffset {
      let chunk = try read(segment, from: next, bytesMax: 1 << 20)
      chunk.forEachFrame { writer.add($0, $1) }
      next = chunk.end
    }
    writer.endRun()
    let path = SegmentFiles.keys(segment.shard, segment.baseOffset)
    // A failure is harmless, because the next reader rebuilds the file again.
    if let file = try? disk.open(path, create: true) {
      try? file.write([writer.blocks], at: 0)
      file.close()
    }
    return writer.blocks
  }
}
