// Tests the rate of background work, and the erasure of log files that commits overwrite.
import Engine
import Glibc
import Testing
import Wire

@testable import StorageEmbedded

@Suite struct `Paced background work` {
  private static let stepBytes = 64 << 10
  private let scheduler = TestScheduler()
  private let pacer: Pacer

  init() {
    pacer = Pacer(Pacer.Clock(scheduler.time) { [scheduler] in scheduler.advance(by: $0) })
  }

  /// Returns the seconds that 4,096 steps take while the log fills at `fillRate` bytes per second.
  private func seconds(fillRate: Double, isLogShort: Bool = false) -> Double {
    let start = scheduler.time.monotonic
    var lastCommit = start
    for _ in 0..<4096 {
      let now = scheduler.time.monotonic
      let bytes = Int((now - lastCommit) / .seconds(1) * fillRate)
      pacer.committed(bytes: bytes, isLogShort: isLogShort)
      lastCommit = now
      pacer.pause(afterWriting: Self.stepBytes)
    }
    return (scheduler.time.monotonic - start) / .seconds(1)
  }

  @Test(arguments: [0, 1e6, 3e7, 5e8])
  func `writes are spread out and outpace the log`(fillRate: Double) {
    _ = seconds(fillRate: fillRate)
    let rate = Double(4096 * Self.stepBytes) / seconds(fillRate: fillRate)
    let least = fillRate + 0.99 * Double(Pacer.bytesPerSecondMin)
    #expect(rate >= least && rate <= 2 * least)
  }

  @Test func `an idle store, a short log and a waiting request end the pauses`() {
    pacer.committed(bytes: 1, isLogShort: false)
    scheduler.advance(by: .seconds(1))
    let start = scheduler.time.monotonic
    for _ in 0..<100 { pacer.pause(afterWriting: Self.stepBytes) }
    #expect(scheduler.time.monotonic == start)
    #expect(seconds(fillRate: 1e6, isLogShort: true) == 0)
    pacer.hurry(scheduler.executor("checkpoint"))
    #expect(seconds(fillRate: 1e6) == 0)
    scheduler.run()
    #expect(seconds(fillRate: 1e6) > 0)
  }

  @Test(arguments: ["none", "name", "link", "reader"])
  func `a file shrinks only when nothing else refers to it`(reference: String) throws {
    let directory = TemporaryDirectory()
    defer { withExtendedLifetime(directory) {} }
    let (disk, bytes) = (try PosixDisk(directory.path, access: .exclusive), 2 << 20)
    let reader = try disk.open("old", create: true)
    try reader.truncate(to: bytes)
    if reference != "reader" { reader.close() }
    defer { if reference == "reader" { reader.close() } }
    if reference == "link" { #expect(link("\(directory.path)/old", "\(directory.path)/copy") == 0) }
    // O_PATH shows the size without counting as a reader.
    let observer = open("\(directory.path)/old", 0o10000000 | O_CLOEXEC)
    defer { close(observer) }
    pacer.committed(bytes: 1, isLogShort: false)
    let deletion = try #require(PacedDeletion("old", bytes: bytes, on: disk, pacer))
    if reference != "name" { try disk.remove("old") }
    var status = stat()
    // A concurrent test counts as a possible reader while it opens a file or starts a process.
    for _ in 0..<(reference == "none" ? 10_000_000 : 1) {
      deletion.shrink()
      #expect(fstat(observer, &status) == 0)
      if status.st_size < bytes { break }
      sched_yield()
    }
    #expect(status.st_size == (reference == "none" ? 512 << 10 : bytes))
  }

  @Test(arguments: 1...20)
  func `deleted records leave the log in time under changing load`(seed: Int) throws {
    var random = Random(seed: UInt64(seed))
    let fixture = StoreFixture()
    try fixture.open { ($0.erasureDelay, $0.sleep) = (.seconds(15), { _ in }) }
    let kept = try fixture.owner(1)
    var values: [String] = []
    for shard in UInt64(2)...4 {
      let owner = try fixture.owner(shard)
      for _ in 0...random.next() % 40 { #expect(fixture.append(owner, ["\"secret\""]) == nil) }
      #expect(logHasSecret(fixture))
      fixture.scheduler.on(fixture.executor(of: shard)) { fixture.store.remove(ShardID(shard)) }
      let (busySeconds, perSecond) = (random.next() % 30, random.next() % 8)
      for second in UInt64(0)..<40 {
        for _ in 0..<(second < busySeconds ? perSecond : 0) {
          values.append("\"\(String(repeating: "x", count: Int(random.next() % 1500)))\"")
          #expect(fixture.append(kept, [values.last!]) == nil)
        }
        fixture.scheduler.advance(by: .seconds(1))
      }
      #expect(!logHasSecret(fixture))
    }
    let restarted = fixture.crashed()
    try restarted.open()
    _ = try restarted.owner(1, epoch: 2)
    #expect(restarted.values(1) == values)
  }

  @Test func `a busy lane does not clear the log files that commits overwrite`() throws {
    let fixture = StoreFixture()
    try fixture.open { $0.erasureDelay = .seconds(15) }
    let owner = try fixture.owner(1)
    fixture.disk.forgetOperations()
    for _ in 0..<600 {
      #expect(fixture.append(owner, ["1"]) == nil)
      fixture.scheduler.advance(by: .milliseconds(50))
    }
    let writes = fixture.disk.operations.count { $0.hasPrefix("write lanes/0/wal-") }
    // The pass ends the active file early, and may have to clear the rest of it.
    #expect((600...601).contains(writes))
  }

  private func logHasSecret(_ fixture: StoreFixture) -> Bool {
    fixture.disk.logs().contains {
      fixture.disk.bytes(of: $0).firstRange(of: Array("secret".utf8)) != nil
    }
  }
}
