// Reads a replicated shard from the caches, or from the servers in large fetches that concurrent readers share.
import NIOCore
import StorageCore
import Wire

final class ReplicatedShardReader {
  private struct Waiter {
    var from: Offset
    var bytesMax: Int
    var executor: any Executor
    var reply: @Sendable (ReadOutcome) -> Void
    var since: Duration
  }
  private struct Fetch {
    var number: UInt64
    /// The offsets that the fetch is expected to return.
    var offsets: Range<Offset>
    var backoff: JitteredBackoff
    var since: Duration
    /// The last corruption seen. Another replica may have intact data.
    var corruption: LogError?
    /// The sequence number at which every attempt starts.
    var first: UInt64
    /// When a replica first reported that the first records are missing.
    var missingSince: Duration?
  }
  private unowned let shard: ReplicatedShard
  private var waiters: [Waiter] = []
  private var fetches: [Fetch] = []
  /// The first record after messages that were purged for a trim that then failed, and the message with that record.
  private var afterPurge: (offset: Offset, next: UInt64)?
  private var fetchCount: UInt64 = 0

  init(_ shard: ReplicatedShard) { self.shard = shard }

  private var loop: StoreLoop { shard.loop }

  /// The time for which lagging replicas are retried.
  static let maxWait = Duration.seconds(10)
  /// Missing records count as trimmed only after this time, in which another replica may still return them.
  static let gapTimeout = Duration.seconds(1)

  func read(
    from: Offset, bytesMax: Int, on executor: any Executor,
    reply: @escaping @Sendable (ReadOutcome) -> Void
  ) {
    read(
      Waiter(
        from: from, bytesMax: bytesMax, executor: executor, reply: reply,
        since: loop.time.monotonic))
  }

  private func read(_ waiter: Waiter) {
    shard.lastUse = max(shard.lastUse, waiter.since)
    let (from, reply) = (waiter.from, waiter.reply)
    if let outcome = outcomeWithoutRecords(from) {
      return waiter.executor.execute { reply(outcome) }
    }
    if let recent = loop.recent.chunk(shard.id, from: from, bytesMax: waiter.bytesMax) {
      loop.counters.readsFromMemory.add(1)
      return waiter.executor.execute { reply(.frames(recent.chunk)) }
    }
    if let found = loop.history.chunk(shard.id, from: from, bytesMax: waiter.bytesMax) {
      loop.counters.readsFromMemory.add(1)
      waiter.executor.execute { reply(.frames(found.chunk)) }
      // Prefetch the next range once a reader is halfway through this one.
      let half = found.run.upperBound.distance(from: found.run.lowerBound) / 2
      if found.chunk.end >= found.run.lowerBound + half { fetchAhead(found.run.upperBound) }
      return
    }
    waiters.append(waiter)
    fetch(for: from)
  }

  private func outcomeWithoutRecords(_ from: Offset) -> ReadOutcome? {
    guard let writer = shard.writer else { return .failed(.notOpen) }
    let state = writer.state
    if from < state.earliest { return .trimmed(earliest: state.earliest) }
    if from < state.tail { return nil }
    // A fenced owner can serve old records, but does not know the current tail.
    if case .fenced(let epoch) = writer.end { return .failed(.fenced(by: epoch)) }
    return ReadOutcome(at: from, tail: state.tail)
  }

  func failReaders(_ error: LogError) {
    fetches = []
    for waiter in takeWaiters() {
      waiter.executor.execute { [reply = waiter.reply] in reply(.failed(error)) }
    }
  }

  /// Discards everything that refers to messages of the shard's previous log, and repeats the waiting reads.
  func restart() {
    (fetches, afterPurge) = ([], nil)
    loop.recent.drop(shard.id)
    loop.history.drop(shard.id)
    for waiter in takeWaiters() { read(waiter) }
  }

  private func fetchAhead(_ offset: Offset) {
    guard let tail = shard.writer?.state.tail, offset < tail,
      !loop.recent.has(offset, of: shard.id),
      !loop.history.has(offset, of: shard.id)
    else { return }
    fetch(for: offset)
  }

