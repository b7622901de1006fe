// Fuzzes the membership state machine with unauthenticated packets, arbitrary authenticated packets and clock jumps.
import NIOCore

@testable import Membership

/// The lowest bit of the first byte enables encryption, and that byte also seeds the node. The remaining bytes select
/// steps. The node must not trap, exceed its limits, lose or regress records, or emit events out of order.
/// Unauthenticated packets must change nothing.
func fuzzSwim(_ bytes: UnsafeRawBufferPointer) {
  guard let first = bytes.first else { return }
  var trial = Trial(script: Script(bytes: Array(bytes.dropFirst())), first: first)
  while !trial.script.isAtEnd { trial.step() }
}

struct Script {
  let bytes: [UInt8]
  var position = 0

  init(bytes: [UInt8]) { self.bytes = bytes }

  var isAtEnd: Bool { position >= bytes.count }

  mutating func byte() -> Int {
    guard !isAtEnd else { return 0 }
    defer { position += 1 }
    return Int(bytes[position])
  }

  mutating func take(_ count: Int) -> [UInt8] {
    let end = min(position + count, bytes.count)
    defer { position = end }
    return Array(bytes[min(position, end)..<end])
  }

  mutating func element<Element>(of choices: [Element]) -> Element {
    choices[byte() % choices.count]
  }
}

struct Trial {
  var script: Script
  let isSealed: Bool
  var now = Instant(nanoseconds: 1_000_000_000_000)
  /// The node under test, and a well-behaved peer.
  var subject: Swim
  var peer: Swim
  /// A sender that has the key.
  var keyHolder: Envelope
  var lastStream: UInt64 = 1
  var streams: [(id: StreamID, envelope: StreamEnvelope)] = []
  /// Packets in flight, and a history of recent packets.
  var toSubject: [ByteBuffer] = []
  var toPeer: [ByteBuffer] = []
  var seen: [ByteBuffer] = []
  /// The sequence numbers of the node's recent pings.
  var recentSequences: [UInt32] = [0]
  var checker = NodeChecker()

  static let own = endpoint("127.0.0.1:7001")
  static let other = endpoint("127.0.0.1:7002")
  static let addresses = [
    own, other, endpoint("127.0.0.1:7003"), endpoint("[::1]:7004"), endpoint("10.0.0.5:1"),
  ]
  static let rings = makeRings()

  init(script: Script, first: UInt8) {
    self.script = script
    isSealed = first & 1 == 1
    let ring = isSealed ? Self.rings[0] : nil
    var (actions, others): ([Action], [Action]) = ([], [])
    subject = Swim(
      SwimConfiguration(), id: name("n1"), profile: Profile(endpoint: Self.own), generation: 1000,
      keyring: ring, label: "fuzz", peers: [Self.other, Self.addresses[2]], seed: UInt64(first),
      session: 1, at: now, into: &actions)
    peer = Swim(
      SwimConfiguration(), id: name("n2"), profile: Profile(endpoint: Self.other), generation: 2000,
      keyring: ring, label: "fuzz", peers: [], seed: UInt64(first) + 1000, session: 2, at: now,
      into: &others)
    keyHolder = Envelope(
      keyring: isSealed ? Self.rings[1] : nil, label: "fuzz", session: 3)
    take(actions)
    takeFromPeer(others)
  }

  mutating func step() {
    settle()
    switch script.byte() % 14 {
    case 0: pass(.milliseconds(script.byte()))
    case 1: pass(.milliseconds(script.byte() * script.byte()))
    case 2: jump(.milliseconds(script.byte() * script.byte() * 16))
    case 3: receive(ByteBuffer(bytes: script.take(script.byte())), isAuthentic: !isSealed)
    case 4: receiveChanged()
    case 5: if !seen.isEmpty { receive(script.element(of: seen), isAuthentic: true) }
    case 6:
      receive(keyHolder.seal(ByteBuffer(bytes: script.take(script.byte()))), isAuthentic: true)
    case 7, 8: receive(keyHolder.seal(body(ofDatagram: true)), isAuthentic: true)
    case 9: deliver()
    case 10: acceptOrEnd()
    case 11: frame()
    case 12: hint()
    default: command()
    }
  }

  // MARK: - Time

