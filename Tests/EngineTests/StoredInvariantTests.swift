// Tests that catalog entries which violate an invariant are rejected before the invariant is checked.
import Engine
import Testing
import Wire

@testable import EngineCore

@Suite struct StoredInvariantTests {
  @Test(
    arguments: [(10, 10, true), (0, 5, true), (6, 5, false), (0, 11, false)]
      as [(UInt64, UInt64, Bool)])
  func `a tier entry decodes only if its offsets are in order`(
    purged: UInt64, retired: UInt64, isValid: Bool
  ) {
    var entry = TierEntry(stream: "orders", emptyAt: Offset(10))
    (entry.purged, entry.retired) = (Offset(purged), Offset(retired))
    #expect(TierEntry.decode(entry.encode()) == (isValid ? entry : nil))
  }

  @Test func `erasures decode only if their IDs increase`() throws {
    func decode(_ value: JSONValue) throws -> StreamErasures {
      try StreamErasures(StoredFields(name: "orders", value: value), shardCount: 1)
    }
    let now = Timestamp(milliseconds: 100)
    var erasures = StreamErasures()
    try erasures.add([[1]], ends: [Offset(5)], now: now)
    let earlier = erasures.value
    erasures.record(shard: 0, scrubbedThrough: erasures.generation, waitingFor: nil, now: now)
    try erasures.add([[2]], ends: [Offset(5)], now: now)
    #expect(try decode(erasures.value) == erasures)

    var corrupt = try #require(erasures.value.asObject)
    corrupt["pending"] = earlier["pending"]
    #expect(throws: CatalogLoadError.self) { try decode(.object(corrupt)) }
  }
}
