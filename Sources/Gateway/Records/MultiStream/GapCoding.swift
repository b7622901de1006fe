// Compresses an ascending list of numbers (docs/dev/formats.md, "Multi-stream cursors").

/// Stores runs of equal differences as exponential Golomb codes. Evenly spaced numbers take a few bytes in total.
enum GapCoding {
  /// `numbers` must be positive, below 2^62 and strictly ascending.
  static func encode(_ numbers: [UInt64]) -> [UInt8] {
    var runs: [(gap: UInt64, count: UInt64)] = []
    var previous: UInt64 = 0
    for number in numbers {
      if runs.last?.gap == number - previous {
        runs[runs.count - 1].count += 1
      } else {
        runs.append((number - previous, 1))
      }
      previous = number
    }
    let order = runs.reduce(0) { $0 + 63 - $1.gap.leadingZeroBitCount } / max(1, runs.count)
    var bits = Bits()
    bits.write(UInt64(runs.count))
    bits.write(UInt64(order))
    for (gap, count) in runs {
      bits.write(gap - 1, order: order)
      bits.write(count - 1)
    }
    return bits.bytes
  }

  /// Returns nil if `bytes` are invalid or contain more than `countMax` numbers.
  static func decode(_ bytes: [UInt8], countMax: Int) -> [UInt64]? {
    var bits = Bits(bytes: bytes)
    guard let runCount = bits.read(), let order = bits.read(), order < 62 else { return nil }
    var numbers: [UInt64] = []
    for _ in 0..<runCount {
      guard let gap = bits.read(order: Int(order)), let count = bits.read(),
        count < countMax - numbers.count
      else { return nil }
      for _ in 0...count {
        let number = (numbers.last ?? 0) + gap + 1
        guard number < 1 << 62 else { return nil }
        numbers.append(number)
      }
    }
    return numbers
  }

  private struct Bits {
    var bytes: [UInt8] = []
    var position = 0

    mutating func write(_ value: UInt64, order: Int = 0) {
      let code = value + 1 << order
      let width = 64 - code.leadingZeroBitCount
      // Shifts beyond the width yield the leading zeros.
      for shift in (0..<2 * width - order - 1).reversed() {
        if position % 8 == 0 { bytes.append(0) }
        if code >> shift & 1 == 1 { bytes[position / 8] |= 0x80 >> (position % 8) }
        position += 1
      }
    }

    mutating func read(order: Int = 0) -> UInt64? {
      var remaining = order
      while true {
        guard let bit = readBit(), remaining < 63 else { return nil }
        if bit == 1 { break }
        remaining += 1
      }
      var code: UInt64 = 1
      for _ in 0..<remaining {
        guard let bit = readBit() else { return nil }
        code = code << 1 | bit
      }
      return code - 1 << order
    }

    private mutating func readBit() -> UInt64? {
      guard position / 8 < bytes.count else { return nil }
      defer { position += 1 }
      return UInt64(bytes[position / 8] >> (7 - position % 8) & 1)
    }
  }
}
