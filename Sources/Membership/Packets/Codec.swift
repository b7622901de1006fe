// Encodes and decodes messages. Each message has exactly one valid encoding.
import NIOCore
import Wire

/// The wire format, version 1. Integers are big-endian. A varint is unsigned LEB128 in its shortest form. A name is a
/// length byte (1 to 64) followed by that many letters, digits, dots, underscores or hyphens. Annotated packets of
/// every kind are in Tests/MembershipTests/Golden, with an independent encoder that follows this description.
///
/// A datagram has at most 1,200 bytes. On a stream, each packet is prefixed with its length in four bytes.
///
/// The envelope, with field sizes in bytes:
///
///     1   version: 1
///     1   flags: 1 sealed, 2 on a stream, 4 from the side that accepted the stream
///     4   key id: first bytes of SHA-256("millrace member key" ‖ key)
///         if unencrypted, cluster id: first bytes of SHA-256("millrace member cluster" ‖ label)
///     8   session; only if encrypted
///     8   on a stream, the writer's stream number, below 2^64 − 1; only if encrypted
///     8   counter, below 2^64 − 1; if unencrypted, 4 bytes: CRC32C of version, flags, cluster id and body
///         body, encrypted with AES-256-GCM
///     16  tag; only if encrypted
///
/// The key of a session is HKDF-SHA256(secret: key, salt: session, info: "millrace member 1"), that of a stream's
/// direction HKDF-SHA256(secret: key, salt: session ‖ stream number, info: "millrace member stream 1"), 32 bytes each.
/// The nonce is four zero bytes and the counter. The additional authenticated data is the header, then the opener's
/// session and stream number (only in frames from the accepting side), then the label.
///
/// The body is a kind byte, the kind's fields, and gossip updates up to the end (none after a hello):
///
///     1   ping          sequence 4, from name, its generation varint, target name, the target's generation varint
///                       (0: not known), view hash 8, settled 1
///     2   ack           sequence 4, from name, generation varint, view hash 8, settled 1
///     3   ping request  sequence 4, from name, target name, family 1 (4 or 6), address 4 or 16, port 2,
///                       remaining milliseconds 2
///     4   nack          sequence 4, from name
///     5   gossip        from name
///     6   hello         from name, generation varint
///     7   bye           nothing
///     8   offer         from name, generation varint, join flag 1 (0 or 1), 256 hashes of 8
///     9   answer        from name, generation varint, which buckets differ 32 (bucket 0 is the lowest bit of the first
///                       byte), last-frame flag 1
///     10  rest          from name, last-frame flag 1
///
/// *Settled* is how long the view hash has been unchanged, in tenths of a second, saturating at 255. The view hash
/// (`ViewDigest`) is the XOR over all records, including the sender's, of mix(mix(h, generation), incarnation · 256 +
/// status). h is the XXH64 of the id, and its highest byte is the record's bucket. mix(a, b) is the SplitMix64
/// finalizer applied to (a xor b · 9E3779B97F4A7C15) + 9E3779B97F4A7C15.
///
/// A gossip update:
///
///     1       bits 0 and 1: status (0 alive, 1 suspect, 2 dead, 3 left); 4: the address is IPv6; 8: an accuser
///             follows; 16: the accuser saw refusals. 8 and 16 require suspect; other bits are 0
///     name    id
///     varint  generation, at most 2^53 − 1
///     varint  incarnation, at most 2^32 − 1
///     4, 16   unicast address; never IPv4-mapped IPv6
///     2       port, not 0
///     varint  length of the metadata, at most 512, then the pairs sorted by name; each name and value is
///             prefixed with its length as a varint
///     1       number of keys, at most 8, then 4 bytes per key id, primary key first
///     name    accuser, if flagged in the first byte
///     varint  age in seconds, only if dead or left
package enum Codec {
  /// Avoids IP fragmentation on any IPv6 path (the minimum MTU is 1280, RFC 8200 §5), since a lost fragment loses the
  /// packet.
  package static let datagramBytesMax = 1200
  package static let frameBytesMax = 65_536
  /// The largest integer that JSON numbers represent exactly (RFC 8259 §6). In milliseconds it reaches the year
  /// 287,396.
  package static let generationMax: UInt64 = 1 << 53 - 1

  // MARK: - Encoding

  /// Writes the message. The caller may append encoded updates directly after it.
  package static func encode(_ message: Message, into buffer: inout ByteBuffer) {
    // This fits a typical ping, so the buffer grows once instead of four times.
    buffer.reserveCapacity(minimumWritableBytes: 64)
    buffer.writeInteger(message.kind.rawValue)
    switch message {
    case .ping(let ping):
      buffer.writeInteger(ping.sequence)
      buffer.write(ping.from)
      Varint.write(ping.generation, into: &buffer)
      buffer.write(ping.target)
      Varint.write(ping.targetGeneration, into: &buffer)
      buffer.write(ping.view)
    case .ack(let ack):
      buffer.writeInteger(ack.sequence)
      buffer.write(ack.from)
      Varint.write(ack.generation, into: &buffer)
      buffer.write(ack.view)
    case .pingRequest(let request):
      buffer.writeInteger(request.sequence)
      buffer.write(request.from)
      buffer.write(request.target)
      buffer.writeInteger(request.endpoint.ipv4 == nil ? 6 : 4 as UInt8)
      buffer.write(request.endpoint)
      buffer.writeInteger(request.remainingMilliseconds)
    case .nack(let nack):
      buffer.writeInteger(nack.sequence)
      buffer.write(nack.from)
    case .gossip(let gossip): buffer.write(gossip.from)
    case .hello(let hello):
      buffer.write(hello.from)
      Varint.write(hello.generation, into: &buffer)
    case .bye: break
    case .offer(let offer):
      buffer.write(offer.from)
      Varint.write(offer.generation, into: &buffer)
      buffer.writeInteger(offer.isJoin ? 1 : 0 as UInt8)
      for bucket in offer.buckets { buffer.writeInteger(bucket) }
    case .answer(let answer):
      buffer.write(answer.from)
      Varint.write(answer.generation, into: &buffer)
      buffer.writeBytes(answer.differing.bytes)
      buffer.writeInteger(answer.isLast ? 1 : 0 as UInt8)
    case .rest(let rest):
      buffer.write(rest.from)
      buffer.writeInteger(rest.isLast ? 1 : 0 as UInt8)
    }
  }

  package static func encode(
    _ message: Message, rumours: some Sequence<[UInt8]>, into buffer: inout ByteBuffer
  ) {
    encode(message, into: &buffer)
    for rumour in rumours { buffer.writeBytes(rumour) }
  }

  /// Returns the size of the encoded message.
  package static func byteCount(_ message: Message) -> Int {
    var buffer = ByteBuffer()
    encode(message, into: &buffer)
    return buffer.readableBytes
  }

  // MARK: - Decoding

  /// Accepts only canonical encodings: no bytes may remain, and encoding the result reproduces the input.
  package static func decode(_ bytes: ByteBufferView) throws(PacketError) -> Packet {
    // `withUnsafeBytes` does not preserve typed errors, so the closure returns a `Result`.
    let result = bytes.withUnsafeBytes { bytes in
      Result { () throws(PacketError) -> Packet in
        var reader = PacketReader(bytes)
        return try packet(&reader)
      }
    }
    return try result.get()
  }

  private static func packet(_ reader: inout PacketReader) throws(PacketError) -> Packet {
    let kindByte = try reader.byte(.kind)
    guard let kind = PacketKind(rawValue: kindByte) else { throw .unknownKind(kindByte) }
    var packet = Packet(message: try message(kind, &reader))
    if !kind.carriesRumours, !reader.isAtEnd { throw .trailing(bytes: reader.remaining) }
    while !reader.isAtEnd { packet.rumours.append(try rumour(&reader)) }
    return packet
  }

  private static func message(
    _ kind: PacketKind, _ reader: inout PacketReader
  ) throws(PacketError) -> Message {
    switch kind {
    case .ping:
      .ping(
        Ping(
          sequence: try reader.integer(.sequence), from: try reader.member(),
          generation: try reader.generation(), target: try reader.member(),
          targetGeneration: try reader.generation(), view: try reader.view()))
    case .ack:
      .ack(
        Ack(
          sequence: try reader.integer(.sequence), from: try reader.member(),
          generation: try reader.generation(), view: try reader.view()))
    case .pingRequest: .pingRequest(try pingRequest(&reader))
    case .nack:
      .nack(Nack(sequence: try reader.integer(.sequence), from: try reader.member()))
    case .gossip: .gossip(Gossip(from: try reader.member()))
    case .hello: .hello(Hello(from: try reader.member(), generation: try reader.generation()))
    case .bye: .bye
    case .offer: .offer(try offer(&reader))
    case .answer:
      .answer(
        SyncResponse(
          from: try reader.member(), generation: try reader.generation(),
          differing: BucketSet(bytes: Array(try reader.bytes(BucketSet.byteCount, .buckets))),
          isLast: try reader.flag(.mark)))
    case .rest: .rest(SyncRecords(from: try reader.member(), isLast: try reader.flag(.mark)))
    }
  }

  private static func pingRequest(
    _ reader: inout PacketReader
  ) throws(PacketError) -> PingRequest {
    let (sequence, from) = (try reader.integer(.sequence, as: UInt32.self), try reader.member())
    let (target, family) = (try reader.member(), try reader.byte(.endpoint))
    guard family == 4 || family == 6 else { throw .invalid(.endpoint, at: reader.position - 1) }
    return PingRequest(
      sequence: sequence, from: from, target: target,
      endpoint: try reader.endpoint(isIPv6: family == 6),
      remainingMilliseconds: try reader.integer(.time))
  }

  private static func offer(_ reader: inout PacketReader) throws(PacketError) -> Offer {
    let (from, generation) = (try reader.member(), try reader.generation())
    let isJoin = try reader.flag(.mark)
    var buckets: [UInt64] = []
    buckets.reserveCapacity(ViewDigest.bucketCount)
    for _ in 0..<ViewDigest.bucketCount { buckets.append(try reader.integer(.buckets)) }
    return Offer(from: from, generation: generation, isJoin: isJoin, buckets: buckets)
  }
}

