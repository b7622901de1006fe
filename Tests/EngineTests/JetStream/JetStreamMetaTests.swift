// Tests the replicated catalog on real NATS servers, with several nodes and with server failures.
import Engine
import Glibc
import Synchronization
import Testing
import Wire

/// A catalog with a unique name on the suite's NATS cluster.
final class JetStreamMetaFixture: MetaStoreFixture {
  private static let count = Atomic<UInt64>(0)
  private let cluster: NatsCluster
  private let number = JetStreamMetaFixture.count.add(1, ordering: .relaxed).newValue
  private struct Opened {
    var store: any MetaStore
    var logs: JetStreamLogs
    var thread: ThreadExecutor
  }
  private let opened = Mutex<[Opened]>([])

  init() async throws { cluster = try await SuiteNatsCluster.cluster() }
  init(_ cluster: NatsCluster) { self.cluster = cluster }

  func open() async throws -> any MetaStore {
    let logs = try await cluster.logs("meta-\(number)")
    let thread = ThreadExecutor(name: "catalog")
    let seed = JetStreamMetaFixture.count.add(1, ordering: .relaxed).newValue
    let store = try await withCheckedContinuation { done in
      JetStreamMeta.open(logs, on: thread, random: Random(seed: seed)) {
        done.resume(returning: $0)
      }
    }.get()
    opened.withLock { $0.append(Opened(store: store, logs: logs, thread: thread)) }
    return store
  }

  func close(_ store: any MetaStore) async {
    await withCheckedContinuation { done in store.close { done.resume() } }
    let opened = opened.withLock { all in
      all.remove(at: all.firstIndex { $0.store === store }!)
    }
    opened.logs.close()
    opened.thread.stop()
  }
}

@Suite(.needsNats, .nats) struct JetStreamMetaTests {
  @Test func `a change acknowledged to one node is visible to all others`() async throws {
    let fixture = try await JetStreamMetaFixture()
    let one = try await fixture.open()
    let other = try await fixture.open()
    for round in 0..<100 {
      let revision = try await one.put("b", "k", "\(round)", if: .always).get()
      #expect(try await other.get("b", "k").get()?.revision == revision)
    }
    try await one.delete("b", "k", if: .always).get()
    #expect(
      await other.put("b", "k", "again", if: .absent).map { $0.rawValue > 100 } == .success(true))
    #expect(try await one.text("b", "k") == "again")
    await fixture.close(one)
    await fixture.close(other)
  }

  @Test func `a watch delivers other nodes' changes in order`() async throws {
    let fixture = try await JetStreamMetaFixture()
    let one = try await fixture.open()
    let other = try await fixture.open()
    _ = try await one.put("b", "early", "0", if: .absent).get()
    let (changes, changed) = AsyncStream.makeStream(of: MetaChange.self)
    other.watch("b") { changed.yield($0) }
    for round in 1...50 { _ = try await one.put("b", "k", "\(round)", if: .always).get() }
    try await one.delete("b", "k", if: .always).get()
    var last = Revision(0)
    for await change in changes {
      #expect(change.revision > last)
      last = change.revision
      if change.key == "k", change.value == nil { break }
    }
    await fixture.close(one)
    await fixture.close(other)
  }

  @Test(arguments: [SIGKILL, SIGSTOP])
  func `no acknowledged change is lost when servers fail`(signal: CInt) async throws {
    let cluster = await NatsCluster()
    defer { cluster.stop() }
    let fixture = JetStreamMetaFixture(cluster)
    let store = try await fixture.open()
    _ = try await store.put("b", "sum", "0", if: .absent).get()
    var undecided = 0
    // Each server, including the leader, fails and recovers in turn.
    for index in 0..<3 {
      undecided += try await Self.addTwenty(in: store)
      try await cluster.waitUntilHealthy()
      cluster.signal(index, signal)
      undecided += try await Self.addTwenty(in: store)
      if signal == SIGKILL { await cluster.start(index) } else { cluster.signal(index, SIGCONT) }
    }
    let sum = try #require(try await Self.retrying { try await store.text("b", "sum") })
    #expect((120...120 + undecided).contains(try #require(Int(sum))))
    let another = try await fixture.open()
    #expect(try another.list("b").map { String(decoding: $0.value, as: UTF8.self) } == [sum])
    await fixture.close(another)
    await fixture.close(store)
  }

  /// Increments until twenty increments are acknowledged. Returns the number of others with an unknown outcome.
  private static func addTwenty(in store: any MetaStore) async throws -> Int {
    var undecided = 0
    for _ in 0..<20 {
      try await retrying {
        do {
          try await store.addOne(to: "sum")
        } catch MetaError.undecided(let reason) {
          undecided += 1
          throw MetaError.undecided(reason)
        }
      }
    }
    return undecided
  }

  /// Retries for a minute, because there is no leader for a while after a failure.
  private static func retrying<Value>(_ ask: () async throws -> Value) async throws -> Value {
    let start = ContinuousClock.now
    while true {
      do { return try await ask() } catch is MetaError where .now - start < .seconds(60) {}
    }
  }
}
