// Compresses and decompresses gzip data with zlib.
import CZlib
import NIOCore

public enum GzipFault: Error, Equatable, Sendable {
  /// The decompressed data would exceed the limit.
  case tooLarge(bytesMax: Int)
  /// The data is not gzip, is truncated, has an incorrect checksum, or continues after the last member.
  case malformed
}

/// Decompresses a request body of one or more gzip members as it arrives. Use it from one thread at a time.
public final class GzipReader: @unchecked Sendable {
  private let stream: UnsafeMutablePointer<z_stream>
  private var input: [ByteBuffer] = []
  /// Whether the input ends between two members, where the stream may end.
  private var isBetweenMembers = true

  public init() {
    stream = .allocate(capacity: 1)
    stream.initialize(to: z_stream())
    let size = CInt(MemoryLayout<z_stream>.size)
    precondition(inflateInit2_(stream, 15 + 16, ZLIB_VERSION, size) == Z_OK, "out of memory")
  }

  deinit {
    inflateEnd(stream)
    stream.deallocate()
  }

  public func add(_ chunks: [ByteBuffer]) { input += chunks.filter { $0.readableBytes > 0 } }

  /// Whether all added input has been consumed.
  public var isEmpty: Bool { input.isEmpty }
  /// The number of added bytes that have not been consumed.
  public var count: Int { input.reduce(0) { $0 + $1.readableBytes } }
  /// Whether the input so far is a complete stream.
  public var isWhole: Bool { isBetweenMembers && input.isEmpty }

  /// Writes about `bytes` decompressed bytes to `output`, or fewer if the input runs out.
  public func read(_ bytes: Int, into output: inout ByteBuffer) throws(GzipFault) {
    let end = output.readableBytes + bytes
    while !input.isEmpty, output.readableBytes < end {
      var state = Z_OK
      var consumed = 0
      var isOutputFull = false
      input[0].withUnsafeReadableBytes { bytes in
        stream.pointee.next_in = UnsafeMutablePointer(
          mutating: bytes.baseAddress!.assumingMemoryBound(to: UInt8.self))
        stream.pointee.avail_in = UInt32(bytes.count)
        output.writeWithUnsafeMutableBytes(minimumWritableBytes: 32 << 10) { target in
          let capacity = min(target.count, 1 << 20)
          stream.pointee.next_out = target.baseAddress!.assumingMemoryBound(to: UInt8.self)
          stream.pointee.avail_out = UInt32(capacity)
          state = CZlib.inflate(stream, Z_NO_FLUSH)
          isOutputFull = stream.pointee.avail_out == 0
          return capacity - Int(stream.pointee.avail_out)
        }
        consumed = bytes.count - Int(stream.pointee.avail_in)
      }
      isBetweenMembers = false
      switch state {
      case Z_STREAM_END:
        guard inflateReset(stream) == Z_OK else { throw .malformed }
        isBetweenMembers = true
      case Z_OK, Z_BUF_ERROR: break
      default: throw .malformed
      }
      input[0].moveReaderIndex(forwardBy: consumed)
      // If the output buffer was full, zlib may still hold pending output.
      if input[0].readableBytes == 0, !isOutputFull || isBetweenMembers { input.removeFirst() }
    }
  }
}

public enum Gzip {
  /// Compresses `plain`, which must be smaller than 4 GiB, into one gzip member.
  package static func deflate(_ plain: ByteBuffer) -> ByteBuffer {
    var stream = z_stream()
    // Adding 16 to the window size selects the gzip format. The memory level 8 is zlib's default.
    let status = deflateInit2_(
      &stream, Z_DEFAULT_COMPRESSION, Z_DEFLATED, MAX_WBITS + 16, 8, Z_DEFAULT_STRATEGY,
      ZLIB_VERSION, CInt(MemoryLayout<z_stream>.size))
    precondition(status == Z_OK, "zlib cannot allocate a compressor")
    defer { deflateEnd(&stream) }
    var output = ByteBuffer()
    let capacity = Int(deflateBound(&stream, uLong(plain.readableBytes)))
    output.writeWithUnsafeMutableBytes(minimumWritableBytes: capacity) { target in
      plain.withUnsafeReadableBytes { source in
        stream.next_in = UnsafeMutablePointer(
          mutating: source.baseAddress?.assumingMemoryBound(to: UInt8.self))
        stream.avail_in = uInt(source.count)
        stream.next_out = target.baseAddress?.assumingMemoryBound(to: UInt8.self)
        stream.avail_out = uInt(capacity)
        let status = CZlib.deflate(&stream, Z_FINISH)
        precondition(status == Z_STREAM_END, "the output exceeded zlib's own bound")
        return Int(stream.total_out)
      }
    }
    return output
  }

