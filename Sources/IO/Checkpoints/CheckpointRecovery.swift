// Determines from earlier runs' checkpoints where to resume, and which frames still have to be copied to their targets.
import NIOCore
import Wire

/// Performs no I/O. The caller adds the entries that it reads.
struct CheckpointFindings {
  /// The number of the latest complete commit.
  private(set) var commit: UInt64 = 0
  /// False if the latest commit is only in a target shard, where retention can remove it.
  private(set) var isInJournal = true
  private var generation: UInt64 = 0
  private var newest: ByteBuffer?
  private var finishedRun: CheckpointNote.Finished?
  /// When the latest commit became durable, or nil if there is none.
  private(set) var notedAt: Timestamp?
  /// The parts of the latest complete group in the journal.
  private(set) var group: [ConnectorJournal.Entry] = []
  private var open: [ConnectorJournal.Entry] = []

  /// Adds journal entries. The caller must add all of them, in order.
  mutating func add(journal entries: [ConnectorJournal.Entry]) {
    for entry in entries {
      if let part = entry.note.part {
        // A group that a crash left incomplete is discarded when the next group starts.
        if part.index == 0 || open.last?.note.commit != entry.note.commit { open = [] }
        open.append(entry)
        guard entry.note.isLastPart else { continue }
        group = open
        open = []
      } else {
        // All earlier groups had been copied when this checkpoint was written.
        group = []
      }
      add(entry)
    }
  }

  /// Handles a trim that occurred during the read. Later entries never continue an incomplete group from before the
  /// gap, even if they have its commit number, because the next run counts on from the last complete commit.
  mutating func passOverTrimmed() { open = [] }

  /// Whether any run has written a checkpoint.
  var isBegun: Bool { notedAt != nil }

  private mutating func add(_ entry: ConnectorJournal.Entry) {
    let note = entry.note
    notedAt = entry.timestamp
    commit = note.commit
    generation = note.generation
    newest = note.place
    finishedRun = note.finished
  }

  /// Returns the last run if it completed successfully and belongs to `generation`.
  func finished(of generation: UInt64) -> CheckpointNote.Finished? {
    self.generation == generation ? finishedRun : nil
  }

  /// Returns the position to resume from, or nil if `generation` has no commit and must start from the beginning.
  func place(of generation: UInt64) -> ByteBuffer? {
    self.generation == generation ? newest : nil
  }

  /// Adds the last frame that the connector appended to a target shard. The frame determines the position only if it is
  /// newer than everything in the journal.
  mutating func add(target entry: ConnectorJournal.Entry) {
    guard entry.note.part == nil, entry.note.commit > commit else { return }
    add(entry)
    isInJournal = false
  }

  /// Returns the parts of the latest group that never reached their target.
  /// - Parameter last: Returns the sequence of this connector's last frame in a target, or nil if there is none.
  func missing(_ last: (ShardID) -> UInt64?) -> [ConnectorJournal.Entry] {
    group.filter { entry in
      guard let part = entry.note.part else { return false }
      return last(part.target).map { part.sequence > $0 } ?? true
    }
  }
}
