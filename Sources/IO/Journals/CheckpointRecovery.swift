// Determines from earlier runs' checkpoints where to resume, and which frames still have to be copied to their targets.
import EngineCore
import NIOCore
import Wire

/// Performs no I/O. The caller adds the entries that it reads.
package struct CheckpointRecovery {
  /// The number of the latest complete commit.
  private(set) var commit: UInt64 = 0
  /// False if the latest commit is only in a target shard, where retention can remove it.
  private(set) var isInJournal = true
  /// The settings generation of the latest commit.
  private(set) var generation: UInt64 = 0
  private var newest: ByteBuffer?
  /// The position that patches refer to, which is that of the last complete checkpoint without records.
  private var base: ByteBuffer?
  /// The offset of that checkpoint. The journal is needed from there, unless it ends with a group.
  package private(set) var baseOffset = Offset.zero
  private var lacksBase = false
  private var finishedRun: RunCheckpoint.Finished?
  /// When the latest commit became durable, or nil if there is none.
  package private(set) var committedAt: Timestamp?
  /// The offset in the journal after the latest complete group or checkpoint.
  package private(set) var journalEnd = Offset.zero
  /// The parts of the latest complete group in the journal.
  private(set) var group: [RunJournal.Entry] = []
  /// Whether the last commit may have reached only some of its targets.
  package var endsWithGroup: Bool { !group.isEmpty }
  private var pendingParts: [RunJournal.Entry] = []

  /// Adds journal entries. The caller must add all of them, in order.
  mutating func add(journal entries: [RunJournal.Entry]) {
    for entry in entries {
      if let part = entry.checkpoint.part {
        // A group that a crash left incomplete is discarded when the next group starts.
        if part.index == 0 || pendingParts.last?.checkpoint.commit != entry.checkpoint.commit {
          pendingParts = []
        }
        pendingParts.append(entry)
        guard entry.checkpoint.isLastPart else { continue }
        group = pendingParts
        pendingParts = []
      } else {
        // All earlier groups had been copied when this checkpoint was written.
        group = []
        if entry.checkpoint.patch == nil {
          (base, baseOffset) = (entry.checkpoint.position, entry.offsets.lowerBound)
        }
      }
      add(entry)
      journalEnd = entry.offsets.upperBound
    }
  }

  /// Handles a trim that occurred during the read. Later entries never continue an incomplete group from before the
  /// gap, even if they have its commit number, because the next run counts on from the last complete commit.
  mutating func skipTrimmed() { pendingParts = [] }

  /// Whether any run has written a checkpoint.
  package var hasCheckpoint: Bool { committedAt != nil }

  private mutating func add(_ entry: RunJournal.Entry) {
    let checkpoint = entry.checkpoint
    committedAt = entry.timestamp
    commit = checkpoint.commit
    generation = checkpoint.generation
    newest = checkpoint.position ?? base.flatMap { checkpoint.patch?.applied(to: $0) }
    lacksBase = checkpoint.patch != nil && newest == nil
    finishedRun = checkpoint.finished
  }

  /// Returns an error if the position of `generation` is a patch whose base is missing. Starting without a position
  /// would duplicate every record.
  func corruption(in generation: UInt64) -> LogError? {
    guard lacksBase, self.generation == generation else { return nil }
    return .lost(
      "the connector's journal lacks a part of its checkpoint; reset the connector to start from "
        + "the beginning")
  }

  /// Returns the last run if it completed successfully and belongs to `generation`.
  package func finished(of generation: UInt64) -> RunCheckpoint.Finished? {
    self.generation == generation ? finishedRun : nil
  }

  /// Returns the position to resume from, or nil if `generation` has no commit and must start from the beginning.
  package func position(of generation: UInt64) -> ByteBuffer? {
    self.generation == generation ? newest : nil
  }

  /// Returns the position that a reset has discarded, until `generation` has a commit.
  package func position(before generation: UInt64) -> ByteBuffer? {
    self.generation < generation ? newest : nil
  }

  /// Adds the last frame that the connector appended to a target shard. The frame determines the position only if it is
  /// newer than everything in the journal.
  mutating func add(target entry: RunJournal.Entry) {
    guard entry.checkpoint.part == nil, entry.checkpoint.commit > commit else { return }
    add(entry)
    isInJournal = false
  }

  /// Returns the parts of the latest group that never reached their target.
  /// - Parameter last: Returns the sequence of this connector's last frame in a target, or nil if there is none.
  func missing(_ last: (ShardID) -> UInt64?) -> [RunJournal.Entry] {
    group.filter { entry in
      guard let part = entry.checkpoint.part else { return false }
      return last(part.target).map { part.sequence > $0 } ?? true
    }
  }
}
