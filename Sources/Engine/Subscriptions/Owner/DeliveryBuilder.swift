// Leases records to the waiting consumers in round-robin order, and finds the bytes of each lease.
import EngineCore
import Wire

final class DeliveryBuilder {
  /// The number of records after which a pass yields to other work on the executor.
  private static let recordsPerPassMax = 20_000
  private static let rereadBytes = 128 << 10

  private let session: DispatchSession
  private let owner: SubscriptionOwner
  private let fetcher: RecordFetcher
  private let filter: SubscriptionFilter
  private let journal: SubscriptionJournal
  private var lastServedAt = Duration.zero

  init(
    _ session: DispatchSession, _ fetcher: RecordFetcher, _ filter: SubscriptionFilter,
    _ journal: SubscriptionJournal
  ) {
    self.filter = filter
    self.session = session
    owner = session.owner
    self.fetcher = fetcher
    self.journal = journal
  }

  /// The time at which a consumer stops waiting for a fuller delivery.
  var nextDue: Duration? {
    var due = owner.consumers.queue.isEmpty ? nil : fetcher.initialReadsDeadline
    guard owner.subscription.spec.webhook != nil else { return due }
    // A consumer whose linger time had passed at the last pass is blocked by something that schedules its own pass.
    let lingerEnds = owner.consumers.registry.all.compactMap(\.lingersUntil)
    due.lower(to: lingerEnds.filter { $0 > lastServedAt }.min())
    return due
  }

  /// Serves the consumers in turn until none of them can get a record.
  func serveConsumers(_ now: Instants) {
    lastServedAt = now.monotonic
    guard owner.isDelivering, !fetcher.blocksDelivery, !filter.retry.isBackingOff else { return }
    let consumers = owner.consumers
    var budget = Self.recordsPerPassMax
    var consecutiveMisses = 0
    while session.isOpen, consecutiveMisses < consumers.queue.count, session.dispatcher.ready > 0 {
      guard budget > 0 else { return owner.schedulePass() }
      guard let recipient = consumers.next() else { continue }
      guard let lease = lease(for: recipient, now) else {
        consumers.skip(recipient)
        consecutiveMisses += 1
        continue
      }
      consecutiveMisses = 0
      budget -= lease.count
      consumers.served(recipient)
      owner.stats.markChanged()
      let delivery = PendingDelivery(lease, to: recipient, in: session)
      if lease.isNewBatch { journal.afterCommit(deliver: delivery) }
      findChunks(for: delivery, mayShrink: lease.mayShrink)
    }
  }

  private func lease(for recipient: ConsumerQueue.Entry, _ now: Instants) -> DispatchLease? {
    let consumer = recipient.consumer
    guard let id = consumer.id else { preconditionFailure("a waiting consumer has not joined") }
    switch recipient {
    case .pull(let pull):
      if session.dispatcher.ready < pull.countMax, fetcher.reads > 0 {
        // The reads in flight probably complete the request, so it waits for at least one more pass.
        defer { pull.hasWaited = true }
        if !pull.hasWaited || fetcher.initialReadsDeadline.map({ now.monotonic < $0 }) ?? false {
          return nil
        }
      }
      return session.dispatcher.lease(id, max: pull.countMax, asBatch: false, now: now)
    case .push(_, let push):
      guard !waitsForNewRecords(consumer), !lingers(consumer, push.options.units, now) else {
        return nil
      }
      return session.dispatcher.lease(
        id, max: push.options.units?.recordsMax ?? push.options.recordsMax,
        asBatch: push.options.units != nil,
        newFirst: consumer.wantsNewFirst, now: now)
    }
  }

  /// Returns true once if the consumer prefers new records and this pass will fetch some. If that takes too long,
  /// the consumer gets redeliveries.
  private func waitsForNewRecords(_ consumer: RegisteredConsumer) -> Bool {
    guard consumer.wantsNewFirst, !consumer.hasWaitedForNew,
      session.dispatcher.scheduler.unscannedCount == 0,
      fetcher.isBehind
    else { return false }
    consumer.hasWaitedForNew = true
    owner.executor.schedule(after: .milliseconds(200)) { [owner = owner.confined] in
      owner.value.schedulePass()
    }
    return true
  }

