// How an owner comes to know what its journal says: claims it for this node's epoch, then reads it to its end.
import Storage
import Synchronization
import Wire

/// One attempt, on the journal's executor.
final class Activation {
  struct Outcome {
    var state: DispatchState
    var undeliverable: UndeliverableOffsets
    /// The journal says otherwise: it knows of records that the stream has lost.
    var isCut: Bool
    /// Where the journal ends.
    var end: Offset
    var snapshotBytes: Int
    var bytesSinceSnapshot: Int
  }
  typealias Reply = (Result<Outcome, SubscriptionError>) -> Void

  private static let pageBytes = 128 << 10
  /// Others on the journal's executor wait while so much is read; what is longer is read elsewhere.
  private static let shortBytes = 64 << 10

  private let engine: Engine
  private let subscription: Subscription
  private let source: Stream
  private let reply: Reply
  private var replay: JournalReplay
  private var bytesRead = 0
  private var lastWrite: JournalWrite?

  init(
    _ engine: Engine, _ subscription: Subscription, _ source: Stream, reply: @escaping Reply
  ) {
    self.engine = engine
    self.subscription = subscription
    self.source = source
    self.reply = reply
    replay = Self.beginning(subscription, source)
  }

  private static func beginning(_ subscription: Subscription, _ source: Stream) -> JournalReplay {
    let start = subscription.journal.earliest
    // A journal that was never trimmed says everything that ever happened.
    let first = start == .zero ? DispatchState(places: subscription.spec.startPlaces) : nil
    return JournalReplay(from: start, first: first)
  }

  private var confined: Confined<Activation> {
    Confined(self, to: subscription.journal.executor)
  }

  func start() {
    guard engine.isOneOfSeveral else { return open() }
    // A node that stood still may know a subscription that others have deleted, and would begin its journal anew.
    let activation = confined
    engine.learn(.subscription, named: subscription.name, on: activation.executor) { _ in
      let activation = activation.value
      let known = activation.engine.subscription(named: activation.subscription.name)
      guard known?.incarnation == activation.subscription.incarnation else {
        return activation.reply(.failure(.notFound))
      }
      activation.open()
    }
  }

  private func open() {
    let (activation, journal) = (confined, subscription.journal)
    // Trims nothing, but opens the log for this epoch: from here on nobody else writes what is about to be read.
    engine.trim(journal, before: .zero, on: journal.executor) { result in
      let activation = activation.value
      switch result {
      case .success: activation.learnTails()
      case .failure(let error):
        activation.reply(.failure(SubscriptionError(error, of: activation.subscription)))
      }
    }
  }

  /// The journal may know of records that this node has not heard of.
  private func learnTails() {
    let activation = confined
    let shards = source.shards + [subscription.journal]
    engine.refresh(shards, on: subscription.journal.executor) { error in
      let activation = activation.value
      guard let error else { return activation.readOn() }
      activation.reply(.failure(SubscriptionError(error, of: activation.subscription)))
    }
  }

  private func readOn() {
    let (activation, journal) = (confined, subscription.journal)
    guard replay.place < journal.tail else { return finish() }
    engine.read(
      journal, from: replay.place, bytesMax: Self.pageBytes, on: journal.executor
    ) { outcome in
      activation.value.took(outcome)
    }
  }

  private func took(_ outcome: ReadOutcome) {
    switch outcome {
    case .frames(let chunk):
      bytesRead += chunk.byteCount
      chunk.forEachFrame { header, _ in
        lastWrite = JournalWrite(time: header.timestamp, epoch: header.epoch)
      }
      guard bytesRead <= Self.shortBytes else { return readElsewhere(chunk) }
      do throws(JournalDamage) {
        try replay.read(chunk)
      } catch {
        return fail(error)
      }
      readOn()
    case .atTail: finish()
    case .trimmed:
      // A snapshot of before was finished meanwhile: what comes now begins with it.
      replay = Self.beginning(subscription, source)
      readOn()
    case .beyondTail(let tail):
      fail(JournalDamage(offset: replay.place, reason: "the journal ends early, at offset \(tail)"))
    case .failed(.gone): reply(.failure(.notFound))
    case .failed(let error):
      let applied = Applied.no
      reply(.failure(SubscriptionError(AppendError(error, applied: applied), of: subscription)))
    }
  }

