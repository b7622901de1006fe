// Extracts the state changes of the complete groups in a journal.
import NIOCore
import RunJournals
import Wire

/// Performs no I/O. The caller adds the journal's frames in order, starting between two groups.
///
/// Invariant: `take` returns only changes of groups whose last part was added, in journal order.
struct StateReplay {
  enum Failure: Error, Equatable {
    /// The journal does not have the group that the state file ends with.
    case diverged
    case damaged(at: Offset)
  }

  private let journal: ShardID
  /// The group that the file already contains, until it has been found.
  private var skipping: StateMark?
  /// The group that is being read: the index of its next part, and its changes so far.
  private var group: (nextPart: UInt64, hasState: Bool, changes: [ByteBuffer])?
  private var pieces: ByteBuffer?
  private var complete: [ByteBuffer] = []
  /// The encoded `QueryProgress` of the last complete group with state.
  private(set) var position: ByteBuffer?

  init(journal: ShardID, after mark: StateMark?) {
    self.journal = journal
    skipping = mark
  }

  /// Removes and returns the changes of the groups that are complete.
  mutating func take() -> [ByteBuffer] {
    defer { complete = [] }
    return complete
  }

  /// Adds the frames of `chunk` that start within `offsets`.
  mutating func add(_ chunk: FrameChunk, _ offsets: Range<Offset>) throws(Failure) {
    var failure: Failure?
    chunk.forEachFrame { header, frame in
      guard failure == nil, offsets.contains(header.baseOffset) else { return }
      do throws(Failure) { try add(header, frame) } catch { failure = error }
    }
    if let failure { throw failure }
  }

  private mutating func add(_ header: FrameHeader, _ frame: UnsafeRawBufferPointer) throws(Failure)
  {
    let damaged = Failure.damaged(at: header.baseOffset)
    guard let annex = header.annex(in: frame),
      let checkpoint = RunCheckpoint(ByteBuffer(bytes: annex))
    else { throw damaged }
    // A group that a crash left incomplete is discarded by whatever follows it.
    guard let part = checkpoint.part else { return group = nil }
    if part.index == 0 { (group, pieces) = ((0, false, []), nil) }
    guard group?.nextPart == part.index else { throw skipping == nil ? damaged : .diverged }
    group?.nextPart += 1
    if part.target == journal {
      group?.hasState = true
      if skipping == nil { addChanges(header, frame) }
    }
    guard checkpoint.isLastPart, let whole = group else { return }
    group = nil
    guard whole.hasState else { return }
    if let skipping {
      guard checkpoint.position.flatMap(QueryProgress.init)?.state.stored?.last == skipping else {
        throw .diverged
      }
      self.skipping = nil
    }
    complete += whole.changes
    position = checkpoint.position
  }

  private mutating func addChanges(_ header: FrameHeader, _ frame: UnsafeRawBufferPointer) {
    _ = header.forEachRecord(in: frame, from: .zero) { record in
      guard let type = record.contentType else { return true }
      var change = pieces.take() ?? ByteBuffer()
      change.writeBytes(record.value)
      if type.count == StepFrames.stateType.utf8CodeUnitCount {
        group?.changes.append(change)
      } else {
        pieces = change
      }
      return true
    }
  }
}
