// Tests generations: restarts, lost state, slow clocks and duplicate IDs.
import NIOCore
import Testing
import Wire

@testable import Membership

@Suite struct IdentityTests {
  @Test func `all nodes see a restart's new generation within a second`() {
    let network = TestNetwork.cluster(of: 10, seed: 51)
    let old = network.swim(4).claim.generation
    network.kill(4)
    let start = network.now
    network.restart(4, peers: [TestNetwork.endpoint(0)])
    #expect(
      network.run(atMost: .seconds(1)) {
        network.running.allSatisfy {
          let member = network.swim($0).member(TestNetwork.id(4))
          return member!.status == .alive && member!.claim.generation > old
        }
      })
    network.run(for: .seconds(10))
    for observer in network.running where observer != 4 {
      #expect(network.eventNames(of: 4, at: observer, since: start).last == "joined")
      #expect(!network.eventNames(of: 4, at: observer, since: start).contains("died"))
    }
    #expect(network.hasEqualRecords())
  }

  @Test func `a restart with lost state and a slow clock overrides the old generation`() {
    let network = TestNetwork.cluster(of: 10, seed: 52)
    let old = network.swim(4).claim.generation
    network.kill(4)
    network.restart(4, peers: [TestNetwork.endpoint(0)], generation: old - 3_600_000)
    #expect(
      network.run(atMost: .seconds(1)) {
        network.running.allSatisfy {
          network.swim($0).member(TestNetwork.id(4))?.claim.generation == old + 1
        }
      })
    network.run(for: .seconds(10))
    #expect(network.nodes[4].snapshots.last?.generation == old + 1)
    #expect(network.all(hold: 4, .alive))
  }

  @Test func `a restart with a slow clock overrides a dead record`() {
    let network = TestNetwork.cluster(of: 10, seed: 53)
    let old = network.swim(4).claim.generation
    network.kill(4)
    network.run(for: .seconds(5))
    #expect(network.all(hold: 4, .dead))
    network.restart(4, peers: [TestNetwork.endpoint(0)], generation: old - 3_600_000)
    #expect(network.run(atMost: .seconds(1)) { network.all(hold: 4, .alive) })
    #expect(network.swim(4).claim.generation > old)
  }

  @Test func `a restart at a new address with a slow clock pings the old address first`() {
    let network = TestNetwork.cluster(of: 5, seed: 54)
    let old = network.swim(4).claim.generation
    network.kill(4)
    let again = network.start(
      20, id: TestNetwork.id(4), peers: [TestNetwork.endpoint(0)], generation: old - 3_600_000)
    network.run(for: .milliseconds(50))
    #expect(network.swim(again).claim.generation == old - 3_600_000)
    network.run(for: .seconds(2))
    #expect(network.swim(again).claim.generation > old)
    network.run(for: .seconds(5))
    #expect(network.swim(0).member(TestNetwork.id(4))?.endpoint == TestNetwork.endpoint(20))
    #expect(network.swim(0).member(TestNetwork.id(4))?.status == .alive)
    #expect(network.hasEqualRecords())
  }

  @Test func `of two processes with the same ID, the earlier generation stops`() {
    let network = TestNetwork.cluster(of: 5, seed: 55)
    let again = network.start(20, id: TestNetwork.id(4), peers: [TestNetwork.endpoint(0)])
    network.run(for: .seconds(3))
    #expect(network.nodes[4].stopped == .superseded)
    #expect(network.nodes[again].stopped == nil)
    #expect(
      network.nodes[4].events.contains {
        if case .superseded(_, TestNetwork.endpoint(20)) = $0.event { true } else { false }
      })
    network.run(for: .seconds(5))
    #expect(network.swim(0).member(TestNetwork.id(4))?.status == .alive)
  }

  @Test(arguments: [true, false])
  func `a conflict ack from another address is accepted only with encryption`(
    isSealed: Bool
  ) throws {
    let network = TestNetwork.cluster(of: 2, seed: 61) {
      if isSealed { $0.keyring = Keyring([MemberKey(bytes: [UInt8](repeating: 7, count: 32))!]) }
    }
    var later = Envelope(keyring: network.keyring, label: "test", session: 97)
    func receive(_ message: Message, _ rumours: [GossipUpdate], from source: Endpoint) {
      var body = ByteBuffer()
      Codec.encode(message, rumours: rumours.map { Codec.encode($0) }, into: &body)
      _ = network.inject(later.seal(body), from: source, to: 1)
    }
    var claim = network.swim(1).claim
    claim.generation += 5
    let rumour = GossipUpdate(
      id: TestNetwork.id(1), claim: claim, profile: Profile(endpoint: TestNetwork.endpoint(20)))
    receive(.gossip(Gossip(from: TestNetwork.id(0))), [rumour], from: TestNetwork.endpoint(0))
    let idConflict = try #require(network.swim(1).identity.idConflict)
    let ack = Ack(
      sequence: idConflict.sequence, from: TestNetwork.id(1), generation: claim.generation,
      view: ViewMark(hash: 0, settled: 0))
    receive(.ack(ack), [], from: TestNetwork.endpoint(21))
    #expect(network.nodes[1].stopped == (isSealed ? .superseded : nil))
  }

  @Test func `of two processes with the same ID and generation, exactly one survives`() {
    let network = TestNetwork.cluster(of: 5, seed: 56)
    let generation = network.swim(4).claim.generation
    let again = network.start(
      20, id: TestNetwork.id(4), peers: [TestNetwork.endpoint(0)], generation: generation)
    network.run(for: .seconds(15))
    #expect([network.nodes[4].stopped, network.nodes[again].stopped].count { $0 == nil } == 1)
    #expect(network.swim(0).member(TestNetwork.id(4))?.status == .alive)
  }

  @Test func `a ping for another ID is not acknowledged`() {
    let network = TestNetwork.cluster(of: 2, seed: 57)
    let ping = Ping(
      sequence: 1, from: TestNetwork.id(0), generation: 1, target: MemberID("other")!,
      targetGeneration: 0, view: ViewMark(hash: 0, settled: 0))
    #expect(network.ask(ping, of: 1).isEmpty)
    let own = Ping(
      sequence: 1, from: TestNetwork.id(0), generation: 1, target: TestNetwork.id(1),
      targetGeneration: 0, view: ViewMark(hash: 0, settled: 0))
    #expect(network.ask(own, of: 1).count == 1)
  }

  @Test func `the ack to a ping for an earlier generation includes the current record`() throws {
    let network = TestNetwork.cluster(of: 2, seed: 58)
    let ping = Ping(
      sequence: 1, from: TestNetwork.id(0), generation: 1, target: TestNetwork.id(1),
      targetGeneration: 5, view: ViewMark(hash: 0, settled: 0))
    let answer = try #require(network.ask(ping, of: 1).first)
    #expect(answer.rumours.contains { $0.id == TestNetwork.id(1) })
  }

  @Test func `without encryption, a response to an unknown sender is no larger than the request`() {
    let network = TestNetwork.cluster(of: 3, seed: 59)
    // Queue an update that could be piggybacked.
    network.perform(.setMetadata(try! Metadata(pairs: [("zone", "a")])), on: 1)
    let ping = Ping(
      sequence: 1, from: MemberID("stranger")!, generation: 1, target: TestNetwork.id(1),
      targetGeneration: 5, view: ViewMark(hash: 0, settled: 0))
    let (request, responses) = network.exchange(
      .ping(ping), from: Endpoint("10.0.0.1:5000")!, with: 1)
    #expect(responses.count == 1)
    #expect(responses.allSatisfy { $0.readableBytes <= request.readableBytes })
  }

  @Test func `without encryption, a ping request for a non-member is ignored`() {
    let network = TestNetwork.cluster(of: 3, seed: 60)
    let request = PingRequest(
      sequence: 1, from: MemberID("stranger")!, target: TestNetwork.id(2),
      endpoint: Endpoint("10.0.0.2:53")!, remainingMilliseconds: 500)
    #expect(
      network.exchange(.pingRequest(request), from: Endpoint("10.0.0.1:5000")!, with: 1).responses
        .isEmpty)
    #expect(
      network.exchange(.pingRequest(request), from: TestNetwork.endpoint(0), with: 1).responses
        .isEmpty)
  }
}

extension TestNetwork {
  /// Sends a message to a node, and returns the request and the datagrams that the node sent back.
  func exchange(
    _ message: Message, rumours: [GossipUpdate] = [], from source: Endpoint, with index: Int
  ) -> (request: ByteBuffer, responses: [ByteBuffer]) {
    var envelope = Envelope(keyring: keyring, label: "test", session: 99)
    var body = ByteBuffer()
    Codec.encode(message, rumours: rumours.map { Codec.encode($0) }, into: &body)
    let request = envelope.seal(body)
    let actions = inject(request, from: source, to: index)
    let responses: [ByteBuffer] = actions.compactMap {
      if case .send(let bytes, let to) = $0, to == source { bytes } else { nil }
    }
    return (request, responses)
  }

  /// Sends a ping from node 0's address and returns the acks.
  func ask(_ ping: Ping, of index: Int) -> [Packet] {
    var envelope = Envelope(keyring: keyring, label: "test", session: 98)
    return exchange(.ping(ping), from: Self.endpoint(0), with: index).responses.compactMap {
      guard let body = try? envelope.open($0.readableBytesView),
        let packet = try? Codec.decode(body), case .ack = packet.message
      else { return nil }
      return packet
    }
  }
}
