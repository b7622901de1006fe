// Keeps a worker's recently used filters compiled.
import NIOCore
import Wire

/// Live filters are evaluated in a cycle, in which plain LRU eviction would miss every time once they outgrow the
/// cache. A full cache therefore evicts only filters that have been unused for a while, and otherwise admits none.
struct FilterCache {
  private struct Entry {
    let filter: CompiledFilter
    var lastUse: Duration
  }

  private static let bytesMax = 64 << 20
  private static let unusedTime = Duration.seconds(5)

  /// Keyed by the encoded `FilterSpec`.
  private var entries: [ByteBuffer: Entry] = [:]
  private var nextEviction = Duration.zero

  mutating func cached(_ key: ByteBuffer, now: Duration) -> CompiledFilter? {
    guard let index = entries.index(forKey: key) else { return nil }
    entries.values[index].lastUse = now
    return entries.values[index].filter
  }

  mutating func offer(_ filter: CompiledFilter, for key: ByteBuffer, now: Duration) {
    if SQLEngine.memoryUsedBytes > Self.bytesMax, now >= nextEviction {
      entries = entries.filter { now - $0.value.lastUse < Self.unusedTime }
      nextEviction = now + Self.unusedTime / 5
    }
    guard SQLEngine.memoryUsedBytes <= Self.bytesMax else { return }
    // The key is copied, because a slice would retain the records of its message.
    entries[ByteBuffer(bytes: key.readableBytesView)] = Entry(filter: filter, lastUse: now)
  }
}
