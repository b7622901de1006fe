// The log stores that the contract tests run against, and an async wrapper for using them.
import Engine
import Glibc
import Simulator
import Synchronization
import Testing
import Wire

/// The backing storage of one store, which persists when the store is closed and reopened.
protocol LogStoreFixture: Sendable {
  func open() async throws -> any LogStore
  func close(_ store: any LogStore) async
}

/// To run the contract tests against another kind of store, add it to `all`.
struct LogStoreKind: Sendable, CustomTestStringConvertible {
  let testDescription: String
  /// Whether the store is unshared, and therefore knows its shards before they are opened.
  var isUnshared = true
  let make: @Sendable () async throws -> any LogStoreFixture

  static let all = inProcess + [jetStream]

  private static let jetStream = LogStoreKind(testDescription: "JetStream", isUnshared: false) {
    JetStreamFixture(try await SuiteNatsCluster.cluster())
  }

  private static let inProcess = [
    LogStoreKind(testDescription: "embedded") {
      EmbeddedFixture {
        var options = StoreOptions(salt: 1)
        options.walFileBytes = 1 << 20
        return options
      }
    },
    LogStoreKind(testDescription: "embedded, everything tiny and checkpoints all the time") {
      EmbeddedFixture {
        var options = StoreOptions(salt: 2)
        options.walFileBytes = 16 << 10
        options.walBlockBytes = 512
        options.cacheBytes = 4 << 10
        options.segmentBytes = 2 << 10
        options.indexEveryBytes = 256
        options.openFilesMax = 2
        options.checkpointDelay = .milliseconds(1)
        options.syncsEachMax = 2
        return options
      }
    },
    LogStoreKind(testDescription: "replicated logs", isUnshared: false) { ReplicatedFixture() },
    LogStoreKind(testDescription: "replicated logs, everything tiny", isUnshared: false) {
      ReplicatedFixture {
        $0.messageBytes = 500
        $0.stateEveryBytes = 1000
        $0.recentBytesMax = 0
        $0.historyBytesMax = 0
        $0.fetchBytes = 700
      }
    },
    LogStoreKind(testDescription: "replicated logs, much goes wrong", isUnshared: false) {
      var faults = SimLogFaults.rough
      // The contract tests do not retry.
      faults.full = 0
      return ReplicatedFixture(faults)
    },
  ]
}

/// The embedded store in a temporary directory, on real threads.
final class EmbeddedFixture: LogStoreFixture {
  private let directory = TemporaryDirectory()
  private let options: @Sendable () -> StoreOptions
  private let threads = Mutex<[ThreadExecutor]>([])
  private let disk = Mutex<PosixDisk?>(nil)

  init(options: @escaping @Sendable () -> StoreOptions) { self.options = options }

  func open() async throws -> any LogStore {
    let disk = try PosixDisk(directory.path, access: .exclusive)
    self.disk.withLock { $0 = disk }
    return try EmbeddedStore.open(
      options: options(), disk: disk, lanes: [thread("lane-0"), thread("lane-1")],
      blocking: thread, time: SystemTime(),
      checkpoints: { lane throws(MetaError) in
        try SQLiteCheckpoint(path: "\(directory.path)/lanes/\(lane)/checkpoint.db")
      }, liveShards: nil)
  }

  private func thread(_ name: String) -> ThreadExecutor {
    let thread = ThreadExecutor(name: name)
    threads.withLock { $0.append(thread) }
    return thread
  }

  func close(_ store: any LogStore) async {
    await withCheckedContinuation { done in store.close { done.resume() } }
    let stopped = threads.withLock { threads in
      defer { threads = [] }
      return threads
    }
    for thread in stopped { thread.stop() }
    disk.withLock { $0?.unlock() }
  }
}

/// `JetStreamStore` on simulated servers, which run on their own thread and outlive the store.
final class ReplicatedFixture: LogStoreFixture {
  private let serverExecutor = ThreadExecutor(name: "servers")
  private let servers: Confined<SimLogServers>
  private let faults: SimLogFaults
  private let change: @Sendable (inout JetStreamOptions) -> Void
  private let threads = Mutex<[ThreadExecutor]>([])
  private let openings = Atomic<UInt64>(0)

  init(
    _ faults: SimLogFaults = SimLogFaults(),
    change: @escaping @Sendable (inout JetStreamOptions) -> Void = { _ in }
  ) {
    self.faults = faults
    self.change = change
    servers = Confined(SimLogServers(seed: 1), to: serverExecutor)
  }

  deinit { serverExecutor.stop() }

  func open() async throws -> any LogStore {
    var options = JetStreamOptions()
    change(&options)
    let loops = (0..<2).map { ThreadExecutor(name: "loop-\($0)") }
    threads.withLock { $0 = loops }
    let opening = openings.wrappingAdd(1, ordering: .relaxed).newValue
    return JetStreamStore(
      SimReplicatedLogs(servers, faults: faults), options: options, loops: loops, readers: loops,
      time: SystemTime(), random: Random(seed: opening))
  }

  func close(_ store: any LogStore) async {
    await withCheckedContinuation { done in store.close { done.resume() } }
    for thread in threads.withLock({ $0 }) { thread.stop() }
  }
}

/// `JetStreamStore` on real NATS servers.
final class JetStreamFixture: LogStoreFixture {
  private static let count = Atomic<Int>(0)
  private let cluster: NatsCluster
  private let name: String
  private let loops = Mutex<[ThreadExecutor]>([])
  private let logs = Mutex<JetStreamLogs?>(nil)

