// Property tests of one node: valid event order, bounded state, and independence of input order and duplicates.
import NIOCore
import Samples
import Testing
import Wire

@testable import Membership

@Suite struct PropertyTests {
  /// Applies one random input, which is usually well-formed.
  static func disturb(_ node: inout SingleNode, _ random: inout Random) {
    let names = SingleNode.names + [SingleNode.id]
    let from = names[random.below(7)]
    let target = names[random.below(7)]
    let source = Endpoint(ipv4: 0x0a00_0001 + UInt32(random.below(9)), port: 7000)!
    let rumours = (0..<random.below(4)).map { _ in
      SingleNode.rumour(about: names[random.below(7)], &random)
    }
    let mark = ViewMark(hash: random.next(), settled: UInt8(random.below(256)))
    // Use sequence numbers of both direct and relayed pings.
    let sequence = UInt32(random.below(400)) | (random.oneIn(4) ? 1 << 31 : 0)
    let generation = UInt64(random.below(9))
    var message = Message.gossip(Gossip(from: from))
    switch random.below(12) {
    case 0, 1:
      message = .ping(
        Ping(
          sequence: sequence, from: from, generation: generation, target: target,
          targetGeneration: UInt64(random.below(9)), view: mark))
    case 2, 3:
      // An ack from the node's own ID could stop the node. `IdentityTests` covers that.
      let from = from == SingleNode.id ? target : from
      guard from != SingleNode.id else { return }
      message = .ack(Ack(sequence: sequence, from: from, generation: generation, view: mark))
    case 4: message = .nack(Nack(sequence: sequence, from: from))
    case 5:
      message = .pingRequest(
        PingRequest(
          sequence: sequence, from: from, target: target, endpoint: source,
          remainingMilliseconds: UInt16(random.below(1000))))
    case 6: return streams(&node, rumours, from, &random)
    case 7:
      return node.input { swim, now, actions in
        if random.oneIn(2) {
          swim.hint(.connectionFailed, about: from, at: now, into: &actions)
        } else {
          swim.refused(by: source, at: now, into: &actions)
        }
      }
    case 8 where random.oneIn(3):
      let metadata = try! Metadata(pairs: [("load", "\(random.below(5))")])
      return node.input { swim, now, actions in
        swim.perform(.setMetadata(metadata), at: now, into: &actions)
      }
    default: break
    }
    node.receive(message, rumours, from: source)
  }

  /// Connects or closes an outgoing stream, or sends an offer on an incoming one.
  private static func streams(
    _ node: inout SingleNode, _ rumours: [GossipUpdate], _ from: MemberID, _ random: inout Random
  ) {
    let ends: [StreamEnd] = [.refused, .reset, .ended, .timedOut, .unreachable]
    let own = StreamID(UInt64(random.below(100)) * 2)
    let accepted = StreamID(UInt64(random.below(1 << 20)) * 2 + 1)
    let end = ends[random.below(5)]
    let buckets = (0..<256).map { _ in UInt64(random.below(2)) }
    let offer = Offer(from: from, generation: 4, isJoin: random.oneIn(2), buckets: buckets)
    let body = node.body(.offer(offer), rumours)
    var envelope = Envelope(keyring: nil, label: "test", session: 7)
    var seal = StreamEnvelope(number: 2, isOpener: true)
    let frame = envelope.seal(body, on: &seal)
    let source = Endpoint(ipv4: 0x0a00_0001 + UInt32(random.below(9)), port: 40_000)!
    let isAccepted = random.oneIn(2)
    let choice = random.below(3)
    node.input { swim, now, actions in
      guard isAccepted else {
        return swim.stream(choice == 0 ? .connected : .closed(end), own, at: now, into: &actions)
      }
      swim.stream(.accepted(from: source), accepted, at: now, into: &actions)
      swim.stream(.frame(frame.readableBytesView), accepted, at: now, into: &actions)
      swim.stream(.closed(end), accepted, at: now, into: &actions)
    }
  }

  /// `SingleNode` checks after each step that claims only grow, events are in order, views are correct and distinct,
  /// packets and queues are bounded, and timers make progress.
  @Test(arguments: seeds(60))
  func `random input keeps records and events valid`(seed: UInt64) {
    var random = Random(seed: seed)
    var node = SingleNode(seed: seed)
    for _ in 0..<400 {
      Self.disturb(&node, &random)
      if random.oneIn(3) {
        node.advance(by: .milliseconds(random.below(random.oneIn(5) ? 9000 : 200)))
      }
    }
    #expect(!node.swim.isStopped)
    node.advance(by: .seconds(60))
    #expect(node.swim.claim.status == .alive)
    #expect(node.events.count > 8)
  }

  @Test(arguments: seeds())
  func `the node overrides any claim about itself within two seconds`(seed: UInt64) {
    var random = Random(seed: seed)
    var node = SingleNode(seed: seed)
    for _ in 0..<20 {
      let said = (0...random.below(4)).map { _ in SingleNode.rumour(about: SingleNode.id, &random) }
      for rumour in said {
        node.receive(
          .gossip(Gossip(from: SingleNode.names[0])), [rumour],
          from: SingleNode.profile(SingleNode.names[0], 1, 0).endpoint)
      }
      node.advance(by: .seconds(2))
      for rumour in said {
        let isTrue = rumour.claim == node.swim.claim && rumour.profile == node.swim.own.profile
        #expect(node.swim.claim > rumour.claim || isTrue)
      }
    }
    #expect(node.swim.claim.status == .alive)
  }

