// The challenge-response protocol with which nodes prove that they have the cluster key, without sending it.
import NIOCore
import StorageCore
import Wire

/// The paths for calls between nodes. They are not part of the public API.
package enum PeerPath {
  package static let prefix = "/_node/"
  /// Requests a challenge.
  package static let hello = "/_node/hello"
  /// Submits the caller's proof. The response is the called node's proof.
  package static let proof = "/_node/proof"
  package static let call = "/_node/call"
  /// Submits a bundle of calls.
  package static let calls = "/_node/calls"
  /// Redeems a ticket that the called node issued.
  package static let ticket = "/_node/ticket"
  package static let stream = "/_node/stream"
  /// Reports that the client of a request forwarded on this connection has finished sending.
  package static let inputEnd = "/_node/input-end"
}

/// The keys that the nodes of a cluster share. A node authenticates with the first key and accepts all of them. This
/// allows a rolling rotation: add the new key everywhere, then move it to the front, then remove the old one.
package struct PeerSecret: Sendable {
  package let keys: [HMACKey]

  /// - Parameter clusterKeys: the keys of the membership key file, in order. Separate keys are derived from them, so
  ///   that neither protocol reveals anything about the other's keys.
  package init(clusterKeys: [[UInt8]]) {
    precondition(!clusterKeys.isEmpty, "node authentication requires a key")
    keys = clusterKeys.map { key in
      HMACKey(
        KeyDerivation.hkdfSHA256(
          secret: key, salt: [], info: Array("millrace node 1".utf8), count: 32))
    }
  }
}

/// The inputs of a proof: the caller's name and both nodes' nonces.
package struct PeerChallenge {
  package static let nonceBytes = 32
  private static let version: UInt8 = 1
  private static let nameBytesMax = 64
  package var caller: NodeID
  var callerNonce: [UInt8]
  var calledNonce: [UInt8]

  package static func writeHello(_ caller: NodeID, _ nonce: [UInt8]) -> ByteBuffer {
    var buffer = ByteBuffer()
    buffer.writeInteger(version)
    buffer.writeBytes(nonce)
    buffer.writeString(caller.text)
    return buffer
  }

  /// Fails if `hello` is malformed or the node name is invalid. The name is validated because it gets logged.
  package init?(hello: ByteBuffer, nonce: [UInt8]) {
    var hello = hello
    guard hello.readInteger(as: UInt8.self) == Self.version,
      let callerNonce = hello.readBytes(length: Self.nonceBytes),
      hello.readableBytes <= Self.nameBytesMax, case let name = String(buffer: hello),
      ResourceName.isValid(name)
    else { return nil }
    caller = NodeID(name)
    self.callerNonce = callerNonce
    calledNonce = nonce
  }

  package init(caller: NodeID, callerNonce: [UInt8], calledNonce: [UInt8]) {
    self.caller = caller
    self.callerNonce = callerNonce
    self.calledNonce = calledNonce
  }

  package enum Side: UInt8 {
    case caller = 1
    case called = 2
  }

  /// Computes the proof that `side` sends. It is valid only for these nonces, these names and this channel binding.
  package func proof(
    of side: Side, to called: NodeID, binding: [UInt8], with key: HMACKey
  ) -> [UInt8] {
    var text = ByteBuffer()
    text.writeInteger(Self.version)
    text.writeInteger(side.rawValue)
    for part in [
      callerNonce, calledNonce, Array(caller.text.utf8), Array(called.text.utf8), binding,
    ] {
      text.writeInteger(UInt32(part.count))
      text.writeBytes(part)
    }
    return text.withUnsafeReadableBytes {
      key.code($0, UnsafeRawBufferPointer(start: nil, count: 0))
    }
  }
}
