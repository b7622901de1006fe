// Compresses one response body with zlib or libzstd.
import CZlib
import CZstd
import NIOCore
import Synchronization

/// Produces a single gzip member or zstd frame, because some clients silently ignore everything after the first.
///
/// Both codings use level 1. Higher levels make JSON only slightly smaller and are much slower.
final class Compressor: Sendable {
  /// What the output contains after a call.
  enum Flush {
    /// The output may lack some of the input.
    case none
    /// The client can decode all input so far.
    case sync
    /// The body is complete, including its checksum.
    case end
  }

  let coding: ContentCoding
  /// Created on first use, so that the event loop does not pay for clearing its tables.
  private let encoder = Mutex<(any BodyEncoder)?>(nil)

  init(_ coding: ContentCoding) { self.coding = coding }

  /// Appends the compressed `parts` to `output`. Each part must be smaller than 4 GiB.
  func compress(_ parts: [ByteBuffer], flush: Flush, into output: inout ByteBuffer) {
    encoder.withLock { stored in
      let encoder: any BodyEncoder = stored ?? (coding == .gzip ? GzipEncoder() : ZstdEncoder())
      stored = encoder
      for part in parts.dropLast() { encoder.write(part, flush: .none, into: &output) }
      encoder.write(parts.last ?? ByteBuffer(), flush: flush, into: &output)
    }
  }
}

private protocol BodyEncoder: AnyObject {
  /// Compresses until `input` is consumed and flushed, or until `output` is full.
  func step(
    _ input: UnsafeRawBufferPointer, flush: Compressor.Flush,
    into output: UnsafeMutableRawBufferPointer
  ) -> (consumed: Int, produced: Int, isDone: Bool)
}

extension BodyEncoder {
  func write(_ part: ByteBuffer, flush: Compressor.Flush, into output: inout ByteBuffer) {
    part.withUnsafeReadableBytes { input in
      var (consumed, isDone) = (0, false)
      while !isDone {
        output.writeWithUnsafeMutableBytes(minimumWritableBytes: 512) { free in
          let result = step(.init(rebasing: input[consumed...]), flush: flush, into: free)
          consumed += result.consumed
          isDone = result.isDone
          return result.produced
        }
      }
    }
  }
}

/// Uses about 256 KiB.
private final class GzipEncoder: BodyEncoder {
  /// zlib keeps a pointer to the stream, so its address must not change.
  private let stream = UnsafeMutablePointer<z_stream>.allocate(capacity: 1)

  init() {
    stream.initialize(to: z_stream())
    // Adding 16 to the window size selects the gzip format. The memory level 8 is zlib's default.
    let status = deflateInit2_(
      stream, Z_BEST_SPEED, Z_DEFLATED, MAX_WBITS + 16, 8, Z_DEFAULT_STRATEGY, ZLIB_VERSION,
      CInt(MemoryLayout<z_stream>.size))
    precondition(status == Z_OK, "zlib cannot allocate a compressor")
  }

  deinit {
    deflateEnd(stream)
    stream.deallocate()
  }

  func step(
    _ input: UnsafeRawBufferPointer, flush: Compressor.Flush,
    into output: UnsafeMutableRawBufferPointer
  ) -> (consumed: Int, produced: Int, isDone: Bool) {
    stream.pointee.next_in = .init(mutating: input.assumingMemoryBound(to: UInt8.self).baseAddress)
    stream.pointee.avail_in = uInt(input.count)
    stream.pointee.next_out = output.assumingMemoryBound(to: UInt8.self).baseAddress
    stream.pointee.avail_out = uInt(output.count)
    let mode =
      switch flush {
      case .none: Z_NO_FLUSH
      case .sync: Z_SYNC_FLUSH
      case .end: Z_FINISH
      }
    let status = deflate(stream, mode)
    precondition(status != Z_STREAM_ERROR, "the gzip stream was used after its end")
    let (unread, unused) = (Int(stream.pointee.avail_in), Int(stream.pointee.avail_out))
    let isDone = flush == .end ? status == Z_STREAM_END : unused > 0
    return (input.count - unread, output.count - unused, isDone)
  }
}

/// Uses about 1 MiB.
private final class ZstdEncoder: BodyEncoder {
  /// A window of 128 KiB instead of the default 512 KiB saves memory on both sides. Similar records are close together.
  private static let windowLog: CInt = 17

  private let context = ZSTD_createCCtx()

  init() {
    precondition(context != nil, "libzstd cannot allocate a compressor")
    Self.check(ZSTD_CCtx_setParameter(context, ZSTD_c_compressionLevel, 1))
    Self.check(ZSTD_CCtx_setParameter(context, ZSTD_c_windowLog, Self.windowLog))
    Self.check(ZSTD_CCtx_setParameter(context, ZSTD_c_checksumFlag, 1))
  }

  deinit { ZSTD_freeCCtx(context) }

  func step(
    _ input: UnsafeRawBufferPointer, flush: Compressor.Flush,
    into output: UnsafeMutableRawBufferPointer
  ) -> (consumed: Int, produced: Int, isDone: Bool) {
    var source = ZSTD_inBuffer(src: input.baseAddress, size: input.count, pos: 0)
    var target = ZSTD_outBuffer(dst: output.baseAddress, size: output.count, pos: 0)
    let mode =
      switch flush {
      case .none: ZSTD_e_continue
      case .sync: ZSTD_e_flush
      case .end: ZSTD_e_end
      }
    let unflushedBytes = ZSTD_compressStream2(context, &target, &source, mode)
    Self.check(unflushedBytes)
    let isDone = source.pos == source.size && (flush == .none || unflushedBytes == 0)
    return (source.pos, target.pos, isDone)
  }

  /// No input can cause an error, so one means a bug or exhausted memory.
  private static func check(_ result: Int) {
    precondition(
      ZSTD_isError(result) == 0, "libzstd: \(String(cString: ZSTD_getErrorName(result)))")
  }
}
