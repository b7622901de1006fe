// Tests that a change of the lane count preserves all data, even if it is interrupted.
import Engine
import Testing
import Wire

@Suite struct `Changing the number of lanes` {
  private func check(_ fixture: StoreFixture, _ written: [UInt64: [String]]) {
    for (shard, values) in written { #expect(fixture.values(shard) == values, "shard \(shard)") }
  }

  private func filled() throws -> (StoreFixture, [UInt64: [String]]) {
    let fixture = StoreFixture()
    try fixture.open(lanes: 2)
    var written: [UInt64: [String]] = [:]
    for shard in 1...5 as ClosedRange<UInt64> {
      let owner = try fixture.owner(shard)
      for number in 0..<8 {
        let value = "\"\(shard) \(number) " + String(repeating: "l", count: 40 * number) + "\""
        let extras = number == 6 ? FrameExtras.producer("p", 6) : .none
        #expect(fixture.append(owner, [value], extras: extras) == nil)
        written[shard, default: []].append(value)
        if shard == 3, number == 3 { fixture.makeCheckpoint() }
      }
    }
    return (fixture, written)
  }

  @Test func `records, epochs and deduplication metadata survive each change`() throws {
    var (fixture, written) = try filled()
    for (round, lanes) in [3, 1, 4, 2, 2].enumerated() {
      fixture = fixture.crashed()
      try fixture.open(lanes: lanes)
      check(fixture, written)
      for shard in 1...5 as ClosedRange<UInt64> {
        let owner = try fixture.owner(shard, epoch: UInt64(round) + 2)
        #expect(fixture.append(owner, ["\(round)"]) == nil)
        written[shard]!.append("\(round)")
        #expect(throws: LogError.self) { try fixture.owner(shard, epoch: UInt64(round) + 1) }
      }
      check(fixture, written)
      let names = Set(fixture.disk.paths(below: "lanes/").map { $0.split(separator: "/")[1] })
      #expect(names.count == lanes, "the former lanes' files are gone: \(names)")
    }
    let executor = fixture.executor(of: 4)
    let recovered = Box<ShardRecovery>()
    let owner = Owner(
      fixture.store, ShardID(4), epoch: Epoch(99), tail: .zero, time: Timestamp(milliseconds: 0))
    fixture.scheduler.on(executor) {
      fixture.store.open(ShardID(4), epoch: Epoch(99), client: owner) { result in
        if case .success(let recovery) = result { recovered.set(recovery) }
      }
    }
    #expect(recovered.value?.stamps.map(\.extras) == [.producer("p", 6)])
  }

  @Test func `a change of the lane count can be interrupted at any step`() throws {
    let (fixture, written) = try filled()
    for number in 0... {
      let crashed = fixture.crashed()
      let countdown = Countdown(number)
      crashed.disk.setFault { _, _ in countdown.isOver() ? .inputOutput : nil }
      try? crashed.open(lanes: 3)
      let wasReached = countdown.left < 0
      crashed.disk.setFault(nil)
      for lanes in [3, 2] {
        let next = crashed.crashed()
        try next.open(lanes: lanes)
        check(next, written)
      }
      if !wasReached { break }
      #expect(number < 1000)
    }
  }
}
