// Loads a subscription's state: claims the journal for this node's epoch, and then reads it to its end.
import EngineCore
import Synchronization
import Wire

/// One attempt to load a journal. All methods run on the journal's executor.
final class JournalLoader {
  struct Outcome {
    var state: DispatchState
    var undeliverable: UndeliverableOffsets
    /// Whether `state` was truncated, because the journal refers to records that the stream has lost.
    var isTruncated: Bool
    /// The tail of the journal.
    var end: Offset
    var snapshotBytes: Int
    var bytesSinceSnapshot: Int
    var notes: JournalNotes
  }
  typealias Reply = (Result<Outcome, SubscriptionError>) -> Void

  private static let pageBytes = 128 << 10
  /// Pages beyond this many bytes are decoded on a background thread, so that they do not block the executor.
  private static let inlineBytesMax = 64 << 10

  private let engine: Engine
  private let subscription: Subscription
  private let source: Stream
  private let reply: Reply
  private var recovery: JournalRecovery
  private var bytesRead = 0
  private var lastWrite: JournalWrite?

  init(_ engine: Engine, _ subscription: Subscription, _ source: Stream, reply: @escaping Reply) {
    self.engine = engine
    self.subscription = subscription
    self.source = source
    self.reply = reply
    recovery = Self.emptyRecovery(subscription)
  }

  private static func emptyRecovery(_ subscription: Subscription) -> JournalRecovery {
    let start = subscription.journal.earliest
    // A journal that was never trimmed contains every change, so it does not need to start with a snapshot.
    let first = start == .zero ? DispatchState(startOffsets: subscription.spec.startPlaces) : nil
    return JournalRecovery(from: start, first: first)
  }

  private var confined: Confined<JournalLoader> {
    Confined(self, to: subscription.journal.executor)
  }

  func start() {
    guard engine.isClustered else { return open() }
    // A stalled node may have missed the deletion of the subscription, and would then recreate its journal.
    let loader = confined
    engine.refreshCatalog(.subscription, named: subscription.name, on: loader.executor) { _ in
      let loader = loader.value
      let known = loader.engine.subscription(named: loader.subscription.name)
      guard known?.incarnation == loader.subscription.incarnation else {
        return loader.reply(.failure(.notFound))
      }
      loader.open()
    }
  }

  private func open() {
    let (loader, journal) = (confined, subscription.journal)
    // This trim removes nothing, but it opens the log for this epoch, which fences all earlier writers.
    engine.trim(journal, before: .zero, on: journal.executor) { result in
      let loader = loader.value
      switch result {
      case .success: loader.refreshTails()
      case .failure(let error): loader.fail(error)
      }
    }
  }

  /// Refreshes the tails first, because the journal may refer to records that this node does not know about yet.
  private func refreshTails() {
    let loader = confined
    let shards = source.shards + [subscription.journal]
    engine.refresh(shards, on: subscription.journal.executor) { error in
      let loader = loader.value
      guard let error else { return loader.skipHistory() }
      loader.fail(error)
    }
  }

  /// Starts at the snapshot that the last record refers to, because a webhook keeps older records for their attempts.
  private func skipHistory() {
    let (loader, journal) = (confined, subscription.journal)
    guard subscription.spec.webhook != nil, journal.earliest < journal.tail else {
      return readNextPage()
    }
    let last = Offset(journal.tail.rawValue - 1)
    engine.readRecord(at: last, in: journal, on: journal.executor) { record in
      let loader = loader.value
      if let record, let base = JournalNotes.base(of: record), loader.recovery.offset < base,
        base < last
      {
        loader.recovery = JournalRecovery(from: base, first: nil)
      }
      loader.readNextPage()
    }
  }

  private func readNextPage() {
    let (loader, journal) = (confined, subscription.journal)
    guard recovery.offset < journal.tail else { return finish() }
    engine.read(journal, from: recovery.offset, bytesMax: Self.pageBytes, on: journal.executor) {
      loader.value.pageRead($0)
    }
  }

