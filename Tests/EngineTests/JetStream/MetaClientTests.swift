// Seeded tests in which several nodes change the same catalog keys while responses are lost and messages are delayed.
import Engine
import Samples
import Synchronization
import Testing
import Wire

@Suite struct MetaClientTests {
  /// A change that a node attempted, and its result.
  private struct Attempt: Sendable {
    var node: Int
    var key: String
    /// Nil for a deletion.
    var text: String?
    var result: Result<Revision, MetaError>
  }

  private final class Simulation: Sendable {
    let scheduler = TestScheduler()
    let log: UnreliableLog
    let stores = Mutex<[Int: JetStreamMeta]>([:])
    let attempts = Mutex<[Attempt]>([])
    let random: Mutex<Random>
    let executors: [TestExecutor]

    init(seed: UInt64) {
      let scheduler = scheduler
      log = UnreliableLog(seed: seed, on: scheduler.executor("server"))
      random = Mutex(Random(seed: seed &+ 1))
      executors = (0..<3).map { scheduler.executor("node \($0)") }
      for (node, executor) in executors.enumerated() {
        JetStreamMeta.open(log, on: executor, random: Random(seed: seed &+ 100 &+ UInt64(node))) {
          if case .success(let store) = $0 { self.stores.withLock { $0[node] = store } }
        }
      }
    }

    func below(_ bound: Int) -> Int { random.withLock { $0.below(bound) } }

    /// Reads a key on one node and changes it conditionally. Calls `then` once the result is known.
    func act(_ node: Int, _ round: Int, then: @escaping @Sendable () -> Void) {
      let key = "k\(below(2))"
      let text = below(4) == 0 ? nil : "\(node) \(round)"
      let store = stores.withLock { $0[node]! }
      let executor = executors[node]
      let before = log.last("meta.b.\(key)")?.sequence ?? 0
      let timedOut = timedOutChanges(of: node, key)
      store.get("b", key, on: executor) { [self] got in
        guard case .success(let record) = got else { return then() }
        let seen = record?.revision.rawValue ?? log.last("meta.b.\(key)")?.sequence ?? 0
        #expect(seen >= before, "an older value than one that was acknowledged")
        // The read has resolved all changes whose outcome was unknown when it began.
        let appended = Set(log.history.map(\.text))
        let lost = timedOut.filter { !appended.contains($0) }
        mustNotAppear.withLock { $0.formUnion(lost) }
        let condition = record.map { MetaCondition.at($0.revision) } ?? .absent
        let finish = { @Sendable (result: Result<Revision, MetaError>) in
          let attempt = Attempt(node: node, key: key, text: text, result: result)
          self.attempts.withLock { $0.append(attempt) }
          then()
        }
        if let text {
          store.put("b", key, Array(text.utf8), if: condition, on: executor, reply: finish)
        } else {
          store.delete("b", key, if: condition, on: executor) {
            finish($0.map { _ in Revision(0) })
          }
        }
      }
    }

    /// Values that must never be appended from now on.
    let mustNotAppear = Mutex<Set<String>>([])

    private func timedOutChanges(of node: Int, _ key: String) -> [String] {
      attempts.withLock { attempts in
        attempts.compactMap { attempt in
          guard attempt.node == node, attempt.key == key, case .failure(.undecided) = attempt.result
          else {
            return nil
          }
          return attempt.text
        }
      }
    }

    func run(_ node: Int, rounds: Int) {
      guard rounds > 0 else { return }
      act(node, rounds) { [self] in
        _ = executors[node].schedule(after: .milliseconds(below(3000))) {
          self.run(node, rounds: rounds - 1)
        }
      }
    }
  }

  @Test(arguments: seeds(40))
  func `every node receives the true outcome of its changes`(seed: UInt64) throws {
    let simulation = Simulation(seed: seed)
    simulation.scheduler.run()
    simulation.scheduler.advance(by: .seconds(60))
    try #require(simulation.stores.withLock { $0.count } == 3)
    simulation.log.setFaults(inTen: seed % 2 == 0 ? 3 : 7)
    for node in 0..<3 {
      simulation.scheduler.on(simulation.executors[node]) { simulation.run(node, rounds: 30) }
    }
    simulation.scheduler.advance(by: .seconds(3600))
    let appended = Set(simulation.log.history.map(\.text))
    let attempts = simulation.attempts.withLock { $0 }
    #expect(attempts.count > 20)
    for attempt in attempts {
      guard let text = attempt.text else { continue }
      switch attempt.result {
      case .success(let revision):
        #expect(simulation.log.history[Int(revision.rawValue) - 1].text == text)
      case .failure(.undecided): break
      case .failure: #expect(!appended.contains(text), "\(attempt)")
      }
    }
    #expect(simulation.mustNotAppear.withLock { $0 }.isDisjoint(with: appended))
    // All nodes must converge on the same contents.
    let known = try simulation.stores.withLock { stores in
      try (0..<3).map { try stores[$0]!.list("b") }
    }
    #expect(known[0] == known[1] && known[1] == known[2])
    for key in ["k0", "k1"] {
      let last = simulation.log.last("meta.b.\(key)").flatMap { $0.isRemoval ? nil : $0.sequence }
      #expect(known[0].first { $0.key == key }?.revision.rawValue == last)
    }
  }

  @Test(arguments: seeds(10))
  func `tombstones are purged, and a node whose watch stalls misses no deletion`(seed: UInt64)
    throws
  {
    let simulation = Simulation(seed: seed)
    let (scheduler, log, executors) = (simulation.scheduler, simulation.log, simulation.executors)
    scheduler.run()
    scheduler.advance(by: .seconds(60))
    let stores = simulation.stores.withLock { $0 }
    let watched = Mutex<[String: [UInt8]]>([:])
    stores[2]!.watch("b") { change in watched.withLock { $0[change.key] = change.value } }
    for node in 0..<3 { stores[node]!.purgeTombstones(every: .seconds(2)) { true } }
    let keys = (0..<10).map { "k\($0)" }
    var model: [String: [UInt8]] = [:]
    for round in 0..<UInt8(12) {
      log.setStalled(true, on: executors[2])
      for _ in 0...simulation.below(12) {
        let (node, key) = (simulation.below(2), keys[simulation.below(keys.count)])
        if model.removeValue(forKey: key) == nil {
          model[key] = [round]
          stores[node]!.put("b", key, [round], if: .absent, on: executors[node]) { _ in }
        } else {
          stores[node]!.delete("b", key, if: .always, on: executors[node]) { _ in }
        }
        scheduler.run()
        scheduler.advance(by: .milliseconds(300 + simulation.below(1500)))
      }
      let atBarrier = Mutex<[String: [UInt8]]?>(nil)
      stores[2]!.get("b", "-", on: executors[2]) { _ in
        let seen = watched.withLock { $0 }
        atBarrier.withLock { $0 = seen }
      }
      log.setStalled(false, on: executors[2])
      scheduler.run()
      scheduler.advance(by: .seconds(1))
      let seen = atBarrier.withLock { $0 }
      #expect(seen == model)
    }
    scheduler.advance(by: .seconds(10))
    #expect(keys.filter { log.last("meta.b.\($0)") != nil } == model.keys.sorted())
    for store in stores.values { #expect(try store.list("b").map(\.key) == model.keys.sorted()) }
  }
}

extension LoggedMessage {
  fileprivate var text: String { String(buffer: payload) }
}
