// Interrupts the migration of random catalogs of format 1 at random writes, and compares the result with a model.
import NIOCore
import Samples
import Testing
import Wire

@testable import Engine
@testable import EngineCore
@testable import FormatMigrations

@Suite struct CatalogMigrationTests {
  private typealias Entries = [String: [String: JSONValue]]
  private static let buckets = ["counters", "subscriptions", "connectors"]

  private let meta = MemoryMeta()
  private let thread = ThreadExecutor(name: "catalog")
  private var migration: CatalogMigration {
    CatalogMigration(meta, on: thread, time: SystemTime()) { _ in }
  }

  private func put(_ bucket: String, _ key: String, _ text: String) async throws {
    try await migration.put(CatalogEntry(bucket: bucket, key: key, value: Array(text.utf8)))
  }

  private func entries(_ list: (String) throws -> [MetaRecord]) throws -> Entries {
    var entries = Entries()
    for bucket in Self.buckets {
      for record in try list(bucket) where record.key != StoreFormat.key {
        entries[bucket, default: [:]][record.key] = try JSONValue.parse(
          ByteBuffer(bytes: record.value))
      }
    }
    return entries
  }

  /// Stores a catalog of format 1, and returns the entries that it must have in the latest format.
  private func fill(_ random: inout Random) async throws -> Entries {
    var wanted: Entries = ["counters": ["epoch": 7]]
    try await put("counters", "epoch", "7")
    for (feature, flag) in [("filters", nil), ("pools", "pools"), ("relocation", "relocations")]
    where random.oneIn(2) {
      try await put("counters", "requires-newer-millrace-for-" + feature, "1")
      if let flag { wanted["counters"]![flag] = 1 }
    }
    for number in 0..<random.below(300) {
      let (name, created) = ("r\(number)", Timestamp(milliseconds: 1))
      let spec = SubscriptionSpec(
        stream: "s", streamIncarnation: 5, start: .earliest, startPlaces: [.zero])
      let sink = ConnectorSpec(streams: [.init(name: "s", incarnation: 5)], settings: ["sink": [:]])
      let (bucket, bytes, decoys): (String, [UInt8], JSONObject) =
        random.oneIn(3)
        ? (
          "connectors",
          StoredConnector(
            name: name, spec: sink, createdAt: created, journal: ShardID(1), log: ShardID(2)
          ).encoded,
          ["streams": [["name": "s", "incarnation": "0"]]]
        )
        : (
          "subscriptions",
          StoredSubscription(name: name, spec: spec, createdAt: created, journal: ShardID(1))
            .encoded,
          ["stream_incarnation": "0", "state": "paused"]
        )
      let real = try JSONValue.parse(ByteBuffer(bytes: bytes))
      var stored = try #require(real.asObject)
      if !random.oneIn(4) {
        stored["gated"] = .object(JSONObject(decoys.map { name, _ in (name, real[name]!) }))
        for (name, decoy) in decoys { stored[name] = decoy }
      }
      try await put(bucket, name, JSONValue.object(stored).text())
      wanted[bucket, default: [:]][name] = real
    }
    return wanted
  }

  private func migratedCopy() throws -> Entries {
    let stored = Dictionary(uniqueKeysWithValues: try Self.buckets.map { ($0, try meta.list($0)) })
    let copy = try Migrations.apply(to: stored)
    return try entries { copy[$0] ?? [] }
  }

  @Test(arguments: seeds(100))
  func `a migration that fails at any write loses nothing and is completed by a later run`(
    seed: UInt64
  ) async throws {
    defer { thread.stop() }
    var random = Random(seed: seed)
    let wanted = try await fill(&random)
    let original = try entries(meta.list)
    for bucket in Self.buckets {
      for _ in 0..<random.below(bucket == "counters" ? 12 : 200) {
        let failure: MemoryMeta.Fate =
          random.oneIn(2) ? .fails : .isUndecided(kept: random.oneIn(2))
        meta.plan(bucket, random.oneIn(bucket == "counters" ? 2 : 20) ? failure : .succeeds)
      }
    }
    for attempt in 0... {
      try #require(attempt < 100)
      if (try? await migration.run()) != nil { break }
      #expect(try migratedCopy() == wanted)
      // Until an earlier release refuses the store, it must find the store as it left it.
      if try StoreFormat.find(in: meta.list("counters")) == nil {
        #expect(try entries(meta.list) == original)
      }
    }
    #expect(try entries(meta.list) == wanted)
    #expect(try StoreFormat.find(in: meta.list("counters")) == StoreFormat(StoreFormat.latest))
  }

  @Test func `an entry whose new form is unreadable stops the migration before any change`()
    async throws
  {
    defer { thread.stop() }
    try await put("counters", "epoch", "7")
    try await put("subscriptions", "broken", #"{"gated":{"state":"active"}}"#)
    let before = try Self.buckets.map(meta.list)
    await #expect(throws: CatalogLoadError.self) { try await migration.run() }
    #expect(try Self.buckets.map(meta.list) == before)
  }

  @Test(arguments: [
    ("3", true), ("3 from 2", true), ("17 and more", true), ("", false), ("1", false),
    ("two", false),
    ("2 from 2", false), ("2 from x", false), ("2 1", false),
  ])
  func `a newer or invalid version is refused`(value: String, isNewer: Bool) async throws {
    defer { thread.stop() }
    try await put("counters", StoreFormat.key, value)
    let before = try meta.list("counters")
    let error = await #expect(throws: CatalogLoadError.self) { try await migration.run() }
    #expect("\(error!)".contains("newer version") == isNewer)
    #expect(try meta.list("counters") == before)
  }
}
