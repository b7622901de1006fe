// A Bloom filter, which saves most reads of sorted runs that lack a key.
import CSQLite
import Wire

/// Each key sets up to six bits of one 64-bit word, so a test reads one cache line. With four keys per word, about one
/// test in 250 is a false positive. The words are on SQLite's heap, so that the worker's memory limit counts them.
final class RunFilter {
  struct Probe {
    private let position: UInt32
    fileprivate let bits: UInt64

    init(_ key: RawBytes) {
      let hash = KeyHash.xxh64(key)
      position = UInt32(truncatingIfNeeded: hash >> 32)
      let mixed = hash &* 0x9e37_79b9_7f4a_7c15
      var bits: UInt64 = 0
      for index in 0..<UInt64(6) { bits |= 1 &<< (mixed &>> (28 + 6 * index)) }
      self.bits = bits.littleEndian
    }

    fileprivate func word(of count: Int) -> Int { Int((UInt64(position) &* UInt64(count)) >> 32) }
  }

  private let words: UnsafeMutableBufferPointer<UInt64>

  /// Returns the stored form of a filter.
  static func words(for probes: [Probe]) -> [UInt64] {
    var words = [UInt64](repeating: 0, count: probes.count / 4 + 1)
    for probe in probes { words[probe.word(of: words.count)] |= probe.bits }
    return words
  }

  /// Returns nil if there is no memory.
  init?(stored: RawBytes) {
    guard stored.count >= 8, let memory = sqlite3_malloc64(UInt64(stored.count)) else { return nil }
    UnsafeMutableRawBufferPointer(start: memory, count: stored.count).copyMemory(from: stored)
    let count = stored.count / 8
    words = .init(start: memory.bindMemory(to: UInt64.self, capacity: count), count: count)
  }

  deinit { sqlite3_free(words.baseAddress) }

  func mayContain(_ probe: Probe) -> Bool {
    words[probe.word(of: words.count)] & probe.bits == probe.bits
  }
}
