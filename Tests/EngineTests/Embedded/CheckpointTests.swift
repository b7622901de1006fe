// Tests that checkpoints survive failures, report corruption and free disk space.
import Engine
import Samples
import Testing
import Wire

@Suite struct `Checkpoints and segments` {
  private func value(_ number: Int) -> String {
    "\"\(number) " + String(repeating: "v", count: 60 + number % 4 * 70) + "\""
  }

  /// Creates a shard with `count` records, of which the first `flushed` are in segments.
  private func filled(_ count: Int, flushed: Int) throws -> (StoreFixture, Owner, [String]) {
    let fixture = try StoreFixture.opened()
    let owner = try fixture.owner(1)
    var written: [String] = []
    for number in 0..<count {
      if number == flushed { fixture.makeCheckpoint() }
      written.append(value(number))
      #expect(fixture.append(owner, [written.last!]) == nil)
    }
    if count == flushed { fixture.makeCheckpoint() }
    return (fixture, owner, written)
  }

  @Test func `a failure at any checkpoint step loses nothing, and the retry succeeds`() throws {
    for number in 0... {
      let (fixture, owner, written) = try filled(24, flushed: 8)
      #expect(fixture.trim(owner, before: 6) == nil)
      let countdown = Countdown(number)
      fixture.disk.setFault { _, _ in countdown.isOver() ? .inputOutput : nil }
      fixture.makeCheckpoint()
      let wasReached = countdown.left < 0
      fixture.disk.setFault(nil)
      let crashed = fixture.crashed()
      try crashed.open()
      #expect(crashed.values(1, from: 6) == Array(written[6...]), "operation \(number)")
      #expect(fixture.values(1, from: 6) == Array(written[6...]))
      fixture.scheduler.advance(by: .seconds(30))
      #expect(fixture.append(owner, ["\"more\""]) == nil)
      fixture.makeCheckpoint()
      #expect(fixture.values(1, from: 6) == Array(written[6...]) + ["\"more\""])
      if !wasReached { break }
      #expect(number < 200)
    }
  }

  @Test func `a checkpoint whose commit has an unknown outcome is retried first`() throws {
    let (fixture, owner, written) = try filled(10, flushed: 4)
    fixture.checkpoint(of: 0).setFailure(.undecided("the commit went wrong"))
    fixture.makeCheckpoint()
    #expect(fixture.append(owner, ["\"a\""]) == nil)
    #expect(fixture.values(1) == written + ["\"a\""])
    fixture.checkpoint(of: 0).setFailure(nil)
    fixture.scheduler.advance(by: .seconds(30))
    let crashed = fixture.crashed()
    try crashed.open()
    #expect(crashed.store.report.replayedFrames == 0)
    #expect(crashed.values(1) == written + ["\"a\""])
  }

  @Test func `failing checkpoints eventually stop appends and report the cause`() throws {
    let (fixture, owner, _) = try filled(4, flushed: 4)
    fixture.disk.setFault { operation, path in
      operation == "write" && path.hasPrefix("shards/") ? .inputOutput : nil
    }
    var accepted = 0
    for number in 0..<200 where fixture.room(1) > 0 {
      if fixture.append(owner, [value(number)]) == nil { accepted += 1 } else { break }
    }
    #expect(accepted > 20 && accepted < 199)
    fixture.scheduler.advance(by: .seconds(5))
    let reason = try #require(fixture.store.unready)
    #expect(reason.contains("checkpoints are failing") && reason.contains("shards/"))
    guard case .undecided(.device(let reported)) = owner.received.last else {
      Issue.record("stalled appends must be rejected: \(owner.received.suffix(2))")
      return
    }
    #expect(reported.contains("checkpoints are failing"))
    #expect(fixture.values(1).count >= accepted + 4, "reads continue")
    fixture.disk.setFault(nil)
    fixture.scheduler.advance(by: .seconds(5))
    #expect(fixture.store.unready == nil)
    #expect(fixture.append(owner, ["\"again\""]) == nil)
  }

