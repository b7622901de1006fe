// Entries of a merge tree in memory.
import NIOCore
import Wire

/// A hash table with linear probing, which keeps the latest entry of each key and allocates nothing per entry.
struct EntryBuffer {
  private var entries = ByteBuffer()
  /// The positions in `entries`, or -1. The count is zero or a power of two, and at most half of the slots are used.
  private var slots: [Int32] = []
  private var count = 0

  var isEmpty: Bool { count == 0 }
  /// Includes the memory that sorting needs.
  var byteCount: Int { entries.readableBytes + 48 * count }

  /// Returns an entry that is valid until the next change.
  func find(_ key: RunKey) -> RunEntry? {
    guard count > 0, case let position = slots[slot(of: key)], position >= 0 else { return nil }
    return entry(at: position)
  }

  @discardableResult
  mutating func add(_ key: RunKey, _ value: RawBytes?) -> RunEntry {
    if 2 * count >= slots.count { grow() }
    let slot = slot(of: key)
    if slots[slot] < 0 { count += 1 }
    slots[slot] = Int32(entries.readableBytes)
    RunEntry.write(key.bytes, value, into: &entries)
    return entry(at: slots[slot])
  }

  func forEachInOrder(_ body: (RunEntry) throws(SQLError) -> Void) throws(SQLError) {
    defer { withExtendedLifetime(entries) {} }
    // Most operators write in the order of their keys, which the second sort then only has to verify.
    var keys = slots.filter { $0 >= 0 }.sorted().map { (key: entry(at: $0).key, position: $0) }
    keys.sort { $0.key.precedes($1.key) }
    for (_, position) in keys { try body(entry(at: position)) }
  }

  private func entry(at position: Int32) -> RunEntry {
    RunEntry(startOf: entries.rawBytes.part(from: Int(position), to: entries.readableBytes))
  }

  private func slot(of key: RunKey) -> Int {
    var hasher = Hasher()
    hasher.combine(bytes: key.bytes)
    var slot = hasher.finalize() & (slots.count - 1)
    while slots[slot] >= 0, !entry(at: slots[slot]).key.equals(key) {
      slot = (slot + 1) & (slots.count - 1)
    }
    return slot
  }

  private mutating func grow() {
    let old = slots
    slots = Array(repeating: -1, count: max(16, 4 * old.count))
    for position in old where position >= 0 { slots[slot(of: entry(at: position).key)] = position }
  }
}
