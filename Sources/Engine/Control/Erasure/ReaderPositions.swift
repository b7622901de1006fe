// Finds the delete records that an erasure must keep, because a reader that mirrors the stream has not received them.
import Wire

/// The positions of a stream's subscriptions, destinations, queries and views.
struct ReaderPositions: Sendable {
  private let stream: Stream
  /// A reader whose owner does not respond counts as being at the start.
  private let readers: [(reader: any JournaledReader, offsets: [Offset])]

  /// Replies immediately or on `executor`.
  static func collect(
    of stream: Stream, in engine: Engine, on executor: any Executor,
    reply: @escaping @Sendable (ReaderPositions) -> Void
  ) {
    PendingWorkCall(engine).askReaders(of: stream, on: executor) { answers in
      let readers = answers.map { reader, work in
        (reader, stream.shards.map { work?.position?.dropFirst($0.index).first ?? .zero })
      }
      reply(ReaderPositions(stream: stream, readers: readers))
    }
  }

  /// Returns the readers that have not settled every retained record before `ends`.
  func readers(before ends: [Offset]) -> [any JournaledReader] {
    readers.filter { _, offsets in
      stream.shards.contains { max(offsets[$0.index], $0.earliest) < ends[$0.index] }
    }.map(\.reader)
  }

  /// A cascade retracts the key from the views of its streams, so they need no delete record. That is not certain for
  /// the readers of a view, or for a view that is stuck at an earlier erasure, which the delete record may repair.
  func neededBy(cascade isInCascade: Bool) -> ReaderPositions {
    guard isInCascade, stream.view == nil else { return self }
    let needing = readers.filter { reader, _ in
      guard reader.resourceKind == .view, let view = reader as? ContinuousQuery else { return true }
      let erasures = view.spec.erasures
      return erasures.obstacle != nil && erasures.pending.contains { $0.retraction == nil }
    }
    return ReaderPositions(stream: stream, readers: needing)
  }

  /// Replies with a value for `StreamErasures.Pending.keptDeletes`. Records that cannot be read may be deletes.
  func findUndeliveredDeletes(
    of keys: [[UInt8]], before ends: [Offset], in engine: Engine, on executor: any Executor,
    reply: @escaping @Sendable ([Offset]?) -> Void
  ) {
    guard !readers(before: ends).isEmpty else { return reply(nil) }
    let starts = ends.indices.map { shard in readers.map { $0.offsets[shard] }.min() ?? .zero }
    engine.countRecords(withKeys: keys, in: stream, from: starts, on: executor) { result in
      guard case .success(let count) = result else { return reply(ends) }
      let found = ends.indices.map { min(ends[$0], count.deleteEnds[$0] ?? .zero) }
      reply(readers(before: found).isEmpty ? nil : found)
    }
  }
}

/// The time from which a replayed erasure waits for its readers, because its request can be days old.
private final class FirstRelease: Sendable {
  let time: Timestamp
  init(_ time: Timestamp) { self.time = time }
}

extension Engine {
  private static let namedReadersMax = 10

  /// Replies on any thread with the readers for which an erasure keeps delete records.
  package func findReadersBehind(
    erasure id: UInt64, of stream: Stream, on executor: any Executor,
    reply: @escaping @Sendable ([any JournaledReader]) -> Void
  ) {
    guard let erasure = stream.erasures?.pending.first(where: { $0.summary.id == id }),
      let ends = erasure.keptDeletes
    else { return reply([]) }
    ReaderPositions.collect(of: stream, in: self, on: executor) {
      reply($0.neededBy(cascade: !erasure.origins.isEmpty).readers(before: ends))
    }
  }

  /// Hides the kept delete records that every reader has received, or for which the erasure has waited long enough.
  /// Calls `then` on any thread, also after a failure.
  func releaseDeletes(
    of stream: Stream, on executor: any Executor, then: @escaping @Sendable () -> Void
  ) {
    typealias Change = (id: UInt64, behind: [String])
    ReaderPositions.collect(of: stream, in: self, on: executor) { [self] positions in
      let now = catalog.time.now
      let firstRound = attachments.value { FirstRelease(now) }
      let changes = (stream.erasures?.pending ?? []).compactMap { erasure -> Change? in
        guard let ends = erasure.keptDeletes else { return nil }
        let behind = positions.neededBy(cascade: !erasure.origins.isEmpty).readers(before: ends)
          .prefix(Self.namedReadersMax).map { "\($0.resourceKind.rawValue) \($0.name)" }
        let since = erasure.isReplayed ? firstRound.time : erasure.summary.requestedAt
        let isReleased =
          behind.isEmpty || now - since >= settings.eraseReaderTimeout || since.isFarAhead(of: now)
        return isReleased ? (erasure.summary.id, behind) : nil
      }
      guard !changes.isEmpty else { return then() }
      let stored: CatalogReply<Stream> = { [self] result in
        for (id, behind) in changes where result.failure == nil && !behind.isEmpty {
          services.notice(
            "erasure \(id) of stream \(stream.name) hid a delete record that these readers had "
              + "not received within --erase-reader-timeout: \(behind.joined(separator: ", "))")
        }
        then()
      }
      changeErasures(of: stream, on: executor, reply: stored) { erasures in
        for (id, behind) in changes { erasures.releaseDeletes(of: id, missedBy: behind) }
      }
    }
  }
}
