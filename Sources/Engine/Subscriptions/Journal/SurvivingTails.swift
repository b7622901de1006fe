// Finds the records that a subscription's journal can refer to, when the journal is newer than its restored stream.
import EngineCore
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
struct SurvivingTails: Sendable {
  /// Allows for clock differences between nodes. A restore takes longer.
  private static let nodeSkew = Duration.seconds(1)

  let engine: Engine
  let stream: Stream
  let write: JournalWrite
  let executor: any Executor

  /// Replies with the offset in each shard from which `state` is wrong, or with the shard's tail.
  func find(
    for state: DispatchState, reply: @escaping @Sendable (Result<[Offset], LogError>) -> Void
  ) {
    let tails = stream.shards.map(\.tail)
    let isCluster = engine.isClustered
    let time = write.time + (isCluster ? Self.nodeSkew : .milliseconds(1))
    engine.find(time, in: stream.shards, on: executor) { results in
      // Corruption is reported when the record is read. The records before it must still be delivered.
      // A single server continues while its bucket is down, unless a restore may have replaced records.
      if isCluster || !stream.restores.isEmpty,
        let error = results.compactMap(\.failure).first(where: \.isTransient)
      {
        return reply(.failure(error))
      }
      let firstNew = zip(results, tails).map { min((try? $0.get()) ?? $1, $1) }
      engine.settings.background {
        let isAhead = firstNew != tails && state.truncated(to: firstNew) != nil
        executor.run {
          guard isAhead else { return reply(.success(tails)) }
          let all = JoinAll<Offset>(tails.count) { reply(.success($0)) }
          for (index, shard) in stream.shards.enumerated() {
            startsEpoch(at: firstNew[index], in: shard) {
              all.finish(index, $0 ? firstNew[index] : tails[index])
            }
          }
        }
      }
    }
  }

  /// Replies whether the record at `offset` is the first one of an epoch after `write` and has a plausible timestamp.
  private func startsEpoch(
    at offset: Offset, in shard: Shard, reply: @escaping @Sendable (Bool) -> Void
  ) {
    engine.origin(of: offset, in: shard, on: executor) { first in
      guard let first, first.epoch > write.epoch,
        !first.time.isFarAhead(of: engine.services.time.now)
      else { return reply(false) }
      guard offset > shard.earliest else { return reply(true) }
      engine.origin(of: Offset(offset.rawValue - 1), in: shard, on: executor) { previous in
        reply(previous?.epoch != first.epoch)
      }
    }
  }
}

extension LogError {
  fileprivate var isTransient: Bool { if case .damaged = self { false } else { true } }
}
