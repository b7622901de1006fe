// The state of a loaded subscription, and the order of the work in each processing pass.
import EngineCore
import Wire

/// A dispatcher and what its users share. A seek or reload closes the session, and callbacks that arrive for a closed
/// session must be ignored.
final class DispatchSession {
  struct Replay {
    var cursor: CursorID
    var shardIndex: Int
    var end: Offset
  }

  let owner: SubscriptionOwner
  let engine: Engine
  let stream: Stream
  let cache: ChunkCache
  var dispatcher: Dispatcher
  /// Whether a seek is being journaled. Processing pauses until it has replaced this session.
  var isSeeking = false
  /// Replays that are not durable yet. They are not fetched, because a crash would let other replays reuse their IDs.
  var uncommittedReplays: Set<CursorID> = []
  /// The replays as of the last `refreshReplays`. Some may have finished since.
  private(set) var replays: [Replay] = []
  private(set) var isOpen = true
  private var holdsStream = false {
    didSet {
      guard holdsStream != oldValue else { return }
      if holdsStream { stream.beginUse() } else { stream.endUse() }
    }
  }

  init(
    _ owner: SubscriptionOwner, _ engine: Engine, _ stream: Stream, _ cache: ChunkCache,
    _ dispatcher: Dispatcher
  ) {
    self.owner = owner
    self.engine = engine
    self.stream = stream
    self.cache = cache
    self.dispatcher = dispatcher
    refreshReplays()
  }

  func close() { (isOpen, holdsStream) = (false, false) }

  /// Keeps the stream's idle TTL from running while a lease or a retry is pending.
  func updateStreamHold() { holdsStream = isOpen && dispatcher.nextDue != nil }

  func refreshReplays() {
    replays = dispatcher.summary.cursors.compactMap { summary in
      summary.end.map { Replay(cursor: summary.cursor, shardIndex: summary.shardIndex, end: $0) }
    }
  }

  var replayStatus: [SubscriptionStatus.Replay] {
    guard !replays.isEmpty else { return [] }
    return dispatcher.summary.cursors.compactMap { summary in
      summary.end.map { end in
        SubscriptionStatus.Replay(
          id: summary.cursor.rawValue, shard: summary.shardIndex,
          only: summary.isPartial ? .failed : .all,
          place: summary.floor, end: end, left: dispatcher.unsettled(summary.cursor, tail: end))
      }
    }
  }
}

/// The components that exist only in the owner's active phase. A seek replaces all but the journal and the watches.
package final class ActiveSubscription {
  let session: DispatchSession
  let journal: SubscriptionJournal
  let trimWatches: [Shard.TrimWatch]
  package let filter: SubscriptionFilter
  let fetcher: RecordFetcher
  let deadLetters: DeadLetterWriter
  private let builder: DeliveryBuilder
  /// Makes the next pass write a snapshot even if there are no changes, so that old attempts are trimmed.
  var isSnapshotWanted = false

  init(_ session: DispatchSession, _ journal: SubscriptionJournal, _ trimWatches: [Shard.TrimWatch])
  {
    self.session = session
    self.journal = journal
    self.trimWatches = trimWatches
    filter = SubscriptionFilter(session)
    fetcher = RecordFetcher(session, filter)
    deadLetters = DeadLetterWriter(session)
    builder = DeliveryBuilder(session, fetcher, filter, journal)
  }

  var hasWritesInFlight: Bool {
    journal.owesReplies || deadLetters.isWriting || session.dispatcher.savesSkipped
  }
  var isIdle: Bool { journal.isIdle && !session.isSeeking && deadLetters.isIdle }

  /// Whether the stream is closed and all of its records are durably settled. Only a seek or a replay changes that.
  var isFinished: Bool {
    guard session.stream.isClosed, session.isOpen, isIdle else { return false }
    let summary = session.dispatcher.summary
    return summary.deadLettersWaiting == 0 && summary.cursors.allSatisfy { $0.end == nil }
      && session.stream.shards.areExhausted(at: summary.cursors.map(\.floor))
      && session.owner.settlements.isIdle
  }

  /// The earliest time at which another pass is needed.
  var nextDue: Duration? {
    var due = session.dispatcher.nextDue
    due.lower(to: fetcher.nextDue)
    due.lower(to: builder.nextDue)
    due.lower(to: filter.retry.retryAt)
    if !session.owner.isStopping { due.lower(to: deadLetters.retry.retryAt) }
    return due
  }

  func runPass(_ now: Instants) {
    guard !session.isSeeking else { return }
    let owner = session.owner
    fetcher.applyErasures()
    fetcher.applyTrims()
    if let due = session.dispatcher.nextDue, due <= now.monotonic {
      session.dispatcher.tick(now: now)
      owner.stats.markChanged()
    }
    fetcher.tick(now.monotonic)
    filter.tick(now.monotonic)
    // Fetch before serving if consumers want more than is available, and otherwise afterwards to read ahead.
    let wasShort = fetcher.isShortOfRecords
    if wasShort { fetcher.fetch(now) }
    builder.serveConsumers(now)
    deadLetters.writeNextBatch()
    // A request that is settled in parts must reach the journal as one change set.
    if !journal.isFull, owner.settlements.isIdle { flush(now, allowingSnapshot: true) }
    // With no waiting consumers, this call starts the fetcher's idle timeout.
    if !wasShort || owner.consumers.queue.isEmpty { fetcher.fetch(now) }
    session.cache.yieldToOthers()
    session.updateStreamHold()
    if isFinished { owner.consumers.endAtClose() }
  }

  /// Passes the dispatcher's changes to the journal. A failure can close the session before this returns.
  func flush(_ now: Instants, allowingSnapshot: Bool) {
    guard session.isOpen else { return }
    // The state of a circuit must be durable no later than the failures that it has counted.
    journal.flushEndpoint()
    guard session.isOpen else { return }
    if let changes = session.dispatcher.drainChanges() {
      journal.append(changes)
    } else {
      journal.flushWithoutChanges()
      // A reply may have caused new changes, or started a seek.
      guard isSnapshotWanted, !session.isSeeking, !session.dispatcher.hasUndrainedChanges else {
        return
      }
    }
    if allowingSnapshot, session.isOpen, journal.isSnapshotDue || isSnapshotWanted {
      isSnapshotWanted = false
      journal.appendSnapshot(of: session.dispatcher.state(now: now)) { _ in }
    }
  }
}