  /// Returns whether an incomplete batch should wait for more records.
  private func lingers(
    _ consumer: RegisteredConsumer, _ batching: ConsumerOptions.Units?, _ now: Instants
  ) -> Bool {
    if let batching, batching.recordsMax > session.dispatcher.ready, batching.linger > .zero {
      let until = consumer.lingersUntil ?? now.monotonic + batching.linger
      consumer.lingersUntil = until
      if until > now.monotonic { return true }
    }
    consumer.lingersUntil = nil
    return false
  }

  /// Takes the delivery's chunks from the cache, and reads those that were evicted.
  /// - Parameter mayShrink: Whether the delivery is a batch that was formed in this same call stack.
  private func findChunks(for delivery: PendingDelivery, mayShrink: Bool = false) {
    while let (piece, offset) = delivery.nextMissingRecord() {
      guard let chunk = session.cache.chunk(piece.shardIndex, at: offset) else {
        let (shard, cursor) = (session.stream.shards[piece.shardIndex], piece.cursor)
        let state = Confined((builder: self, delivery: delivery), to: owner.executor)
        return session.engine.read(
          shard, from: offset, bytesMax: Self.rereadBytes, on: owner.executor
        ) {
          state.value.builder.rereadCompleted($0, shard, cursor, for: state.value.delivery)
        }
      }
      guard add(chunk, to: delivery) else { return }
    }
    guard delivery.rejected.isEmpty else {
      // A rejection by an earlier filter does not count.
      let isCurrent = delivery.filter == filter.spec
      session.dispatcher.giveBack(
        delivery.lease.serial, rejecting: isCurrent ? delivery.rejected : [], now: owner.now)
      owner.schedulePass()
      return owner.sender.abandon(delivery)
    }
    if delivery.lease.batch == nil || mayShrink, case let excess = delivery.removeExcess(),
      !excess.isEmpty
    {
      session.dispatcher.giveBack(excess, now: owner.now)
      owner.schedulePass()
    }
    guard !delivery.pieces.isEmpty else { return owner.sender.abandon(delivery) }
    delivery.isComplete = true
    owner.sender.sendIfReady(delivery)
  }

  /// Adds the chunk of the delivery's next record. Returns false if the filter must evaluate the records first, after
  /// which `findChunks` continues.
  private func add(_ chunk: FrameChunk, to delivery: PendingDelivery) -> Bool {
    guard let spec = delivery.filter, let (piece, offset) = delivery.nextMissingRecord() else {
      delivery.add(chunk)
      return true
    }
    if let evaluation = filter.evaluation(piece.shardIndex, at: offset) {
      delivery.add(chunk, evaluation)
      return true
    }
    filter.evaluate(spec, chunk, offset..<chunk.end, shard: piece.shardIndex) {
      [self] evaluation in
      guard session.isOpen else { return owner.sender.abandon(delivery) }
      if let evaluation {
        delivery.add(chunk, evaluation)
        findChunks(for: delivery)
      } else {
        session.dispatcher.giveBack(delivery.lease.serial, now: owner.now)
        owner.sender.abandon(delivery)
      }
      owner.schedulePass()
    }
    return false
  }

  private func rereadCompleted(
    _ outcome: ReadOutcome, _ shard: Shard, _ cursor: CursorID, for delivery: PendingDelivery
  ) {
    guard session.isOpen else { return owner.sender.abandon(delivery) }
    switch outcome {
    case .frames(let chunk):
      fetcher.rereadSucceeded()
      session.cache.put(chunk, shard.index)
      if add(chunk, to: delivery) { findChunks(for: delivery) }
    case .trimmed(let earliest):
      fetcher.applyTrim(to: cursor, below: earliest)
      delivery.skipRecords(below: earliest)
      findChunks(for: delivery)
    case .atTail, .beyondTail:
      session.dispatcher.giveBack(delivery.lease.serial, now: owner.now)
      fetcher.rereadFailed("shard \(shard.index) ends before records that were already delivered")
      owner.sender.abandon(delivery)
    case .failed(let error):
      session.dispatcher.giveBack(delivery.lease.serial, now: owner.now)
      if shard.isRemoved {
        owner.streamRemoved()
      } else {
        fetcher.rereadFailed("shard \(shard.index) cannot be read: \(error)")
      }
      owner.sender.abandon(delivery)
    }
    owner.schedulePass()
  }
}
