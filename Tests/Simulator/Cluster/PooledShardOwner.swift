// An owner in `PoolSimulation`, and the model of its shard against which every response is checked.
import Engine
import Wire

/// The value of a record, which is the JSON array of these two numbers.
struct StoredValue: Hashable {
  let shard: ShardID
  let number: Int

  init(_ record: RecordView) {
    let parts = String(decoding: record.value.dropFirst().dropLast(), as: UTF8.self)
      .split(separator: ",")
    (shard, number) = (ShardID(UInt64(parts[0])!), Int(parts[1])!)
  }
}

/// Each record's value contains a number that is unique in its shard, and from which its key follows.
final class PooledShardModel {
  static let keyCount = 8

  let id: ShardID
  let world: World
  var lastNumber = 0
  /// If this is not 0, time divides the shard's index into several ranges.
  var millisecondsPerRecord: Int64 = 0
  private(set) var acknowledged: [Offset: Int] = [:]
  private var offsets: [Int: Offset] = [:]
  /// The records whose appends were reported to have had no effect.
  var rejected: Set<Int> = []
  /// The highest offset that a trim may have reached.
  var maybeTrimmed = Offset.zero
  /// The highest offset that a trim is known to have reached.
  var trimmed = Offset.zero
  private(set) var tail = Offset.zero
  /// For each erased key, the offset before which it is erased.
  private var erasedBefore: [Int: Offset] = [:]
  private(set) var mask: ErasureMask?
  /// The offset at which each record was appended, whatever the outcome.
  var attempts: [Int: Offset] = [:]

  init(_ id: ShardID, _ world: World) {
    self.id = id
    self.world = world
  }

  func timestamp(of number: Int) -> Timestamp {
    Timestamp(milliseconds: Int64(number) * millisecondsPerRecord)
  }

  static func key(of number: Int) -> [UInt8] { Array("key-\(number % keyCount)".utf8) }

  /// Erases the acknowledged records of the key that the record `number` has.
  func erase(keyOf number: Int) {
    erasedBefore[number % Self.keyCount] = tail
    let entries = erasedBefore.sorted { $0.key < $1.key }.map {
      ErasureMask.Entry(key: ErasedKey(Self.key(of: $0.key), salt: [1]), end: $0.value)
    }
    mask = ErasureMask(generation: (mask?.generation ?? 0) + 1, entries: entries)
  }

  /// The records that `mask` covers now. An attempt that NATS has rejected is never stored, so it can be included.
  var erased: Set<Int> {
    Set(attempts.filter { $1 < erasedBefore[$0 % Self.keyCount] ?? .zero }.keys)
  }

  func checkIsErased(_ offset: Offset) {
    guard let number = acknowledged[offset] else { return }
    check(offset < erasedBefore[number % Self.keyCount] ?? .zero, "record \(offset) was blanked")
  }

  func check(_ holds: Bool, _ detail: @autoclosure () -> String) {
    if !holds { world.violate("a pooled shard is one log", "shard \(id): \(detail())") }
  }

  /// Records that `number` was acknowledged or read at `offset`.
  func seen(_ number: Int, at offset: Offset) {
    check(
      acknowledged.updateValue(number, forKey: offset) ?? number == number,
      "two records at \(offset)")
    check(offsets.updateValue(offset, forKey: number) ?? offset == offset, "\(number) is repeated")
    check(!rejected.contains(number), "\(number) was rejected, but is stored")
    tail = max(tail, offset + 1)
  }
}

/// Keeps writing until its store reports that it is fenced.
final class PooledShardOwner: LogClient {
  let shard: PooledShardModel
  let store: JetStreamStore
  private let epoch: Epoch
  var isOpen = false
  private var isRetired = false
  private(set) var hasReadAll = false
  private var durable = Offset.zero
  private var pending: [Int] = []
  private var isRemoving = false

  init(_ shard: PooledShardModel, _ store: JetStreamStore, epoch: Epoch) {
    self.shard = shard
    self.store = store
    self.epoch = epoch
  }

  private var lane: any Executor { store.executor(of: shard.id) }

  /// Runs `action` on the shard's executor, if the shard is still open then.
  func perform(_ action: @escaping @Sendable (PooledShardOwner) -> Void) {
    lane.execute { [held = Held(self)] in if held.value.isOpen { action(held.value) } }
  }

  /// Starts nothing more.
  func retire() { (isOpen, isRetired) = (false, true) }

  func open() {
    let known = shard.trimmed..<max(shard.trimmed, shard.tail)
    lane.execute { [held = Held(self), id = shard.id, store, epoch] in
      store.open(id, epoch: epoch, client: held.value) { held.value.opened($0, after: known) }
    }
  }

