// Publishes the conditions of the bucket's ownership that are listed as problems.
import Synchronization
import Wire

package struct BucketNotice: Sendable {
  package enum Kind: Sendable {
    /// Another store has taken over the bucket.
    case fenced
    case takeoverFailed
    /// A former store has uploaded records that this store lacks.
    case unrecoveredUploads
    /// The retention settings of a former store cannot be read.
    case retentionSuspended
  }

  package var kind: Kind
  package var message: String
  package var nextStep: String
  package var since: Timestamp

  package init(_ kind: Kind, _ message: String, nextStep: String, since: Timestamp) {
    self.kind = kind
    self.message = message
    self.nextStep = nextStep
    self.since = since
  }
}

/// Thread-safe.
package final class BucketNotices: Sendable {
  private let sources = Mutex<[@Sendable () -> BucketNotice?]>([])

  package var all: [BucketNotice] { sources.withLock { $0 }.compactMap { $0() } }

  package func add(_ source: @escaping @Sendable () -> BucketNotice?) {
    sources.withLock { $0.append(source) }
  }
}

extension Engine {
  package var bucketNotices: BucketNotices { attachments.value { BucketNotices() } }

  /// The reason that clients cannot append, or nil if they can.
  package var unreadyOrFenced: String? {
    guard replacement.hasHappened else { return unready }
    return "another store has taken over the bucket; run `millrace problems` for the next step"
  }

  /// Empty unless the server runs with `--rehearse`.
  package var rehearsalNotices: [String] {
    guard settings.keepsExpiredData else { return [] }
    return [
      "this server runs with --rehearse, so it uploads nothing, and retention and expiry are "
        + "suspended"
    ]
  }
}
