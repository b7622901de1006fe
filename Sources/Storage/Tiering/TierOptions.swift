// The settings of the tier, and the services that its parts share.
import StorageCore
import Synchronization
import Wire

package struct TierOptions: Sendable {
  /// The first component of the names of new objects. A restored store has a new ID.
  package var storeID: String
  /// Returns whether this store may change and delete the objects of an earlier one.
  package var hasAdopted: @Sendable (String) -> Bool = { _ in false }
  /// Whether uploads and deletions are turned off, as in a rehearsal.
  package var isReadOnly = false
  /// Replies with the IDs of the other stores in the bucket that descend from the same original as this one.
  package var listRelatedStores:
    @Sendable (any Executor, @escaping @Sendable (Result<[String], ObjectError>) -> Void) -> Void =
      { executor, reply in
        executor.execute { reply(.success([])) }
      }
  /// Whether the operator has confirmed that no copy of this store uses the bucket.
  package var takesOver = false
  /// Whether other nodes use the same catalog and logs.
  package var isShared = false
  /// The uncompressed sizes at which an object and a block end.
  package var objectBytes = 32 << 20
  package var blockBytes = 256 << 10
  /// The uncompressed size up to which small objects are merged, and the number of objects that a merge must save.
  package var mergedBytes = 4 << 20
  package var mergeSavesMin = 24
  /// The uncompressed bytes that a merge may copy for each object that it saves.
  package var mergeBytesPerSaved = 256 << 10
  /// The longest time that a record waits for its upload.
  package var uploadInterval = Duration.seconds(3600)
  /// How long the objects of trimmed and deleted records are kept at least, so that backups stay readable.
  package var deleteAfter = Duration.seconds(30 * 86_400)
  package var cacheBytes = 64 << 20
  /// How often each tiered shard is checked for work.
  package var checkInterval = Duration.seconds(1)
  /// How often each shard's objects are listed, to find missing and uncommitted ones.
  package var sweepInterval = Duration.seconds(86_400)
  /// Generates object IDs, so it must differ between processes.
  package var seed: UInt64 = 0

  package init(storeID: String) { self.storeID = storeID }

  func owns(_ object: TierObject) -> Bool {
    object.store == storeID || hasAdopted(object.store)
  }

  /// How long a record waits for its upload. The minimum keeps a short local period from producing thousands of tiny
  /// objects per hour.
  func uploadDelay(forLocal period: Duration) -> Duration {
    min(uploadInterval, max(period, .seconds(60)))
  }

  var backoff: Backoff { Backoff(from: checkInterval, upTo: checkInterval * 15) }
}

final class TierContext: Sendable {
  let inner: any LogStore
  let objects: any ObjectStore
  let table: TierTable
  let time: any TimeSource
  let options: TierOptions
  let compressor: any Executor
  let fetcher: ObjectFetcher
  let health: TierHealth
  /// Each background job holds at most two objects in memory.
  let jobs = JobQueue(concurrentMax: 4)
  let evictionPauses = Atomic<Int>(0)
  private let random: Mutex<Random>

  init(
    inner: any LogStore, table: TierTable, objects: any ObjectStore, time: any TimeSource,
    options: TierOptions, compressor: any Executor, decompressor: any Executor
  ) {
    self.inner = inner
    self.table = table
    self.objects = objects
    self.time = time
    self.options = options
    self.compressor = compressor
    health = TierHealth()
    fetcher = ObjectFetcher(objects, health, cacheBytes: options.cacheBytes, on: decompressor)
    random = Mutex(Random(seed: options.seed))
  }

  /// Never returns 0, which marks the start of a chain.
  func newObjectID() -> UInt64 { max(1, random.withLock { $0.next() }) }
}
