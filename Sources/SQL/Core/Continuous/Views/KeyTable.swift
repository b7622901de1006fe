// Numbers the distinct keys that one step has seen.
import NIOCore
import Wire

/// A hash table whose keys share one buffer, so that a key needs no allocation. The keys get the numbers 0, 1, 2 and so
/// on, and the owner keeps their values in an array.
struct KeyTable {
  private struct Bucket {
    var hash: UInt32 = 0
    var number: Int32 = -1
  }

  /// Differs for each process, as in `Dictionary`, so that keys cannot be chosen to collide. No result depends on it.
  private static let seed = UInt64(truncatingIfNeeded: 0.hashValue)

  private var storage = ByteBuffer()
  private var ends: [Int] = []
  /// At most half of them are used.
  private var buckets = [Bucket](repeating: Bucket(), count: 8)

  /// The bytes are valid until the table changes.
  subscript(number: Int) -> RawBytes {
    storage.rawBytes.part(from: number == 0 ? 0 : ends[number - 1], to: ends[number])
  }

  func number(of key: RawBytes) -> Int? {
    let hash = Self.hash(key)
    var position = Int(hash) & (buckets.count - 1)
    while case let number = Int(buckets[position].number), number >= 0 {
      if buckets[position].hash == hash, self[number].hasSameBytes(as: key) { return number }
      position = (position + 1) & (buckets.count - 1)
    }
    return nil
  }

  /// Adds a key that is not in the table, and returns its number.
  @discardableResult
  mutating func add(_ key: RawBytes) -> Int {
    storage.writeBytes(key)
    ends.append(storage.writerIndex)
    if 2 * ends.count > buckets.count {
      let old = buckets
      buckets = Array(repeating: Bucket(), count: 4 * old.count)
      for bucket in old where bucket.number >= 0 { place(bucket) }
    }
    place(Bucket(hash: Self.hash(key), number: Int32(ends.count - 1)))
    return ends.count - 1
  }

  /// Returns some of the keys in the order of the state file. The bytes are valid until the table changes.
  func sorted(where isIncluded: (Int) -> Bool) -> [(bytes: RawBytes, index: Int)] {
    ends.indices.filter(isIncluded).map { (self[$0], $0) }.sortedByBytes()
  }

  private mutating func place(_ bucket: Bucket) {
    var position = Int(bucket.hash) & (buckets.count - 1)
    while buckets[position].number >= 0 { position = (position + 1) & (buckets.count - 1) }
    buckets[position] = bucket
  }

  private static func hash(_ key: RawBytes) -> UInt32 {
    UInt32(truncatingIfNeeded: KeyHash.xxh64(key, seed: seed))
  }
}

extension Array {
  /// Sorts by the bytes of a buffer that each element owns.
  func sortedByKey(_ key: (Element) -> ByteBuffer) -> [Element] {
    enumerated().map { (key($1).rawBytes, $0) }.sortedByBytes().map { self[$0.index] }
  }
}

extension [(bytes: RawBytes, index: Int)] {
  /// Not inlined, so that the module has one copy of the sorting code.
  @inline(never)
  fileprivate func sortedByBytes() -> Self { sorted { $0.bytes.precedes($1.bytes) } }
}
