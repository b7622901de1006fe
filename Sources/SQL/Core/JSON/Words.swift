// Examines and converts text eight bytes at a time. The first byte is the lowest of a word.

extension RawBytes {
  /// Returns the eight bytes from `position`, with zeros after the end. The buffer must have at least eight bytes.
  @inline(always)
  func word(at position: Int) -> UInt64 {
    let base = baseAddress.unsafelyUnwrapped
    let excess = position &+ 8 &- count
    guard excess > 0 else { return (base + position).loadUnaligned(as: UInt64.self).littleEndian }
    return (base + (count &- 8)).loadUnaligned(as: UInt64.self).littleEndian >> (8 &* excess)
  }
}

/// The searches mark a matching byte with its highest bit. Marks after the first one can be wrong.
extension UInt64 {
  @inline(always)
  init(repeating byte: UInt8) { self = 0x0101_0101_0101_0101 &* UInt64(byte) }

  /// - Parameter limit: At most 0x80.
  @inline(always)
  func bytes(below limit: UInt8) -> UInt64 {
    (self &- UInt64(repeating: limit)) & ~self & UInt64(repeating: 0x80)
  }

  @inline(always)
  func bytes(equalTo character: Unicode.Scalar) -> UInt64 {
    (self ^ UInt64(repeating: UInt8(ascii: character))).bytes(below: 1)
  }

  @inline(always)
  var nonASCIIBytes: UInt64 { self & UInt64(repeating: 0x80) }

  @inline(always)
  var firstMarkedByte: Int { trailingZeroBitCount &>> 3 }

  /// The number that the bytes spell, or nil unless all of them are digits.
  @inline(always)
  var valueOfDigits: UInt64? {
    let digits = self ^ UInt64(repeating: 0x30)
    guard (digits | (digits &+ UInt64(repeating: 0x76))).nonASCIIBytes == 0 else { return nil }
    let pairs = (digits &* 10 &+ digits &>> 8) & 0x00ff_00ff_00ff_00ff
    let halves = (pairs &* 100 &+ pairs &>> 16) & 0x0000_ffff_0000_ffff
    return (halves &* 10_000 &+ halves &>> 32) & 0xffff_ffff
  }

  /// The eight digits of a number below 100,000,000, each as a byte from 0 to 9.
  @inline(always)
  var eightDigits: UInt64 {
    // Each multiplication and shift divides all parts of the word at once, first by 100 and then by 10.
    let halves = self / 10_000 | (self % 10_000) &<< 32
    let hundreds = (halves &* 10_486) &>> 20 & 0x0000_007f_0000_007f
    let pairs = hundreds | (halves &- 100 &* hundreds) &<< 16
    let tens = (pairs &* 103) &>> 10 & 0x000f_000f_000f_000f
    return tens | (pairs &- 10 &* tens) &<< 8
  }
}
