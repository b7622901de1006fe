// SipHash-1-3, a keyed hash function that resists hash flooding.

/// `Hasher` uses the same function, but its incremental interface makes it several times slower for short input.
struct SipHash {
  private var v0: UInt64
  private var v1: UInt64
  private var v2: UInt64
  private var v3: UInt64

  static func hash(_ bytes: UnsafeRawBufferPointer, secret: (UInt64, UInt64)) -> UInt64 {
    var state = SipHash(
      v0: secret.0 ^ 0x736f_6d65_7073_6575, v1: secret.1 ^ 0x646f_7261_6e64_6f6d,
      v2: secret.0 ^ 0x6c79_6765_6e65_7261, v3: secret.1 ^ 0x7465_6462_7974_6573)
    let wordsEnd = bytes.count & ~7
    for position in stride(from: 0, to: wordsEnd, by: 8) {
      state.add(
        UInt64(littleEndian: bytes.loadUnaligned(fromByteOffset: position, as: UInt64.self)))
    }
    var last = UInt64(truncatingIfNeeded: bytes.count) << 56
    for position in wordsEnd..<bytes.count {
      last |= UInt64(bytes[position]) &<< UInt64(8 * (position - wordsEnd))
    }
    state.add(last)
    state.v2 ^= 0xff
    for _ in 0..<3 { state.round() }
    return state.v0 ^ state.v1 ^ state.v2 ^ state.v3
  }

  @inline(__always)
  private mutating func add(_ word: UInt64) {
    v3 ^= word
    round()
    v0 ^= word
  }

  @inline(__always)
  private mutating func round() {
    v0 &+= v1
    v2 &+= v3
    v1 = Self.rotated(v1, 13) ^ v0
    v3 = Self.rotated(v3, 16) ^ v2
    v0 = Self.rotated(v0, 32) &+ v3
    v2 &+= v1
    v1 = Self.rotated(v1, 17) ^ v2
    v3 = Self.rotated(v3, 21) ^ v0
    v2 = Self.rotated(v2, 32)
  }

  @inline(__always)
  private static func rotated(_ value: UInt64, _ bits: UInt64) -> UInt64 {
    (value &<< bits) | (value &>> (64 - bits))
  }
}
