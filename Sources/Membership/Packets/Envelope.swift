// Encrypts and authenticates packets, and rejects replays.
import NIOCore
import Wire

/// With keys, packets are sealed with AES-256-GCM, which prevents reading, tampering and forgery. Each process derives
/// a session key from the shared key, so a counter is a sufficient nonce (RFC 5116 §3.2). Without keys, a checksum and
/// the cluster ID protect against accidents but not against attackers.
/// - SeeAlso: `Codec` for the format, and docs/design/cluster.md#membership for the reasons.
package struct Envelope: Sendable {
  static let labelBytesMax = 255
  static let tagBytes = AES256GCM.tagBytes

  package let label: String
  /// Must come from a cryptographic random generator. Reusing a session ID with the same key would reuse nonces.
  package let session: UInt64
  package var keyring: Keyring? {
    didSet {
      guard keyring != oldValue else { return }
      sealer = nil
      sessions.removeOpeners()
    }
  }

  private let clear: ClearEnvelope
  private let labelBytes: [UInt8]
  private var counter: UInt64 = 0
  private var sealer: AES256GCM.Sealer?
  private(set) var sessions = SessionTable()

  /// - Parameter keyring: Nil disables encryption.
  package init(keyring: Keyring?, label: String, session: UInt64) {
    labelBytes = Array(label.utf8)
    precondition(labelBytes.count <= Self.labelBytesMax, "a label of \(labelBytes.count) bytes")
    self.keyring = keyring
    self.label = label
    self.session = session
    clear = ClearEnvelope(label: labelBytes)
  }

  /// The largest body (message and updates) that fits into `Codec.datagramBytesMax`.
  package var datagramBodyBytesMax: Int {
    Codec.datagramBytesMax
      - (keyring == nil ? PacketHeader.clearBytes : SealedHeader.datagramBytes + Self.tagBytes)
  }

  /// The largest body that fits into `Codec.frameBytesMax`.
  package var frameBodyBytesMax: Int {
    Codec.frameBytesMax
      - (keyring == nil ? PacketHeader.clearBytes : SealedHeader.frameBytes + Self.tagBytes)
  }

  // MARK: - Datagrams

  package mutating func seal(_ body: ByteBuffer) -> ByteBuffer {
    guard let keyring else { return clear.seal(body, flags: []) }
    let sealer =
      self.sealer
      ?? AES256GCM.Sealer(key: Subkey.datagrams(of: keyring.primary, session: session))
    self.sealer = sealer
    let header = SealedHeader(
      flags: .sealed, key: keyring.primary.id, session: session, number: 0, counter: counter)
    counter += 1
    return sealer.seal(body, header, binding: labelBytes)
  }

  /// Verifies a datagram and returns its body. A sealed datagram is accepted only once. An error changes no state.
  package mutating func open(_ bytes: ByteBufferView) throws(OpenError) -> ByteBufferView {
    guard bytes.count <= Codec.datagramBytesMax else {
      throw .tooLong(bytes: bytes.count, bytesMax: Codec.datagramBytesMax)
    }
    guard let keyring else { return try clear.open(bytes, flags: []) }
    let header = try SealedHeader(bytes, expecting: .sealed)
    guard let key = keyring[header.key] else { throw .unknownKey(header.key) }
    guard header.session != session else { throw .own }
    let known = sessions.index(of: header.session)
    if let known, !sessions[known].datagrams.accepts(header.counter) {
      throw .replayed(session: header.session, counter: header.counter)
    }
    let cached = known.flatMap { sessions[$0].opener(for: key) }
    let cipher =
      cached ?? AES256GCM.Opener(key: Subkey.datagrams(of: key, session: header.session))
    guard let body = cipher.open(bytes, header, binding: labelBytes) else {
      throw .forged(header.key)
    }
    let index = known ?? sessions.insert(header.session)
    if cached == nil {
      sessions[index].opener = SessionTable.Opener(key: key, cipher: cipher)
    }
    sessions[index].isInUse = known != nil
    sessions[index].datagrams.mark(header.counter)
    return body
  }

  // MARK: - Streams

  /// Seals the next frame of a stream. The accepting side must open a frame before it seals one.
  package mutating func seal(_ body: ByteBuffer, on stream: inout StreamEnvelope) -> ByteBuffer {
    let flags = stream.flags(isOutgoing: true)
    guard let keyring else { return clear.seal(body, flags: flags) }
    let key = keyring.primary
    let cipher: AES256GCM.Sealer
    if let sealer = stream.sealer, sealer.key == key {
      cipher = sealer.cipher
    } else {
      cipher = AES256GCM.Sealer(
        key: Subkey.frames(of: key, session: session, number: stream.number))
      stream.sealer = StreamEnvelope.Sealer(key: key, cipher: cipher)
    }
    let header = SealedHeader(
      flags: flags.union(.sealed), key: key.id, session: session, number: stream.number,
      counter: stream.sent)
    stream.sent += 1
    return cipher.seal(body, header, binding: binding(of: stream, isOutgoing: true))
  }

  /// Verifies the next frame of a stream and returns its body. An error changes no state, but the caller must close the
  /// stream.
  package mutating func open(
    _ bytes: ByteBufferView, on stream: inout StreamEnvelope
  ) throws(OpenError) -> ByteBufferView {
    guard bytes.count <= Codec.frameBytesMax else {
      throw .tooLong(bytes: bytes.count, bytesMax: Codec.frameBytesMax)
    }
    let flags = stream.flags(isOutgoing: false)
    guard let keyring else { return try clear.open(bytes, flags: flags) }
    let header = try SealedHeader(bytes, expecting: flags.union(.sealed))
    guard let key = keyring[header.key] else { throw .unknownKey(header.key) }
    guard header.session != session else { throw .own }
    let known = sessions.index(of: header.session)
    if let peer = stream.peer {
      guard peer == StreamEnvelope.Peer(session: header.session, number: header.number) else {
        throw .otherSession(header.session)
      }
    } else if !stream.isOpener, let known, !sessions[known].streams.accepts(header.number) {
      throw .replayed(session: header.session, counter: header.number)
    }
    guard header.counter == stream.received else {
      throw .outOfOrder(counter: header.counter, expected: stream.received)
    }
    let cipher: AES256GCM.Opener
    if let opener = stream.opener, opener.key == key {
      cipher = opener.cipher
    } else {
      cipher = AES256GCM.Opener(
        key: Subkey.frames(of: key, session: header.session, number: header.number))
    }
    let binding = binding(of: stream, isOutgoing: false)
    guard let body = cipher.open(bytes, header, binding: binding) else { throw .forged(header.key) }
    if stream.peer == nil, !stream.isOpener {
      let index = known ?? sessions.insert(header.session)
      sessions[index].isInUse = known != nil
      sessions[index].streams.mark(header.number)
    }
    stream.record(header, SessionTable.Opener(key: key, cipher: cipher))
    return body
  }

  /// Returns the additional authenticated data: the label and, for frames from the accepting side, the opener's session
  /// and stream number. This prevents replaying a response on another stream.
  private func binding(of stream: StreamEnvelope, isOutgoing: Bool) -> [UInt8] {
    if stream.isOpener == isOutgoing { return labelBytes }
    let opened: StreamEnvelope.Peer
    if stream.isOpener {
      opened = StreamEnvelope.Peer(session: session, number: stream.number)
    } else {
      guard let peer = stream.peer else {
        preconditionFailure("an accepted stream was written before its first frame arrived")
      }
      opened = peer
    }
    return bigEndian(opened.session) + bigEndian(opened.number) + labelBytes
  }
}

