// Answers `ORDER BY _time DESC LIMIT n` from the ends of a stream's shards.
import Wire

/// The best sort keys that have reached SQLite's sorter so far.
final class NewestRows {
  typealias Key = (time: Int64, offset: Int64)

  /// Larger results read the whole stream.
  private static let countMax: Int64 = 1 << 20

  /// False if the statement sorts by `_offset`. The keys then have the time 0.
  let isByTime: Bool
  /// A record with a lower key cannot be in the result.
  private(set) var floor: Key?
  private var keys: [Key] = []

  init(isByTime: Bool) { self.isByTime = isByTime }

  func reset() { (floor, keys) = (nil, []) }

  /// - Parameter count: The limit plus the offset.
  func add(_ key: Key, count: Int64) {
    guard (1...Self.countMax).contains(count), floor.map({ key > $0 }) ?? true else { return }
    keys.append(key)
    guard keys.count >= (floor == nil ? count : 2 * count) else { return }
    keys.sort(by: >)
    keys.removeLast(keys.count - Int(count))
    floor = keys.last
  }
}

/// Reads ever larger pieces backwards from the end of each shard, until the rest cannot be in the result. SQLite still
/// sorts the rows, so a table that ignores `newestCount` and returns everything gives the same result.
final class NewestScan: RowSupply {
  private static let pieceRecordsMax = 1 << 16

  private let request: TableScan
  private let newest: NewestRows
  private let start: (TableScan) -> any RowSupply
  private var piece: (any RowSupply)?
  private var pieceRecords = 64
  /// The oldest record that has been read from each shard that may have older ones.
  private var oldest: [Int32: NewestRows.Key] = [:]
  /// The shards that remain to be continued in this round, the one with the newest records last.
  private var pending: [Int32] = []

  init(_ request: TableScan, newest: NewestRows, start: @escaping (TableScan) -> any RowSupply) {
    self.request = request
    self.newest = newest
    self.start = start
    newest.reset()
    var first = request
    first.newestCount = pieceRecords
    piece = start(first)
  }

  func nextRows() throws(SQLError) -> UnsafeBufferPointer<RecordRow> {
    while let rows = try piece?.nextRows() {
      if let row = rows.first {
        if row.offset < oldest[row.shard]?.offset ?? .max {
          oldest[row.shard] = (newest.isByTime ? row.timeMilliseconds : 0, row.offset)
        }
        return rows
      }
      piece = nextPiece().map(start)
    }
    return UnsafeBufferPointer(start: nil, count: 0)
  }

  func close(at index: Int) { piece?.close(at: index) }

  private func nextPiece() -> TableScan? {
    while !oldest.isEmpty {
      if pending.isEmpty {
        pending = oldest.ordered { $0.value < $1.value }.map(\.key)
        pieceRecords = min(pieceRecords * 4, Self.pieceRecordsMax)
      }
      // A shard returns to `oldest` if its piece has records.
      guard let shard = pending.popLast(), let key = oldest.removeValue(forKey: shard),
        key.offset > max(request.offsets.lowerBound, 0), newest.floor.map({ key > $0 }) ?? true
      else { continue }
      var scan = request
      scan.shards = Int64(shard)...Int64(shard)
      scan.offsets = request.offsets.lowerBound...(key.offset - 1)
      scan.newestCount = pieceRecords
      return scan
    }
    return nil
  }
}
