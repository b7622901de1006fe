// The idempotency keys that stand for the delivery IDs of received webhooks, which are kept for days.
import Wire

/// A delivery key starts with a line feed, so a client cannot send one in an `Idempotency-Key` header.
/// - SeeAlso: docs/design/appends.md#inboxes
package enum DeliveryKey {
  /// How much longer than other idempotency keys a delivery key is kept.
  package static let extraRetention = Duration.seconds(3 * 86_400)
  private static let marker = UInt8(ascii: "\n")

  package static func matches(_ key: String) -> Bool { key.utf8.first == marker }
  package static func matches(_ key: UnsafeRawBufferPointer) -> Bool { key.first == marker }

  /// Returns the deduplication metadata for the delivery that `identity` names. The key has 15 bytes, which a `String`
  /// stores without an allocation, and the digest holds another 128 bits of the hash.
  package static func extras(for identity: UnsafeRawBufferPointer) -> FrameExtras {
    let hash = Digest.sha256(identity)
    let key = String(unsafeUninitializedCapacity: 15) { text in
      text[0] = marker
      for index in 1..<15 { text[index] = UInt8(ascii: "0") + hash[16 + index] & 63 }
      return 15
    }
    let digest = hash.withUnsafeBytes {
      BodyDigest(
        high: UInt64(bigEndian: $0.loadUnaligned(as: UInt64.self)),
        low: UInt64(bigEndian: $0.loadUnaligned(fromByteOffset: 8, as: UInt64.self)))
    }
    return FrameExtras(idempotencyKey: key, digest: digest)
  }
}