  private func opened(_ result: Result<ShardRecovery, LogError>, after known: Range<Offset>) {
    shard.world.note("shard \(shard.id), epoch \(epoch): \(result.map(\.summary))")
    guard case .success(let recovery) = result else { return }
    let (summary, tail) = (recovery.summary, known.upperBound)
    shard.check(summary.earliest >= known.lowerBound, "epoch \(epoch) has lost a trim")
    shard.check(
      summary.tail == .zero || recovery.stamps.last?.offsets.upperBound == summary.tail,
      "epoch \(epoch) has lost the state of a producer")
    shard.check(summary.tail >= tail, "epoch \(epoch) found \(summary.tail) of \(tail) records")
    (isOpen, durable) = (!isRetired, summary.tail)
  }

  func append() {
    shard.lastNumber += 1
    let number = shard.lastNumber
    var extras = FrameExtras(digest: BodyDigest(high: 0, low: UInt64(number)))
    extras.producer = ProducerStamp(id: "p\(number % 3)", epoch: 0, sequence: UInt64(number))
    var builder = FrameBuilder(extras: extras, valuesBytesHint: 16)
    Array("[\(shard.id),\(number)]".utf8).withUnsafeBytes { value in
      PooledShardModel.key(of: number).withUnsafeBytes { key in
        var attributes = RecordAttributes()
        attributes.key = key
        builder.append(value, attributes)
      }
    }
    shard.attempts[number] = durable + pending.count
    store.append(
      builder.finish().seal(
        shard: shard.id, baseOffset: durable + pending.count, epoch: epoch,
        timestamp: shard.timestamp(of: number)))
    pending.append(number)
  }

  private func offset(_ draw: Int) -> Offset { Offset(UInt64(draw) % (durable.rawValue + 1)) }

  func trim(_ draw: Int) {
    // In a shard that is a single range of the index, only a trim to the tail frees messages.
    let isInside = shard.millisecondsPerRecord > 0 && draw < 250
    let before = draw < (isInside ? 20 : 150) ? durable : offset(isInside ? draw / 4 : draw % 4)
    trim(before: before)
  }

  func trim(before: Offset) {
    shard.maybeTrimmed = max(shard.maybeTrimmed, before)
    store.trim(shard.id, before: before, epoch: epoch)
  }

  /// Makes one attempt to remove the erased or the trimmed records, and passes their numbers on if it succeeds.
  func remove(trimmed: Bool, then removed: @escaping (Set<Int>) -> Void) {
    guard !isRemoving, trimmed || shard.mask != nil else { return }
    isRemoving = true
    let end = shard.trimmed
    let numbers = trimmed ? Set(shard.attempts.filter { $1 < end }.keys) : shard.erased
    let reply = lane.confine { [self] (outcome: ScrubOutcome) in
      isRemoving = false
      shard.world.note("shard \(shard.id), epoch \(epoch): removal \(outcome)")
      if outcome.isDone { removed(numbers) }
    }
    guard !trimmed else { return store.removeTrimmed(shard.id, before: end, reply: reply) }
    store.scrub(shard.id, mask: shard.mask!, reply: reply)
  }

  func release() {
    retire()
    store.release(shard.id) {}
  }

  func read(_ draw: Int) {
    store.read(shard.id, from: offset(draw), bytesMax: 500, on: lane) { [held = Held(self)] in
      _ = held.value.check($0)
    }
  }

  func readAll(from offset: Offset) {
    guard offset < durable else { return hasReadAll = true }
    store.read(shard.id, from: offset, bytesMax: 500, on: lane) { [held = Held(self)] outcome in
      if let next = held.value.check(outcome) { held.value.readAll(from: next) }
    }
  }

  /// Returns the offset at which a reader continues.
  private func check(_ outcome: ReadOutcome) -> Offset? {
    switch outcome {
    case .frames(let chunk):
      var blank = Set(chunk.start.rawValue..<chunk.end.rawValue)
      chunk.forEachRecord(from: chunk.start) { record in
        let number = StoredValue(record).number
        shard.seen(number, at: record.offset)
        shard.check(record.timestamp == shard.timestamp(of: number), "\(number) has another time")
        blank.remove(record.offset.rawValue)
        return true
      }
      for offset in blank.sorted() { shard.checkIsErased(Offset(offset)) }
      return chunk.end
    case .trimmed(let earliest):
      shard.check(earliest <= shard.maybeTrimmed, "the records below \(earliest) are lost")
      return earliest
    case .atTail, .failed(.fenced), .failed(.lost): return nil
    case .failed, .beyondTail:
      shard.check(false, "a read returned \(outcome)")
      return nil
    }
  }

  func log(_ id: ShardID, committed frames: [Frame]) {
    for frame in frames {
      shard.check(frame.baseOffset == durable, "\(frame.baseOffset) was committed out of order")
      shard.seen(pending.removeFirst(), at: frame.baseOffset)
      durable = frame.endOffset
    }
  }

  func log(_ id: ShardID, undecided error: LogError) {
    shard.world.note("shard \(id), epoch \(epoch): \(error)")
    switch error {
    case .full, .fenced, .gone: shard.rejected.formUnion(pending)
    case .lost, .bucket, .device, .damaged: break
    }
    pending = []
    if error != .full { retire() }
  }

  func log(_ id: ShardID, trimmed earliest: Offset, bytes: Int) {
    shard.trimmed = max(shard.trimmed, earliest)
  }
}
