// The oracle of `ErasureSimulation`: which records a read must return, and which bytes storage must not hold.
import Engine
import Wire

final class ErasureModel {
  final class Shard {
    let stream: String
    let index: Int
    /// The records whose offsets an acknowledgement or a read has revealed.
    fileprivate(set) var records: [Offset: Record] = [:]
    /// Every record below this offset must survive crashes.
    fileprivate(set) var durableTail = Offset.zero
    var trimRequested = Offset.zero
    /// `removeTrimmed` has reported that no byte before this offset remains.
    var removedBefore = Offset.zero

    init(stream: String, index: Int) { (self.stream, self.index) = (stream, index) }

    var label: String { "\(stream)/\(index)" }
  }

  final class Record {
    let number: Int
    unowned let shard: Shard
    let key: [UInt8]?
    let value: [UInt8]
    /// The server process to which it was sent.
    let process: Int
    fileprivate(set) var offset: Offset?
    var wasDelivered = false

    fileprivate init(number: Int, shard: Shard, key: [UInt8]?, padding: Int, process: Int) {
      (self.number, self.shard, self.key, self.process) = (number, shard, key, process)
      let (marker, quote) = (RecordMarker.bytes(of: number), [UInt8(ascii: "\"")])
      value = [quote, marker, Array(repeating: UInt8(ascii: "x"), count: padding), marker, quote]
        .flatMap { $0 }
    }

    var label: String { "record \(number) at \(shard.label) offset \(offset?.description ?? "?")" }
  }

  final class Erasure {
    let keys: [[UInt8]]
    fileprivate let process: Int
    fileprivate let tailsBefore: [Offset]
    /// The number of the first record that was sent after the call had ended.
    fileprivate var firstLaterRecord = Int.max
    /// Nil unless the call succeeded. `order` counts the successful calls before it.
    fileprivate var receipt: (id: UInt64, ends: [Offset], order: Int)?

    fileprivate init(keys: [[UInt8]], process: Int, tailsBefore: [Offset]) {
      (self.keys, self.process, self.tailsBefore) = (keys, process, tailsBefore)
    }
  }

  /// The stream whose keys are erased.
  static let stream = "people"
  /// The stream that stands for a journal. Its frames have annexes, and `removeTrimmed` is called on it.
  static let journal = "journal"

  let shards: [Shard]
  let journal = Shard(stream: ErasureModel.journal, index: 0)
  /// The number of the current server process.
  var process = 0
  /// The ID up to which the server has reported the erasures as done.
  var completedThrough: UInt64 = 0
  /// The number of calls to `erase` that have succeeded.
  private(set) var returnedCount = 0
  var counts = Counts()
  private let world: World
  private var records: [Record] = []
  private var erasures: [Erasure] = []

  init(_ world: World, shardCount: Int) {
    self.world = world
    shards = (0..<shardCount).map { Shard(stream: Self.stream, index: $0) }
  }

  // MARK: Writes

  func makeRecord(in shard: Shard, key: [UInt8]?, padding: Int) -> Record {
    records.append(
      Record(number: records.count, shard: shard, key: key, padding: padding, process: process))
    return records.last!
  }

  func stored(_ record: Record, at offset: Offset) {
    let shard = record.shard
    if record.offset ?? offset != offset || shard.records[offset] ?? record !== record {
      world.violate("an offset is assigned once", "\(record.label) is also at \(offset)")
    }
    (record.offset, shard.records[offset]) = (offset, record)
    shard.durableTail = max(shard.durableTail, offset + 1)
  }

  func beginErasure(of keys: [[UInt8]]) -> Erasure {
    erasures.append(Erasure(keys: keys, process: process, tailsBefore: shards.map(\.durableTail)))
    return erasures.last!
  }

  /// - Parameter receipt: Nil if the call failed, in which case it may still have taken effect.
  func end(_ erasure: Erasure, receipt: ErasureReceipt?) {
    erasure.firstLaterRecord = min(erasure.firstLaterRecord, records.count)
    guard let receipt else { return }
    if zip(receipt.ends, erasure.tailsBefore).contains(where: { $0 < $1 }) {
      world.violate("an erasure covers all earlier records", "\(receipt.ends)")
    }
    erasure.receipt = (receipt.id, receipt.ends, returnedCount)
    returnedCount += 1
  }

  func crashed() {
    counts.crashes += 1
    for erasure in erasures { end(erasure, receipt: nil) }
  }

  // MARK: Reads

  /// Checks the records and placeholders from `start` on. Masks apply at the moment of a reply, so this includes the
  /// erasures that returned during the read.
  func check(_ chunk: FrameChunk, from start: Offset, in shard: Shard) {
    var next = start
    chunk.forEachOffset(from: start) { offset, _, view in
      if offset != next { world.violate("no gaps", "\(shard.label): \(offset), not \(next)") }
      next += 1
      if let view {
        check(view, in: shard, afterErasures: returnedCount)
      } else if let record = shard.records[offset], !mayBeErased(record) {
        world.violate("only the earlier records of an erased key are erased", record.label)
      }
      return world.violation == nil
    }
  }

  /// - Parameter count: The value of `returnedCount` when the read began.
  @discardableResult
  func check(_ view: RecordView, in shard: Shard, afterErasures count: Int) -> Record? {
    counts.recordsRead += 1
    guard let number = RecordMarker.numbers(in: view.value).first, number < records.count,
      case let record = records[number], record.shard === shard,
      record.value == Array(view.value), record.key == view.key.map({ Array($0) })
    else {
      world.violate("records keep their bytes", "\(shard.label) offset \(view.offset)")
      return nil
    }
    stored(record, at: view.offset)
    if erasures.contains(where: { $0.receipt?.order ?? .max < count && covers($0, record) }) {
      world.violate("no read returns an erased record", record.label)
    }
    return record
  }

  /// Whether every reader must find the record.
  func isReadable(_ record: Record) -> Bool {
    record.offset.map { $0 >= record.shard.trimRequested } == true && !mayBeErased(record)
  }

  var firstUndelivered: Record? {
    records.first { $0.shard !== journal && !$0.wasDelivered && isReadable($0) }
  }

  private func mayBeErased(_ record: Record) -> Bool {
    guard let key = record.key, record.shard !== journal else { return false }
    return erasures.contains {
      record.number < $0.firstLaterRecord
        && ($0.receipt == nil ? $0.keys.contains(key) : covers($0, record))
    }
  }

  /// A restart decides every append, so a record of an earlier process is either below the end or was never stored.
  private func covers(_ erasure: Erasure, _ record: Record) -> Bool {
    guard let ends = erasure.receipt?.ends, let key = record.key, record.shard !== journal,
      erasure.keys.contains(key)
    else { return false }
    return record.offset.map { $0 < ends[record.shard.index] } ?? (record.process < erasure.process)
  }

  // MARK: Storage

  /// Checks the numbers of the records that have bytes in the file or object `place`.
  func checkStored(_ numbers: Set<Int>, in place: String) {
    let done = erasures.filter { $0.receipt?.id ?? .max <= completedThrough }
    for number in numbers.sorted() where number < records.count {
      let record = records[number]
      if record.offset.map({ $0 < record.shard.removedBefore }) == true {
        world.violate("removed trimmed records leave no bytes", "\(place) holds \(record.label)")
      } else if done.contains(where: { covers($0, record) }) {
        world.violate("a completed erasure leaves no bytes", "\(place) holds \(record.label)")
      }
    }
  }
}
