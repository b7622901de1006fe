// The contract tests that every `MetaStore` must pass.
import Engine
import Synchronization
import Testing
import Wire

/// The backing storage of one store, which persists when the store is closed and reopened.
protocol MetaStoreFixture: Sendable {
  func open() async throws -> any MetaStore
  func close(_ store: any MetaStore) async
}

struct MetaStoreKind: Sendable, CustomTestStringConvertible {
  let testDescription: String
  let make: @Sendable () async throws -> any MetaStoreFixture

  static let all = [
    MetaStoreKind(testDescription: "SQLite") { SQLiteMetaFixture() },
    MetaStoreKind(testDescription: "JetStream") { try await JetStreamMetaFixture() },
  ]
}

final class SQLiteMetaFixture: MetaStoreFixture {
  private let directory = TemporaryDirectory()
  private let thread = Mutex<ThreadExecutor?>(nil)

  func open() async throws -> any MetaStore {
    let thread = ThreadExecutor(name: "catalog")
    self.thread.withLock { $0 = thread }
    return try SQLiteMeta(path: directory.path + "/catalog.db", on: thread)
  }

  func close(_ store: any MetaStore) async {
    await withCheckedContinuation { done in store.close { done.resume() } }
    thread.withLock { $0.take() }?.stop()
  }
}

extension MetaStore {
  typealias Answer<Value> = Result<Value, MetaError>

  /// Retries failures without effect for a minute, because on a busy machine even healthy servers can lack a leader.
  private func result<Value: Sendable>(
    _ ask: (@escaping @Sendable (Answer<Value>) -> Void) -> Void
  ) async -> Answer<Value> {
    let start = ContinuousClock.now
    while true {
      let result = await withCheckedContinuation { done in ask { done.resume(returning: $0) } }
      guard case .failure(.failed) = result, .now - start < .seconds(60) else { return result }
    }
  }

  func get(_ bucket: String, _ key: String) async -> Answer<MetaRecord?> {
    await result { get(bucket, key, on: SharedExecutor.one, reply: $0) }
  }

  func put(_ bucket: String, _ key: String, _ text: String, if condition: MetaCondition) async
    -> Answer<Revision>
  {
    await result {
      put(bucket, key, Array(text.utf8), if: condition, on: SharedExecutor.one, reply: $0)
    }
  }

  func delete(_ bucket: String, _ key: String, if condition: MetaCondition) async -> Answer<Void> {
    await result { delete(bucket, key, if: condition, on: SharedExecutor.one, reply: $0) }
  }

  func text(_ bucket: String, _ key: String) async throws -> String? {
    try await get(bucket, key).get().map { String(decoding: $0.value, as: UTF8.self) }
  }
}

@Suite(.nats) struct MetaStoreContract {
  private func withStore(_ kind: MetaStoreKind, _ body: (any MetaStore) async throws -> Void)
    async throws
  {
    let fixture = try await kind.make()
    let store = try await fixture.open()
    try await body(store)
    await fixture.close(store)
  }

  @Test(arguments: MetaStoreKind.all)
  func `a change is applied only if its condition holds`(kind: MetaStoreKind) async throws {
    try await withStore(kind) { store in
      #expect(try await store.get("b", "k").get() == nil)
      let first = try await store.put("b", "k", "1", if: .absent).get()
      #expect(await store.put("b", "k", "2", if: .absent) == .failure(.conflict(first)))
      let second = try await store.put("b", "k", "2", if: .at(first)).get()
      #expect(second > first)
      #expect(await store.put("b", "k", "3", if: .at(first)) == .failure(.conflict(second)))
      #expect(try await store.text("b", "k") == "2")
      #expect(try await store.get("b", "k").get()?.revision == second)
      let third = try await store.put("b", "k", "3", if: .always).get()
      guard case .failure(.conflict(third)) = await store.delete("b", "k", if: .at(second)) else {
        Issue.record("an old revision was deleted")
        return
      }
      try await store.delete("b", "k", if: .at(third)).get()
      #expect(try await store.get("b", "k").get() == nil)
      #expect(await store.put("b", "k", "4", if: .at(third)) == .failure(.conflict(nil)))
      try await store.delete("b", "k", if: .always).get()
      #expect(try await store.put("b", "k", "5", if: .absent).get() > third)
    }
  }

  @Test(arguments: MetaStoreKind.all)
  func `similar keys are distinct entries`(kind: MetaStoreKind) async throws {
    let keys = [
      "a.b", "a~b", "a_b", "a-b", "A.b", "a", "a.b.c", "a%2Eb", String(repeating: "z.", count: 127),
    ]
    let fixture = try await kind.make()
    let store = try await fixture.open()
    for key in keys { _ = try await store.put("one", key, key, if: .absent).get() }
    _ = try await store.put("two", "a", "other", if: .absent).get()
    for key in keys { #expect(try await store.text("one", key) == key) }
    try await store.delete("one", "a", if: .always).get()
    await fixture.close(store)
    let again = try await fixture.open()
    #expect(try again.list("one").map(\.key) == keys.filter { $0 != "a" }.sorted())
    #expect(try again.list("one").allSatisfy { $0.value == Array($0.key.utf8) })
    #expect(try again.list("two").count == 1)
    #expect(try again.list("three").isEmpty)
    await fixture.close(again)
  }

  @Test(arguments: MetaStoreKind.all)
  func `only one change at the same revision succeeds`(kind: MetaStoreKind) async throws {
    try await withStore(kind) { store in
      _ = try await store.put("b", "sum", "0", if: .absent).get()
      try await withThrowingTaskGroup(of: Void.self) { group in
        for _ in 0..<8 {
          group.addTask { for _ in 0..<5 { try await store.addOne(to: "sum") } }
        }
        try await group.waitForAll()
      }
      #expect(try await store.text("b", "sum") == "40")
    }
  }
}

extension MetaStore {
  /// Increments a number with compare-and-set, and retries on conflicts.
  func addOne(to key: String) async throws {
    while true {
      let record = try #require(try await get("b", key).get())
      let next = try #require(Int(String(decoding: record.value, as: UTF8.self))) + 1
      switch await put("b", key, "\(next)", if: .at(record.revision)) {
      case .success: return
      case .failure(.conflict): continue
      case .failure(let error): throw error
      }
    }
  }
}
