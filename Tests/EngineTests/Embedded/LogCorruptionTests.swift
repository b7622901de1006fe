// Tests that a corrupt write-ahead log is rejected with a full report, and is truncated exactly as reported.
import Engine
import Samples
import Testing
import Wire

@Suite struct `Corrupt write-ahead logs` {
  private func value(_ shard: UInt64, _ number: Int) -> String {
    "\"\(shard) \(number) " + String(repeating: "z", count: 100 + number % 3 * 90) + "\""
  }

  /// Creates two shards with interleaved appends, of which only the first few are in segments.
  private func filled() throws -> (StoreFixture, [UInt64: [String]]) {
    let fixture = try StoreFixture.opened()
    var written: [UInt64: [String]] = [1: [], 2: []]
    let owners = [try fixture.owner(1), try fixture.owner(2)]
    for number in 0..<14 {
      for owner in owners {
        let shard = owner.shard.rawValue
        let batch = [value(shard, number), "\(number)"]
        #expect(fixture.append(owner, batch) == nil)
        written[shard]! += batch
      }
      if number == 3 { fixture.makeCheckpoint() }
    }
    return (fixture, written)
  }

  private func damages(_ fixture: StoreFixture) -> [LogDamage] {
    do throws(StoreOpenError) {
      try fixture.open()
      return []
    } catch {
      if case .damaged(let damages) = error { return damages }
      Issue.record("\(error)")
      return []
    }
  }

  @Test func `truncation drops exactly the reported records and is durable`() throws {
    let (fixture, written) = try filled()
    var cuts = 0
    for path in fixture.disk.logs() {
      for position in stride(from: 3, to: fixture.disk.bytes(of: path).count, by: isLong ? 97 : 397)
      {
        let crashed = fixture.crashed()
        crashed.disk.spoil(path, at: position)
        let reported = damages(crashed)
        guard let damage = reported.first else { continue }
        cuts += 1
        let untouched = fixture.crashed()
        untouched.disk.spoil(path, at: position)
        for path in fixture.disk.paths(below: "") {
          let (one, other) = (crashed.disk.bytes(of: path), untouched.disk.bytes(of: path))
          #expect(one == other, "a failed startup changes nothing: \(path)")
        }
        try crashed.open { $0.truncatesDamaged = true }
        #expect(crashed.store.report.dropped == reported)
        for shard in [1, 2] as [UInt64] {
          let loss = damage.losses.first { $0.shard == ShardID(shard) }
          let all = written[shard]!
          let left = crashed.values(shard)
          #expect(left == Array(all.prefix(left.count)), "\(path) \(position)")
          let tail = loss.map { Int($0.offsets.lowerBound.rawValue) } ?? all.count
          let end = loss.map { Int($0.offsets.upperBound.rawValue) } ?? all.count
          // A corrupt header hides one batch of two records. All other losses are reported exactly.
          let hidden = damage.unknownBytes > 0 ? 2 : 0
          #expect(left.count == tail || loss == nil && left.count == all.count - hidden)
          #expect(end == all.count || end == all.count - hidden)
        }
        try checkAppendsAfterTruncation(crashed, reported)
      }
    }
    #expect(cuts > (isLong ? 40 : 10))
  }

  /// Checks that after a truncation, new records reuse the lost offsets and the lost records never reappear.
  private func checkAppendsAfterTruncation(_ fixture: StoreFixture, _ reported: [LogDamage]) throws
  {
    let before = [fixture.values(1), fixture.values(2)]
    let (one, other) = (try fixture.owner(1, epoch: 2), try fixture.owner(2, epoch: 2))
    #expect(fixture.append(one, ["\"new\""]) == nil)
    fixture.makeCheckpoint()
    for number in 0..<4 { #expect(fixture.append(other, ["\(number)"]) == nil) }
    let crashed = fixture.crashed()
    try crashed.open()
    #expect(crashed.store.report.dropped == [])
    #expect(crashed.values(1) == before[0] + ["\"new\""])
    #expect(crashed.values(2) == before[1] + ["0", "1", "2", "3"])
  }

  @Test func `a log file with a zeroed first block is reported and can be truncated`() throws {
    let (fixture, written) = try filled()
    let paths = fixture.disk.logs()
    var found = 0
    for path in paths {
      let crashed = fixture.crashed()
      crashed.disk.replace(
        path, with: [UInt8](repeating: 0, count: 512) + crashed.disk.bytes(of: path)[512...])
      guard let damage = damages(crashed).first else { continue }
      found += 1
      #expect(damage.file == path && damage.position == 0)
      try crashed.open { $0.truncatesDamaged = true }
      for shard in [1, 2] as [UInt64] {
        let values = crashed.values(shard)
        #expect(values == Array(written[shard]!.prefix(values.count)) && values.count >= 8)
      }
    }
    #expect(found >= 1)
  }

  @Test func `stale segments do not corrupt the records written after a truncation`() throws {
    let (fixture, _) = try filled()
    // A checkpoint writes all segments, and the process crashes before it is recorded.
    fixture.checkpoint(of: 0).setFailure(.failed("killed"))
    fixture.makeCheckpoint()
    let crashed = fixture.crashed()
    crashed.checkpoint(of: 0).setFailure(nil)
    let log = try #require(
      crashed.disk.logs().first {
        damages(corrupted(crashed, $0, at: 600)).first?.losses.isEmpty == false
      })
    let cut = corrupted(crashed, log, at: 600)
    try cut.open { $0.truncatesDamaged = true }
    let owner = try cut.owner(1, epoch: 2)
    var expected = cut.values(1)
    for number in 0..<30 {
      // The sizes differ from the earlier records, so that frames start at other positions.
      expected.append("\"\(number)" + String(repeating: "w", count: 37 * (number % 4)) + "\"")
      #expect(cut.append(owner, [expected.last!]) == nil)
      if number % 10 == 9 { cut.makeCheckpoint() }
    }
    #expect(cut.values(1) == expected)
    for from in expected.indices {
      #expect(cut.values(1, from: UInt64(from)).first == expected[from])
    }
  }

  private func corrupted(_ fixture: StoreFixture, _ path: String, at position: Int) -> StoreFixture
  {
    let copy = fixture.crashed()
    copy.disk.spoil(path, at: position)
    return copy
  }

  @Test func `corruption in two lanes is reported and truncated in both`() throws {
    let fixture = StoreFixture()
    try fixture.open(lanes: 2)
    for shard in [4, 5] as [UInt64] {
      let owner = try fixture.owner(shard)
      for number in 0..<5 { fixture.append(owner, [value(shard, number)]) }
    }
    let crashed = fixture.crashed()
    for lane in [0, 1] {
      let path = try #require(
        crashed.disk.logs(of: lane).first {
          crashed.disk.bytes(of: $0).contains { $0 != 0 }
        })
      crashed.disk.spoil(path, at: 512 + 80)
    }
    #expect {
      try crashed.open(lanes: 2)
    } throws: { error in
      if case StoreOpenError.damaged(let damages) = error { damages.count == 2 } else { false }
    }
    try crashed.open(lanes: 2) { $0.truncatesDamaged = true }
    #expect(crashed.store.report.dropped.count == 2)
    for shard in [4, 5] as [UInt64] { #expect(crashed.values(shard) == [value(shard, 0)]) }
  }
}