  /// Decompresses a complete gzip stream (RFC 1952) of one or more members, up to `limit` bytes.
  public static func inflate(_ compressed: ByteBuffer, limit: Int) throws(GzipFault) -> ByteBuffer {
    try compressed.withUnsafeReadableBytes { bytes throws(GzipFault) in
      try inflate(bytes, limit: limit)
    }
  }

  private static func inflate(
    _ bytes: UnsafeRawBufferPointer, limit: Int
  ) throws(GzipFault) -> ByteBuffer {
    guard !bytes.isEmpty else { throw .malformed }
    precondition(bytes.count <= UInt32.max && limit < UInt32.max, "bodies are below 4 GiB")
    var stream = z_stream()
    // Adding 16 to the window size of 15 bits makes zlib accept only the gzip format.
    let size = CInt(MemoryLayout<z_stream>.size)
    precondition(inflateInit2_(&stream, 15 + 16, ZLIB_VERSION, size) == Z_OK, "out of memory")
    defer { inflateEnd(&stream) }
    stream.next_in = UnsafeMutablePointer(
      mutating: bytes.baseAddress!.assumingMemoryBound(to: UInt8.self))
    stream.avail_in = UInt32(bytes.count)
    // JSON compresses to about a quarter. One byte beyond the limit is enough to detect an excess.
    var output = ByteBuffer()
    output.reserveCapacity(min(limit + 1, max(bytes.count * 4, 1024)))
    while true {
      let capacity = min(max(output.writableBytes, 16 << 10), limit + 1 - output.readableBytes)
      var state = Z_OK
      output.writeWithUnsafeMutableBytes(minimumWritableBytes: capacity) { target in
        stream.next_out = target.baseAddress!.assumingMemoryBound(to: UInt8.self)
        stream.avail_out = UInt32(capacity)
        state = CZlib.inflate(&stream, Z_NO_FLUSH)
        return capacity - Int(stream.avail_out)
      }
      guard output.readableBytes <= limit else { throw .tooLarge(bytesMax: limit) }
      switch state {
      case Z_STREAM_END where stream.avail_in == 0: return output
      case Z_STREAM_END: guard inflateReset(&stream) == Z_OK else { throw .malformed }
      case Z_OK where stream.avail_out == 0 || stream.avail_in > 0: continue
      default: throw .malformed
      }
    }
  }
}

// MARK: - Gunzip

/// Decompresses a gzip stream of any length into the caller's buffers. It is not thread-safe.
public final class Gunzip {
  private var stream = z_stream()
  /// Whether the input ends after a complete member. False at the start.
  private var isBetweenMembers = false
  private var next: [UInt8] = []
  private var used = 0
  /// Whether the last output buffer was full, so that zlib may hold pending output.
  private var isOutputFull = false

  public init() {
    let size = CInt(MemoryLayout<z_stream>.size)
    precondition(inflateInit2_(&stream, 15 + 16, ZLIB_VERSION, size) == Z_OK, "out of memory")
  }

  deinit { inflateEnd(&stream) }

  /// Whether all input has been decompressed and more is needed.
  public var isHungry: Bool { used == next.count && !isOutputFull }
  /// Whether the stream may end here.
  public var isWhole: Bool { isBetweenMembers && isHungry }

  /// Supplies more input. Call it only if `isHungry` is true.
  public func give(_ chunk: UnsafeRawBufferPointer) {
    precondition(isHungry, "the previous input is not consumed yet")
    next = Array(chunk)
    used = 0
  }

  /// Decompresses into `target` and returns the number of bytes written, which is 0 if more input is needed.
  public func open(into target: UnsafeMutableRawBufferPointer) throws(GzipFault) -> Int {
    guard let start = target.baseAddress, !target.isEmpty else { return 0 }
    var filled = 0
    while filled < target.count, !isHungry {
      let capacity = min(target.count - filled, Int(UInt32.max))
      let (state, consumed, produced) = step(start + filled, capacity)
      used += consumed
      filled += produced
      isOutputFull = produced == capacity
      switch state {
      case Z_STREAM_END:
        isBetweenMembers = true
        isOutputFull = false
        guard inflateReset(&stream) == Z_OK else { throw .malformed }
      case Z_OK: isBetweenMembers = false
      // This status only means that no progress was possible.
      case Z_BUF_ERROR where used == next.count: break
      default: throw .malformed
      }
    }
    return filled
  }

  private func step(_ target: UnsafeMutableRawPointer, _ capacity: Int) -> (CInt, Int, Int) {
    next.withUnsafeMutableBufferPointer { next in
      stream.next_in = next.baseAddress! + used
      stream.avail_in = UInt32(next.count - used)
      stream.next_out = target.assumingMemoryBound(to: UInt8.self)
      stream.avail_out = UInt32(capacity)
      let state = inflate(&stream, Z_NO_FLUSH)
      return (state, next.count - used - Int(stream.avail_in), capacity - Int(stream.avail_out))
    }
  }
}
