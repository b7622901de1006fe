// Compresses and decompresses gzip data with zlib.
import CZlib
import NIOCore

public enum GzipFault: Error, Equatable, Sendable {
  /// The decompressed data would exceed the limit.
  case tooLarge(bytesMax: Int)
  /// The data is not gzip, is truncated, has an incorrect checksum, or continues after the last member.
  case malformed
}

/// A zlib stream that decompresses gzip members one after another.
private final class Inflater {
  /// zlib keeps a pointer to the stream, so its address must not change.
  private let stream = UnsafeMutablePointer<z_stream>.allocate(capacity: 1)
  /// Whether the input so far ends with a complete member.
  private(set) var isAtMemberEnd: Bool
  /// Whether zlib may hold output that did not fit into the last buffer.
  private(set) var hasPendingOutput = false

  init(allowsEmptyInput: Bool) {
    isAtMemberEnd = allowsEmptyInput
    stream.initialize(to: z_stream())
    // Adding 16 to the window size of 15 bits makes zlib accept only the gzip format.
    let size = CInt(MemoryLayout<z_stream>.size)
    precondition(inflateInit2_(stream, 15 + 16, ZLIB_VERSION, size) == Z_OK, "out of memory")
  }

  deinit {
    inflateEnd(stream)
    stream.deallocate()
  }

  /// Decompresses until `input` is consumed, `output` is full or a member ends. `output` must not be empty.
  func step(
    _ input: UnsafeRawBufferPointer, into output: UnsafeMutableRawBufferPointer
  ) throws(GzipFault) -> (consumed: Int, produced: Int) {
    let (available, capacity) = (UInt32(clamping: input.count), UInt32(clamping: output.count))
    stream.pointee.next_in = .init(mutating: input.assumingMemoryBound(to: UInt8.self).baseAddress)
    stream.pointee.avail_in = available
    stream.pointee.next_out = output.assumingMemoryBound(to: UInt8.self).baseAddress
    stream.pointee.avail_out = capacity
    let status = inflate(stream, Z_NO_FLUSH)
    let (unread, unused) = (stream.pointee.avail_in, stream.pointee.avail_out)
    isAtMemberEnd = status == Z_STREAM_END
    hasPendingOutput = unused == 0 && !isAtMemberEnd
    switch status {
    case Z_STREAM_END: guard inflateReset(stream) == Z_OK else { throw .malformed }
    case Z_OK: break
    // This status only means that no progress was possible.
    case Z_BUF_ERROR where unread == 0: break
    default: throw .malformed
    }
    return (Int(available - unread), Int(capacity - unused))
  }

  /// Runs one step that consumes from `input` and appends at most `bytesMax` bytes to `output`.
  func step(_ input: inout ByteBuffer, into output: inout ByteBuffer, bytesMax: Int)
    throws(GzipFault)
  {
    output.reserveCapacity(minimumWritableBytes: min(bytesMax, 32 << 10))
    let counts = input.withUnsafeReadableBytes { input in
      output.withUnsafeMutableWritableBytes {
        try? step(input, into: .init(rebasing: $0.prefix(bytesMax)))
      }
    }
    guard let counts else { throw .malformed }
    input.moveReaderIndex(forwardBy: counts.consumed)
    output.moveWriterIndex(forwardBy: counts.produced)
  }
}

/// Decompresses a request body of one or more gzip members as it arrives. Use it from one thread at a time.
public final class GzipReader: @unchecked Sendable {
  private let inflater = Inflater(allowsEmptyInput: true)
  private var input: [ByteBuffer] = []

  public init() {}

  public func add(_ chunks: [ByteBuffer]) { input += chunks.filter { $0.readableBytes > 0 } }

  /// Whether all added input has been consumed.
  public var isEmpty: Bool { input.isEmpty }
  /// The number of added bytes that have not been consumed.
  public var count: Int { input.reduce(0) { $0 + $1.readableBytes } }
  /// Whether the input so far is a complete stream.
  public var isWhole: Bool { inflater.isAtMemberEnd && input.isEmpty }

  /// Writes about `bytes` decompressed bytes to `output`, or fewer if the input runs out.
  public func read(_ bytes: Int, into output: inout ByteBuffer) throws(GzipFault) {
    let end = output.readableBytes + bytes
    while !input.isEmpty, output.readableBytes < end {
      try inflater.step(&input[0], into: &output, bytesMax: 1 << 20)
      if input[0].readableBytes == 0, !inflater.hasPendingOutput { input.removeFirst() }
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
    let inflater = Inflater(allowsEmptyInput: false)
    var (input, output) = (compressed, ByteBuffer())
    // JSON compresses to about a quarter. One byte beyond the limit is enough to detect an excess.
    output.reserveCapacity(min(limit + 1, max(input.readableBytes * 4, 1024)))
    while input.readableBytes > 0 || inflater.hasPendingOutput {
      let capacity = min(max(output.writableBytes, 16 << 10), limit + 1 - output.readableBytes)
      try inflater.step(&input, into: &output, bytesMax: capacity)
      guard output.readableBytes <= limit else { throw .tooLarge(bytesMax: limit) }
    }
    guard inflater.isAtMemberEnd else { throw .malformed }
    return output
  }
}

/// Decompresses a gzip stream of any length into the caller's buffers. It is not thread-safe.
public final class Gunzip {
  private let inflater = Inflater(allowsEmptyInput: false)
  private var input: ArraySlice<UInt8> = []

  public init() {}

  /// Whether all input has been decompressed and more is needed.
  public var isHungry: Bool { input.isEmpty && !inflater.hasPendingOutput }
  /// Whether the stream may end here.
  public var isWhole: Bool { inflater.isAtMemberEnd && isHungry }

  /// Supplies more input. Call it only if `isHungry` is true.
  public func give(_ chunk: UnsafeRawBufferPointer) {
    precondition(isHungry, "the previous input is not consumed yet")
    input = Array(chunk)[...]
  }

  /// Decompresses into `target` and returns the number of bytes written, which is 0 if more input is needed.
  public func open(into target: UnsafeMutableRawBufferPointer) throws(GzipFault) -> Int {
    var filled = 0
    while filled < target.count, !isHungry {
      let free = UnsafeMutableRawBufferPointer(rebasing: target[filled...])
      guard let counts = input.withUnsafeBytes({ try? inflater.step($0, into: free) })
      else { throw .malformed }
      input = input.dropFirst(counts.consumed)
      filled += counts.produced
    }
    return filled
  }
}
