// The idempotency keys that the shards of a stream had when their coordinator started.
import Wire

/// Shares the blocks of the shards' logs and adds only an index, of 12 to 16 bytes per key. Keys are never added.
///
/// The index uses chaining, because a request with records in many shards puts the same key into each of their logs.
struct RecoveredKeys: Sendable {
  private static let endOfChain = UInt32.max

  /// An entry of the index. Entries are numbered through all logs, in order.
  private struct Link {
    var hash: UInt32
    /// The next entry in the same bucket.
    var next = endOfChain
  }

  private var logs: [KeyLog] = []
  /// For each log, the index of its first link, and the number in the log that belongs to that link.
  private var starts: [(link: Int, number: Int)] = []
  private var links: [Link] = []
  /// The first link of each bucket. The count is a power of two.
  private var buckets: [UInt32] = []
  private var newest = Timestamp(milliseconds: .min)
  /// The number of entries that `expire` has not removed. A key counts once for each shard that has it.
  private(set) var count = 0

  /// Takes time in proportion to the number of keys.
  init(_ logs: [KeyLog] = []) {
    count = logs.reduce(0) { $0 + $1.count }
    guard count > 0 else { return }
    self.logs = logs
    var links: [Link] = []
    links.reserveCapacity(count)
    for log in logs {
      starts.append((links.count, log.numbers.lowerBound))
      newest = max(newest, log.newest)
      log.forEachKey { links.append(Link(hash: UInt32(truncatingIfNeeded: KeyTable.hash($0)))) }
    }
    // In a loop of its own, the cache misses of consecutive keys overlap.
    let mask = Int.max >> (count.leadingZeroBitCount - 1)
    var buckets = [UInt32](repeating: Self.endOfChain, count: mask + 1)
    for index in links.indices {
      let bucket = Int(links[index].hash) & mask
      links[index].next = buckets[bucket]
      buckets[bucket] = UInt32(index)
    }
    (self.links, self.buckets) = (links, buckets)
  }

  /// Returns the latest use of the key in any shard. The result may have expired.
  mutating func latestUse(of key: KeyFingerprint, now: Timestamp) -> KeyUse? {
    guard count > 0 else { return nil }
    if newest.isFarAhead(of: now) {
      for index in logs.indices { logs[index].limitTimestamps(to: now) }
      newest = logs.map(\.newest).max() ?? now
    }
    let hash = UInt32(truncatingIfNeeded: key.tableHash)
    var latest: KeyUse?
    var next = buckets[Int(hash) & (buckets.count - 1)]
    while next != Self.endOfChain {
      let index = Int(next)
      next = links[index].next
      guard links[index].hash == hash, let use = use(at: index, of: key) else { continue }
      if use.timestamp >= latest?.timestamp ?? use.timestamp { latest = use }
    }
    return latest
  }

  /// Returns nil if the link's entry was removed or has another key.
  private func use(at link: Int, of key: KeyFingerprint) -> KeyUse? {
    let log = starts.partitionPoint { $0.link <= link } - 1
    let number = starts[log].number + link - starts[log].link
    guard logs[log].numbers.contains(number) else { return nil }
    return logs[log].withEntry(number) { KeyFingerprint($0) == key ? $1 : nil }
  }

  /// Removes old entries. The index is freed with the last one.
  mutating func expire(before horizon: Timestamp, allowance: Int = 0) {
    for index in logs.indices { logs[index].expire(before: horizon, allowance: allowance) }
    count = logs.reduce(0) { $0 + $1.count }
    if count == 0 { self = RecoveredKeys() }
  }

  /// The timestamp of the entry that expires first.
  var oldest: Timestamp? { logs.compactMap(\.oldest).min() }
}