  /// Advances time and fires up to 200 timers punctually.
  mutating func pass(_ duration: Duration) {
    let end = now + duration
    for _ in 0..<200 {
      guard let next = subject.nextDeadline, next <= end else { break }
      now = max(now, next)
      settle()
    }
    jump(max(.zero, end - now))
  }

  /// Advances time at once, as in a stall.
  mutating func jump(_ duration: Duration) {
    now += duration
    settle()
    var actions: [Action] = []
    peer.advance(to: now, into: &actions)
    takeFromPeer(actions)
  }

  /// Runs all due timers, so that the effects of the next input can be checked in isolation.
  mutating func settle() {
    var steps = 0
    repeat {
      apply { $0.advance(to: $1, into: &$2) }
      steps += 1
      check(steps < 1000, "timers never stop firing")
    } while subject.nextDeadline.map { $0 <= now } ?? false
  }

  @discardableResult
  mutating func apply(_ input: (inout Swim, Instant, inout [Action]) -> Void) -> Int {
    var actions: [Action] = []
    let wasStopped = subject.isStopped
    input(&subject, now, &actions)
    check(!wasStopped || actions.isEmpty, "a stopped node emitted actions")
    take(actions)
    checker.inspect(subject)
    return actions.count
  }

  // MARK: - Datagrams

  mutating func receive(_ packet: ByteBuffer, isAuthentic: Bool) {
    let source = script.element(of: Self.addresses)
    let before = ObservableState(subject)
    let actions = apply { $0.receive(packet.readableBytesView, from: source, at: $1, into: &$2) }
    if !isAuthentic {
      check(actions == 0, "an unauthenticated packet caused actions")
      check(ObservableState(subject) == before, "an unauthenticated packet changed state")
    }
  }

  mutating func receiveChanged() {
    guard !seen.isEmpty else { return }
    let original = script.element(of: seen)
    var packet = original
    let offset = script.byte() << 8 | script.byte()
    let change = UInt8(script.byte())
    switch script.byte() % 3 {
    case 0:
      let index = offset % packet.readableBytes
      let byte: UInt8 = packet.getInteger(at: index) ?? 0
      packet.setInteger(byte ^ max(1, change), at: index)
    case 1: packet = packet.getSlice(at: 0, length: offset % packet.readableBytes) ?? ByteBuffer()
    default: packet.writeInteger(change)
    }
    receive(packet, isAuthentic: !isSealed)
  }

  mutating func deliver() {
    let isLast = script.byte() % 4 == 0
    if !toPeer.isEmpty {
      let packet = isLast ? toPeer.removeLast() : toPeer.removeFirst()
      var actions: [Action] = []
      peer.receive(packet.readableBytesView, from: Self.own, at: now, into: &actions)
      takeFromPeer(actions)
    }
    guard !toSubject.isEmpty else { return }
    let packet = isLast ? toSubject.removeLast() : toSubject.removeFirst()
    apply { $0.receive(packet.readableBytesView, from: Self.other, at: $1, into: &$2) }
  }

  mutating func note(_ packet: ByteBuffer) {
    if seen.count == 32 { seen.removeFirst() }
    seen.append(packet)
  }

  // MARK: - Streams

  mutating func acceptOrEnd() {
    let choice = script.byte()
    if choice % 2 == 0 || streams.isEmpty {
      lastStream += 2
      let id = StreamID(lastStream)
      streams.append((id, StreamEnvelope(number: lastStream + 1, isOpener: true)))
      let source = script.element(of: Self.addresses)
      apply { $0.stream(.accepted(from: source), id, at: $1, into: &$2) }
      return
    }
    let id = streams[script.byte() % streams.count].id
    let ends = [StreamEnd.refused, .reset, .ended, .timedOut, .unreachable]
    let end = script.element(of: ends)
    if choice % 4 == 1, id.isOwn {
      apply { $0.stream(.connected, id, at: $1, into: &$2) }
    } else {
      streams.removeAll { $0.id == id }
      apply { $0.stream(.closed(end), id, at: $1, into: &$2) }
    }
  }

