// CRC32C (RFC 3720, appendix B.4), the checksum of frames and cursors.
import CPlatform

public enum CRC32C {
  /// Returns the checksum of `bytes`. Pass an earlier result as `continuing` to extend that checksum.
  @inlinable
  public static func checksum(_ bytes: UnsafeRawBufferPointer, continuing: UInt32 = 0) -> UInt32 {
    ~millrace_crc32c(~continuing, bytes.baseAddress, bytes.count)
  }
}