  private func fetch(for offset: Offset) {
    guard let state = shard.writer?.state,
      !fetches.contains(where: { $0.offsets.contains(offset) })
    else { return }
    let range = state.index.range(containing: offset)
    let end = state.index.end(ofRangeContaining: offset) ?? state.tail
    var start = (offset: range.offset, next: range.sequence)
    if let afterPurge, (start.offset...offset).contains(afterPurge.offset) { start = afterPurge }
    // Start at the end of a cached range if that is closer.
    if let known = loop.history.end(before: offset, of: shard.id), known.offset > start.offset {
      start = known
    }
    fetchCount += 1
    fetches.append(
      Fetch(
        number: fetchCount, offsets: start.offset..<end,
        backoff: JitteredBackoff(seed: loop.random.next()), since: loop.time.monotonic,
        first: start.next))
    sendFetch(fetchCount, from: start.next)
  }

  private func sendFetch(_ number: UInt64, from sequence: UInt64, isAfterGap: Bool = false) {
    guard let state = shard.writer?.state,
      let fetch = fetches.first(where: { $0.number == number })
    else { return }
    loop.counters.readsFromLog.add(1)
    let validator = FetchValidator(
      shard: shard.id, names: shard.names, start: fetch.offsets.lowerBound, first: sequence,
      last: state.sequence, tail: state.tail, fencedSequences: state.fencedSequences,
      isAfterGap: isAfterGap)
    let (messages, shard, owner) = (shard.messages, shard.confined, loop.confined)
    messages.read(from: sequence, snapshotsOnly: false, on: loop.reader) { result in
      let found = validator.check(result)
      owner.executor.execute {
        withExtendedLifetime(owner) { shard.value.reader.fetched(number, found) }
      }
    }
  }

  private func fetched(_ number: UInt64, _ found: FetchValidator.Outcome) {
    guard let index = fetches.firstIndex(where: { $0.number == number }) else { return }
    switch found {
    case .run(let run):
      fetches.remove(at: index)
      loop.history.insert(run, of: shard.id)
      for waiter in takeWaiters() { read(waiter) }
    case .noRecords(let next, let isAfterGap): sendFetch(number, from: next, isAfterGap: isAfterGap)
    case .gone(let below, let next):
      let now = loop.time.monotonic
      let since = fetches[index].missingSince ?? now
      guard now - since >= Self.gapTimeout else {
        fetches[index].missingSince = since
        return retryFetch(index)
      }
      fetches.remove(at: index)
      afterPurge = (below, next)
      for waiter in takeWaiters() {
        guard waiter.from < below else {
          read(waiter)
          continue
        }
        waiter.executor.execute { [reply = waiter.reply] in reply(.trimmed(earliest: below)) }
      }
    case .missing(let error):
      let fetch = fetches[index]
      fetches[index].corruption = error ?? fetch.corruption
      guard loop.time.monotonic - fetch.since < Self.maxWait else {
        fetches.remove(at: index)
        return failWaiters(
          fetch, error ?? fetch.corruption ?? .lost("no replica has the appended records"))
      }
      retryFetch(index)
    }
  }

  /// Restarts at the first message, because the messages skipped since then may also have had a gap.
  private func retryFetch(_ index: Int) {
    let (shard, owner) = (shard.confined, loop.confined)
    let (number, first) = (fetches[index].number, fetches[index].first)
    let delay = fetches[index].backoff.next()
    // The timer retains the loop, because the store may be closed and released before it fires.
    owner.executor.schedule(after: delay) {
      withExtendedLifetime(owner) { shard.value.reader.sendFetch(number, from: first) }
    }
  }

  private func takeWaiters() -> [Waiter] {
    defer { waiters = [] }
    return waiters
  }

  private func failWaiters(_ fetch: Fetch, _ error: LogError) {
    let now = loop.time.monotonic
    for waiter in takeWaiters() {
      guard fetch.offsets.contains(waiter.from) || now - waiter.since > Self.maxWait * 2 else {
        read(waiter)
        continue
      }
      // The records may have been trimmed in the meantime.
      let outcome = outcomeWithoutRecords(waiter.from) ?? .failed(error)
      waiter.executor.execute { [reply = waiter.reply] in reply(outcome) }
    }
  }

  func find(
    _ time: Timestamp, on executor: any Executor,
    reply: @escaping @Sendable (Result<Offset, LogError>) -> Void
  ) {
    find(TimeSearch(for: time, now: loop.time.now), from: .zero, on: executor, reply: reply)
  }

