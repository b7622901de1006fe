// Computes latency percentiles in constant memory.
import Wire

/// Has 128 buckets for each power of two of microseconds, so a percentile is less than 1 % too high, and never too low.
package struct PercentileHistogram {
  private static let precisionBits = 7

  private var buckets = [Int](repeating: 0, count: bucket(of: .max) + 1)
  private var maxMicroseconds = 0
  private(set) var count = 0

  mutating func record(_ latency: Duration) {
    let microseconds = max(0, Int(latency.nanoseconds / 1000))
    buckets[Self.bucket(of: microseconds)] += 1
    maxMicroseconds = max(maxMicroseconds, microseconds)
    count += 1
  }

  /// The latency that `perMille` thousandths of the samples do not exceed, or nil if there are no samples.
  package func microseconds(atPerMille perMille: Int) -> Int? {
    guard count > 0 else { return nil }
    var remaining = (count * perMille + 999) / 1000
    for (bucket, samples) in buckets.enumerated() {
      remaining -= samples
      if remaining <= 0 { return min(maxMicroseconds, Self.upperBound(of: bucket)) }
    }
    return maxMicroseconds
  }

  private static func bucket(of value: Int) -> Int {
    let shift = max(0, Int.bitWidth - value.leadingZeroBitCount - precisionBits - 1)
    return (shift << precisionBits) + (value >> shift)
  }

  private static func upperBound(of bucket: Int) -> Int {
    let shift = max(0, (bucket >> precisionBits) - 1)
    return ((bucket - (shift << precisionBits) + 1) << shift) - 1
  }
}
