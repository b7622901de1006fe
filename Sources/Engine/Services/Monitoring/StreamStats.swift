// The statistics of a stream, summed over its shards.
import EngineCore
import Wire

package struct StreamStats: Sendable {
  package private(set) var records = 0
  package private(set) var bytes = 0
  /// Nil if the stream has no records.
  package private(set) var lastRecordAt: Timestamp?
  package private(set) var appends = RecentAppends()
  /// False if the numbers lack some shards.
  package private(set) var isComplete = true

  init(_ shards: ArraySlice<ShardFacts>) {
    var intervals = RecentAppends.intervalsMax
    for shard in shards {
      appends.add(shard.appends)
      guard let contents = shard.contents else {
        isComplete = false
        continue
      }
      let count = contents.summary.tail.distance(from: contents.summary.earliest)
      records += count
      bytes += contents.summary.bytes
      intervals = min(intervals, contents.intervals)
      if count > 0, let time = contents.lastRecordAt {
        lastRecordAt = max(lastRecordAt ?? time, time)
      }
    }
    appends.resizeHistory(to: shards.contains { $0.contents != nil } ? intervals : 0)
  }
}

extension Engine {
  /// Replies on `executor` with one element per stream, and with the nodes that did not report their shards.
  package func stats(
    of streams: [Stream], on executor: any Executor,
    reply: @escaping @Sendable ([StreamStats], MissingNodes) -> Void
  ) {
    settings.background { [self] in
      ShardSurvey(engine: self).run(streams.flatMap(\.shards), on: executor) { facts, missing in
        var end = 0
        let stats = streams.map { stream in
          end += stream.shards.count
          return StreamStats(facts[(end - stream.shards.count)..<end])
        }
        executor.execute { reply(stats, missing) }
      }
    }
  }
}
