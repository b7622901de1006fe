// One node's in-memory copy of the replicated catalog.
import StorageCore
import Synchronization

final class MetaContents: Sendable {
  struct Entry: Sendable {
    /// The sequence number of the message that last changed the entry.
    var sequence: UInt64
    /// Nil if the entry was deleted.
    var value: [UInt8]?
    var isDeleted: Bool { value == nil }
  }
  private let buckets = Mutex<[String: [String: Entry]]>([:])

  func entries(of bucket: String) -> [String: Entry] { buckets.withLock { $0[bucket] ?? [:] } }

  subscript(subject: MetaSubject) -> Entry? {
    buckets.withLock { $0[subject.bucket]?[subject.key] }
  }

  /// Stores the entry unless a newer version is known.
  func update(_ subject: MetaSubject, _ entry: Entry) {
    buckets.withLock { buckets in
      let known = buckets[subject.bucket]?[subject.key]?.sequence ?? 0
      guard entry.sequence > known else { return }
      buckets[subject.bucket, default: [:]][subject.key] = entry
    }
  }

  /// Returns the tombstones or the live entries that last changed within `range`, oldest first.
  func sequences(in range: Range<UInt64>, deleted: Bool) -> [(
    subject: MetaSubject, sequence: UInt64
  )] {
    var found: [(subject: MetaSubject, sequence: UInt64)] = []
    for (bucket, entries) in buckets.withLock({ $0 }) {
      for (key, entry) in entries where entry.isDeleted == deleted && range.contains(entry.sequence)
      {
        found.append((MetaSubject(bucket, key), entry.sequence))
      }
    }
    return found.sorted { $0.sequence < $1.sequence }
  }

  /// Must not run concurrently with `update`.
  func removeTombstones(below sequence: UInt64) {
    for (subject, _) in sequences(in: 0..<sequence, deleted: true) {
      buckets.withLock { buckets in
        buckets[subject.bucket]?[subject.key] = nil
        buckets[subject.bucket]?.shrinkIfSparse()
      }
    }
  }
}
