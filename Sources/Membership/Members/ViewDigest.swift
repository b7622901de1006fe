// An incrementally updated hash of the member list, which lets nodes detect that their lists differ.
import Wire

/// The XOR of the hashes of each record's ID and claim. Updates are O(1) and their order does not matter. The hash must
/// be identical on every platform and in every version, or nodes would sync forever.
package struct ViewDigest: Hashable, Sendable {
  package static let bucketCount = 256

  package private(set) var hash: UInt64 = 0
  /// The same hash for each of 256 ranges of IDs, which narrows down where two lists differ.
  package private(set) var buckets = [UInt64](repeating: 0, count: bucketCount)

  package init() {}

  /// Adds a record that is absent, or removes one that is present.
  mutating func toggle(idHash: UInt64, claim: Claim) {
    let record = Self.hash(idHash: idHash, claim: claim)
    hash ^= record
    buckets[Self.bucket(idHash: idHash)] ^= record
  }

  /// Returns the hash of one record. `idHash` is `MemberID.place`.
  static func hash(idHash: UInt64, claim: Claim) -> UInt64 {
    mixed(
      mixed(idHash, claim.generation),
      UInt64(claim.incarnation) << 8 | UInt64(claim.status.rawValue))
  }

  package static func bucket(of id: MemberID) -> Int { bucket(idHash: id.place) }

  static func bucket(idHash: UInt64) -> Int { Int(idHash >> 56) }

  /// Combines two values so that a change of one bit in either changes about half of the result's bits.
  static func mixed(_ left: UInt64, _ right: UInt64) -> UInt64 {
    Random.mixed((left ^ right &* 0x9e37_79b9_7f4a_7c15) &+ 0x9e37_79b9_7f4a_7c15)
  }
}
