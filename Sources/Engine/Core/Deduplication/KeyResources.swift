// The state that all tables of idempotency keys on a node share.
import Synchronization
import Wire

/// Thread-safe.
final class KeyResources: Sendable {
  /// The length above which a single server keeps a key's SHA-256 in memory instead of its text.
  static let verbatimBytesMax = 64

  /// False in a cluster, whose nodes send each other the text of their keys.
  let shortensKeys: Bool
  /// See `EngineSettings.inlineKeysMax`.
  let inlineKeysMax: Int
  /// Runs a long computation off the event loops.
  let background: @Sendable (@escaping @Sendable () -> Void) -> Void
  /// The number of keys that shards may still hold beyond their own limits. Recovered keys can make it negative.
  let spareKeys: Atomic<Int>

  init(_ settings: EngineSettings = EngineSettings(), isCluster: Bool = false) {
    shortensKeys = !isCluster
    inlineKeysMax = settings.inlineKeysMax
    background = settings.keyLoading ?? settings.background
    spareKeys = Atomic(settings.shardLimits.sharedKeysMax)
  }

  /// Calls `body` with the bytes that represent `key` in memory.
  @inline(__always)
  func withTableKey<Value>(
    _ key: UnsafeRawBufferPointer, _ body: (UnsafeRawBufferPointer) -> Value
  ) -> Value {
    guard key.count > Self.verbatimBytesMax, shortensKeys else { return body(key) }
    // No UTF-8 text contains this byte.
    return ([0xff] + Digest.sha256(key)).withUnsafeBytes(body)
  }
}
