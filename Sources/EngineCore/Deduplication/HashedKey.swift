// An idempotency key with its hash, as the key of a large dictionary.

/// A dictionary of strings reads each string that it probes, and all of them when it grows. With a million keys, most
/// of those reads miss the CPU's caches. Comparing stored hashes first avoids them.
struct HashedKey: Hashable {
  let text: String
  /// Seeded per process, so that clients cannot choose keys that collide.
  private let textHash: Int

  init(_ text: String) {
    self.text = text
    textHash = text.hashValue
  }

  static func == (left: Self, right: Self) -> Bool {
    left.textHash == right.textHash && left.text == right.text
  }

  func hash(into hasher: inout Hasher) { hasher.combine(textHash) }
}
