// What the modules above storage know about the tier in object storage.
import Wire

/// The tiering setting of a stream that is or was tiered.
package struct TierPolicy: Sendable, Equatable {
  /// How long uploaded records also stay in local storage. Nil if tiering was turned off, which stops uploads. The
  /// records in the bucket then remain readable until they expire.
  package var local: Duration?

  package init(local: Duration?) { self.local = local }
}

/// A store that adds a tier to another store.
package protocol LayeredStore {
  var inner: any LogStore { get }
  /// The offset below which reads probably need the bucket. Any thread and node may ask.
  func localStart(of shard: ShardID) -> Offset
}

extension LogStore {
  /// The embedded or JetStream store itself. Its offsets and sizes omit the records that are only in the bucket.
  package var base: any LogStore { (self as? any LayeredStore)?.inner ?? self }
}

/// A client that can fail a trim without giving up its queued frames.
package protocol TrimClient: LogClient {
  /// The trim may or may not have taken effect.
  func log(_ shard: ShardID, trimFailed error: LogError)
}
