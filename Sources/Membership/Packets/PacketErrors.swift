// The reasons for rejecting a packet.

/// The reason label of the metric for rejected packets.
package enum PacketRefusal: Int, CaseIterable, Hashable, Sendable {
  case size, version, flags, clear, sealed, cluster, checksum, unknownKey, forged, own, replayed
  case order, session, malformed
  /// The packet is well-formed but not allowed in the current state.
  case unexpected
  /// The node reached a limit on members, streams, probes or relays.
  case limit
}

/// The envelope rejected a packet. The packet changed no state.
package enum OpenError: Error, Hashable, Sendable {
  case tooShort(bytes: Int)
  case tooLong(bytes: Int, bytesMax: Int)
  case unknownVersion(UInt8)
  /// The flags are unknown, or they do not match the transport (datagram or stream).
  case unexpectedFlags(UInt8)
  /// The packet is unencrypted, but this node has keys.
  case notSealed
  /// The packet is encrypted, but this node has no keys.
  case sealed
  /// The packet is unencrypted and has another cluster's label.
  case otherCluster(id: UInt32)
  case wrongChecksum
  /// The packet uses a key that this node does not have.
  case unknownKey(KeyID)
  /// Authentication failed, because the packet was forged or modified or has another label.
  case forged(KeyID)
  /// This process sent the packet itself.
  case own
  /// The counter is a duplicate, older than the replay window, or the reserved maximum.
  case replayed(session: UInt64, counter: UInt64)
  /// The frame is not the next one in its stream.
  case outOfOrder(counter: UInt64, expected: UInt64)
  /// The frame belongs to another stream.
  case otherSession(UInt64)

  package var reason: PacketRefusal {
    switch self {
    case .tooShort, .tooLong: .size
    case .unknownVersion: .version
    case .unexpectedFlags: .flags
    case .notSealed: .clear
    case .sealed: .sealed
    case .otherCluster: .cluster
    case .wrongChecksum: .checksum
    case .unknownKey: .unknownKey
    case .forged: .forged
    case .own: .own
    case .replayed: .replayed
    case .outOfOrder: .order
    case .otherSession: .session
    }
  }
}

/// The envelope accepted a packet, but its body cannot be decoded.
package enum PacketError: Error, Hashable, Sendable {
  case unknownKind(UInt8)
  case cutOff(PacketField)
  /// A field has an invalid or non-canonical value. `at` is a byte offset in the body.
  case invalid(PacketField, at: Int)
  case trailing(bytes: Int)

  package var reason: PacketRefusal { .malformed }
}

package enum PacketField: String, Hashable, Sendable {
  case kind, sequence, member, generation, incarnation, view, endpoint, time, mark, buckets
  case status, metadata, keys, accuser, age
}