  mutating func frame() {
    guard !streams.isEmpty else { return }
    let index = script.byte() % streams.count
    let id = streams[index].id
    let choice = script.byte() % 4
    if choice == 0 {
      let bytes = ByteBuffer(bytes: script.take(script.byte()))
      let before = (subject.viewHash, subject.claim)
      apply { $0.stream(.frame(bytes.readableBytesView), id, at: $1, into: &$2) }
      check(
        !isSealed || before == (subject.viewHash, subject.claim),
        "an unauthenticated frame changed state")
      return
    }
    // The accepting side can seal a frame only after it has received one.
    guard !isSealed || streams[index].envelope.isOpener || streams[index].envelope.received > 0
    else { return }
    let body = choice == 1 ? ByteBuffer(bytes: script.take(script.byte())) : body(ofDatagram: false)
    let frame = keyHolder.seal(body, on: &streams[index].envelope)
    apply { $0.stream(.frame(frame.readableBytesView), id, at: $1, into: &$2) }
  }

  // MARK: - Hints and commands

  mutating func hint() {
    let member = name("n\(script.byte() % 6)")
    let address = script.element(of: Self.addresses)
    if script.byte() % 2 == 0 {
      apply { $0.hint(.connectionFailed, about: member, at: $1, into: &$2) }
    } else {
      apply { $0.refused(by: address, at: $1, into: &$2) }
    }
  }

  mutating func command() {
    let command: Command
    switch script.byte() % 8 {
    case 0: command = .leave
    case 1, 2: command = .setKeyring(Self.rings[script.byte() % Self.rings.count])
    case 3, 4:
      command = .join([script.element(of: Self.addresses), script.element(of: Self.addresses)])
    default:
      let pairs = [(name: "load", value: String(script.byte()))]
      command = .setMetadata((try? Metadata(pairs: pairs)) ?? Metadata())
    }
    apply { $0.perform(command, at: $1, into: &$2) }
  }

  // MARK: - Actions

  mutating func take(_ actions: [Action]) {
    check(actions.count <= 8192, "too many actions in one step")
    for (index, action) in actions.enumerated() {
      switch action {
      case .send(let packet, let address), .sendAsking(let packet, let address):
        check(packet.readableBytes <= Codec.datagramBytesMax, "a datagram is too large")
        check(address.isUnicast, "a datagram has a non-unicast destination")
        note(packet)
        inspect(packet)
        if address == Self.other, toPeer.count < 64 { toPeer.append(packet) }
      case .openStream(let id, let address):
        check(id.isOwn && address.isUnicast, "an outgoing stream has an invalid ID or address")
        lastStream += 2
        streams.append((id, StreamEnvelope(number: lastStream, isOpener: false)))
      case .write(let id, let frame): take(frame, of: id)
      case .closeStream(let id): streams.removeAll { $0.id == id }
      case .emit(let event): checker.record(event)
      case .persist(let snapshot):
        check(snapshot.generation >= checker.generation, "a snapshot has an older generation")
        check(snapshot.peers.count <= Snapshot.peersMax, "too many peers are remembered")
      case .stop: check(index == actions.count - 1, "an action follows stop")
      }
    }
  }

  /// Checks that each datagram has a fresh counter and can be decoded.
  mutating func inspect(_ packet: ByteBuffer) {
    let body = try? keyHolder.open(packet.readableBytesView)
    check(body != nil, "a datagram that cannot be opened")
    switch body.flatMap({ try? Codec.decode($0) })?.message {
    case .ping(let ping): recentSequences.append(ping.sequence)
    case .pingRequest(let request): recentSequences.append(request.sequence)
    case nil: check(false, "a datagram that cannot be read")
    default: break
    }
    if recentSequences.count > 8 { recentSequences.removeFirst() }
  }

  mutating func take(_ frame: ByteBuffer, of id: StreamID) {
    check(frame.readableBytes <= Codec.frameBytesMax, "a frame is too large")
    guard let index = streams.firstIndex(where: { $0.id == id }) else { return }
    let body = try? keyHolder.open(frame.readableBytesView, on: &streams[index].envelope)
    check(body != nil, "a frame that cannot be opened")
    check(body.flatMap { try? Codec.decode($0) } != nil, "a frame that cannot be read")
  }

  mutating func takeFromPeer(_ actions: [Action]) {
    for action in actions {
      switch action {
      case .send(let packet, let address), .sendAsking(let packet, let address):
        note(packet)
        if address == Self.own, toSubject.count < 64 { toSubject.append(packet) }
      case .openStream(let id, _):
        var more: [Action] = []
        peer.stream(.closed(.timedOut), id, at: now, into: &more)
        takeFromPeer(more)
      default: break
      }
    }
  }
}
