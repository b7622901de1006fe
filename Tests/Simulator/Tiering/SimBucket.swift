// An in-memory `ObjectStore` with failures, delays, outages, late changes and corrupt responses.
import Engine
import NIOCore
import Wire

/// Fault rates. A value of n means one in n requests, and 0 means never.
struct BucketFaults: Equatable {
  /// The request fails without an effect. A rate of 1 is an outage.
  var lostRequests = 0
  /// The request takes effect, but is reported as failed.
  var lostResponses = 0
  /// The request takes effect after its failure has been reported.
  var lateRequests = 0
  /// One bit of the returned bytes is wrong. The stored object is intact.
  var corruptResponses = 0
  /// The maximum one-way delay.
  var delayMaxMicroseconds = 300

  static func draw(_ random: inout Random) -> BucketFaults {
    switch random.below(5) {
    case 0: BucketFaults(lostRequests: 1)
    case 1: BucketFaults(delayMaxMicroseconds: 5000 << random.below(5))
    case 2: BucketFaults(corruptResponses: 1 + random.below(4))
    case 3: BucketFaults(lostResponses: 3, lateRequests: 3)
    default:
      BucketFaults(
        lostRequests: 8, lostResponses: 8, lateRequests: 8, corruptResponses: 8,
        delayMaxMicroseconds: 3000)
    }
  }
}

/// The bucket has its own thread, so a request still takes effect after its sender has crashed or lost the shard.
final class SimBucket: ObjectStore {
  private static let latenessMaxMilliseconds = 50

  private final class State {
    let injector: FaultInjector
    var objects: [String: ByteBuffer] = [:]
    var faults = BucketFaults()
    var counts = Counts()

    init(_ injector: FaultInjector) { self.injector = injector }

    func drawDelay() -> Duration { .microseconds(injector.below(faults.delayMaxMicroseconds)) }
  }
  private let state: Held<State>
  private let worker: SimExecutor
  private let bug: PlantedBug?

  /// - Parameter injector: Counts the faults, which justify errors in the model.
  init(_ world: World, _ injector: FaultInjector, bug: PlantedBug?) {
    state = Held(State(injector))
    worker = SimExecutor(world.makeThread("bucket", mayBlock: false))
    self.bug = bug
  }

  var names: [String] { state.value.objects.keys.sorted() }
  var counts: Counts { state.value.counts }

  func contents(of name: String) -> ByteBuffer { state.value.objects[name]! }

  func change(_ faults: BucketFaults) {
    guard faults != state.value.faults else { return }
    state.value.faults = faults
    worker.thread.world.note("\(faults)")
  }

  func put(
    _ name: String, _ body: ByteBuffer, on executor: any Executor, reply: @escaping Reply<Void>
  ) {
    request("put \(name)", on: executor, reply: reply) { [bug] state in
      state.counts.objectsStored += 1
      if bug != .objectNotStored || state.counts.objectsStored % 5 != 0 {
        state.objects[name] = body
      }
      return .success(())
    }
  }

  func get(
    _ name: String, range: Range<Int>?, on executor: any Executor,
    reply: @escaping Reply<ByteBuffer>
  ) {
    request("get \(name)", on: executor, reply: reply) { state in
      guard let object = state.objects[name] else { return .failure(.missing(name)) }
      let range = range ?? 0..<object.readableBytes
      guard !range.isEmpty,
        var bytes = object.getBytes(at: object.readerIndex + range.lowerBound, length: range.count)
      else { return .failure(.failed("the range \(range) is not within \(name)")) }
      state.counts.objectReads += 1
      if state.injector.occurs(state.faults.corruptResponses) {
        bytes[state.injector.below(bytes.count)] ^= 1 << state.injector.below(8)
      }
      return .success(ByteBuffer(bytes: bytes))
    }
  }

  func delete(_ name: String, on executor: any Executor, reply: @escaping Reply<Void>) {
    request("delete \(name)", on: executor, reply: reply) { [bug] state in
      if bug == .objectNotDeleted { return .success(()) }
      if bug == .liveObjectDeleted, let next = state.objects.keys.filter({ $0 > name }).min() {
        state.objects[next] = nil
      }
      if state.objects.removeValue(forKey: name) != nil { state.counts.objectsDeleted += 1 }
      return .success(())
    }
  }

  func list(_ prefix: String, on executor: any Executor, reply: @escaping Reply<[ListedObject]>) {
    request("list \(prefix)", on: executor, reply: reply) { state in
      let names = state.objects.keys.filter { $0.hasPrefix(prefix) }.sorted()
      return .success(names.map { ListedObject(name: $0, bytes: state.objects[$0]!.readableBytes) })
    }
  }

  /// This bucket has no versioning.
  func listOldVersions(
    _ prefix: String, on executor: any Executor, reply: @escaping Reply<[ObjectVersion]>
  ) {
    request("list versions \(prefix)", on: executor, reply: reply) { _ in .success([]) }
  }

  func delete(_ version: ObjectVersion, on executor: any Executor, reply: @escaping Reply<Void>) {
    preconditionFailure("a version was deleted that no listing contained")
  }

  private func request<Value: Sendable>(
    _ label: String, on executor: any Executor, reply: @escaping Reply<Value>,
    _ apply: @escaping @Sendable (State) -> Result<Value, ObjectError>
  ) {
    worker.schedule(after: state.value.drawDelay()) { [self] in
      let result = serve(label, apply)
      worker.schedule(after: state.value.drawDelay()) { executor.execute { reply(result) } }
    }
  }

  private func serve<Value: Sendable>(
    _ label: String, _ apply: @escaping @Sendable (State) -> Result<Value, ObjectError>
  ) -> Result<Value, ObjectError> {
    let (injector, faults) = (state.value.injector, state.value.faults)
    if injector.occurs(faults.lostRequests) { return .failure(.failed("the bucket is down")) }
    if injector.occurs(faults.lateRequests) {
      worker.schedule(after: .milliseconds(injector.below(Self.latenessMaxMilliseconds))) {
        self.worker.thread.world.note("late \(label)")
        _ = apply(self.state.value)
      }
      return .failure(.failed("the bucket timed out"))
    }
    worker.thread.world.note(label)
    let result = apply(state.value)
    return injector.occurs(faults.lostResponses)
      ? .failure(.failed("the bucket's response was lost")) : result
  }
}
