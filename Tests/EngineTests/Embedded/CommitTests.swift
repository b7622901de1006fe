// Tests group commit: visibility only after the sync, sharing of syncs, and the reporting of failures.
import Engine
import Testing
import Wire

@Suite struct `Commits` {
  /// Counts the groups that were written and synced, and ignores the syncs of newly created files.
  private func syncs(_ fixture: StoreFixture) -> Int {
    let operations = fixture.disk.operations
    return zip(operations, operations.dropFirst()).count { one, next in
      one.hasPrefix("write lanes/0/wal") && next == "sync" + one.dropFirst("write".count)
    }
  }

  @Test func `a record is neither acknowledged nor readable before the sync`() throws {
    let fixture = try StoreFixture.opened()
    let owner = try fixture.owner(1)
    let before = syncs(fixture)
    fixture.scheduler.asCurrent(fixture.executor(of: 1)) { owner.append(["1"]) }
    var steps = 0
    while fixture.scheduler.run(jobsMax: 1) > 0 {
      steps += 1
      #expect(owner.received.isEmpty || syncs(fixture) > before)
    }
    #expect(steps > 2 && owner.received == [.committed(Offset(0)..<Offset(1))])
    #expect(syncs(fixture) == before + 1)
  }

  @Test func `frames staged during a commit share the next sync`() throws {
    let fixture = try StoreFixture.opened()
    let (one, other) = (try fixture.owner(1), try fixture.owner(2))
    let before = syncs(fixture)
    fixture.scheduler.asCurrent(fixture.executor(of: 1)) { one.append(["1"]) }
    fixture.scheduler.run(jobsMax: 1)  // Runs the flush, which starts the first commit.
    fixture.scheduler.asCurrent(fixture.executor(of: 1)) {
      for value in 2...10 { one.append(["\(value)"]) }
      other.append(["\"other\""])
    }
    fixture.scheduler.run()
    #expect(syncs(fixture) == before + 2)
    #expect(fixture.values(1) == (1...10).map { "\($0)" })
    #expect(fixture.values(2) == ["\"other\""])
  }

  @Test func `a failed sync is reported as an unknown outcome, and the lane continues`() throws {
    let fixture = try StoreFixture.opened()
    let (owner, other) = (try fixture.owner(1), try fixture.owner(2))
    fixture.append(owner, ["1"])
    fixture.disk.forgetOperations()
    fixture.disk.setFault { operation, path in
      operation == "sync" && path.contains("wal") ? .inputOutput : nil
    }
    fixture.scheduler.on(fixture.executor(of: 1)) {
      owner.append(["2"])
      other.append(["\"b\""])
    }
    #expect(syncs(fixture) == 1)
    for one in [owner, other] {
      guard case .undecided(.device) = one.received.last else {
        Issue.record("\(one.received)")
        continue
      }
    }
    #expect(fixture.values(1) == ["1"], "what is undecided is not shown")
    let crashed = fixture.crashed()
    try crashed.open()
    #expect([["1"], ["1", "2"]].contains(crashed.values(1)), "the append is atomic")

    fixture.disk.setFault(nil)
    fixture.scheduler.advance(by: .seconds(30))
    #expect(fixture.append(owner, ["3"]) == nil)
    #expect(fixture.values(1) == ["1", "3"])
    let again = fixture.crashed()
    try again.open()
    #expect(again.values(1) == ["1", "3"] && again.values(2) == [])
  }

  @Test func `repeated sync failures lose no acknowledged record`() throws {
    let fixture = try StoreFixture.opened()
    let owner = try fixture.owner(1)
    var written: [String] = []
    for round in 0..<40 {
      fixture.disk.setFault { operation, path in
        round % 3 == 1 && operation == "sync" && path.contains("wal") ? .inputOutput : nil
      }
      if fixture.append(owner, ["\(round)"]) == nil { written.append("\(round)") }
      fixture.disk.setFault(nil)
      if round % 7 == 0 { fixture.makeCheckpoint() }
      #expect(fixture.values(1) == written)
      let crashed = fixture.crashed()
      try crashed.open()
      let found = crashed.values(1)
      #expect(found == written || found == written + ["\(round)"])
    }
    #expect(written.count == 27)
  }

  @Test func `a write to a full disk has no effect and reports the cause`() throws {
    let fixture = try StoreFixture.opened()
    let owner = try fixture.owner(1)
    fixture.append(owner, ["1"])
    fixture.disk.setFault { operation, path in
      operation == "write" && path.contains("wal") ? .full : nil
    }
    #expect(fixture.append(owner, ["2"]) == .full)
    #expect(fixture.store.unready == "the disk is full")
    fixture.disk.setFault(nil)
    let crashed = fixture.crashed()
    try crashed.open()
    #expect(crashed.values(1) == ["1"])
    #expect(fixture.append(owner, ["3"]) == .full, "until free space was seen")
    fixture.scheduler.advance(by: .seconds(3))
    #expect(fixture.store.unready == nil)
    #expect(fixture.append(owner, ["4"]) == nil)
    #expect(fixture.values(1) == ["1", "4"])
  }

  @Test
  func `an owner that is notified of a failure may append to a shard that is not notified yet`()
    throws
  {
    let fixture = try StoreFixture.opened()
    let (one, other) = (try fixture.owner(1), try fixture.owner(2))
    fixture.disk.setFault { operation, path in
      operation == "sync" && path.contains("wal") ? .inputOutput : nil
    }
    let answers = Countdown(3)
    let next = Confined((one, other), to: fixture.executor(of: 1))
    fixture.scheduler.on(fixture.executor(of: 1)) {
      // This imitates a connection that sends its next request as soon as it has a response.
      one.append(["1"]) { _ in next.value.1.append(["\"after 1\""]) { _ in _ = answers.isOver() } }
      other.append(["2"]) { _ in
        _ = answers.isOver()
        next.value.0.append(["\"after 2\""]) { _ in _ = answers.isOver() }
      }
    }
    #expect(answers.left == 0, "each append gets one result")
    fixture.disk.setFault(nil)
    fixture.scheduler.advance(by: .seconds(3))
    #expect(fixture.append(one, ["\"3\""]) == nil && fixture.append(other, ["\"4\""]) == nil)
    #expect(fixture.values(1).last == "\"3\"" && fixture.values(2).last == "\"4\"")
    let crashed = fixture.crashed()
    try crashed.open()
    #expect(crashed.values(1) == fixture.values(1) && crashed.values(2) == fixture.values(2))
  }

  @Test func `appends continue when the clock steps back`() throws {
    let fixture = try StoreFixture.opened()
    let owner = try fixture.owner(1)
    fixture.scheduler.on(fixture.executor(of: 1)) {
      owner.append(["1"], at: Timestamp(milliseconds: 90_000_000))
      owner.append(["2"], at: Timestamp(milliseconds: 5))
    }
    #expect(fixture.values(1) == ["1", "2"])
    fixture.makeCheckpoint()
    let crashed = fixture.crashed()
    try crashed.open()
    let policy = Retention(age: .seconds(1), bytes: nil)
    let expired = crashed.scheduler.on(crashed.executor(of: 1)) {
      crashed.store.expired(ShardID(1), policy: policy, now: Timestamp(milliseconds: 6))
    }
    #expect(expired == nil, "records of the future are not old")
  }
}