/// Derives session keys. Distinct salts and info strings keep them independent (RFC 5869 §3.1, §3.2).
private enum Subkey {
  static func datagrams(of key: MemberKey, session: UInt64) -> [UInt8] {
    KeyDerivation.hkdfSHA256(
      secret: key.bytes, salt: bigEndian(session), info: Array("millrace member 1".utf8),
      count: AES256GCM.keyBytes)
  }

  static func frames(of key: MemberKey, session: UInt64, number: UInt64) -> [UInt8] {
    KeyDerivation.hkdfSHA256(
      secret: key.bytes, salt: bigEndian(session) + bigEndian(number),
      info: Array("millrace member stream 1".utf8), count: AES256GCM.keyBytes)
  }
}

private func bigEndian(_ value: UInt64) -> [UInt8] {
  withUnsafeBytes(of: value.bigEndian) { Array($0) }
}

extension AES256GCM.Sealer {
  fileprivate func seal(
    _ body: ByteBuffer, _ header: SealedHeader, binding: [UInt8]
  ) -> ByteBuffer {
    let headerBytes = SealedHeader.byteCount(header.flags)
    let tagStart = headerBytes + body.readableBytes
    var packet = ByteBuffer()
    packet.reserveCapacity(tagStart + AES256GCM.tagBytes)
    header.write(into: &packet)
    packet.writeImmutableBuffer(body)
    packet.writeRepeatingByte(0, count: AES256GCM.tagBytes)
    packet.withUnsafeMutableReadableBytes { packet in
      binding.withUnsafeBytes { binding in
        seal(
          AES256GCM.Nonce(high: 0, counter: header.counter),
          head: UnsafeRawBufferPointer(rebasing: packet[..<headerBytes]), rest: binding,
          text: UnsafeMutableRawBufferPointer(rebasing: packet[headerBytes..<tagStart]),
          tag: UnsafeMutableRawBufferPointer(rebasing: packet[tagStart...]))
      }
    }
    return packet
  }
}

