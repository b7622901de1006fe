// Holds the live tails of one event loop, and the settings and memory budget of its reads.
import GatewayCore
import Wire

/// Creates one `StreamTail` per stream or shard and SQL filter, which all of its readers on this event loop share.
package final class TailHub {
  package let source: any RecordSource
  package let executor: any Executor
  let clock: any TimeSource
  let metrics: LoopMetrics
  let settings: TailSettings
  let heartbeat: Heartbeat
  let liveFilters: LiveFilterRegistry
  private var tails: [TailKey: StreamTail] = [:]
  /// The live readers that are reading from the log.
  private var catchingUp = SlotList<TailReader>()
  /// The number of streamed responses, which read from the log too.
  var streamedResponseCount = 0
  private(set) lazy var pages = PageLimiter(on: executor)
  /// Pages with a SQL filter wait for workers, so they have their own limit and never delay other pages.
  private(set) lazy var filteredPages = PageLimiter(on: executor)
  /// The same applies to pages that wait for object storage.
  private(set) lazy var coldPages = PageLimiter(on: executor)
  private(set) lazy var pageCache = PageCache(on: executor)
  private(set) var isDraining = false

  private struct TailKey: Hashable {
    var stream: ObjectIdentifier
    var shardIndex: Int?
    var mark: String?
    var filter: FilterSpec?
  }

  init(
    source: any RecordSource, executor: any Executor, clock: any TimeSource, metrics: LoopMetrics,
    settings: TailSettings, liveFilters: LiveFilterRegistry = LiveFilterRegistry()
  ) {
    self.liveFilters = liveFilters
    self.source = source
    self.executor = executor
    self.clock = clock
    self.metrics = metrics
    self.settings = settings
    heartbeat = Heartbeat(after: settings.heartbeatInterval, on: executor)
  }

  /// Returns the tail of `stream` or of one of its shards, creating it if necessary.
  func tail(of stream: Stream, shardIndex: Int?, mark: String? = nil, sql: SQLFilter? = nil)
    -> StreamTail
  {
    // Changing a stream's settings replaces the `Stream` object but keeps its shards, so the first shard is the
    // identity.
    let key = TailKey(
      stream: ObjectIdentifier(stream.shards[0]), shardIndex: shardIndex, mark: mark,
      filter: sql?.spec)
    if let known = tails[key], known.isUsable { return known }
    let scope = ReadScope(
      incarnation: stream.incarnation, shardIndex: shardIndex, mark: mark,
      restores: stream.cursorHistory
    )
    let shards = shardIndex.map { [stream.shards[$0]] } ?? stream.shards
    let tail = StreamTail(scope, shards, sql: sql, on: self)
    tails[key] = tail
    tail.open()
    startTicking()
    return tail
  }

  func beginCatchUp(_ reader: TailReader) {
    catchingUp.add(reader)
    startTicking()
  }

  func endCatchUp(_ reader: TailReader) { catchingUp.remove(reader) }

  /// The size of one read from storage. All readers on this loop share 128 MiB, because data for a slow client stays in
  /// memory until it is sent.
  package var historyBytesMax: Int {
    let share = (128 << 20) / (catchingUp.count + streamedResponseCount + 1)
    return min(settings.readBytesMax, max(32 << 10, share))
  }

  /// Whether there are few enough readers for each to prefetch its next chunk.
  var mayReadAhead: Bool { catchingUp.count + streamedResponseCount <= 8 }

  // MARK: Heartbeats

  private func startTicking() {
    heartbeat.run { [self] in ticked() }
  }

  /// Returns whether another tick is needed.
  private func ticked() -> Bool {
    for (key, tail) in tails {
      tail.ticked()
      if tail.isIdle {
        tail.close()
        tails[key] = nil
      }
    }
    for slot in 0..<catchingUp.end { catchingUp[slot]?.ticked() }
    catchingUp.compact()
    return !tails.isEmpty || !catchingUp.isEmpty
  }

  /// Ends every live read at shutdown. Handlers check `isDraining` to reject new ones.
  func drain() {
    isDraining = true
    for tail in tails.values { tail.end(.stopping) }
    for slot in 0..<catchingUp.end { catchingUp[slot]?.end(.stopping) }
  }
}