extension ByteBuffer {
  mutating func write(_ id: MemberID) {
    writeInteger(UInt8(id.text.utf8.count))
    writeString(id.text)
  }

  mutating func write(_ view: ViewMark) {
    writeInteger(view.hash)
    writeInteger(view.settled)
  }

  /// Writes the address and port. The address family is encoded separately, before them.
  mutating func write(_ endpoint: Endpoint) {
    if let ipv4 = endpoint.ipv4 {
      writeInteger(ipv4)
    } else {
      writeInteger(endpoint.high)
      writeInteger(endpoint.low)
    }
    writeInteger(endpoint.port)
  }
}

// MARK: - Gossip updates

extension Codec {
  /// An upper bound that fits into a datagram together with any message. A typical update has about 25 bytes.
  package static let rumourBytesMax =
    1 + (1 + MemberID.bytesMax) + 8 + 5 + 18 + 2 + Metadata.bytesMax + 1 + 4 * Profile.keysMax
    + (1 + MemberID.bytesMax)

  /// Encodes the accuser and refusal flag only for suspects, and the age only for dead and left members.
  package static func encode(_ rumour: GossipUpdate) -> [UInt8] {
    let status = rumour.claim.status
    let accuser = status == .suspect ? rumour.accuser : nil
    var flags = status.rawValue
    if rumour.profile.endpoint.ipv4 == nil { flags |= UpdateFlags.ipv6 }
    if accuser != nil { flags |= UpdateFlags.accuser }
    if status == .suspect, rumour.isRefused { flags |= UpdateFlags.refused }
    var buffer = ByteBuffer()
    buffer.writeInteger(flags)
    buffer.write(rumour.id)
    Varint.write(rumour.claim.generation, into: &buffer)
    Varint.write(UInt64(rumour.claim.incarnation), into: &buffer)
    buffer.write(rumour.profile.endpoint)
    Varint.write(UInt64(rumour.profile.metadata.encoded.count), into: &buffer)
    buffer.writeBytes(rumour.profile.metadata.encoded)
    buffer.writeInteger(UInt8(rumour.profile.keys.count))
    for key in rumour.profile.keys { buffer.writeInteger(key.rawValue) }
    if let accuser { buffer.write(accuser) }
    if !status.isPresent { Varint.write(UInt64(rumour.ageSeconds), into: &buffer) }
    return Array(buffer.readableBytesView)
  }

