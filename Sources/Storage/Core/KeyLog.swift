// A queue of idempotency keys in order of insertion, which is also their order of expiry.
import Wire

/// Entries are numbered from the first one that was ever added. A copy shares the blocks, and no operation moves more
/// than one block of entries.
///
/// Invariant: every block except the last is full, and the last is not empty.
package struct KeyLog: Sendable {
  /// Freeing this many blocks takes about a millisecond.
  private static let blocksExpiredAtOnce = 4096

  /// Expired blocks are nil until they make up half of the array.
  private var slots: [KeyBlock?] = []
  /// The number of the first entry of `slots[0]`.
  private var base = 0
  package private(set) var numbers = 0..<0
  /// The timestamp of the first entry.
  package private(set) var oldest: Timestamp?
  /// No entry has a later timestamp.
  package private(set) var newest = Timestamp(milliseconds: .min)
  /// The length of the longest key that was ever added.
  package private(set) var keyBytesMax = 0

  package init() {}

  package var count: Int { numbers.count }
  package var last: KeyUse? { numbers.last.map { self[$0] } }
  /// The first block may start with expired entries.
  package var blocks: some Sequence<KeyBlock> { slots.lazy.compactMap { $0 } }

  package subscript(number: Int) -> KeyUse { withEntry(number) { $1 } }

  /// The key is valid only during `body`.
  package func withEntry<Value>(_ number: Int, _ body: (UnsafeRawBufferPointer, KeyUse) -> Value)
    -> Value
  {
    slots[slot(of: number)]!.withEntry(at: (number - base) % KeyBlock.capacity, body)
  }

  /// Visits the key of each entry in order, which is much faster than `withEntry`. A key is valid only during `body`.
  package func forEachKey(_ body: (UnsafeRawBufferPointer) -> Void) {
    var skipped = (numbers.lowerBound - base) % KeyBlock.capacity
    for block in blocks {
      block.forEachKey(from: skipped, body)
      skipped = 0
    }
  }

  private func slot(of number: Int) -> Int { (number - base) / KeyBlock.capacity }

  /// - Parameter key: At most 255 bytes.
  /// - Parameter use: Must not start before the last entry.
  package mutating func append(_ key: UnsafeRawBufferPointer, _ use: KeyUse) {
    limitTimestamps(to: use.timestamp)
    let slot = slot(of: numbers.upperBound)
    if slot == slots.count { slots.append(KeyBlock(for: use, after: slots.last ?? nil)) }
    slots[slot]!.append(key, use)
    numbers = numbers.lowerBound..<(numbers.upperBound + 1)
    (oldest, newest) = (oldest ?? use.timestamp, max(newest, use.timestamp))
    keyBytesMax = max(keyBytesMax, key.count)
  }

  package mutating func removeLast() {
    guard count > 1 else { return removeAll() }
    numbers = numbers.dropLast()
    let last = slots.count - 1
    if slots[last]!.count == KeyBlock.capacity {
      // Only a full block may rely on a limit of its timestamps.
      slots[last]!.removeLast()
      slots[last]!.limitTimestamps(to: newest)
    } else if slots[last]!.count > 1 {
      slots[last]!.removeLast()
    } else {
      slots.removeLast()
    }
  }

  private mutating func removeAll() {
    (slots, base, oldest) = ([], numbers.upperBound, nil)
    numbers = base..<base
  }

  /// After the clock was set back, keys from the future start their lifetime again at `now`.
  package mutating func limitTimestamps(to now: Timestamp) {
    guard newest > now, newest.isFarAhead(of: now) else { return }
    for slot in slots.indices { slots[slot]?.limitTimestamps(to: now) }
    (oldest, newest) = (oldest.map { min($0, now) }, now)
  }

  /// Like `expire(before:)`, but the last `allowance` entries stay for `KeyAllowance.keptMax` longer.
  package mutating func expire(before horizon: Timestamp, allowance: Int) {
    guard let oldest, oldest < horizon else { return }
    expire(before: horizon.earlier(by: KeyAllowance.keptMax))
    expire(before: horizon, keeping: allowance)
  }

  /// Removes the leading entries that are older than `horizon`. Very many entries need several calls.
  package mutating func expire(before horizon: Timestamp, keeping keptCount: Int = 0) {
    var blocksLeft = Self.blocksExpiredAtOnce
    while let time = oldest, time < horizon, count > keptCount, blocksLeft > 0 {
      let slot = slot(of: numbers.lowerBound)
      let blockEnd = base + (slot + 1) * KeyBlock.capacity
      let next =
        slots[slot]!.newest < horizon
        ? min(blockEnd, numbers.upperBound - keptCount) : numbers.lowerBound + 1
      guard next < numbers.upperBound else { return removeAll() }
      numbers = next..<numbers.upperBound
      oldest = self[next].timestamp
      guard next == blockEnd else { continue }
      slots[slot] = nil
      blocksLeft -= 1
      if 2 * slot >= slots.count { (slots, base) = (Array(slots[(slot + 1)...]), blockEnd) }
    }
  }

  /// Returns the number of the first entry that starts at or after `offset`, or the end of `numbers`.
  package func firstNumber(from offset: Offset) -> Int {
    numbers.partitionIndex { self[$0].offsets.lowerBound >= offset }
  }
}

extension String {
  /// Calls `body` with the UTF-8 bytes.
  @inlinable
  package func withKeyBytes<Value>(_ body: (UnsafeRawBufferPointer) -> Value) -> Value {
    var text = self
    return text.withUTF8 { body(UnsafeRawBufferPointer($0)) }
  }
}