  private func find(
    _ search: TimeSearch, from offset: Offset, on executor: any Executor,
    reply: @escaping @Sendable (Result<Offset, LogError>) -> Void
  ) {
    guard let state = shard.writer?.state else {
      return executor.execute { reply(.failure(.notOpen)) }
    }
    var search = search
    guard
      let from = state.index.advance(
        &search, from: max(offset, state.earliest), lastTimestamp: state.lastTimestamp)
    else {
      let found = max(search.candidate ?? state.tail, state.earliest)
      return executor.execute { reply(.success(found)) }
    }
    let shard = shard.confined
    read(from: from, bytesMax: loop.options.fetchBytes, on: loop.executor) { [search] outcome in
      switch outcome {
      case .frames(let chunk):
        var search = search
        var found: Offset?
        chunk.forEachFrame { header, _ in
          guard found == nil, header.endOffset > from else { return }
          found = search.visit(max(header.baseOffset, from), stamped: header.timestamp)
        }
        guard let found else {
          return shard.value.reader.find(search, from: chunk.end, on: executor, reply: reply)
        }
        executor.execute { reply(.success(found)) }
      case .atTail: executor.execute { reply(.success(search.candidate ?? from)) }
      // Records were trimmed during the search, so continue with the remaining ones.
      case .trimmed(let earliest):
        shard.value.reader.find(search, from: earliest, on: executor, reply: reply)
      case .beyondTail(let tail): executor.execute { reply(.success(tail)) }
      case .failed(let error): executor.execute { reply(.failure(error)) }
      }
    }
  }
}

/// Validates the response to one fetch from the servers.
struct FetchValidator: Sendable {
  enum Outcome: Sendable {
    case run(FrameCache.Run)
    /// The messages contained no records, so the fetch continues at `next`.
    case noRecords(next: UInt64, isAfterGap: Bool)
    /// The messages below this offset were purged, although no trim covers them. Records continue at `next`.
    case gone(below: Offset, next: UInt64)
    /// The fetch must be retried. Carries an error if the response was corrupt.
    case missing(LogError?)
  }

  var shard: ShardID
  var names: ShardLogNames
  /// The offset of the first record.
  var start: Offset
  /// The sequence number of the message with that record, or of an earlier one.
  var first: UInt64
  /// The last acknowledged message. Later ones must not be visible to readers yet.
  var last: UInt64
  /// The offset after the records of `last`.
  var tail: Offset
  var fencedSequences: [UInt64]
  /// Whether an earlier response of this fetch lacked its first message.
  var isAfterGap: Bool

  /// Runs on the loop's reader executor.
  func check(_ result: Result<[LoggedMessage], ReplicatedLogError>) -> Outcome {
    guard case .success(let messages) = result else { return .missing(nil) }
    var chunks: [FrameChunk] = []
    let isAfterGap = isAfterGap || messages.first?.sequence ?? first > first
    var end = start
    var next = first
    for message in messages where message.sequence <= last {
      guard message.sequence >= next else { continue }
      var hasRecords = false
      if message.subject == names.frames, MessageIDGenerator.isFromMillrace(message.messageID),
        !fencedSequences.contains(message.sequence)
      {
        do throws(FrameDamage) {
          let chunk = try records(of: message)
          if let chunk {
            if chunks.isEmpty, chunk.start > start, isAfterGap {
              return .gone(below: chunk.start, next: message.sequence)
            }
            guard chunk.start == end else { throw .field("base offset") }
            end = chunk.end
            hasRecords = true
            chunks.append(chunk)
          }
        } catch {
          // Return the intact prefix. The rest is fetched again.
          if !chunks.isEmpty { break }
          return .missing(
            .damaged(file: names.log.text, position: Int(message.sequence), "\(error)"))
        }
      }
      // After a gap in the sequence numbers, only contiguous offsets prove that the gap contained no records.
      if hasRecords || chunks.isEmpty || message.sequence == next { next = message.sequence + 1 }
    }
    if !chunks.isEmpty { return .run(FrameCache.Run(chunks, next: next)) }
    if next > last { return .gone(below: tail, next: next) }
    return next > first ? .noRecords(next: next, isAfterGap: isAfterGap) : .missing(nil)
  }

  private func records(of message: LoggedMessage) throws(FrameDamage) -> FrameChunk? {
    var chunk = FrameChunk(emptyAt: .zero)
    let taken = try chunk.append(checking: message.payload)
    guard taken == message.payload.readableBytes else {
      throw .cutOff(have: message.payload.readableBytes, need: taken)
    }
    return chunk.isEmpty ? nil : chunk
  }
}