  static func rumour(_ reader: inout PacketReader) throws(PacketError) -> GossipUpdate {
    let start = reader.position
    let flags = try reader.byte(.status)
    guard flags & ~UpdateFlags.all == 0, let status = Status(rawValue: flags & UpdateFlags.status),
      status == .suspect || flags & (UpdateFlags.accuser | UpdateFlags.refused) == 0
    else { throw .invalid(.status, at: start) }
    let id = try reader.member()
    let generation = try reader.generation()
    let incarnation = UInt32(try reader.varint(.incarnation, max: UInt64(UInt32.max)))
    let endpoint = try reader.endpoint(isIPv6: flags & UpdateFlags.ipv6 != 0)
    let metadata = try metadata(&reader)
    let keys = try keys(&reader)
    return GossipUpdate(
      id: id, claim: Claim(generation: generation, incarnation: incarnation, status: status),
      profile: Profile(endpoint: endpoint, metadata: metadata, keys: keys),
      accuser: flags & UpdateFlags.accuser != 0 ? try reader.member(.accuser) : nil,
      isRefused: flags & UpdateFlags.refused != 0,
      ageSeconds: status.isPresent ? 0 : UInt32(try reader.varint(.age, max: UInt64(UInt32.max))))
  }

  private static func metadata(_ reader: inout PacketReader) throws(PacketError) -> Metadata {
    let start = reader.position
    let count = try reader.varint(.metadata, max: UInt64(Metadata.bytesMax))
    guard let metadata = Metadata(encoded: try reader.bytes(Int(count), .metadata)) else {
      throw .invalid(.metadata, at: start)
    }
    return metadata
  }

