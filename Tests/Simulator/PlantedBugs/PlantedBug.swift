// Bugs that can be planted between the Engine and its interfaces, to prove that the simulator detects them.
import Engine
import Wire

/// The Engine has no switches for these bugs. A faulty wrapper around an interface makes it behave as if it had them.
package enum PlantedBug: String, CaseIterable, Codable, Sendable {
  /// A commit is acknowledged before it is synced.
  case answerBeforeSync
  /// A failed sync is retried, and the success of the retry is trusted.
  case syncTriedAgain
  /// A checkpoint releases WAL files before the segments are synced.
  case segmentsNotSynced
  /// New files are synced, but their directories are not.
  case namesNotSynced
  /// Recovery accepts any intact commit group as the next one, even a stale group in a recycled WAL file.
  case staleGroupTaken
  /// A checkpoint claims to cover one more commit group than it does.
  case checkpointOneTooFar
  /// A shard's new owner loses the producers' deduplication state.
  case producersForgotten
  /// Idempotency keys are lost when their frames move from the WAL into segments.
  case keysForgotten
  /// A checkpoint does not record that a shard is closed.
  case closeForgotten
  /// Reads return records that are staged but not yet synced.
  case shownBeforeDurable
  /// A live read starts at the current tail instead of at the reader's position.
  case gapAtHandover
  /// A batch that may have been written is reported as not applied.
  case maybeToldAsNo
  /// A new epoch is not stored, so two server processes write under the same epoch.
  case epochNotClaimed
  /// The files of the emergency reserve are created but take no space, so deleting them frees none.
  case reserveNotAllocated
  /// A deleted stream's catalog entry is not removed.
  case deletedStreamStays
  /// Subscription journal writes are confirmed before they are durable, so acks succeed and keys are released too
  /// early.
  case journalAnsweredEarly
  /// Some acks are never written to a subscription's journal.
  case acksNotWritten
  /// A seek is not written to the journal, so it is lost on a restart.
  case seekNotJournaled
  /// A snapshot marks one record too many as settled.
  case floorOneTooFar
  /// A snapshot omits the settled ranges above the lowest unsettled record.
  case rangesForgotten
  /// A journal trim removes part of the snapshot that replaces the trimmed entries.
  case journalTrimmedTooFar
  /// Dead letters lose the sequence numbers that deduplicate them.
  case burialsUnnumbered
  /// Leases never expire.
  case leasesNeverEnd
  /// A subscription that is ordered by key delivers without ordering.
  case orderForgotten
  /// Some connector checkpoints are never written to the journal.
  case notesNotWritten
  /// Frames have wrong record lengths but valid checksums.
  case lengthsExchanged
  /// A shard forgets the last frame that a connector appended, so part of a commit is appended twice.
  case lastCopyForgotten
  /// After the clock was far ahead, records keep getting that time.
  case futureTimeSticks
  /// A forward step of the clock counts as elapsed time, so retention deletes young records.
  case clockStepUnnoticed
  /// A stream's restores are not stored, so a restart makes lost cursors valid again.
  case restoresNotStored
  /// Ack IDs depend only on the epoch, which a restored store repeats.
  case ackIDsReused
  /// A shard forgets the last frame that a query appended, so recovery copies it again.
  case queryCopyForgotten
  /// A worker writes each step to the state file before the journal has it.
  case stepCommittedEarly
  /// Some uploads are acknowledged but not stored.
  case objectNotStored
  /// Deleting an object also deletes the next one.
  case liveObjectDeleted
  /// Objects that no shard needs stay in the bucket.
  case objectNotDeleted
  /// A local trim removes one record beyond the committed end of the tier.
  case evictedBeyondCommit
  /// The copy of a segment without erased records is not synced before it replaces the segment.
  case rewriteNotSynced
  /// The directory is not synced after such a copy has replaced its segment.
  case rewriteNameNotSynced
  /// A WAL file is not synced after it was overwritten with zeros.
  case overwriteNotSynced

  /// Whether the bug affects only `ErasureSimulation`.
  package var needsErasure: Bool {
    [.rewriteNotSynced, .rewriteNameNotSynced, .overwriteNotSynced].contains(self)
  }

  var needsTier: Bool {
    [.objectNotStored, .liveObjectDeleted, .objectNotDeleted, .evictedBeyondCommit].contains(self)
  }

  var needsQueries: Bool { self == .queryCopyForgotten || self == .stepCommittedEarly }
}

/// A time source whose monotonic clock never advances.
struct BuggyTime: TimeSource {
  let base: SimTime
  var now: Timestamp { base.now }
  var monotonic: Duration { .zero }
}

/// A catalog with a planted bug.
final class BuggyMeta: MetaStore {
  private let base: any MetaStore
  private let bug: PlantedBug

  init(_ base: any MetaStore, _ bug: PlantedBug) {
    self.base = base
    self.bug = bug
  }

  func list(_ bucket: String) throws(MetaError) -> [MetaRecord] { try base.list(bucket) }

  func get(
    _ bucket: String, _ key: String, on executor: any Executor,
    reply: @escaping @Sendable (Result<MetaRecord?, MetaError>) -> Void
  ) {
    base.get(bucket, key, on: executor, reply: reply)
  }

  func put(
    _ bucket: String, _ key: String, _ value: [UInt8], if condition: MetaCondition,
    on executor: any Executor, reply: @escaping @Sendable (Result<Revision, MetaError>) -> Void
  ) {
    if bug == .epochNotClaimed, key == "epoch" {
      return executor.execute { reply(.success(Revision(1))) }
    }
    var value = value
    if bug == .restoresNotStored, bucket == "streams",
      var stream = value.withUnsafeBytes({ try? JSONValue.parse($0) })?.asObject
    {
      stream["restores"] = nil
      value = Array(JSONValue.object(stream).text().utf8)
    }
    base.put(bucket, key, value, if: condition, on: executor, reply: reply)
  }

  func delete(
    _ bucket: String, _ key: String, if condition: MetaCondition, on executor: any Executor,
    reply: @escaping @Sendable (Result<Void, MetaError>) -> Void
  ) {
    if bug == .deletedStreamStays { return executor.execute { reply(.success(())) } }
    base.delete(bucket, key, if: condition, on: executor, reply: reply)
  }

  func watch(_ bucket: String, changed: @escaping @Sendable (MetaChange) -> Void) {
    base.watch(bucket, changed: changed)
  }

  func close(reply: @escaping @Sendable () -> Void) { base.close(reply: reply) }
}

/// A checkpoint store with a planted bug.
final class BuggyCheckpoint: CheckpointStore {
  private let base: any CheckpointStore
  private let bug: PlantedBug

  init(_ base: any CheckpointStore, _ bug: PlantedBug) {
    self.base = base
    self.bug = bug
  }

  func load() throws(MetaError) -> CheckpointState { try base.load() }
  func stamps(of shard: ShardID) throws(MetaError) -> [StampedRange] {
    try base.stamps(of: shard)
  }

  func commit(_ change: CheckpointChange) throws(MetaError) {
    var change = change
    switch bug {
    case .keysForgotten:
      for index in change.stamps.indices {
        change.stamps[index].stamp.extras.idempotencyKey = nil
      }
    case .closeForgotten:
      for index in change.shards.indices { change.shards[index].writeState.isClosed = false }
    case .checkpointOneTooFar: change.logSequence += 1
    default: break
    }
    try base.commit(change)
  }

  func close() { base.close() }
}
