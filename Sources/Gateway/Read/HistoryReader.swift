// Reading what shards hold, up to a stop in each: ordered within each shard, in turns between them.
import Engine
import Wire

/// Who is given a history.
protocol HistoryConsumer: AnyObject {
  /// Whether it takes more: its client is there, and takes what it is sent.
  var isReady: Bool { get }
  var readBytesMax: Int { get }
  /// Moves the walk on over what it has taken.
  func handle(_ outcome: ReadOutcome, _ slot: Int)
  /// Records that do not have its key were passed over.
  func skipped(scannedBytes: Int, hasMoved: Bool)
  /// Every place is at its stop. True if it has set others.
  func reachedStops() -> Bool
}

/// Reads for one consumer, a read at a time.
final class HistoryReader {
  var scan: HistoryScan
  weak var consumer: (any HistoryConsumer)?
  private let shards: [Shard]
  private let hub: TailHub
  private var keyScan: KeyScan
  private var isReading = false
  private var pendingOutcome: (outcome: ReadOutcome, slot: Int)?
  private var isPumping = false
  private var isEnded = false

  /// - Parameter key: Only records with it are wanted; others may come all the same.
  init(_ shards: [Shard], _ scan: HistoryScan, key: [UInt8]?, on hub: TailHub) {
    self.shards = shards
    self.scan = scan
    self.hub = hub
    keyScan = KeyScan(key, shardCount: shards.count)
  }

  /// What is still to come of a read is dropped.
  func end() { isEnded = true }

  /// Goes on until a read is under way, or the consumer has had enough.
  func pump() {
    guard !isPumping, let consumer else { return }
    isPumping = true
    defer { isPumping = false }
    while !isEnded, consumer.isReady {
      if let (outcome, slot) = pendingOutcome {
        pendingOutcome = nil
        consumer.handle(outcome, slot)
      } else if isReading {
        return
      } else if let slot = scan.nextSlot() {
        read(slot, for: consumer)
      } else if !consumer.reachedStops() {
        return
      }
    }
  }

  /// Begins the next read while the consumer is still at work on the last one.
  func readAhead() {
    guard !isReading, pendingOutcome == nil, let consumer, let slot = scan.nextSlot() else {
      return
    }
    read(slot, for: consumer)
  }

  private func read(_ slot: Int, for consumer: any HistoryConsumer) {
    isReading = true
    // The consumer too, which nobody else may hold meanwhile.
    let reading = Confined((self, consumer), to: hub.executor)
    let offset = scan.offsets[slot]
    if let key = keyScan.mustSeek(at: offset, slot) {
      return hub.source.seek(key, in: shards[slot], from: offset, on: hub.executor) {
        reading.value.0.found($0, slot)
      }
    }
    hub.source.read(
      shards[slot], from: offset, bytesMax: keyScan.bytesMax(slot, consumer.readBytesMax),
      on: hub.executor
    ) { reading.value.0.received($0, slot) }
  }

  /// Where the key may be: what lies before is passed over.
  private func found(_ run: KeyRun, _ slot: Int) {
    isReading = false
    guard !isEnded, let consumer else { return }
    let offset = scan.offsets[slot]
    let next = keyScan.advance(run, slot, at: offset, stop: scan.stops[slot])
    scan.move(slot, to: next)
    consumer.skipped(scannedBytes: run.scannedBytes, hasMoved: next > offset)
    pump()
  }

  private func received(_ outcome: ReadOutcome, _ slot: Int) {
    isReading = false
    pendingOutcome = (outcome, slot)
    pump()
  }
}

/// Places run towards stops; one read is under way at a time. Decides only, reads nothing.
struct HistoryScan {
  /// The next record of each shard, by the shard's place in what is read.
  private(set) var offsets: [Offset]
  /// Where each shard's part ends for now, exclusive.
  private(set) var stops: [Offset]
  private var currentSlot = 0

  init(from offsets: [Offset], to stops: [Offset]) {
    precondition(offsets.count == stops.count && !offsets.isEmpty)
    self.offsets = offsets
    self.stops = stops
  }

  /// The shard whose turn it is, or nil when every place has reached its stop.
  mutating func nextSlot() -> Int? {
    for _ in offsets.indices {
      let slot = currentSlot
      if offsets[slot] < stops[slot] { return slot }
      currentSlot = currentSlot + 1 == offsets.count ? 0 : currentSlot + 1
    }
    return nil
  }