  private static func keys(_ reader: inout PacketReader) throws(PacketError) -> [KeyID] {
    let count = Int(try reader.byte(.keys))
    guard count <= Profile.keysMax else { throw .invalid(.keys, at: reader.position - 1) }
    var keys: [KeyID] = []
    for _ in 0..<count { keys.append(KeyID(try reader.integer(.keys))) }
    return keys
  }
}

/// The bits of an update's first byte.
private enum UpdateFlags {
  static let status: UInt8 = 0b11
  static let ipv6: UInt8 = 0b100
  static let accuser: UInt8 = 0b1000
  static let refused: UInt8 = 0b1_0000
  static let all: UInt8 = 0b1_1111
}

// MARK: - Field reader
//
// Reads the fields of a packet body, checking bounds and rejecting non-canonical values.

struct PacketReader: ~Copyable {
  private let bytes: UnsafeRawBufferPointer
  private(set) var position = 0

  /// The reader must not outlive `bytes`.
  init(_ bytes: UnsafeRawBufferPointer) { self.bytes = bytes }

  var isAtEnd: Bool { position == bytes.count }
  var remaining: Int { bytes.count - position }

  mutating func byte(_ field: PacketField) throws(PacketError) -> UInt8 {
    try bytes(1, field)[0]
  }

  mutating func integer<Value: FixedWidthInteger>(
    _ field: PacketField, as type: Value.Type = Value.self
  ) throws(PacketError) -> Value {
    Value(bigEndian: try bytes(MemoryLayout<Value>.size, field).loadUnaligned(as: Value.self))
  }

  mutating func varint(_ field: PacketField, max: UInt64) throws(PacketError) -> UInt64 {
    let start = position
    guard let value = Varint.read(bytes, at: &position), value <= max else {
      throw .invalid(field, at: start)
    }
    return value
  }

  /// Reads a byte that must be 0 or 1.
  mutating func flag(_ field: PacketField) throws(PacketError) -> Bool {
    let byte = try byte(field)
    guard byte <= 1 else { throw .invalid(field, at: position - 1) }
    return byte == 1
  }

  mutating func member(_ field: PacketField = .member) throws(PacketError) -> MemberID {
    let start = position
    let count = Int(try byte(field))
    guard let id = MemberID(try bytes(count, field)) else { throw .invalid(field, at: start) }
    return id
  }

  mutating func generation() throws(PacketError) -> UInt64 {
    try varint(.generation, max: Codec.generationMax)
  }

  mutating func view() throws(PacketError) -> ViewMark {
    ViewMark(hash: try integer(.view), settled: try byte(.view))
  }

  /// Accepts only unicast addresses, so that a packet cannot make the cluster probe a whole network.
  mutating func endpoint(isIPv6: Bool) throws(PacketError) -> Endpoint {
    let start = position
    let endpoint: Endpoint?
    if isIPv6 {
      let (high, low) = (
        try integer(.endpoint, as: UInt64.self), try integer(.endpoint, as: UInt64.self)
      )
      endpoint = Endpoint(high: high, low: low, port: try integer(.endpoint))
    } else {
      endpoint = Endpoint(ipv4: try integer(.endpoint), port: try integer(.endpoint))
    }
    guard let endpoint, endpoint.isUnicast, (endpoint.ipv4 == nil) == isIPv6 else {
      throw .invalid(.endpoint, at: start)
    }
    return endpoint
  }

  /// Returns the next `count` bytes without copying them.
  mutating func bytes(_ count: Int, _ field: PacketField) throws(PacketError)
    -> UnsafeRawBufferPointer
  {
    guard count <= remaining else { throw .cutOff(field) }
    defer { position += count }
    return UnsafeRawBufferPointer(rebasing: bytes[position..<position + count])
  }
}
