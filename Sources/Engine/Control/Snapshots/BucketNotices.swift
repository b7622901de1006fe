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
}
