// A tiny embedded store on an in-memory disk, which a test runs step by step and can crash and reopen.
import Engine
import NIOCore
import Synchronization
import Testing
import Wire

final class StoreFixture {
  static let options: StoreOptions = {
    var options = StoreOptions(salt: 7)
    options.walFileBytes = 8 << 10
    options.walFilesPerLane = 3
    options.walBlockBytes = 512
    options.groupBytesMax = 4 << 10
    options.stagedBytesMax = 64 << 10
    options.cacheBytes = 0
    options.segmentBytes = 2 << 10
    options.indexEveryBytes = 256
    options.openFilesMax = 2
    options.checkpointDelay = .seconds(10)
    options.reserveBytes = 64 << 10
    options.syncsEachMax = 3
    return options
  }()

  let scheduler = TestScheduler()
  let disk: MemoryDisk
  private let checkpoints: Checkpoints
  private var laneExecutors: [TestExecutor] = []
  private(set) var store: EmbeddedStore!
  private let events = EventLog()
  /// The checkpoint events that the store has reported since this property was last read.
  var news: [CheckpointNews] { events.take() }

  private final class EventLog: Sendable {
    private let news = Mutex<[CheckpointNews]>([])
    func add(_ one: CheckpointNews) { news.withLock { $0.append(one) } }
    func take() -> [CheckpointNews] {
      news.withLock { news in
        defer { news = [] }
        return news
      }
    }
  }

  /// The checkpoint store of each lane, created on first use.
  final class Checkpoints: Sendable {
    private let lanes = Mutex<[Int: MemoryCheckpoint]>([:])

    func of(_ lane: Int) -> MemoryCheckpoint {
      lanes.withLock { lanes in
        if let known = lanes[lane] { return known }
        lanes[lane] = MemoryCheckpoint()
        return lanes[lane]!
      }
    }

    func copy() -> Checkpoints {
      let duplicate = Checkpoints()
      let copies = lanes.withLock { $0.mapValues { $0.copy() } }
      duplicate.lanes.withLock { $0 = copies }
      return duplicate
    }
  }

  init(disk: MemoryDisk = MemoryDisk(), checkpoints: Checkpoints = Checkpoints()) {
    self.disk = disk
    self.checkpoints = checkpoints
  }

  static func opened(lanes: Int = 1) throws -> StoreFixture {
    let fixture = StoreFixture()
    try fixture.open(lanes: lanes)
    return fixture
  }

  /// Returns an unopened copy of the state that `kill -9` would leave now.
  func crashed() -> StoreFixture {
    StoreFixture(disk: disk.copy(), checkpoints: checkpoints.copy())
  }

  func checkpoint(of lane: Int) -> MemoryCheckpoint { checkpoints.of(lane) }

  func open(
    lanes: Int = 1, liveShards: Set<ShardID>? = nil,
    _ change: (inout StoreOptions) -> Void = { _ in }
  ) throws(StoreOpenError) {
    var options = Self.options
    change(&options)
    laneExecutors = (0..<lanes).map { scheduler.executor("lane-\($0)") }
    store = try EmbeddedStore.open(
      options: options, disk: disk, lanes: laneExecutors, blocking: scheduler.executor,
      time: scheduler.time,
      checkpoints: { [checkpoints] lane throws(MetaError) in checkpoints.of(lane) },
      liveShards: liveShards,
      news: { [events] in if case .checkpoints(let news) = $0 { events.add(news) } })
    scheduler.run()
  }

  /// Closes the store cleanly, with a final checkpoint.
  func close() { scheduler.on(laneExecutors[0]) { store.close {} } }

  /// Advances the clock past the checkpoint delay.
  func makeCheckpoint() { scheduler.advance(by: .seconds(11)) }

  func executor(of shard: UInt64) -> TestExecutor {
    guard let executor = store.executor(of: ShardID(shard)) as? TestExecutor else {
      preconditionFailure("the store runs on the bench's executors")
    }
    return executor
  }

  func room(_ shard: UInt64) -> Int {
    scheduler.on(executor(of: shard)) { store.room(for: ShardID(shard)) }
  }

  /// Opens the shard and returns its owner.
  func owner(_ shard: UInt64, epoch: UInt64 = 1) throws -> Owner {
    let executor = executor(of: shard)
    let owner = Owner(
      store, ShardID(shard), epoch: Epoch(epoch), tail: .zero, time: scheduler.time.now)
    let confined = Confined(owner, to: executor)
    let opened = Box<Result<ShardRecovery, LogError>>()
    scheduler.on(executor) {
      store.open(ShardID(shard), epoch: Epoch(epoch), client: owner) { result in
        if case .success(let recovery) = result { confined.value.begin(recovery) }
        opened.set(result)
      }
    }
    _ = try #require(opened.value).get()
    return owner
  }

  /// Appends one frame and runs until its outcome is known. Returns the error, or nil on success.
  @discardableResult
  func append(_ owner: Owner, _ values: [String], extras: FrameExtras = .none) -> LogError? {
    let result = Box<LogError?>()
    scheduler.on(executor(of: owner.shard.rawValue)) {
      owner.append(values, extras: extras, at: scheduler.time.now) { result.set($0) }
    }
    guard let outcome = result.value else { return .device("no reply") }
    return outcome
  }

  /// Appends a frame that already has its offsets.
  @discardableResult
  func append(_ owner: Owner, _ frame: Frame) -> LogError? {
    let result = Box<LogError?>()
    scheduler.on(executor(of: owner.shard.rawValue)) { owner.append(frame) { result.set($0) } }
    guard let outcome = result.value else { return .device("no reply") }
    return outcome
  }

  @discardableResult
  func trim(_ owner: Owner, before: UInt64) -> LogError? {
    let result = Box<LogError?>()
    scheduler.on(executor(of: owner.shard.rawValue)) {
      owner.trim(before: Offset(before)) { result.set($0) }
    }
    guard let outcome = result.value else { return .device("no reply") }
    return outcome
  }

  func read(_ shard: UInt64, from: UInt64, bytesMax: Int = 1 << 20) -> ReadOutcome {
    let result = Box<ReadOutcome>()
    let executor = executor(of: shard)
    scheduler.on(executor) {
      store.read(ShardID(shard), from: Offset(from), bytesMax: bytesMax, on: executor) {
        result.set($0)
      }
    }
    return result.value ?? .failed(.device("no reply"))
  }

  /// Reads all values from `from` to the tail. If a read fails, the last element describes the failure.
  func values(_ shard: UInt64, from: UInt64 = 0) -> [String] {
    var values: [String] = []
    var next = Offset(from)
    while true {
      switch read(shard, from: next.rawValue, bytesMax: 700) {
      case .frames(let chunk):
        values += chunk.values(from: next)
        next = chunk.end
      case .atTail: return values
      case let other: return values + [other.name]
      }
    }
  }
}

/// Holds the value that a callback received.
final class Box<Value: Sendable>: Sendable {
  private let held = Mutex<Value?>(nil)
  var value: Value? { held.withLock { $0 } }
  func set(_ value: Value) { held.withLock { $0 = value } }
}

/// Detects the n-th occurrence of an event.
final class Countdown: Sendable {
  private let held: Mutex<Int>
  init(_ count: Int) { held = Mutex(count) }
  /// Counts an occurrence. Returns true once more than `count` have been counted.
  func isOver() -> Bool {
    held.withLock { left in
      left -= 1
      return left < 0
    }
  }
  var left: Int { held.withLock { $0 } }
}
