// Tests that each packet has exactly one encoding and that all other input is rejected.
import Membership
import NIOCore
import Testing
import Wire

@Suite struct CodecTests {
  @Test(arguments: 0..<20 as Range<UInt64>)
  func `random packets round-trip`(seed: UInt64) throws {
    var random = Random(seed: seed)
    for _ in 0..<200 {
      let packet = random.packet()
      let body = encoded(packet)
      #expect(try Codec.decode(body.readableBytesView) == packet)
      #expect(
        body.readableBytes
          == Codec.byteCount(packet.message)
          + packet.rumours.reduce(0) { $0 + Codec.encode($1).count })
    }
  }

  @Test(arguments: 0..<10 as Range<UInt64>)
  func `a mutated packet that decodes encodes to the same bytes`(seed: UInt64) {
    var random = Random(seed: seed)
    var taken = 0
    for _ in 0..<300 {
      var bytes = Array(encoded(random.packet()).readableBytesView)
      for _ in 0...random.below(3) {
        let position = random.below(bytes.count)
        switch random.below(4) {
        case 0: bytes[position] ^= 1 << UInt8(random.below(8))
        case 1: bytes[position] = UInt8(truncatingIfNeeded: random.next())
        case 2: bytes.insert(UInt8(truncatingIfNeeded: random.next()), at: position)
        default: if bytes.count > 1 { bytes.remove(at: position) }
        }
      }
      guard let packet = try? Codec.decode(ByteBuffer(bytes: bytes).readableBytesView) else {
        continue
      }
      taken += 1
      #expect(Array(encoded(packet).readableBytesView) == bytes)
    }
    #expect(taken > 0, "some changes make other packets: of a sequence, of a hash")
  }

  @Test func `truncated packets and trailing bytes are rejected`() throws {
    for (name, packet) in GoldenSamples.datagrams + GoldenSamples.opened + GoldenSamples.accepted {
      let bytes = Array(encoded(packet).readableBytesView)
      // A packet may validly end after the message or after any update.
      var ends: Set = [Codec.byteCount(packet.message)]
      for rumour in packet.rumours { ends.insert((ends.max() ?? 0) + Codec.encode(rumour).count) }
      for count in 0...bytes.count {
        let cut = ByteBuffer(bytes: bytes[..<count])
        let isRead = (try? Codec.decode(cut.readableBytesView)) != nil
        #expect(isRead == ends.contains(count), "\(name) cut to \(count) of \(bytes.count)")
      }
      #expect(throws: PacketError.self) {
        try Codec.decode(ByteBuffer(bytes: bytes + [0]).readableBytesView)
      }
    }
  }

  @Test(
    arguments: [
      ([], .cutOff(.kind)), ([0], .unknownKind(0)), ([11], .unknownKind(11)),
      ([255, 1], .unknownKind(255)),
      // Nacks whose sender name is empty, invalid or truncated.
      ([4, 0, 0, 0, 1, 0], .invalid(.member, at: 5)),
      ([4, 0, 0, 0, 1, 1, 0x20], .invalid(.member, at: 5)),
      ([4, 0, 0, 0, 1, 2, 0x61], .cutOff(.member)),
      // A hello with trailing bytes.
      ([6, 1, 0x61, 1, 0], .trailing(bytes: 1)),
      // A generation with an overlong varint, and one above the maximum.
      ([6, 1, 0x61, 0x81, 0], .invalid(.generation, at: 3)),
      ([6, 1, 0x61, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x10], .invalid(.generation, at: 3)),
      // Ping requests with an unknown address family, a multicast address and port 0.
      ([3, 0, 0, 0, 1, 1, 0x61, 1, 0x62, 5], .invalid(.endpoint, at: 9)),
      (
        [3, 0, 0, 0, 1, 1, 0x61, 1, 0x62, 4, 224, 0, 0, 1, 27, 88, 0, 1],
        .invalid(.endpoint, at: 10)
      ),
      (
        [3, 0, 0, 0, 1, 1, 0x61, 1, 0x62, 4, 10, 0, 0, 1, 0, 0, 0, 1], .invalid(.endpoint, at: 10)
      ),
      // A flag that is neither 0 nor 1.
      ([10, 1, 0x61, 2], .invalid(.mark, at: 3)),
      // Updates with unknown bits, with suspicion flags on another status, and with nine keys.
      ([5, 1, 0x61, 0x20], .invalid(.status, at: 3)),
      ([5, 1, 0x61, 0x08], .invalid(.status, at: 3)),
      ([5, 1, 0x61, 0x12], .invalid(.status, at: 3)),
      ([5, 1, 0x61, 0, 1, 0x62, 1, 0, 10, 0, 0, 1, 0, 1, 0, 9], .invalid(.keys, at: 15)),
      // Metadata with a duplicate name, and metadata that is too long.
      (
        [5, 1, 0x61, 0, 1, 0x62, 1, 0, 10, 0, 0, 1, 0, 1, 6, 1, 0x61, 0, 1, 0x61, 0, 0],
        .invalid(.metadata, at: 14)
      ),
      ([5, 1, 0x61, 0, 1, 0x62, 1, 0, 10, 0, 0, 1, 0, 1, 0x81, 4], .invalid(.metadata, at: 14)),
    ] as [([UInt8], PacketError)])
  func `invalid fields are rejected with their offset`(bytes: [UInt8], error: PacketError) {
    #expect(throws: error) { try Codec.decode(ByteBuffer(bytes: bytes).readableBytesView) }
  }

  @Test func `an IPv4-mapped IPv6 address is rejected as non-canonical`() {
    var bytes: [UInt8] = [3, 0, 0, 0, 1, 1, 0x61, 1, 0x62, 6]
    bytes += [0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 255, 255, 10, 0, 0, 1, 27, 88, 0, 1]
    #expect(throws: PacketError.invalid(.endpoint, at: 10)) {
      try Codec.decode(ByteBuffer(bytes: bytes).readableBytesView)
    }
  }

  @Test func `the largest update matches its bound and fits with the largest message`() throws {
    let name = id(String(repeating: "x", count: MemberID.bytesMax))
    let pairs = [
      ("a", String(repeating: "x", count: 251)), ("b", String(repeating: "y", count: 253)),
    ]
    let rumour = GossipUpdate(
      id: name,
      claim: Claim(generation: Codec.generationMax, incarnation: .max, status: .suspect),
      profile: Profile(
        endpoint: endpoint("[2001:db8::1]:65535"),
        metadata: try Metadata(pairs: pairs.map { (name: $0.0, value: $0.1) }),
        keys: (0..<8).map { KeyID($0) }),
      accuser: name, isRefused: true)
    #expect(rumour.profile.metadata.encoded.count == Metadata.bytesMax)
    #expect(Codec.encode(rumour).count == Codec.rumourBytesMax)
    let ping = Message.ping(
      Ping(
        sequence: 1, from: name, generation: Codec.generationMax, target: name,
        targetGeneration: Codec.generationMax, view: GoldenSamples.mark))
    let envelope = Envelope(keyring: keyring(.generate()), label: "", session: 1)
    #expect(Codec.byteCount(ping) + Codec.rumourBytesMax <= envelope.datagramBodyBytesMax)
  }

  @Test func `fields that do not apply to a status are not encoded`() throws {
    var rumour = GoldenSamples.alive
    (rumour.accuser, rumour.isRefused, rumour.ageSeconds) = (id("n9"), true, 7)
    #expect(Codec.encode(rumour) == Codec.encode(GoldenSamples.alive))
    rumour.claim.status = .dead
    let packet = Packet(message: .bye, rumours: [rumour])
    (rumour.accuser, rumour.isRefused) = (nil, false)
    #expect(try Codec.decode(encoded(packet).readableBytesView).rumours == [rumour])
  }

  @Test func `a bucket set contains the buckets that differ`() {
    var (left, right) = ([UInt64](repeating: 7, count: 256), [UInt64](repeating: 7, count: 256))
    #expect(BucketSet(differing: left, right).isEmpty)
    (left[0], right[9], left[255]) = (1, 2, 3)
    let set = BucketSet(differing: left, right)
    #expect((0..<256).filter(set.contains) == [0, 9, 255])
  }
}
