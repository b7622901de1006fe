// Tests the member list and its hash index.
import Testing
import Wire

@testable import Membership

@Suite struct `A member list` {
  static let names = (0..<30).map { "n\($0)" }

  /// Returns a random update about one of a few members.
  static func rumour(_ random: inout Random) -> GossipUpdate {
    let id = MemberID(names[random.below(12)])!
    let claim = `Claim precedence`.any(&random)
    let host =
      UInt32(random.oneIn(2) ? 1 : id.place % 100 + claim.generation * 1000) + claim.incarnation
    return GossipUpdate(
      id: id, claim: claim,
      profile: Profile(endpoint: Endpoint(ipv4: 0x0a00_0001 + host, port: 7000)!),
      ageSeconds: claim.status.isPresent ? 0 : UInt32(random.below(100)))
  }

  static func memberList(of count: Int) -> MemberList {
    var memberList = MemberList(own: member("own"))
    for number in 0..<count {
      _ = memberList.merge(member("n\(number)").rumour(at: seconds(0)), at: seconds(0))
    }
    return memberList
  }

  @Test func `contains the local member and reports the change from each update`() {
    var memberList = MemberList(own: member("own"))
    let joined = memberList.merge(member("n1").rumour(at: seconds(3)), at: seconds(3))
    #expect(joined?.before == nil)
    #expect(joined?.after == member("n1", since: seconds(3)))
    #expect(memberList.merge(member("n1").rumour(at: seconds(4)), at: seconds(4)) == nil)

    let suspected = memberList.merge(member("n1", .suspect).rumour(at: seconds(5)), at: seconds(5))
    #expect(suspected?.before == member("n1", since: seconds(3)))
    #expect(suspected?.after == member("n1", .suspect, since: seconds(5)))
    #expect(memberList.merge(member("n1", .alive).rumour(at: seconds(6)), at: seconds(6)) == nil)
    #expect(memberList.members.map(\.id.text) == ["own", "n1"])
    #expect(memberList.presentCount == 2)
    #expect(memberList.count(.suspect) == 1)
  }

