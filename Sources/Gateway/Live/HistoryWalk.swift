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
  var walk: HistoryWalk
  weak var consumer: (any HistoryConsumer)?
  private let shards: [Shard]
  private let hub: TailHub
  private var keyWalk: KeyWalk
  private var isReading = false
  private var arrived: (outcome: ReadOutcome, slot: Int)?
  private var isPumping = false
  private var isEnded = false

  /// - Parameter key: Only records with it are wanted; others may come all the same.
  init(_ shards: [Shard], _ walk: HistoryWalk, key: [UInt8]?, on hub: TailHub) {
    self.shards = shards
    self.walk = walk
    self.hub = hub
    keyWalk = KeyWalk(key, shardCount: shards.count)
  }

  /// What is still to come of a read is dropped.
  func end() { isEnded = true }

  /// Goes on until a read is under way, or the consumer has had enough.
  func pump() {
    guard !isPumping, let consumer else { return }
    isPumping = true
    defer { isPumping = false }
    while !isEnded, consumer.isReady {
      if let (outcome, slot) = arrived {
        arrived = nil
        consumer.handle(outcome, slot)
      } else if isReading {
        return
      } else if let slot = walk.nextSlot() {
        read(slot, for: consumer)
      } else if !consumer.reachedStops() {
        return
      }
    }
  }

  /// Begins the next read while the consumer is still at work on the last one.
  func readAhead() {
    guard !isReading, arrived == nil, let consumer, let slot = walk.nextSlot() else { return }
    read(slot, for: consumer)
  }

  private func read(_ slot: Int, for consumer: any HistoryConsumer) {
    isReading = true
    // The consumer too, which nobody else may hold meanwhile.
    let reading = Confined((self, consumer), to: hub.executor)
    let place = walk.places[slot]
    if let key = keyWalk.mustSeek(at: place, slot) {
      return hub.source.seek(key, in: shards[slot], from: place, on: hub.executor) {
        reading.value.0.found($0, slot)
      }
    }
    hub.source.read(
      shards[slot], from: place, bytesMax: keyWalk.bytesMax(slot, consumer.readBytesMax),
      on: hub.executor
    ) { reading.value.0.received($0, slot) }
  }

  /// Where the key may be: what lies before is passed over.
  private func found(_ run: KeyRun, _ slot: Int) {
    isReading = false
    guard !isEnded, let consumer else { return }
    let place = walk.places[slot]
    let next = keyWalk.advance(run, slot, at: place, stop: walk.stops[slot])
    walk.move(slot, to: next)
    consumer.skipped(scannedBytes: run.scannedBytes, hasMoved: next > place)
    pump()
  }

  private func received(_ outcome: ReadOutcome, _ slot: Int) {
    isReading = false
    arrived = (outcome, slot)
    pump()
  }
}

/// Places run towards stops; one read is under way at a time. Decides only, reads nothing.
struct HistoryWalk {
  /// The next record of each shard, by the shard's place in what is read.
  private(set) var places: [Offset]
  /// Where each shard's part ends for now, exclusive.
  private(set) var stops: [Offset]
  private var turn = 0

  init(from places: [Offset], to stops: [Offset]) {
    precondition(places.count == stops.count && !places.isEmpty)
    self.places = places
    self.stops = stops
  }

  /// The shard whose turn it is, or nil when every place has reached its stop.
  mutating func nextSlot() -> Int? {
    for _ in places.indices {
      let slot = turn
      if places[slot] < stops[slot] { return slot }
      turn = turn + 1 == places.count ? 0 : turn + 1
    }
    return nil
  }

  var isAtStops: Bool { places.indices.allSatisfy { places[$0] >= stops[$0] } }

  /// The reader has everything of `slot` before `place`.
  mutating func move(_ slot: Int, to place: Offset) {
    precondition(place >= places[slot], "a reader never goes back: \(places[slot]) to \(place)")
    places[slot] = place
  }

  /// Gives the turn to the next shard.
  mutating func endTurn(of slot: Int) {
    if turn == slot { turn = slot + 1 == places.count ? 0 : slot + 1 }
  }

  mutating func stop(_ slot: Int, at stop: Offset) { stops[slot] = stop }

  mutating func setStops(_ stops: [Offset]) {
    precondition(stops.count == places.count)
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

  func wants(_ record: RecordView) -> Bool {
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
struct KeyWalk {
  private let key: KeyDigest?
  /// By shard's place: where the key may be next.
  private var runs: [KeyRun]

  init(_ key: [UInt8]?, shardCount: Int) {
    self.key = key.map { KeyDigest($0) }
    let none = KeyRun(offsets: .zero..<(.zero))
    runs = key == nil ? [] : Array(repeating: none, count: shardCount)
  }

  /// The key, if nobody knows yet whether it may be at `place`.
  func mustSeek(at place: Offset, _ slot: Int) -> KeyDigest? {
    key.flatMap { runs[slot].offsets.contains(place) ? nil : $0 }
  }

  /// Takes in where the key is next; returns where to go on, `stop` at the most.
  mutating func advance(_ run: KeyRun, _ slot: Int, at place: Offset, stop: Offset) -> Offset {
    runs[slot] = run
    return max(place, min(run.offsets.lowerBound, stop))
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