  @Test func `a repeated suspicion is refuted once`() {
    var node = SingleNode(seed: 1)
    let accusation = node.swim.own.suspicion(by: SingleNode.names[1], isRefused: false)
    let source = SingleNode.profile(SingleNode.names[0], 1, 0).endpoint
    let claim = node.swim.claim
    for _ in 0..<50 {
      node.receive(.gossip(Gossip(from: SingleNode.names[0])), [accusation], from: source)
    }
    #expect(node.swim.claim.generation == claim.generation)
    #expect(node.swim.claim.incarnation == claim.incarnation + 1)
    #expect(node.swim.localHealthScore == 1)
  }

  @Test(arguments: seeds(40))
  func `the order and duplication of updates do not affect the records`(seed: UInt64) {
    var random = Random(seed: seed)
    let rumours = (0..<40).map { _ in
      SingleNode.rumour(about: SingleNode.names[random.below(6)], &random)
    }
    let repeated = rumours + (0..<40).map { _ in rumours[random.below(40)] }
    let source = SingleNode.endpoint
    var (one, two) = (SingleNode(seed: 1), SingleNode(seed: 1))
    for rumour in rumours {
      one.receive(.gossip(Gossip(from: SingleNode.names[0])), [rumour], from: source)
    }
    for rumour in repeated.shuffled(using: &random) {
      two.receive(.gossip(Gossip(from: SingleNode.names[0])), [rumour], from: source)
    }
    #expect(one.swim.viewHash == two.swim.viewHash)
    for id in SingleNode.names { #expect(one.swim.member(id)?.claim == two.swim.member(id)?.claim) }
  }

  @Test(arguments: seeds())
  func `duplicated datagrams produce the same events`(seed: UInt64) {
    var (one, two) = (SingleNode(seed: seed), SingleNode(seed: seed))
    var random = Random(seed: seed)
    // The sender has a high generation and stays current, so the node sends it no corrections.
    let speaker = MemberID("speaker")!
    let source = Endpoint("10.0.0.99:7000")!
    let profile = Profile(endpoint: source)
    let alive = GossipUpdate(
      id: speaker, claim: Claim(generation: 99, incarnation: 0, status: .alive), profile: profile)
    for _ in 0..<150 {
      let rumour = SingleNode.rumour(about: SingleNode.names[random.below(6)], &random)
      let datagram = one.datagram(.gossip(Gossip(from: speaker)), [alive, rumour])
      one.receive(datagram, from: source)
      for _ in 0...random.below(3) { two.receive(datagram, from: source) }
      let wait = Duration.milliseconds(random.below(400))
      one.advance(by: wait)
      two.advance(by: wait)
      #expect(one.events == two.events)
      #expect(one.swim.viewHash == two.swim.viewHash)
    }
  }

  @Test func `repeated suspicions and refutations leak no timers or updates`() {
    var node = SingleNode(seed: 3)
    let id = SingleNode.names[0]
    let endpoint = SingleNode.profile(id, 3, 0).endpoint
    for second in 0..<UInt32(1000) {
      let alive = GossipUpdate(
        id: id, claim: Claim(generation: 3, incarnation: second, status: .alive),
        profile: Profile(endpoint: endpoint))
      let suspect = GossipUpdate(
        id: id, claim: alive.claim.with(.suspect), profile: alive.profile,
        accuser: SingleNode.names[1])
      node.receive(.gossip(Gossip(from: id)), [alive, suspect], from: endpoint)
      node.advance(by: .seconds(1))
    }
    #expect(node.swim.timerCount <= 64)
    #expect(node.swim.queuedRumours <= 8)
  }

  @Test(arguments: seeds(10))
  func `an unknown sender never receives more bytes than it sent`(seed: UInt64) {
    var random = Random(seed: seed)
    var node = SingleNode(seed: seed)
    for id in SingleNode.names {
      node.receive(
        .gossip(Gossip(from: id)), [SingleNode.rumour(about: id, &random)],
        from: SingleNode.endpoint)
    }
    let outsider = Endpoint("192.0.2.1:53")!
    let mark = ViewMark(hash: 1, settled: 255)
    for id in SingleNode.names + [SingleNode.id] {
      for message in [
        Message.ping(
          Ping(
            sequence: 1, from: id, generation: 1, target: SingleNode.id, targetGeneration: 1,
            view: mark)),
        .ack(Ack(sequence: 1, from: id, generation: 1, view: mark)),
        .nack(Nack(sequence: 1, from: id)),
        .gossip(Gossip(from: id)),
        .pingRequest(
          PingRequest(
            sequence: 1, from: id, target: SingleNode.names[0], endpoint: outsider,
            remainingMilliseconds: 500)),
      ] {
        let datagram = node.datagram(message)
        node.receive(datagram, from: outsider)
        var sent = 0
        for case .send(let bytes, let to) in node.actions where to == outsider {
          sent += bytes.readableBytes
        }
        #expect(sent <= datagram.readableBytes, "\(message)")
      }
    }
  }
}
