// Decompresses a request body with `Content-Encoding: zstd` (RFC 8878).
import CZstd
import NIOCore

enum ZstdDecoder {
  /// Decompresses one or more frames. The memory that is touched depends on the output, not on what a frame declares.
  /// - Returns: Nil if the output would exceed `bytesMax`.
  /// - Throws: `bad_encoding`
  static func decompress(_ compressed: ByteBuffer, bytesMax: Int) throws(Problem) -> ByteBuffer? {
    guard let context = ZSTD_createDCtx() else { preconditionFailure("out of memory") }
    defer { ZSTD_freeDCtx(context) }
    var output = ByteBuffer()
    // JSON compresses to about an eighth. One byte beyond the limit is enough to detect an excess.
    output.reserveCapacity(min(bytesMax + 1, compressed.readableBytes * 8))
    var consumed = 0
    while true {
      var (status, isFull) = (0, false)
      let room = bytesMax + 1 - output.readableBytes
      output.writeWithUnsafeMutableBytes(minimumWritableBytes: min(room, 32 << 10)) { target in
        compressed.withUnsafeReadableBytes { source in
          var input = ZSTD_inBuffer(src: source.baseAddress, size: source.count, pos: consumed)
          var free = ZSTD_outBuffer(dst: target.baseAddress, size: min(target.count, room), pos: 0)
          status = ZSTD_decompressStream(context, &free, &input)
          (consumed, isFull) = (input.pos, free.pos == free.size)
          return free.pos
        }
      }
      guard ZSTD_isError(status) == 0 else { throw invalid }
      guard output.readableBytes <= bytesMax else { return nil }
      guard consumed == compressed.readableBytes else { continue }
      // The status is zero at the end of a frame.
      if status == 0 { return output }
      guard isFull else { throw invalid }
    }
  }

  private static let invalid = Problem(.badEncoding, "The body is not valid zstd, or is truncated.")
}