  @Test func `checkpoint failures are reported at once, then rarely, and on recovery`() throws {
    let (fixture, _, _) = try filled(4, flushed: 0)
    #expect(fixture.news.isEmpty && fixture.store.warnings.isEmpty)
    fixture.disk.setFault { operation, path in
      operation == "write" && path.hasPrefix("shards/") ? .inputOutput : nil
    }
    fixture.makeCheckpoint()
    let first = fixture.news
    #expect(first.map(\.failures) == [1] && first.map(\.lane) == [0])
    #expect(try #require(first.first?.failure).reason.hasPrefix("write shards/0/1/"))
    #expect(fixture.store.warnings.isEmpty, "the failure may be transient")
    fixture.scheduler.advance(by: .seconds(30))
    #expect(try #require(fixture.store.warnings.first).contains("shards/0/1/"))
    #expect(fixture.store.unready == nil)
    for _ in 0..<3 {
      fixture.scheduler.advance(by: .seconds(600))
      let next = fixture.news
      #expect(next.count == 1 && next[0].failures > 500 && next[0].lasting >= .seconds(600))
    }
    fixture.disk.setFault(nil)
    fixture.scheduler.advance(by: .seconds(2))
    let last = fixture.news
    #expect(last.count == 1 && last[0].failure == nil && last[0].failures > 1500)
    #expect(fixture.store.warnings.isEmpty)
  }

  @Test func `flapping checkpoints are reported at most once a minute`() throws {
    let (fixture, owner, _) = try filled(1, flushed: 1)
    var reported: [CheckpointNews] = []
    for _ in 0..<30 {
      #expect(fixture.append(owner, ["1"]) == nil)
      fixture.disk.setFault { operation, path in
        operation == "write" && path.hasPrefix("shards/") ? .inputOutput : nil
      }
      fixture.makeCheckpoint()
      fixture.disk.setFault(nil)
      fixture.scheduler.advance(by: .seconds(2))
      reported += fixture.news
      #expect(fixture.store.warnings.isEmpty)
    }
    // There were 30 failures in 390 seconds. Each reported failure is followed by a reported recovery.
    #expect(reported.count >= 8 && reported.count <= 14, "\(reported.count)")
    #expect(reported.enumerated().allSatisfy { ($1.failure == nil) == ($0 % 2 == 1) })
  }

