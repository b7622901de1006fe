// Appends records to a subscription's journal in order, with a few frames in flight at a time.
//
// Each frame holds one record and is conditional on its expected offset. In a cluster, a former owner may still be
// writing and a retry may be overtaken. The condition ensures that neither can interleave records.
import DequeModule
import EngineCore
import NIOCore
import Wire

/// Confined to the journal's executor. The writer closes at the first failure, and the owner must then reload the
/// journal.
final class JournalWriter {
  /// One record of a change set or snapshot.
  private struct Frame {
    var draft: FrameDraft
    /// Whether this is the first record of its set.
    var isFirst: Bool
    var isLast: Bool
    var committed: ((Offset) -> Void)?
    var offset: Offset
  }

  /// The maximum number of frames in flight. At this limit, changes accumulate into a larger set.
  private static let framesMax = 4
  /// The delay before an append is retried when the disk write queue is full.
  private static let retryDelay = Duration.milliseconds(5)

  private let engine: Engine
  private let shard: Shard
  private let snapshotAfterBytes: Int
  private let failed: (AppendError) -> Void
  private var unsent = Deque<Frame>()
  private var sent = Deque<Frame>()
  private var setStart = Offset.zero
  /// The offset of the next record.
  private(set) var end: Offset
  private var isSubmitting = false
  private var wasRejected = false
  private var isClosed = false
  /// The number of bytes that recovery must read after the last snapshot.
  private var bytesSinceSnapshot: Int
  private var snapshotBytes: Int

  /// - Parameters:
  ///   - end: The tail of the journal when it was loaded.
  ///   - failed: Called at most once.
  init(
    _ engine: Engine, _ shard: Shard, end: Offset, bytesSinceSnapshot: Int, snapshotBytes: Int,
    snapshotAfterBytes: Int, failed: @escaping (AppendError) -> Void
  ) {
    self.engine = engine
    self.shard = shard
    self.end = end
    self.failed = failed
    self.bytesSinceSnapshot = bytesSinceSnapshot
    self.snapshotBytes = snapshotBytes
    self.snapshotAfterBytes = snapshotAfterBytes
  }

  /// Whether the caller should delay the next set.
  var isFull: Bool { !unsent.isEmpty || sent.count >= Self.framesMax }

  /// The size of the largest record that fits into a frame.
  var recordBytesMax: Int { engine.services.log.frameBytesMax / 2 }

  var isSnapshotDue: Bool { bytesSinceSnapshot > max(snapshotAfterBytes, 2 * snapshotBytes) }

  /// Appends the records of one set. Calls `committed` with the offset of the first record when all are durable.
  /// - Parameter headers: The headers of the last record.
  /// - Returns: The size of the frames.
  @discardableResult
  func append(
    _ records: [ByteBuffer], headers: JournalNotes.Headers = [], isSnapshot: Bool = false,
    committed: @escaping (Offset) -> Void
  ) -> Int {
    precondition(!records.isEmpty, "a set must have a record")
    guard !isClosed else { return 0 }
    var bytes = 0
    for (index, record) in records.enumerated() {
      let isLast = index == records.count - 1
      let draft = Self.draft(of: record, headers: isLast ? headers : [])
      bytes += draft.byteCount
      unsent.append(
        Frame(
          draft: draft, isFirst: index == 0, isLast: isLast, committed: isLast ? committed : nil,
          offset: end))
      end = end + 1
    }
    if isSnapshot {
      (snapshotBytes, bytesSinceSnapshot) = (bytes, 0)
    } else {
      bytesSinceSnapshot += bytes
    }
    submit()
    return bytes
  }

  /// Discards the unsent frames. Returns the number of sets that were sent completely, whose callbacks still run.
  func stopSending() -> Int {
    unsent = []
    return sent.count { $0.isLast }
  }

  /// Closes the writer. No further callbacks run.
  func abandon() {
    isClosed = true
    unsent = []
    sent = []
  }

  private static func draft(of record: ByteBuffer, headers: JournalNotes.Headers) -> FrameDraft {
    var builder = FrameBuilder(valuesBytesHint: record.readableBytes + 32)
    let type: StaticString = "application/octet-stream"
    type.withUTF8Buffer { type in
      var attributes = RecordAttributes()
      attributes.contentType = UnsafeRawBufferPointer(type)
      record.withUnsafeReadableBytes { builder.append($0, attributes, adding: headers) }
    }
    return builder.finish()
  }

  private func submit() {
    while let frame = unsent.first, sent.count < Self.framesMax, !isClosed {
      unsent.removeFirst()
      sent.append(frame)
      isSubmitting = true
      wasRejected = false
      let writer = Confined(self, to: shard.executor)
      engine.appendHere(
        frame.draft, to: shard, if: AppendCondition(expectedTail: frame.offset), on: shard.executor
      ) { result in
        writer.value.appendCompleted(result)
      }
      isSubmitting = false
      guard wasRejected, !isClosed else { continue }
      // No later frame has been sent, so retrying this one preserves the order.
      unsent.prepend(sent.removeLast())
      shard.executor.schedule(after: Self.retryDelay) { writer.value.submit() }
      return
    }
  }

  private func appendCompleted(_ result: Result<Appended, AppendError>) {
    guard !isClosed else { return }
    switch result {
    case .success(let appended):
      let frame = sent.removeFirst()
      if frame.isFirst { setStart = appended.offsets.lowerBound }
      frame.committed?(setStart)
      submit()
    case .failure(.busy) where isSubmitting:
      wasRejected = true
    case .failure(let error):
      abandon()
      failed(error)
    }
  }
}

extension SubscriptionError {
  /// Converts a journal failure into the error for the requests that were waiting for the journal.
  init(_ error: AppendError, of subscription: Subscription) {
    switch error {
    // Another owner has written to the journal.
    case .fenced, .tailMoved: self = .fenced
    case .diskFull: self = .diskFull
    case .gone: self = .notFound
    case .stopping: self = .stopping
    case .busy: self = .busy("the disk write queue is full")
    case .device(let what, let applied), .unavailable(let what, let applied):
      self = .storage(
        "the journal of subscription \(subscription.name) failed: \(what)", applied: applied)
    default:
      self = .storage(
        "the journal of subscription \(subscription.name) failed: \(error)", applied: .no)
    }
  }
}