  init(_ cluster: NatsCluster) {
    self.cluster = cluster
    name = "contract-\(Self.count.wrappingAdd(1, ordering: .relaxed).newValue)"
  }

  func open() async throws -> any LogStore {
    let logs = try await cluster.logs(name)
    self.logs.withLock { $0 = logs }
    let loops = (0..<2).map { ThreadExecutor(name: "loop-\($0)") }
    self.loops.withLock { $0 = loops }
    return JetStreamStore(
      logs, options: JetStreamOptions(), loops: loops, readers: loops, time: SystemTime(),
      random: Random(seed: UInt64(SystemTime().monotonic.nanoseconds)))
  }

  func close(_ store: any LogStore) async {
    await withCheckedContinuation { done in store.close { done.resume() } }
    logs.withLock { $0?.close() }
    for loop in loops.withLock({ $0 }) { loop.stop() }
  }
}

/// A directory that is deleted when this object is deallocated.
final class TemporaryDirectory: Sendable {
  let path: String

  init() {
    var template = Array("/tmp/millrace-test-XXXXXX".utf8CString)
    guard mkdtemp(&template) != nil else { preconditionFailure("no directory: errno \(errno)") }
    path = String(decoding: template.dropLast().map { UInt8(bitPattern: $0) }, as: UTF8.self)
  }

  deinit {
    if let disk = try? PosixDisk(path, access: .exclusive), let names = try? disk.list("") {
      for name in names { try? disk.remove(name) }
    }
    rmdir(path)
  }
}

/// An open shard and its owner. Each method runs on the shard's executor and awaits the result.
struct Session: Sendable {
  let store: any LogStore
  let shard: ShardID
  let owner: Confined<Owner>

  static func open(_ store: any LogStore, _ shard: UInt64, epoch: UInt64 = 1) async throws(LogError)
    -> (session: Session, recovery: ShardRecovery)
  {
    let shard = ShardID(shard)
    let executor = store.executor(of: shard)
    let result = await withCheckedContinuation { continuation in
      executor.execute {
        let owner = Owner(
          store, shard, epoch: Epoch(epoch), tail: .zero, time: Timestamp(milliseconds: 0))
        let session = Session(
          store: store, shard: shard, owner: Confined(owner, to: executor))
        store.open(shard, epoch: Epoch(epoch), client: owner) { result in
          continuation.resume(
            returning: result.map { recovery in
              session.owner.value.begin(recovery)
              return (session: session, recovery: recovery)
            })
        }
      }
    }
    return try result.get()
  }

  func on<T: Sendable>(_ body: @escaping @Sendable (Owner) -> T) async -> T {
    await withCheckedContinuation { continuation in
      owner.executor.execute { continuation.resume(returning: body(owner.value)) }
    }
  }

  /// Returns nil once the records are durable, or the error.
  @discardableResult
  func append(_ values: [String], extras: FrameExtras = .none, at time: Int64? = nil) async
    -> LogError?
  {
    await withCheckedContinuation { continuation in
      owner.executor.execute {
        owner.value.append(
          values, extras: extras, at: time.map { Timestamp(milliseconds: $0) }
        ) { continuation.resume(returning: $0) }
      }
    }
  }

  /// Appends frames that already have their offsets, and returns once all are durable.
  func append(_ frames: [Frame]) async {
    await withCheckedContinuation { (continuation: CheckedContinuation<Void, Never>) in
      owner.executor.execute {
        for frame in frames.dropLast() { owner.value.append(frame) }
        owner.value.append(frames.last!) { _ in continuation.resume() }
      }
    }
  }

  /// Appends one frame per value without waiting in between, and returns once all are durable.
  func appendEach(_ values: [String]) async {
    await withCheckedContinuation { (continuation: CheckedContinuation<Void, Never>) in
      owner.executor.execute {
        for value in values.dropLast() { owner.value.append([value]) }
        owner.value.append([values.last!]) { _ in continuation.resume() }
      }
    }
  }

  func trim(before: UInt64) async -> LogError? {
    await withCheckedContinuation { continuation in
      owner.executor.execute {
        owner.value.trim(before: Offset(before)) { continuation.resume(returning: $0) }
      }
    }
  }

  func read(from: UInt64, bytesMax: Int = 1 << 20) async -> ReadOutcome {
    await withCheckedContinuation { continuation in
      let executor = owner.executor
      executor.execute {
        store.read(shard, from: Offset(from), bytesMax: bytesMax, on: executor) {
          continuation.resume(returning: $0)
        }
      }
    }
  }

  func find(_ time: Int64) async -> Result<Offset, LogError> {
    await withCheckedContinuation { continuation in
      let executor = owner.executor
      executor.execute {
        store.find(Timestamp(milliseconds: time), in: shard, on: executor) {
          continuation.resume(returning: $0)
        }
      }
    }
  }

  /// Reads all values from `from` to the tail.
  func values(from: UInt64, bytesMax: Int = 1 << 20) async throws -> [String] {
    var values: [String] = []
    var next = Offset(from)
    while true {
      switch await read(from: next.rawValue, bytesMax: bytesMax) {
      case .frames(let chunk):
        #expect(chunk.start <= next && next < chunk.end)
        values += chunk.values(from: next)
        next = chunk.end
      case .atTail: return values
      case let other:
        Issue.record("read from \(next): \(other)")
        return values
      }
    }
  }
}