  @Test func `log corruption in a running server is reported with its file and batch`() throws {
    let (fixture, _, written) = try filled(4, flushed: 0)
    let log = "lanes/0/wal-0.log"
    let bytes = fixture.disk.bytes(of: log)
    let bytePosition = try #require(
      bytes.indices.first { bytes[$0...].prefix(60).allSatisfy { $0 == UInt8(ascii: "v") } })
    fixture.disk.spoil(log, at: bytePosition)
    fixture.makeCheckpoint()
    guard case .damaged(let file, let position, let what)? = fixture.news.first?.failure else {
      Issue.record("the corruption was not reported")
      return
    }
    #expect(file == log && position < bytePosition && bytePosition - position < 200)
    #expect(what.hasPrefix("shard 1, offset 0: "))
    fixture.disk.spoil(log, at: bytePosition)
    fixture.scheduler.advance(by: .seconds(2))
    #expect(fixture.news.map(\.failure) == [nil])
    #expect(fixture.values(1) == written)
  }

  @Test func `trimming frees space on a completely full disk`() throws {
    let (fixture, owner, written) = try filled(30, flushed: 30)
    let other = try fixture.owner(2)
    fixture.append(other, ["\"other\""])
    // Writes to segments fail until a segment has been deleted.
    let removals = Countdown(0)
    fixture.disk.setFreeBytes(0)
    fixture.disk.setFault { operation, path in
      guard path.hasPrefix("shards/") else { return nil }
      if operation == "remove" { _ = removals.isOver() }
      return operation == "write" && removals.left == 0 ? .full : nil
    }
    fixture.makeCheckpoint()
    #expect(fixture.store.unready == "the disk is full")
    #expect(fixture.append(owner, ["1"]) == .full)
    #expect(fixture.values(1) == written && fixture.values(2) == ["\"other\""])
    #expect(fixture.trim(owner, before: 25) == nil, "trims free space")
    fixture.makeCheckpoint()
    #expect(removals.left < 0)
    fixture.disk.setFreeBytes(1 << 30)
    fixture.scheduler.advance(by: .seconds(5))
    #expect(fixture.store.unready == nil)
    #expect(fixture.append(owner, ["1"]) == nil)
    let crashed = fixture.crashed()
    try crashed.open()
    #expect(crashed.values(1, from: 25) == Array(written[25...]) + ["1"])
    #expect(crashed.values(2) == ["\"other\""])
  }

  @Test func `spare log files are deleted when the disk is full`() throws {
    let (fixture, owner, written) = try filled(200, flushed: 200)
    let files = { fixture.disk.logs(of: 0).count }
    #expect(files() > 2)
    fixture.disk.setFreeBytes(0)
    #expect(fixture.append(owner, ["1"]) == nil)
    fixture.makeCheckpoint()
    #expect(fixture.store.unready == "the disk is full")
    #expect(files() == 2, "the one that is written, and the next")
    #expect(fixture.trim(owner, before: 100) == nil)
    fixture.disk.setFreeBytes(1 << 30)
    fixture.scheduler.advance(by: .seconds(5))
    for number in 0..<200 { #expect(fixture.append(owner, [value(number)]) == nil) }
    #expect(files() > 2)
    let crashed = fixture.crashed()
    try crashed.open()
    let left: [String] = written[100...] + ["1"]
    #expect(crashed.values(1, from: 100).prefix(101) == left[...])
  }

  @Test
  func `the required free space grows with the number of lanes`() throws {
    for (lanes, isFull) in [(1, false), (2, true)] {
      let fixture = StoreFixture()
      fixture.disk.setFreeBytes(StoreFixture.options.reserveBytes * 3 / 2)
      try fixture.open(lanes: lanes)
      #expect((fixture.store.unready != nil) == isFull)
      fixture.disk.setFreeBytes(StoreFixture.options.reserveBytes * 3)
      fixture.scheduler.advance(by: .seconds(5))
      #expect(fixture.store.unready == nil)
    }
  }

  @Test func `a full disk is detected when a checkpoint cannot be recorded`() throws {
    let (fixture, owner, _) = try filled(10, flushed: 4)
    fixture.disk.setFreeBytes(0)
    fixture.checkpoint(of: 0).setFailure(.failed("database or disk is full"))
    fixture.makeCheckpoint()
    #expect(fixture.append(owner, ["1"]) == .full)
    fixture.checkpoint(of: 0).setFailure(nil)
    fixture.disk.setFreeBytes(1 << 30)
    fixture.scheduler.advance(by: .seconds(5))
    #expect(fixture.append(owner, ["1"]) == nil)
  }

  @Test func `retention expires whole segments by age and by size`() throws {
    let fixture = try StoreFixture.opened()
    let owner = try fixture.owner(1)
    let expired = { (policy: Retention) in
      fixture.scheduler.on(fixture.executor(of: 1)) {
        fixture.store.expired(ShardID(1), policy: policy, now: fixture.scheduler.time.now)
      }
    }
    let policy = Retention(age: .seconds(800), bytes: nil)
    _ = expired(policy)
    for number in 0..<40 {
      #expect(fixture.append(owner, [value(number)]) == nil)
      fixture.scheduler.advance(by: .seconds(30))
    }
    let files = fixture.disk.paths(below: "shards/").filter { $0.hasSuffix(".seg") }.count
    let cut = try #require(expired(policy))
    // After 1,200 s, records older than 800 s have expired. A segment spans an eighth of that age.
    #expect(cut.rawValue <= 14 && cut.rawValue >= 8)
    #expect(fixture.trim(owner, before: cut.rawValue) == nil)
    #expect(expired(policy) == nil)
    fixture.makeCheckpoint()
    let left = fixture.disk.paths(below: "shards/").filter { $0.hasSuffix(".seg") }.count
    #expect(left < files)
    let surplus = try #require(expired(Retention(age: nil, bytes: 3000)))
    #expect(fixture.trim(owner, before: surplus.rawValue) == nil)
    #expect(expired(Retention(age: nil, bytes: 3000)) == nil)
    guard case .trimmed(_, let bytes) = owner.received.last else {
      Issue.record("\(owner.received)")
      return
    }
    #expect(bytes >= 3000 && bytes < 3000 + 2048)
    fixture.makeCheckpoint()
    let crashed = fixture.crashed()
    try crashed.open()
    #expect(crashed.values(1, from: surplus.rawValue).count == 40 - Int(surplus.rawValue))
  }

  @Test func `a trim survives a crash before the next checkpoint`() throws {
    let (fixture, owner, written) = try filled(20, flushed: 12)
    #expect(fixture.trim(owner, before: 15) == nil)
    let crashed = fixture.crashed()
    try crashed.open()
    #expect(crashed.read(1, from: 14).name == "trimmed up to 15")
    #expect(crashed.values(1, from: 15) == Array(written[15...]))
  }

  @Test func `a flipped bit in a segment is reported on read and affects nothing else`() throws {
    let (fixture, _, written) = try filled(40, flushed: 40)
    let neighbour = try fixture.owner(2)
    fixture.append(neighbour, ["\"fine\""])
    fixture.makeCheckpoint()
    let paths = fixture.disk.paths(below: "shards/0/1/").filter { $0.hasSuffix(".seg") }
    #expect(paths.count > 2)
    for path in paths {
      let size = fixture.disk.bytes(of: path).count
      for position in stride(from: 0, to: size, by: isLong ? 41 : 401) {
        let crashed = fixture.crashed()
        crashed.disk.spoil(path, at: position)
        try crashed.open()
        var failed = 0
        for offset in written.indices {
          switch crashed.read(1, from: UInt64(offset), bytesMax: 1) {
          case .frames(let chunk):
            #expect(chunk.values(from: Offset(UInt64(offset))).first == written[offset])
          case .failed(.damaged(let file, _, _)):
            failed += 1
            #expect(file == path)
          case let other: Issue.record("offset \(offset): \(other.name)")
          }
        }
        #expect(failed > 0, "\(path) \(position)")
        #expect(crashed.values(2) == ["\"fine\""])
        let owner = try crashed.owner(1, epoch: 2)
        #expect(crashed.append(owner, ["\"more\""]) == nil)
      }
    }
  }

  @Test func `a corrupt or missing index does not change the results of reads`() throws {
    let (fixture, _, written) = try filled(40, flushed: 40)
    for path in fixture.disk.paths(below: "shards/").filter({ $0.hasSuffix(".idx") }) {
      let bytes = fixture.disk.bytes(of: path)
      for position in stride(from: 0, to: bytes.count, by: isLong ? 7 : 71) {
        let crashed = fixture.crashed()
        crashed.disk.spoil(path, at: position)
        try crashed.open()
        for offset in stride(from: 0, to: 40, by: 7) {
          #expect(crashed.values(1, from: UInt64(offset)) == Array(written[offset...]))
        }
      }
      let gone = fixture.crashed()
      try gone.disk.remove(path)
      try gone.open()
      #expect(gone.values(1) == written)
    }
  }

  @Test func `a missing or truncated segment is reported as corruption, not as a trim`() throws {
    let (fixture, _, written) = try filled(40, flushed: 40)
    let path = try #require(fixture.disk.paths(below: "shards/").first { $0.hasSuffix(".seg") })
    for size in [0, 100, nil] as [Int?] {
      let crashed = fixture.crashed()
      if let size {
        crashed.disk.replace(path, with: Array(crashed.disk.bytes(of: path).prefix(size)))
      } else {
        try crashed.disk.remove(path)
      }
      try crashed.open()
      guard case .failed(.damaged(let file, _, _)) = crashed.read(1, from: 0, bytesMax: 1) else {
        Issue.record("\(crashed.read(1, from: 0).name)")
        continue
      }
      #expect(file == path)
      #expect(crashed.values(1, from: 39) == [written[39]])
    }
  }
}