  var isAtStops: Bool { offsets.indices.allSatisfy { offsets[$0] >= stops[$0] } }

  /// The reader has everything of `slot` before `place`.
  mutating func move(_ slot: Int, to offset: Offset) {
    precondition(offset >= offsets[slot], "a reader never goes back: \(offsets[slot]) to \(offset)")
    offsets[slot] = offset
  }

  /// Gives the turn to the next shard.
  mutating func advanceShard(of slot: Int) {
    if currentSlot == slot { currentSlot = slot + 1 == offsets.count ? 0 : slot + 1 }
  }

  mutating func stop(_ slot: Int, at stop: Offset) { stops[slot] = stop }

  mutating func setStops(_ stops: [Offset]) {
    precondition(stops.count == offsets.count)
    self.stops = stops
  }
}

/// Which records of those that come by a reader wants, and when it has had enough.
struct RecordFilter: Equatable {
  enum Until: Equatable {
    case offset(Offset)
    /// Records at or after it are not wanted.
    case time(Timestamp)
  }
  var key: [UInt8]?
  /// Records that may still be given.
  var remaining: Int?
  var until: Until?
  /// With a clock, a record that was stamped in the future does not end a read that goes up to a time.
  var clock: (any TimeSource)?

  static let everything = RecordFilter()

  static func == (left: Self, right: Self) -> Bool {
    left.key == right.key && left.remaining == right.remaining && left.until == right.until
  }

  func matches(_ record: RecordView) -> Bool {
    guard let key else { return true }
    guard let given = record.key else { return false }
    return given.elementsEqual(key)
  }

  /// True at the first record that is past `until`: its shard holds nothing more for this reader.
  func isPast(_ record: RecordView) -> Bool {
    switch until {
    case nil: false
    case .offset(let offset): record.offset >= offset
    case .time(let time):
      record.timestamp >= time
        && clock.map { record.timestamp <= TimeSearch(for: time, now: $0.now).horizon } ?? true
    }
  }
}

/// What a reader of one key has to read at all: runs of records, found one after another in each shard.
struct KeyScan {
  private let key: KeyDigest?
  /// By shard's place: where the key may be next.
  private var runs: [KeyRun]

  init(_ key: [UInt8]?, shardCount: Int) {
    self.key = key.map { KeyDigest($0) }
    let none = KeyRun(offsets: .zero..<(.zero))
    runs = key == nil ? [] : Array(repeating: none, count: shardCount)
  }

  /// The key, if nobody knows yet whether it may be at `place`.
  func mustSeek(at offset: Offset, _ slot: Int) -> KeyDigest? {
    key.flatMap { runs[slot].offsets.contains(offset) ? nil : $0 }
  }

  /// Takes in where the key is next; returns where to go on, `stop` at the most.
  mutating func advance(_ run: KeyRun, _ slot: Int, at offset: Offset, stop: Offset) -> Offset {
    runs[slot] = run
    return max(offset, min(run.offsets.lowerBound, stop))
  }

  /// How much to read at once: of a short run no more than there is.
  func bytesMax(_ slot: Int, _ bytesMax: Int) -> Int {
    key == nil ? bytesMax : min(bytesMax, max(runs[slot].bytes, 16 << 10))
  }
}

// MARK: - Record source
//
// What reading needs of the Engine, so that tests can put a scripted one in its place.

/// Replies and deliveries may come within the call when the shard lives on the caller's executor.
protocol RecordSource: AnyObject, Sendable {
  /// Brings the numbers that `shards` show up to date.
  func refresh(
    _ shards: [Shard], on executor: any Executor,
    then: @escaping @Sendable (AppendError?) -> Void)
  func read(
    _ shard: Shard, from: Offset, bytesMax: Int, on executor: any Executor,
    reply: @escaping @Sendable (ReadOutcome) -> Void)
  func seek(
    _ key: KeyDigest, in shard: Shard, from: Offset, on executor: any Executor,
    reply: @escaping @Sendable (KeyRun) -> Void)
  func find(
    _ time: Timestamp, in shard: Shard, on executor: any Executor,
    reply: @escaping @Sendable (Result<Offset, LogError>) -> Void)
  func follow(
    _ shard: Shard, from: Offset?, on executor: any Executor,
    deliver: @escaping @Sendable (Engine.FollowEvent) -> Void,
    reply: @escaping @Sendable (Engine.FollowOutcome) -> Void)
}

extension Engine: RecordSource {}