  private func readElsewhere(_ chunk: FrameChunk) {
    let activation = confined
    // Handed over and back: two who hold it would each copy what they change.
    let held = HeldReplay(replay)
    replay = Self.beginning(subscription, source)
    engine.settings.background {
      let damage = held.read(chunk)
      activation.executor.run {
        let activation = activation.value
        held.give(to: &activation.replay)
        if let damage { activation.fail(damage) } else { activation.readOn() }
      }
    }
  }

  /// Puts a state together elsewhere: a million records that were settled or given up take seconds.
  private func finish() {
    let (activation, replay, tails) = (confined, replay, source.shards.map(\.tail))
    self.replay = Self.beginning(subscription, source)
    engine.settings.background {
      let outcome = Self.outcome(of: replay, tails)
      activation.executor.run {
        switch outcome {
        case .success(let outcome): activation.value.forgetReplacedRecords(in: outcome)
        case .failure(let damage): activation.value.fail(damage)
        }
      }
    }
  }

  /// Replies with `outcome`, without what it says about offsets that a restored stream has given to new records.
  private func forgetReplacedRecords(in outcome: Outcome) {
    // An empty journal stands for the start positions, which the catalog stored when the subscription was created.
    let write = lastWrite ?? JournalWrite(time: subscription.createdAt, epoch: Epoch(0))
    guard engine.isOneOfSeveral || (lastWrite != nil && write.epoch < engine.epoch) else {
      return reply(.success(outcome))
    }
    let (activation, engine, tails) = (confined, engine, source.shards.map(\.tail))
    engine.survivingTails(
      of: source, for: outcome.state, writtenAt: write, on: activation.executor
    ) { result in
      switch result {
      case .failure(let error):
        let failure = AppendError(error, applied: .no)
        activation.value.reply(
          .failure(SubscriptionError(failure, of: activation.value.subscription)))
      case .success(let surviving):
        var outcome = outcome
        if surviving != tails, let cut = outcome.state.cut(to: surviving) {
          (outcome.state, outcome.undeliverable, outcome.isCut) = (
            cut, UndeliverableOffsets(cut), true
          )
        }
        activation.value.reply(.success(outcome))
      }
    }
  }

  private static func outcome(
    of replay: JournalReplay, _ tails: [Offset]
  ) -> Result<Outcome, JournalDamage> {
    Result { () throws(JournalDamage) in
      let state = try replay.state()
      if let fault = state.fault(shardCount: tails.count) {
        throw JournalDamage(offset: replay.place, reason: fault)
      }
      let cut = state.cut(to: tails)
      return Outcome(
        state: cut ?? state, undeliverable: UndeliverableOffsets(cut ?? state), isCut: cut != nil,
        end: replay.place,
        snapshotBytes: replay.snapshotBytes, bytesSinceSnapshot: replay.bytesSinceSnapshot)
    }
  }

  private func fail(_ damage: JournalDamage) {
    reply(
      .failure(
        .storage(
          "the journal of subscription \(subscription.name) (shard \(subscription.journal.id)) is "
            + "corrupt at offset \(damage.offset): \(damage.reason)", applied: .no)))
  }
}

/// A replay on its way between executors.
private final class HeldReplay: Sendable {
  private let replay: Mutex<JournalReplay>
  init(_ replay: JournalReplay) { self.replay = Mutex(replay) }

  func read(_ chunk: FrameChunk) -> JournalDamage? {
    replay.withLock { replay in
      do throws(JournalDamage) { try replay.read(chunk) } catch { return error }
      return nil
    }
  }

  func give(to other: inout JournalReplay) { replay.withLock { swap(&$0, &other) } }
}
