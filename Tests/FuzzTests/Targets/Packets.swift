// Fuzzes the membership codec and envelopes with forged and authenticated packets.
import NIOCore

@testable import Membership

/// The first byte selects how the rest is used: 0 as a body, 1 as an unencrypted packet, 2 as an encrypted packet, 3 as
/// a body to checksum, and 4 as a body to encrypt. Packets are tried as datagrams and as stream frames.
func fuzzPacket(_ bytes: UnsafeRawBufferPointer) {
  guard let mode = bytes.first else { return }
  let input = ByteBuffer(bytes: bytes.dropFirst())
  switch mode % 5 {
  case 0: decode(input.readableBytesView)
  case 1: offer(input, to: nil)
  case 2: offer(input, to: fuzzKeyring)
  case 3: pass(input, through: nil)
  default: pass(input, through: fuzzKeyring)
  }
}

/// Checks that a decoded packet encodes to the same bytes.
private func decode(_ body: ByteBufferView) {
  guard let packet = try? Codec.decode(body) else { return }
  var again = ByteBuffer()
  Codec.encode(packet.message, rumours: packet.rumours.map(Codec.encode), into: &again)
  check(again.readableBytesView == body, "a packet has two encodings")
  for rumour in packet.rumours {
    check(Codec.encode(rumour).count <= Codec.rumourBytesMax, "a rumour is too large")
  }
}

/// Opens raw bytes. Only the golden seeds are valid encrypted packets.
private func offer(_ packet: ByteBuffer, to keyring: Keyring?) {
  var receiver = Envelope(keyring: keyring, label: "golden", session: 99)
  if let body = try? receiver.open(packet.readableBytesView) {
    decode(body)
    check(
      (try? receiver.open(packet.readableBytesView)) == nil || keyring == nil,
      "a packet was accepted twice")
  }
  for isOpener in [false, true] {
    var stream = StreamEnvelope(number: 2, isOpener: isOpener)
    if let body = try? receiver.open(packet.readableBytesView, on: &stream) { decode(body) }
  }
  // The receiver must still accept a valid packet afterwards.
  var sender = Envelope(keyring: keyring, label: "golden", session: 100)
  let next = sender.seal(ByteBuffer(string: "next"))
  check((try? receiver.open(next.readableBytesView)) != nil, "a valid packet was rejected")
}

/// Seals an arbitrary body and opens it again.
private func pass(_ body: ByteBuffer, through keyring: Keyring?) {
  var sender = Envelope(keyring: keyring, label: "golden", session: 1)
  var receiver = Envelope(keyring: keyring, label: "golden", session: 2)
  let packet = sender.seal(body)
  do {
    let opened = try receiver.open(packet.readableBytesView)
    check(opened == body.readableBytesView, "what was sealed is opened")
    decode(opened)
  } catch {
    check(packet.readableBytes > Codec.datagramBytesMax, "a valid packet was rejected: \(error)")
  }
  var (stream, accepted) = (
    StreamEnvelope(number: 2, isOpener: true), StreamEnvelope(number: 3, isOpener: false)
  )
  for _ in 0..<2 {
    let frame = sender.seal(body, on: &stream)
    let opened = try? receiver.open(frame.readableBytesView, on: &accepted)
    check(opened == body.readableBytesView, "a frame that was sealed is opened")
  }
}

/// The key of the golden packets: 00 01 … 1f.
let fuzzKeyring: Keyring = {
  guard let key = MemberKey(bytes: Array(0..<32)), let keyring = Keyring([key]) else {
    fatalError("32 bytes are a key")
  }
  return keyring
}()
