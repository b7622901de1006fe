// Tracks the rows that a filtered reader has, so that it receives only changes to those or to matching rows.
import GatewayCore
import NIOCore
import Synchronization
import Wire

/// The cursor of a filtered read: a checksum of the client's rows. Offsets would reveal how often other rows change,
/// and would not tell which keys the client has.
struct RowChecksum {
  private static let prefix = "r1"

  private var sum: UInt64 = 0

  init(of rows: some Sequence<OutputRecord>) { for row in rows { add(Self.hash(of: row)) } }

  fileprivate static func hash(of row: OutputRecord) -> UInt64 {
    let seed = row.key?.withUnsafeReadableBytes { KeyHash.xxh64($0) } ?? 0
    return row.value.withUnsafeReadableBytes { KeyHash.xxh64($0, seed: seed) }
  }

  fileprivate mutating func add(_ hash: UInt64) { sum &+= hash }
  fileprivate mutating func remove(_ hash: UInt64) { sum &-= hash }

  static func isWellFormed(_ text: String) -> Bool {
    text.hasPrefix(prefix) && UInt64(text.dropFirst(prefix.count), radix: 16) != nil
  }

  var text: String { Self.prefix + String(sum, radix: 16) }
}

/// Limits the memory of all copies on a node.
final class RowCopyBudget: Sendable {
  fileprivate static let bytesMax = 512 << 20

  fileprivate let usedBytes = Atomic<Int>(0)
}

/// Stores each key with a hash of its row, but not the row itself.
final class RowCopy {
  private static let rowsMax = 100_000
  /// The approximate cost of a key in this copy and in its `RowFeed`, without the key's own bytes.
  private static let overheadBytes = 320

  private let budget: RowCopyBudget
  private var hashes: [ByteBuffer: UInt64] = [:]
  private var usedBytes = 0
  private(set) var checksum = RowChecksum(of: [OutputRecord]())

  init(in budget: RowCopyBudget) { self.budget = budget }

  deinit { budget.usedBytes.subtract(usedBytes, ordering: .relaxed) }

  var keys: some Sequence<ByteBuffer> { hashes.keys }

  func contains(_ key: ByteBuffer) -> Bool { hashes[key] != nil }

  /// Sets a row, or removes it if `value` is nil.
  /// - Returns: The change that the client needs, or nil if its copy stays the same.
  func set(_ key: ByteBuffer, to value: ByteBuffer?) throws(Problem) -> OutputRecord? {
    guard let value else {
      guard let old = hashes.removeValue(forKey: key) else { return nil }
      checksum.remove(old)
      charge(-key.readableBytes - Self.overheadBytes)
      return OutputRecord(key: key, value: ByteBuffer(staticString: "null"))
    }
    let row = OutputRecord(key: key, value: value)
    let hash = RowChecksum.hash(of: row)
    if let old = hashes[key] {
      guard old != hash else { return nil }
      checksum.remove(old)
      hashes[key] = hash
    } else {
      try checkLimits()
      charge(key.readableBytes + Self.overheadBytes)
      // The key may be a slice, which would keep its whole page in memory.
      hashes[ByteBuffer(bytes: key.readableBytesView)] = hash
    }
    checksum.add(hash)
    return row
  }

  private func charge(_ bytes: Int) {
    usedBytes += bytes
    budget.usedBytes.add(bytes, ordering: .relaxed)
  }

  private func checkLimits() throws(Problem) {
    guard hashes.count < Self.rowsMax else {
      throw Problem(
        .sqlLimitExceeded,
        "A live read with a filter can have at most \(Self.rowsMax) rows. Use a narrower "
          + "condition, or create a view of these rows and follow it without a filter.",
        facts: Problem.limit("live_rows_max", Self.rowsMax))
    }
    guard budget.usedBytes.load(ordering: .relaxed) < RowCopyBudget.bytesMax else {
      throw Problem(
        .sqlBusy,
        "The keys of the live reads with a filter have reached this node's limit of "
          + "\(ByteCount.format(RowCopyBudget.bytesMax)). Retry later, or use another node.",
        facts: Problem.limit("live_keys_bytes_max", RowCopyBudget.bytesMax))
    }
  }
}