extension AES256GCM.Opener {
  fileprivate func open(
    _ bytes: ByteBufferView, _ header: SealedHeader, binding: [UInt8]
  ) -> ByteBufferView? {
    let headerBytes = SealedHeader.byteCount(header.flags)
    let textBytes = bytes.count - headerBytes - AES256GCM.tagBytes
    let textStart = bytes.startIndex + headerBytes
    var body = ByteBuffer(bytes[textStart..<textStart + textBytes])
    let isAuthentic = bytes.withUnsafeBytes { bytes in
      body.withUnsafeMutableReadableBytes { body in
        binding.withUnsafeBytes { binding in
          open(
            AES256GCM.Nonce(high: 0, counter: header.counter),
            head: UnsafeRawBufferPointer(rebasing: bytes[..<headerBytes]), rest: binding,
            text: body,
            tag: UnsafeRawBufferPointer(rebasing: bytes[(headerBytes + textBytes)...]))
        }
      }
    }
    return isAuthentic ? body.readableBytesView : nil
  }
}

// MARK: - Without encryption
//
// Protects packets with a checksum and the cluster ID.

struct ClearEnvelope: Sendable {
  /// Distinguishes clusters that share a network.
  let clusterID: UInt32

  init(label: [UInt8]) {
    let hash = (Array("millrace member cluster".utf8) + label).withUnsafeBytes { Digest.sha256($0) }
    clusterID = hash[0..<4].reduce(0) { $0 << 8 | UInt32($1) }
  }

  func seal(_ body: ByteBuffer, flags: PacketFlags) -> ByteBuffer {
    var packet = ByteBuffer()
    packet.reserveCapacity(PacketHeader.clearBytes + body.readableBytes)
    packet.writeMultipleIntegers(PacketHeader.version, flags.rawValue, clusterID)
    let head = packet.withUnsafeReadableBytes { CRC32C.checksum($0) }
    packet.writeInteger(body.withUnsafeReadableBytes { CRC32C.checksum($0, continuing: head) })
    packet.writeImmutableBuffer(body)
    return packet
  }

  func open(_ bytes: ByteBufferView, flags: PacketFlags) throws(OpenError) -> ByteBufferView {
    if let error = PacketHeader.error(bytes, expecting: flags) { throw error }
    var buffer = ByteBuffer(bytes)
    buffer.moveReaderIndex(forwardBy: 2)
    guard let (cluster, checksum) = buffer.readMultipleIntegers(as: (UInt32, UInt32).self) else {
      throw .tooShort(bytes: bytes.count)
    }
    let head = bytes.withUnsafeBytes { CRC32C.checksum(UnsafeRawBufferPointer(rebasing: $0[..<6])) }
    let found = buffer.withUnsafeReadableBytes { CRC32C.checksum($0, continuing: head) }
    guard found == checksum else { throw .wrongChecksum }
    guard cluster == clusterID else { throw .otherCluster(id: cluster) }
    return buffer.readableBytesView
  }
}

// MARK: - Streams

/// The encryption state of one end of a stream. Each direction has its own key, identified by the writer's session and
/// stream number, and its frames are numbered from 0 without gaps. The receiver therefore detects dropped, repeated and
/// reordered frames, as well as the replay of a stream that it has already seen.
package struct StreamEnvelope: Sendable {
  /// Unique among the incoming and outgoing streams of this process.
  package let number: UInt64
  package let isOpener: Bool

  var sealer: Sealer?
  private(set) var opener: SessionTable.Opener?
  /// Identifies the incoming direction. Nil until the first frame arrives.
  private(set) var peer: Peer?
  var sent: UInt64 = 0
  private(set) var received: UInt64 = 0

  package init(number: UInt64, isOpener: Bool) {
    self.number = number
    self.isOpener = isOpener
  }

  struct Sealer: Sendable {
    let key: MemberKey
    let cipher: AES256GCM.Sealer
  }

  struct Peer: Equatable, Sendable {
    let session: UInt64
    let number: UInt64
  }

  func flags(isOutgoing: Bool) -> PacketFlags {
    isOutgoing == isOpener ? .stream : [.stream, .accepted]
  }

  /// Records an accepted frame.
  mutating func record(_ header: SealedHeader, _ opener: SessionTable.Opener) {
    peer = Peer(session: header.session, number: header.number)
    received = header.counter + 1
    self.opener = opener
  }
}