  private func pageRead(_ outcome: ReadOutcome) {
    switch outcome {
    case .frames(let chunk):
      bytesRead += chunk.byteCount
      chunk.forEachFrame { header, _ in
        lastWrite = JournalWrite(time: header.timestamp, epoch: header.epoch)
      }
      guard bytesRead <= Self.inlineBytesMax else { return decodeInBackground(chunk) }
      do { try recovery.read(chunk) } catch { return fail(error) }
      readNextPage()
    case .atTail: finish()
    case .trimmed:
      // An earlier owner's snapshot trimmed the journal during the read. Start again from that snapshot.
      recovery = Self.emptyRecovery(subscription)
      readNextPage()
    case .beyondTail(let tail):
      fail(
        JournalCorruption(
          offset: recovery.offset, reason: "the journal ends early, at offset \(tail)"))
    case .failed(.gone): reply(.failure(.notFound))
    case .failed(let error): fail(AppendError(error, applied: .no))
    }
  }

  private func decodeInBackground(_ chunk: FrameChunk) {
    let loader = confined
    // Move the value instead of sharing it, because a second reference would cause copy-on-write copies.
    let shared = SharedRecovery(recovery)
    recovery = Self.emptyRecovery(subscription)
    engine.settings.background {
      let corruption = shared.read(chunk)
      loader.executor.run {
        let loader = loader.value
        shared.move(to: &loader.recovery)
        if let corruption { loader.fail(corruption) } else { loader.readNextPage() }
      }
    }
  }

  /// Builds the state on a background thread, which takes seconds for a million settled or undeliverable records.
  private func finish() {
    let (loader, recovery, tails) = (confined, recovery, source.shards.map(\.tail))
    self.recovery = Self.emptyRecovery(subscription)
    engine.settings.background {
      let outcome = Self.outcome(of: recovery, tails)
      loader.executor.run {
        switch outcome {
        case .success(let outcome): loader.value.discardReplacedRecords(in: outcome)
        case .failure(let corruption): loader.value.fail(corruption)
        }
      }
    }
  }

  /// Replies with `outcome`, without the state of offsets that a restored stream has assigned to new records.
  private func discardReplacedRecords(in outcome: Outcome) {
    // An empty journal represents the start offsets, which the catalog stored when the subscription was created.
    let write = lastWrite ?? JournalWrite(time: subscription.createdAt, epoch: Epoch(0))
    guard engine.isClustered || (lastWrite != nil && write.epoch < engine.epoch) else {
      return reply(.success(outcome))
    }
    let (loader, engine, tails) = (confined, engine, source.shards.map(\.tail))
    let search = SurvivingTails(
      engine: engine, stream: source, write: write, executor: loader.executor)
    search.find(for: outcome.state) { result in
      switch result {
      case .failure(let error): loader.value.fail(AppendError(error, applied: .no))
      case .success(let surviving):
        var outcome = outcome
        if surviving != tails, let truncated = outcome.state.truncated(to: surviving) {
          (outcome.state, outcome.isTruncated) = (truncated, true)
          outcome.undeliverable = UndeliverableOffsets(truncated)
        }
        loader.value.reply(.success(outcome))
      }
    }
  }

  private static func outcome(
    of recovery: JournalRecovery, _ tails: [Offset]
  ) -> Result<Outcome, JournalCorruption> {
    Result { () throws(JournalCorruption) in
      let state = try recovery.state()
      if let reason = state.validationError(shardCount: tails.count) {
        throw JournalCorruption(offset: recovery.offset, reason: reason)
      }
      let truncated = state.truncated(to: tails)
      return Outcome(
        state: truncated ?? state, undeliverable: UndeliverableOffsets(truncated ?? state),
        isTruncated: truncated != nil,
        end: recovery.offset,
        snapshotBytes: recovery.snapshotBytes, bytesSinceSnapshot: recovery.bytesSinceSnapshot,
        notes: recovery.notes)
    }
  }

  private func fail(_ error: AppendError) {
    reply(.failure(SubscriptionError(error, of: subscription)))
  }

  private func fail(_ corruption: JournalCorruption) {
    reply(
      .failure(
        .storage(
          "the journal of subscription \(subscription.name) (shard \(subscription.journal.id)) is "
            + "corrupt at offset \(corruption.offset): \(corruption.reason)", applied: .no)))
  }
}

/// Carries a `JournalRecovery` to a background thread and back.
private final class SharedRecovery: Sendable {
  private let recovery: Mutex<JournalRecovery>
  init(_ recovery: JournalRecovery) { self.recovery = Mutex(recovery) }

  func read(_ chunk: FrameChunk) -> JournalCorruption? {
    recovery.withLock { recovery in
      do throws(JournalCorruption) { try recovery.read(chunk) } catch { return error }
      return nil
    }
  }

  func move(to other: inout JournalRecovery) { recovery.withLock { swap(&$0, &other) } }
}
