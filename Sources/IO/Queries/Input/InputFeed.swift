// Follows the shards of a query's inputs, and serves reads from their newest records where it can.
import EngineCore
import Wire

/// Confined to one executor.
///
/// Invariant: `cachedBytes` is the size of the chunks in `cache`.
final class InputFeed {
  /// Called when a shard has new records, may have missed some, or is closed.
  var changed: () -> Void = {}

  private static let cachedBytesMax = 8 << 20
  private static let followDelay = Duration.milliseconds(50)

  private let engine: Engine
  private let executor: any Executor
  private var following: [ShardID: Following] = [:]
  private var closeWatches: [Shard.TrimWatch] = []
  private var cache: [ShardID: FrameChunk] = [:]
  private var cachedBytes = 0
  /// The latest erasure of each shard after which its records were discarded.
  private var erasureGenerations: [ShardID: UInt64] = [:]
  private var isStopped = false

  init(engine: Engine, on executor: any Executor) {
    self.engine = engine
    self.executor = executor
  }

  /// Call it once for each shard.
  func follow(_ shard: Shard) {
    let closed = executor.confine { [weak self] (_: Void) in self?.changed() }
    closeWatches.append(shard.watchClose { [executor] in executor.execute { closed(()) } })
    join(shard)
  }

  private func join(_ shard: Shard) {
    engine.follow(
      shard, from: nil, on: executor,
      deliver: executor.confine { [weak self] event in self?.handle(event, of: shard) },
      reply: executor.confine { [weak self] outcome in
        guard case .following(let handle) = outcome else {
          return self?.handle(.ended(gone: shard.isRemoved), of: shard) ?? ()
        }
        guard let self, !isStopped else { return handle.cancel() }
        following[shard.id] = handle
        changed()
      })
  }

  private func handle(_ event: Engine.FollowEvent, of shard: Shard) {
    guard !isStopped else { return }
    switch event {
    case .records(let chunk) where cachedBytes + chunk.byteCount <= Self.cachedBytesMax:
      if cache[shard.id]?.end == chunk.start {
        cache[shard.id]?.append(chunk)
        cachedBytes += chunk.byteCount
      } else {
        store(chunk, of: shard)
      }
    case .records: break
    case .ended(let gone):
      following[shard.id] = nil
      guard !gone else { break }
      let again = executor.confine { [weak self] (_: Void) in
        if self?.isStopped == false { self?.join(shard) }
      }
      executor.schedule(after: Self.followDelay) { again(()) }
    }
    changed()
  }

  private func store(_ chunk: FrameChunk?, of shard: Shard) {
    cachedBytes += (chunk?.byteCount ?? 0) - (cache[shard.id]?.byteCount ?? 0)
    cache[shard.id] = chunk
    if Invariants.isEnabled {
      precondition(cachedBytes == cache.values.reduce(0) { $0 + $1.byteCount })
    }
  }

  /// Returns the records from `offset` on if they are in memory.
  func cached(_ shard: Shard, from offset: Offset, bytesMax: Int) -> FrameChunk? {
    let generation = shard.erasureGeneration
    if generation > 0, erasureGenerations.updateValue(generation, forKey: shard.id) != generation {
      store(nil, of: shard)
    }
    guard let chunk = cache[shard.id], chunk.start <= offset, offset < chunk.end else { return nil }
    return chunk.part(from: offset, bytesMax: bytesMax)
  }

  /// Frees the records before `offset`, which no input needs any more.
  func discard(_ shard: Shard, before offset: Offset) {
    guard let chunk = cache[shard.id], chunk.start < offset else { return }
    store(offset < chunk.end ? chunk.part(from: offset, bytesMax: .max) : nil, of: shard)
  }

  func stop() {
    isStopped = true
    changed = {}
    for id in following.keys.ordered() { following[id]?.cancel() }
    (following, closeWatches, cache, cachedBytes) = ([:], [], [:], 0)
  }
}