  @Test func `ignores updates about the local member`() {
    var random = Random(seed: 1)
    var memberList = MemberList(own: member("own"))
    #expect(
      memberList.merge(member("own", .dead, generation: 9).rumour(at: seconds(1)), at: seconds(1))
        == nil)
    #expect(memberList.own == member("own"))
    memberList.updateOwn(member("own", .left, generation: 9))
    #expect(memberList["own".id] == member("own", .left, generation: 9))
    #expect(memberList.presentCount == 0)
    #expect(memberList.draw(5, from: .left, random: &random).isEmpty)
  }

  @Test func `tracks when each status began`() {
    var memberList = MemberList(own: member("own"))
    for (incarnation, status, at, since) in [
      (1, Status.alive, 10.0, 10.0), (2, .alive, 20, 10), (2, .suspect, 30, 30),
      (3, .alive, 40, 40),
    ] as [(UInt32, Status, Double, Double)] {
      let rumour = member("n1", status, incarnation: incarnation).rumour(at: seconds(at))
      #expect(memberList.merge(rumour, at: seconds(at))?.after.since == seconds(since))
    }
    // A new generation resets `since`.
    let reborn = member("n1", generation: 2).rumour(at: seconds(50))
    #expect(memberList.merge(reborn, at: seconds(50))?.after.since == seconds(50))
    let gone = member("n1", .dead, generation: 2, since: seconds(0)).rumour(at: seconds(45))
    #expect(memberList.merge(gone, at: seconds(100))?.after.since == seconds(55))
  }

  @Test(arguments: UInt64(1)...60)
  func `does not depend on the order or duplication of updates`(seed: UInt64) {
    var random = Random(seed: seed)
    let rumours = (0..<60).map { _ in Self.rumour(&random) }
    let repeated = rumours + (0..<30).map { _ in rumours[random.below(60)] }
    var (one, two) = (MemberList(own: member("own")), MemberList(own: member("own")))
    for rumour in rumours { _ = one.merge(rumour, at: seconds(500)) }
    for rumour in repeated.shuffled(using: &random) { _ = two.merge(rumour, at: seconds(500)) }
    #expect(one.digest == two.digest)
    #expect(one.members.map(\.claim).count == two.count)
    for member in one.members {
      let other = two[member.id]
      #expect(other?.claim == member.claim)
      // `since` may depend on the order for present members, but not for dead or left ones.
      if !member.status.isPresent { #expect(other?.since == member.since) }
    }
    // Each record holds the greatest claim.
    for id in Set(rumours.map(\.id)) {
      #expect(one[id]?.claim == rumours.filter { $0.id == id }.map(\.claim).max())
    }
  }

  @Test(arguments: UInt64(1)...30)
  func `matches a model under random operations`(seed: UInt64) {
    var random = Random(seed: seed)
    var memberList = MemberList(own: member("own"))
    var model: [MemberID: Member] = ["own".id: memberList.own]
    for step in 0..<300 {
      let now = seconds(Double(step) * (random.oneIn(20) ? 900 : 10))
      let rumour = Self.rumour(&random)
      if let change = memberList.merge(rumour, at: now) {
        #expect(change.before == model[rumour.id])
        #expect(change.after.claim == rumour.claim)
        model[rumour.id] = change.after
      } else if let known = memberList[rumour.id] {
        model[rumour.id] = known
      }
      if random.oneIn(10) {
        let later = now + MemberList.memory - .seconds(random.below(2000))
        let forgotten = memberList.expire(at: later)
        let due = model.values.filter {
          !$0.status.isPresent && $0.since <= later - MemberList.memory
        }
        #expect(Set(forgotten) == Set(due))
        for member in due { model[member.id] = nil }
      }
      #expect(Set(memberList.members) == Set(model.values))
      for status in Status.allCases {
        #expect(memberList.count(status) == model.values.count { $0.status == status })
      }
      let others = model.values.filter { $0.id != "own".id }
      #expect(Set(memberList.others(.present)) == Set(others.filter(\.status.isPresent)))
      #expect(Set(memberList.others(.dead)) == Set(others.filter { $0.status == .dead }))
      #expect(Set(memberList.others(.left)) == Set(others.filter { $0.status == .left }))
      let position = rumour.profile.endpoint
      let reached = model.values.filter { $0.endpoint == position }
      let found = memberList.member(at: position)
      #expect((found == nil) == reached.isEmpty)
      if let found {
        #expect(reached.contains(found))
        #expect(found.status.isPresent || reached.allSatisfy { !$0.status.isPresent })
      }
    }
    var fresh = MemberList(own: member("own"))
    for member in memberList.others(.present) {
      _ = fresh.merge(member.rumour(at: seconds(0)), at: seconds(0))
    }
    for kind in [MemberList.Kind.dead, .left] {
      for member in memberList.others(kind) {
        _ = fresh.merge(member.rumour(at: member.since), at: member.since)
      }
    }
    #expect(fresh.digest == memberList.digest)
  }

  @Test func `changes one digest bucket when a record changes`() {
    let memberList = Self.memberList(of: 200)
    for member in Array(memberList.others(.present)) {
      var other = memberList
      let claim = member.claim.with(.suspect)
      _ = other.merge(
        GossipUpdate(id: member.id, claim: claim, profile: member.profile), at: seconds(1))
      #expect(other.digest.hash != memberList.digest.hash)
      let differing = (0..<ViewDigest.bucketCount).filter {
        other.digest.buckets[$0] != memberList.digest.buckets[$0]
      }
      #expect(differing == [ViewDigest.bucket(of: member.id)])
    }
  }

  @Test func `has the same digest on every machine and in every version`() {
    var memberList = MemberList(own: member("n1", generation: 1_700_000_000_000, incarnation: 2))
    _ = memberList.merge(member("n2", .left, generation: 3).rumour(at: seconds(0)), at: seconds(0))
    #expect(memberList.digest.hash == 0xedd47259e1f6f9e0)
  }

  @Test func `samples distinct members uniformly and skips the excluded one`() {
    var random = Random(seed: 7)
    let memberList = Self.memberList(of: 10)
    var drawn: [MemberID: Int] = [:]
    for _ in 0..<9000 {
      let three = memberList.draw(3, from: .present, except: "n4".id, random: &random)
      #expect(Set(three.map(\.id)).count == 3)
      for member in three { drawn[member.id, default: 0] += 1 }
    }
    // The expected count is 3000, with a standard deviation of 45.
    #expect(drawn.count == 9)
    #expect(drawn.values.allSatisfy { 2750...3250 ~= $0 })
    #expect(drawn["n4".id] == nil && drawn["own".id] == nil)
  }

  @Test func `samples at most the available members`() {
    var random = Random(seed: 7)
    let memberList = Self.memberList(of: 2)
    #expect(
      Set(memberList.draw(9, from: .present, random: &random).map(\.id.text)) == ["n0", "n1"])
    #expect(
      memberList.draw(9, from: .present, except: "n0".id, random: &random).map(\.id.text) == ["n1"])
    #expect(memberList.draw(1, from: .dead, random: &random).isEmpty)
    #expect(memberList.draw(0, from: .present, random: &random).isEmpty)
  }

  @Test
  func `retains departed members for 72 hours and ignores older updates`() {
    var memberList = MemberList(own: member("own"))
    let hour = 3600.0
    let dead = member("n1", .dead, since: seconds(0)).rumour(at: seconds(70 * hour))
    #expect(memberList.merge(dead, at: seconds(1000 * hour)) != nil)
    #expect(memberList.nextExpiry == seconds(1002 * hour))
    #expect(memberList.expire(at: seconds(1002 * hour - 1)).isEmpty)
    #expect(memberList.expire(at: seconds(1002 * hour)).map(\.id.text) == ["n1"])
    #expect(memberList.count == 1)
    #expect(memberList.nextExpiry == nil)
    #expect(memberList.digest == MemberList(own: member("own")).digest)

    let old = member("n1", .left, since: seconds(0)).rumour(at: seconds(72 * hour))
    #expect(memberList.merge(old, at: seconds(1003 * hour)) == nil)
    #expect(memberList.count == 1)
  }

  @Test func `keeps the oldest reported age of a departed member`() {
    var memberList = MemberList(own: member("own"))
    let dead = member("n1", .dead, since: seconds(0))
    _ = memberList.merge(dead.rumour(at: seconds(10)), at: seconds(500))
    #expect(memberList.merge(dead.rumour(at: seconds(12)), at: seconds(500)) == nil)
    #expect(memberList["n1".id]?.since == seconds(488))
    #expect(memberList.merge(dead.rumour(at: seconds(5)), at: seconds(500)) == nil)
    #expect(memberList["n1".id]?.since == seconds(488))
    #expect(memberList.nextExpiry == seconds(488) + MemberList.memory)
  }

  @Test func `holds 20,000 members and counts rejections`() {
    var memberList = Self.memberList(of: MemberList.membersMax - 1)
    #expect(memberList.merge(member("last").rumour(at: seconds(0)), at: seconds(0)) == nil)
    #expect(memberList.count == MemberList.membersMax)
    #expect(memberList.refusedCount == 1)
    // Updates about known members are still accepted.
    #expect(memberList.merge(member("n5", .dead).rumour(at: seconds(0)), at: seconds(0)) != nil)
  }

  @Test func `evicts the oldest departed members when full`() {
    var memberList = Self.memberList(of: MemberList.membersMax - 1)
    for number in 0..<32 {
      let status: Status = number % 2 == 0 ? .dead : .left
      let gone = member("n\(number)", status).rumour(at: seconds(0))
      #expect(memberList.merge(gone, at: seconds(Double(100 - number))) != nil)
    }
    #expect(memberList.merge(member("dead", .dead).rumour(at: seconds(0)), at: seconds(200)) == nil)
    #expect(memberList.merge(member("new").rumour(at: seconds(0)), at: seconds(200)) != nil)
    // Three of the 32 records are evicted.
    #expect(["n31", "n30", "n29"].allSatisfy { memberList[$0.id] == nil })
    #expect(memberList["n28".id]?.status == .dead)
    #expect(memberList["new".id]?.status == .alive)
    #expect(memberList.count == MemberList.membersMax - 2)
    #expect(memberList.count(.dead) + memberList.count(.left) == 29)
    #expect(memberList.refusedCount == 1)
  }

  @Test func `uses at most 120 bytes per record`() {
    // This counts the record and its two list indexes. The two hash tables use the remaining bytes.
    let bytes = MemoryLayout<Member?>.stride + 2 * MemoryLayout<Int32>.stride
    #expect(bytes <= 96)
  }
}

extension String {
  var id: MemberID { MemberID(self)! }
}

@Suite struct `A slot table` {
  @Test(arguments: UInt64(1)...20)
  func `matches a model, including hash collisions`(seed: UInt64) {
    var random = Random(seed: seed)
    var table = SlotTable()
    var model: [[Int]] = Array(repeating: [], count: 8)
    func hash(_ key: Int) -> UInt64 {
      [0, 1 << 32, 2 << 32, 7 << 32, 8 << 32, 9 << 32, 63 << 32, .max][key]
    }
    for slot in 0..<400 {
      let key = random.below(8)
      if random.below(5) < 3 {
        table.insert(hash(key), slot: slot)
        model[key].append(slot)
      } else if let taken = model[key].indices.first {
        table.remove(hash(key), slot: model[key].remove(at: taken))
      }
      for key in model.indices {
        var found: [Int] = []
        var cursor = table.start(hash(key))
        while let slot = table.next(hash(key), &cursor) { found.append(slot) }
        #expect(found.sorted() == model[key])
      }
    }
  }
}
