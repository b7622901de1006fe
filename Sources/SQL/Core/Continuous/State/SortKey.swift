// Encodes SQL values as bytes that sort like the values. No encoding is the start of another one.
import NIOCore
import Wire

extension ByteBuffer {
  /// The order is that of `SQLValue.precedes`, with NULL first.
  mutating func writeSortKey(_ value: SQLValue, isDescending: Bool = false) {
    let start = readableBytes
    switch value {
    case .null: writeInteger(UInt8(1))
    case .integer, .real, .boolean:
      let real = (value.number ?? 0) + 0
      writeInteger(UInt8(2))
      writeInteger(real.sign == .minus ? ~real.bitPattern : real.bitPattern | 1 << 63)
      // Large integers can round to the same real.
      if abs(real) >= 0x1p53 { writeOrdered(value.exactInteger ?? .max) }
    case .text(let text):
      writeInteger(UInt8(3))
      TimeOrder.withKey(text) { writeTerminated($0) }
    case .json(let bytes), .blob(let bytes):
      writeInteger(UInt8(4))
      writeTerminated(bytes)
    }
    if isDescending { invert(from: start) }
  }

  /// Reverses the order of the sort keys that follow the first `start` readable bytes.
  mutating func invert(from start: Int) {
    withUnsafeMutableReadableBytes { bytes in
      for index in start..<bytes.count { bytes[index] = ~bytes[index] }
    }
  }

  /// Writes the bytes 0 and 1 as 1, 1 and 1, 2, so that 0 can mark the end.
  private mutating func writeTerminated(_ bytes: RawBytes) {
    if bytes.contains(where: { $0 <= 1 }) {
      writeBytes(bytes.flatMap { $0 <= 1 ? [1, $0 + 1] : [$0] })
    } else {
      writeBytes(bytes)
    }
    writeInteger(UInt8(0))
  }
}
