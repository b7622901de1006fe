// Restores the latest versions of a source's rows from its most recent records.
import EngineCore
import RunJournals
import Wire

/// Confined to the connector's executor. The tails of the streams must be current, and the source must not be writing.
final class VersionLoader {
  private let versions: RecentVersions
  private let producer: String
  private let services: RunServices
  private var remaining: [(route: Int, cursor: JSONPointer, shard: Shard, offsets: Range<Offset>)] =
    []
  var isCancelled = false

  /// - Parameter producer: The source's producer ID. The records of clients are not its versions.
  init(
    into versions: RecentVersions, _ routes: [SourceRoute], _ notes: SourceNotes, producer: String,
    _ services: RunServices
  ) {
    (self.versions, self.producer, self.services) = (versions, producer, services)
    // The records of two routes to one stream cannot be told apart.
    let counts = Dictionary(routes.map { ($0.stream.incarnation, 1) }, uniquingKeysWith: +)
    let loaded = routes.enumerated().filter {
      $1.cursor != nil && counts[$1.stream.incarnation] == 1
    }
    for (index, route) in loaded {
      guard let cursor = route.cursor else { continue }
      let share = UInt64(RecentVersions.rowsMin / loaded.count / route.stream.shards.count + 1)
      let starts = notes.firstVersions(in: route.stream)
      for (shard, start) in zip(route.stream.shards, starts) {
        let tail = shard.tail
        let first = max(start, Offset(tail.rawValue - min(tail.rawValue, share)))
        if first < tail { remaining.append((index, cursor, shard, first..<tail)) }
      }
    }
  }

  /// Never replies within the call.
  func load(reply: @escaping (CheckpointFailure?) -> Void) {
    let next = services.executor.confine { [self] (outcome: ReadOutcome?) in
      guard let outcome, let part = remaining.popLast(), !isCancelled else { return reply(nil) }
      var end = part.offsets.upperBound
      switch outcome {
      case .frames(let chunk):
        add(chunk, from: part.offsets.lowerBound, route: part.route, part.cursor)
        end = chunk.end
      case .trimmed(let earliest): end = earliest
      case .atTail, .beyondTail: break
      case .failed(let error): return reply(part.shard.isRemoved ? .streamGone : .read(error))
      }
      if end < part.offsets.upperBound {
        remaining.append((part.route, part.cursor, part.shard, end..<part.offsets.upperBound))
      }
      load(reply: reply)
    }
    let executor = services.executor
    guard let part = remaining.last else { return executor.execute { next(nil) } }
    services.engine.read(
      part.shard, from: part.offsets.lowerBound, bytesMax: 256 << 10, on: executor
    ) { outcome in executor.execute { next(outcome) } }
  }

  private func add(_ chunk: FrameChunk, from start: Offset, route: Int, _ cursor: JSONPointer) {
    chunk.forEachFrame { header, frame in
      guard header.endOffset > start, header.extras(in: frame).producer?.id == producer else {
        return
      }
      _ = header.forEachRecord(in: frame, from: start) { record in
        guard let key = record.key else { return true }
        versions.set(
          RecordVersion(record.value, cursor: cursor), of: RecentVersions.row(key, route: route))
        return true
      }
    }
  }
}
