// Appends a run's frames to one shard in order and exactly once, with several appends in flight.
//
// The shard rejects a gap in the sequence. If one frame is rejected temporarily, the frames after it are therefore
// rejected too, and all of them are resent in order.
import DequeModule
import EngineCore
import Wire

/// Confined to one executor, on which it also replies.
package final class SequencedAppender {
  package typealias Reply = (Result<Appended, AppendError>) -> Void
  private struct Entry {
    var draft: FrameDraft
    var sequence: UInt64
    var reply: Reply
    var outcome: Appended?
    var wasSent = false
  }
  private enum Pace {
    case sending
    /// A frame was rejected temporarily. Nothing is sent until all appends in flight have completed.
    case rejected
    /// The remaining frames will be resent after `retryDelay`.
    case backingOff
  }

  /// The maximum bytes in flight. More would only wait in the lane's queue and delay other writers.
  private static let windowBytes = 8 << 20
  private static let retryDelay = Duration.milliseconds(20)

  private let engine: Engine
  private let shard: Shard
  private let executor: any Executor
  private var entries = Deque<Entry>()
  /// The number of entries at the front of the queue that have been sent.
  private var sent = 0
  private var inFlight = 0
  private var inFlightBytes = 0
  private var pace = Pace.sending
  /// Whether the shard has a batch from this run. Until then it would accept any sequence as the first.
  private var isEstablished = false
  private var failure: AppendError?
  /// The offset after the last frame whose reply has been called.
  private(set) var end = Offset.zero

  init(to shard: Shard, engine: Engine, on executor: any Executor) {
    self.shard = shard
    self.engine = engine
    self.executor = executor
  }

  /// Queues a frame. `sequence` must be one greater than that of the previous frame.
  func append(_ draft: FrameDraft, sequence: UInt64, reply: @escaping Reply) {
    if let failure { return reply(.failure(failure)) }
    entries.append(Entry(draft: draft, sequence: sequence, reply: reply))
    send()
  }

  private func send() {
    // The reply can arrive synchronously and change any of these conditions.
    while pace == .sending, failure == nil, sent < entries.count,
      inFlight == 0 || (isEstablished && inFlightBytes < Self.windowBytes)
    {
      let entry = entries[sent]
      entries[sent].wasSent = true
      sent += 1
      inFlight += 1
      inFlightBytes += entry.draft.byteCount
      let appender = Confined(self, to: executor)
      let (sequence, bytes) = (entry.sequence, entry.draft.byteCount)
      engine.append(
        // An earlier attempt may have sealed the frame before its owner rejected it.
        entry.wasSent ? entry.draft.reopened() : entry.draft, to: shard,
        if: AppendCondition(refusesGap: isEstablished), on: executor
      ) { appender.value.completed(sequence, bytes, $0) }
    }
  }

  private func completed(
    _ sequence: UInt64, _ bytes: Int, _ result: Result<Appended, AppendError>
  ) {
    inFlight -= 1
    inFlightBytes -= bytes
    guard failure == nil else { return }
    guard let index = entries.firstIndex(where: { $0.sequence == sequence }) else {
      preconditionFailure("received a result for frame \(sequence), which was never sent")
    }
    switch result {
    case .success(let appended):
      isEstablished = true
      entries[index].outcome = appended
      settle()
    case .failure(.busy), .failure(.sequenceGap): pace = .rejected
    case .failure(let error): return fail(error)
    }
    guard pace == .rejected, inFlight == 0 else { return send() }
    pace = .backingOff
    let appender = Confined(self, to: executor)
    executor.schedule(after: Self.retryDelay) { appender.value.sendAgain() }
  }

  private func sendAgain() {
    pace = .sending
    sent = 0
    send()
  }

  private func settle() {
    while let first = entries.first, let outcome = first.outcome {
      entries.removeFirst()
      sent -= 1
      end = max(end, outcome.offsets.upperBound)
      first.reply(.success(outcome))
    }
  }

  /// Fails all queued frames without retrying. Their outcome is unknown until the next run recovers.
  private func fail(_ error: AppendError) {
    failure = error
    let left = entries
    entries = []
    for entry in left { entry.reply(.failure(error)) }
  }
}
