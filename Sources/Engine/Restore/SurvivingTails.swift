// Finds the records that a subscription's journal can refer to, when the journal is newer than its restored stream.
import Storage
import Wire

/// The time and epoch of the last write to a subscription's journal.
struct JournalWrite: Sendable {
  var time: Timestamp
  var epoch: Epoch
}

/// The stream's tails do not show that it lost records, because producers may have appended past the subscription's
/// position before the journal is read. But a journal cannot refer to a record that was appended after its last write.
///
/// The two times can come from different clocks. A record therefore counts as a replacement only if it is also the
/// first of a newer epoch, which holds for the first record after any restore.
extension Engine {
  /// Allows for clock differences between nodes. A restore takes longer.
  private static let nodeSkew = Duration.seconds(1)

  /// Replies with the offset in each shard from which `state` is wrong, or with the shard's tail.
  func survivingTails(
    of stream: Stream, for state: DispatchState, writtenAt write: JournalWrite,
    on executor: any Executor, reply: @escaping @Sendable (Result<[Offset], LogError>) -> Void
  ) {
    let tails = stream.shards.map(\.tail)
    let time = write.time + (isOneOfSeveral ? Self.nodeSkew : .milliseconds(1))
    find(time, in: stream.shards, on: executor) { [self] results in
      // Corruption is reported when the record is read. The records before it must still be delivered.
      if isOneOfSeveral, let error = results.compactMap(\.failure).first(where: \.isTransient) {
        return reply(.failure(error))
      }
      let firstNew = zip(results, tails).map { min((try? $0.get()) ?? $1, $1) }
      settings.background { [self] in
        let isAhead = firstNew != tails && state.truncated(to: firstNew) != nil
        executor.run { [self] in
          guard isAhead else { return reply(.success(tails)) }
          let all = JoinAll<Offset>(tails.count) { reply(.success($0)) }
          for (index, shard) in stream.shards.enumerated() {
            startsEpoch(at: firstNew[index], in: shard, after: write.epoch, on: executor) {
              all.finish(index, $0 ? firstNew[index] : tails[index])
            }
          }
        }
      }
    }
  }

  /// Replies whether the record at `offset` is the first one of an epoch after `epoch` and has a plausible timestamp.
  private func startsEpoch(
    at offset: Offset, in shard: Shard, after epoch: Epoch, on executor: any Executor,
    reply: @escaping @Sendable (Bool) -> Void
  ) {
    origin(of: offset, in: shard, on: executor) { [self] first in
      guard let first, first.epoch > epoch, !first.time.isFarAhead(of: services.time.now) else {
        return reply(false)
      }
      guard offset > shard.earliest else { return reply(true) }
      origin(of: Offset(offset.rawValue - 1), in: shard, on: executor) { previous in
        reply(previous?.epoch != first.epoch)
      }
    }
  }

  /// Replies with the time and epoch of the frame that contains `offset`, or with nil if it cannot be read.
  func origin(
    of offset: Offset, in shard: Shard, on executor: any Executor,
    reply: @escaping @Sendable ((time: Timestamp, epoch: Epoch)?) -> Void
  ) {
    read(shard, from: offset, bytesMax: 1, on: executor) { outcome in
      guard case .frames(let chunk) = outcome else { return reply(nil) }
      var found: (time: Timestamp, epoch: Epoch)?
      chunk.forEachFrame { header, _ in
        if header.baseOffset <= offset { found = (header.timestamp, header.epoch) }
      }
      reply(found)
    }
  }
}

extension LogError {
  fileprivate var isTransient: Bool { if case .damaged = self { false } else { true } }
}
