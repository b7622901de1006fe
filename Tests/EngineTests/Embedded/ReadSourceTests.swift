// Tests that reads from memory, the write-ahead log and segments return the same frames.
import Engine
import Samples
import Testing
import Wire

@Suite struct ReadSourceTests {
  private func filled(_ frames: [SampleFrame], cacheBytes: Int) throws -> StoreFixture {
    let fixture = StoreFixture()
    try fixture.open { options in
      options.cacheBytes = cacheBytes
      // All frames fit into one file, so no checkpoint runs until the test starts one.
      options.walFileBytes = 256 << 10
    }
    let owner = try fixture.owner(1)
    for sample in frames { #expect(fixture.append(owner, sample.frame) == nil) }
    return fixture
  }

  /// Reads at random offsets, and checks that `source` served every read.
  private func check(
    _ fixture: StoreFixture, _ frames: [SampleFrame], from source: String, _ random: inout Random
  ) throws {
    func served() throws -> Double {
      let name = "millrace_store_reads_from_\(source)_total"
      return try #require(fixture.store.metrics.first { $0.name == name }).value
    }
    let before = try served()
    for _ in 0..<20 {
      let read = SampleRead(of: frames, &random)
      read.check(fixture.read(1, from: read.offset.rawValue, bytesMax: read.bytesMax))
    }
    #expect(try served() == before + 20, "from \(source)")
    let values = frames.flatMap(\.samples).map { String(decoding: $0.value, as: UTF8.self) }
    #expect(fixture.values(1) == values, "from \(source)")
  }

  @Test(arguments: seeds(8)) func `frames are the same from memory, the log and segments`(
    seed: UInt64
  ) throws {
    var random = Random(seed: seed)
    let frames = random.frames(1 + random.below(30))
    try check(filled(frames, cacheBytes: 1 << 20), frames, from: "memory", &random)
    let fixture = try filled(frames, cacheBytes: 0)
    try check(fixture, frames, from: "log", &random)
    fixture.makeCheckpoint()
    try check(fixture, frames, from: "segments", &random)
  }
}
