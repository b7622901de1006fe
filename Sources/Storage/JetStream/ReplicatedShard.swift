// One shard over its replicated log: does what the takeover and the writer say, and tells the client.
import NIOCore
import Wire

/// Belongs to its shard's executor.
final class ReplicatedShard {
  private struct Opening {
    var core: ShardTakeover
    var client: any LogClient
    var start: Duration
    var reply: @Sendable (Result<ShardRecovery, LogError>) -> Void
  }

  let id: ShardID
  let names: ShardLogNames
  /// Requests under way keep it.
  unowned let loop: StoreLoop
  /// The highest that it was opened for here.
  private(set) var epoch = Epoch(0)
  private(set) var client: (any LogClient)?
  private var opening: Opening?
  /// Stays when it has ended, for readers and for the next takeover.
  private(set) var writer: ShardWriter?
  /// Answers to former requests count for nothing.
  private var lastRequest: UInt64 = 0
  private var requestStart = Duration.zero
  /// The last message that was sent. Its retries bypass admission, because it may already be stored.
  private var sentMessageID: String?

  private var steps = CircularBuffer<ShardWriter.Step>()
  private var isObeying = false
  private var isFlushQueued = false
  private var isReleasing = false
  /// Run once the writer has settled, or the takeover is over.
  private var whenSettled: [() -> Void] = []
  private(set) var isRemoved = false
  var reading = HistoryReading()

  init(_ id: ShardID, loop: StoreLoop) {
    self.id = id
    self.loop = loop
    names = ShardLogNames(id)
  }

  var confined: Confined<ReplicatedShard> { Confined(self, to: loop.executor) }
  /// Nothing is written, opened or waited for.
  var isAtRest: Bool {
    opening == nil && !isReleasing && whenSettled.isEmpty && (writer == nil || writer!.end != nil)
  }
  var queuedBytes: Int { writer?.queuedBytes ?? 0 }

  // MARK: Owners

  func open(
    epoch: Epoch, client: any LogClient,
    reply: @escaping @Sendable (Result<ShardRecovery, LogError>) -> Void
  ) {
    guard epoch >= self.epoch else {
      let owner = self.epoch
      return loop.executor.execute { reply(.failure(.fenced(by: owner))) }
    }
    self.epoch = epoch
    guard opening == nil, !isReleasing else {
      return whenSettled.append { [unowned self] in
        open(epoch: epoch, client: client, reply: reply)
      }
    }
    guard writer == nil || writer!.end != nil else {
      // The former owner's frames are settled first; it can queue no more.
      let former = self.client
      return release { [unowned self] in
        if let former, former !== client { former.log(id, undecided: .fenced(by: epoch)) }
        open(epoch: epoch, client: client, reply: reply)
      }
    }
    let core = ShardTakeover(
      id, epoch: epoch, names: names, known: writer?.account, run: loop.random.next(),
      lostAfter: loop.options.lostAfter, now: loop.time.now, monotonic: loop.time.monotonic)
    opening = Opening(core: core, client: client, start: loop.time.monotonic, reply: reply)
    ask(core.start)
  }

  private func heardOpening(_ reply: LogReply) {
    switch opening!.core.receive(reply, now: loop.time.monotonic) {
    case .ask(let request): ask(request)
    case .failed(let error):
      loop.counters.failedTakeovers.add(1)
      opened(.failure(error))
    case .done(let account):
      // Made by a version that did not note it, or by a node that died over it.
      if !opening!.core.isNoted { loop.madeLogs.add(id) { _ in } }
      writer = ShardWriter(
        account, epoch: opening!.core.epoch, names: names, limits: loop.options.writerLimits,
        run: loop.random.next())
      client = opening!.client
      loop.counters.openShards.add(1)
      let spent = loop.time.monotonic - opening!.start
      loop.counters.takeoverLatency.withLock { $0.record(spent) }
      keepLooking(account.sequence)
      opened(.success(account.recovery))
      tellOfRepeatedLengths(at: account.repeatsLengthAt)
    }
  }

  private func opened(_ result: Result<ShardRecovery, LogError>) {
    let opening = opening!
    self.opening = nil
    loop.counters.retries.add(opening.core.retries)
    loop.counters.foreignMessages.add(opening.core.foreignMessages)
    opening.reply(result)
    proceed()
  }

  private func proceed() {
    let waiting = whenSettled
    whenSettled = []
    for next in waiting { next() }
  }

  /// Writes what is queued and leaves a state behind; nothing is written afterwards.
  func release(then: @escaping () -> Void) {
    guard opening == nil, !isReleasing else {
      return whenSettled.append { [unowned self] in release(then: then) }
    }
    guard writer != nil, writer!.end == nil else { return then() }
    isReleasing = true
    whenSettled.append(then)
    change { writer, now in writer.release(now: now) }
  }

  /// Its log is going, and nobody hears of it any more.
  func remove() {
    isRemoved = true
    client = nil
    loop.counters.queuedBytes.add(-queuedBytes)
    if writer != nil, writer!.end == nil { loop.counters.openShards.add(-1) }
    writer = nil
    failReaders(.gone)
    if let opening {
      self.opening = nil
      loop.executor.execute { [reply = opening.reply] in reply(.failure(.gone)) }
    }
    proceed()
  }

  // MARK: Writing

  func append(_ frame: Frame) {
    // Frames of a former owner, who was told, go nowhere.
    guard writer != nil, frame.epoch >= epoch else { return }
    let before = writer!.queuedBytes
    writer!.queue(frame)
    loop.counters.queuedBytes.add(writer!.queuedBytes - before)
    queueFlush()
  }

  func trim(before: Offset, epoch: Epoch) {
    guard let account = writer?.account else { return }
    let time = max(account.lastTimestamp, Timestamp(milliseconds: 0))
    append(
      FrameDraft.control(.trim).seal(
        shard: id, baseOffset: before, epoch: epoch, timestamp: time))
  }

  func expired(_ policy: Retention, now: Timestamp) -> Offset? {
    writer?.expired(policy, now: now)
  }

  /// Once a turn: whatever comes in the same turn shares a message.
  private func queueFlush() {
    guard !isFlushQueued else { return }
    isFlushQueued = true
    let (shard, owner) = (confined, loop.confined)
    loop.executor.execute {
      withExtendedLifetime(owner) {
        shard.value.isFlushQueued = false
        shard.value.flush()
      }
    }
  }

  private func flush() {
    let isStorageLow = loop.logs.capacity?.isLow ?? false
    change { writer, now in
      writer.isStorageLow = isStorageLow
      return writer.flush(now: now)
    }
  }

  /// Lets the writer decide, and obeys.
  private func change(_ decide: (inout ShardWriter, Duration) -> [ShardWriter.Step]) {
    guard writer != nil else { return }
    let before = (writer!.queuedBytes, writer!.retries, writer!.foreignMessages)
    let wasOpen = writer!.end == nil
    let next = decide(&writer!, loop.time.monotonic)
    loop.counters.queuedBytes.add(writer!.queuedBytes - before.0)
    loop.counters.retries.add(writer!.retries - before.1)
    loop.counters.foreignMessages.add(writer!.foreignMessages - before.2)
    if wasOpen, let end = writer!.end {
      loop.counters.openShards.add(-1)
      if case .lost = end { loop.counters.lostShards.add(1) }
    }
    steps.append(contentsOf: next)
    // A client that is told something may append at once: what follows from that comes after what it follows.
    guard !isObeying else { return }
    isObeying = true
    while let step = steps.popFirst() { obey(step) }
    isObeying = false
  }

  private func obey(_ step: ShardWriter.Step) {
    switch step {
    case .ask(let request): ask(request)
    case .committed(let frames, let sequence):
      loop.counters.messages.add(1)
      loop.counters.frames.add(frames.count)
      loop.counters.bytes.add(frames.reduce(0) { $0 + $1.byteCount })
      loop.recent.append(FrameChunk(frames), at: sequence, of: id)
      client?.log(id, committed: frames)
    case .trimmed:
      guard let summary = writer?.account.summary else { return }
      client?.log(id, trimmed: summary.earliest, bytes: summary.bytes)
    case .undecided(let error): client?.log(id, undecided: error)
    case .purge(let frames, let states):
      // If it fails, the next one takes more.
      loop.logs.purge(names.log, subject: names.frames, below: frames, on: loop.executor) { _ in }
      loop.logs.purge(names.log, subject: names.states, below: states, on: loop.executor) { _ in }
    case .settled:
      isReleasing = false
      client = nil
      proceed()
    }
  }

  // MARK: Other owners

  /// A node that stood still may own the shard again without ever having heard that another one had it meanwhile; and
  /// who writes nothing is refused nothing. So whoever was quiet since the message `last` looks what came behind it.
  private func keepLooking(_ last: UInt64) {
    let (shard, owner, epoch) = (confined, loop.confined, epoch)
    loop.executor.schedule(after: loop.options.lookEvery) {
      withExtendedLifetime(owner) { shard.value.look(behind: last, epoch) }
    }
  }

  private func look(behind last: UInt64, _ epoch: Epoch) {
    guard let writer, writer.end == nil, writer.epoch == epoch, opening == nil else { return }
    let now = writer.account.sequence
    keepLooking(now)
    guard now == last, writer.isIdle, !isReleasing else { return }
    // Purges records that were trimmed before storage became low.
    if loop.logs.capacity?.isLow == true { queueFlush() }
    let (shard, owner) = (confined, loop.confined)
    loop.logs.read(
      names.log, subject: nil, from: now + 1, bytesMax: loop.options.fetchBytes, on: loop.executor
    ) { result in
      guard case .success(let messages) = result, !messages.isEmpty else { return }
      withExtendedLifetime(owner) {
        let shard = shard.value
        guard shard.opening == nil, shard.writer?.epoch == epoch else { return }
        shard.change { writer, _ in writer.notice(messages) }
      }
    }
  }

  // MARK: The servers

  private func ask(_ request: LogRequest) {
    lastRequest += 1
    requestStart = loop.time.monotonic
    let (number, shard, owner, executor) = (lastRequest, confined, loop.confined, loop.executor)
    let hear: @Sendable (LogReply) -> Void = { reply in
      withExtendedLifetime(owner) { shard.value.hear(reply, to: number) }
    }
    switch request {
    case .wasMade: loop.madeLogs.contains(id) { hear(.wasMade($0)) }
    case .noteMade: loop.madeLogs.add(id) { hear(.notedMade($0)) }
    case .create:
      let settings = ReplicatedLogSettings(subjects: [names.frames, names.states])
      loop.logs.create(names.log, settings, on: executor) { hear(.created($0)) }
    case .append(let append): admit(append) { hear(.appended($0)) }
    case .lastState:
      loop.logs.last(names.log, subject: names.states, on: executor) { hear(.lastState($0)) }
    case .read(let first, let statesOnly):
      loop.logs.read(
        names.log, subject: statesOnly ? names.states : nil, from: first,
        bytesMax: loop.options.fetchBytes, on: executor
      ) { hear(.messages($0)) }
    case .wait(let delay): executor.schedule(after: delay) { hear(.waited) }
    }
  }

  private typealias AppendReply = @Sendable (Result<UInt64, ReplicatedLogError>) -> Void

  /// Sends `append`, unless it would use space that is reserved for deletion.
  private func admit(_ append: LogAppend, reply: @escaping AppendReply) {
    guard let capacity = loop.logs.capacity, append.id != sentMessageID else {
      return send(append, reply: reply)
    }
    let (shard, owner) = (confined, loop.confined)
    switch append.purpose {
    case .proof where capacity.isReserveLow:
      // Reads continue after `.refused`. They cannot be stale, because no node admits records now.
      owner.executor.execute { reply(.failure(.refused(capacity.explanation))) }
    case .proof, .upkeep: send(append, reply: reply)
    case .records:
      let bytes = append.payload.reduce(Self.messageOverheadBytes) { $0 + $1.readableBytes }
      let sendAdmitted: @Sendable () -> Void = {
        withExtendedLifetime(owner) {
          shard.value.send(append) { result in
            capacity.settle(bytes)
            reply(result)
          }
        }
      }
      capacity.admit(bytes) { isAdmitted in
        guard isAdmitted else {
          return owner.executor.execute { reply(.failure(.full(capacity.explanation))) }
        }
        if owner.executor.isCurrent { sendAdmitted() } else { owner.executor.execute(sendAdmitted) }
      }
    }
  }

  /// An upper bound on what NATS stores with each message: its subject, headers and record header.
  private static let messageOverheadBytes = 512

  private func send(_ append: LogAppend, reply: @escaping AppendReply) {
    sentMessageID = append.id
    loop.logs.append(
      append.payload, to: append.isState ? names.states : names.frames, of: names.log,
      if: append.expectation, messageID: append.id, isRemoval: false, on: loop.executor,
      reply: reply)
  }

  private func hear(_ reply: LogReply, to number: UInt64) {
    guard number == lastRequest, !isRemoved else { return }
    // An answer counts once, though the connection may break while it comes.
    lastRequest += 1
    if case .appended(.success) = reply {
      let spent = loop.time.monotonic - requestStart
      loop.counters.appendLatency.withLock { $0.record(spent) }
    }
    if opening != nil { return heardOpening(reply) }
    change { writer, now in writer.receive(reply, now: now) }
  }
}

extension JetStreamOptions {
  fileprivate var writerLimits: ShardWriter.Limits {
    var limits = ShardWriter.Limits()
    limits.messageBytes = messageBytes
    limits.frameBytesMax = frameBytesMax
    limits.stateEveryBytes = stateEveryBytes
    limits.stateAfterTrimBytes = stateAfterTrimBytes
    limits.lostAfter = lostAfter
    return limits
  }
}

// MARK: - Reading history
//
// Reading a shard's log: from memory what is there, the rest from the servers, in large pieces that readers share.

/// Who waits for what is being fetched.
struct HistoryReading {
  struct Waiter {
    var from: Offset
    var bytesMax: Int
    var executor: any Executor
    var reply: @Sendable (ReadOutcome) -> Void
    var since: Duration
  }
  struct Fetch {
    var number: UInt64
    /// What it will bring at least, or about that.
    var offsets: Range<Offset>
    var pace: RetryPace
    var since: Duration
    /// Something that was read could not be believed; another replica may have it right.
    var damage: LogError?
    /// The message that it begins with, whoever is asked.
    var first: UInt64
    /// Since when a replica says that its first records are gone.
    var goneSince: Duration?
  }
  var waiters: [Waiter] = []
  var fetches: [Fetch] = []
  var fetchCount: UInt64 = 0
  var hasToldOfRepeatedLengths = false
}

extension ReplicatedShard {
  /// Replicas that are behind are asked again for this long.
  private static let maxWait = Duration.seconds(10)
  /// So long another replica may show that it has what one has not: it is a hole in that one, and no trim.
  private static let holePatience = Duration.seconds(1)

  func read(
    from: Offset, bytesMax: Int, on executor: any Executor,
    reply: @escaping @Sendable (ReadOutcome) -> Void
  ) {
    read(
      HistoryReading.Waiter(
        from: from, bytesMax: bytesMax, executor: executor, reply: reply,
        since: loop.time.monotonic))
  }

  private func read(_ waiter: HistoryReading.Waiter) {
    let (from, reply) = (waiter.from, waiter.reply)
    if let outcome = outcomeWithoutRecords(from) {
      return waiter.executor.execute { reply(outcome) }
    }
    if let recent = loop.recent.chunk(id, from: from, bytesMax: waiter.bytesMax) {
      loop.counters.readsFromMemory.add(1)
      return waiter.executor.execute { reply(.frames(recent.chunk)) }
    }
    if let found = loop.history.chunk(id, from: from, bytesMax: waiter.bytesMax) {
      loop.counters.readsFromMemory.add(1)
      waiter.executor.execute { reply(.frames(found.chunk)) }
      // Whoever has come half the way through a piece will want the next.
      let half = found.run.upperBound.distance(from: found.run.lowerBound) / 2
      if found.chunk.end >= found.run.lowerBound + half { fetchAhead(found.run.upperBound) }
      return
    }
    reading.waiters.append(waiter)
    fetch(for: from)
  }

  private func outcomeWithoutRecords(_ from: Offset) -> ReadOutcome? {
    guard let writer else { return .failed(.notOpen) }
    let account = writer.account
    if from < account.earliest { return .trimmed(earliest: account.earliest) }
    if from < account.tail { return nil }
    // A former owner knows what was; only the present one knows where it ends.
    if case .fenced(let epoch) = writer.end { return .failed(.fenced(by: epoch)) }
    return from == account.tail ? .atTail : .beyondTail(account.tail)
  }

  func failReaders(_ error: LogError) {
    let waiters = reading.waiters
    reading.waiters = []
    reading.fetches = []
    for waiter in waiters {
      waiter.executor.execute { [reply = waiter.reply] in reply(.failed(error)) }
    }
  }

  // MARK: Fetching

  private func fetchAhead(_ offset: Offset) {
    guard let tail = writer?.account.tail, offset < tail, !loop.recent.has(offset, of: id),
      !loop.history.has(offset, of: id)
    else { return }
    fetch(for: offset)
  }

  private func fetch(for offset: Offset) {
    guard let account = writer?.account,
      !reading.fetches.contains(where: { $0.offsets.contains(offset) })
    else { return }
    let stretch = account.index.stretch(holding: offset)
    let end = account.index.end(ofStretchHolding: offset) ?? account.tail
    var start = (offset: stretch.offset, next: stretch.sequence)
    // Behind a piece that was read the way is shorter, if there is any.
    if let known = loop.history.end(before: offset, of: id), known.offset > start.offset {
      start = known
    }
    reading.fetchCount += 1
    reading.fetches.append(
      HistoryReading.Fetch(
        number: reading.fetchCount, offsets: start.offset..<end,
        pace: RetryPace(seed: loop.random.next()), since: loop.time.monotonic, first: start.next))
    ask(reading.fetchCount, from: start.next)
  }

  private func ask(_ number: UInt64, from sequence: UInt64) {
    guard let account = writer?.account,
      let fetch = reading.fetches.first(where: { $0.number == number })
    else { return }
    loop.counters.readsFromLog.add(1)
    let piece = HistoryPiece(
      shard: id, names: names, start: fetch.offsets.lowerBound, first: sequence,
      last: account.sequence, tail: account.tail, void: account.void)
    let (shard, owner) = (confined, loop.confined)
    loop.logs.read(
      names.log, subject: nil, from: sequence, bytesMax: loop.options.fetchBytes, on: loop.reader
    ) { result in
      let found = piece.check(result)
      owner.executor.execute { withExtendedLifetime(owner) { shard.value.fetched(number, found) } }
    }
  }

  private func fetched(_ number: UInt64, _ found: HistoryPiece.Found) {
    guard let index = reading.fetches.firstIndex(where: { $0.number == number }) else { return }
    switch found {
    case .run(let run, let repeatsLengthAt):
      reading.fetches.remove(at: index)
      tellOfRepeatedLengths(at: repeatsLengthAt)
      loop.history.insert(run, of: id)
      serveWaiters()
    case .onlyOthers(let next): ask(number, from: next)
    case .gone(let below):
      let now = loop.time.monotonic
      let since = reading.fetches[index].goneSince ?? now
      guard now - since >= Self.holePatience else {
        reading.fetches[index].goneSince = since
        return askAgain(index)
      }
      reading.fetches.remove(at: index)
      let waiters = reading.waiters
      reading.waiters = []
      for waiter in waiters {
        guard waiter.from < below else {
          read(waiter)
          continue
        }
        waiter.executor.execute { [reply = waiter.reply] in reply(.trimmed(earliest: below)) }
      }
    case .missing(let error):
      let fetch = reading.fetches[index]
      reading.fetches[index].damage = error ?? fetch.damage
      guard loop.time.monotonic - fetch.since < Self.maxWait else {
        reading.fetches.remove(at: index)
        return failWaiters(
          fetch, error ?? fetch.damage ?? .lost("no replica has the appended records"))
      }
      askAgain(index)
    }
  }

  /// From the first message on: what was passed over since may have had a hole, too.
  private func askAgain(_ index: Int) {
    let (shard, owner) = (confined, loop.confined)
    let (number, first) = (reading.fetches[index].number, reading.fetches[index].first)
    let delay = reading.fetches[index].pace.next()
    // The store may have been closed and let go of by then.
    owner.executor.schedule(after: delay) {
      withExtendedLifetime(owner) { shard.value.ask(number, from: first) }
    }
  }

  private func serveWaiters() {
    let waiters = reading.waiters
    reading.waiters = []
    for waiter in waiters { read(waiter) }
  }

  private func failWaiters(_ fetch: HistoryReading.Fetch, _ error: LogError) {
    let now = loop.time.monotonic
    let waiters = reading.waiters
    reading.waiters = []
    for waiter in waiters {
      guard fetch.offsets.contains(waiter.from) || now - waiter.since > Self.maxWait * 2 else {
        read(waiter)
        continue
      }
      // It may have been trimmed meanwhile.
      let outcome = outcomeWithoutRecords(waiter.from) ?? .failed(error)
      waiter.executor.execute { [reply = waiter.reply] in reply(outcome) }
    }
  }

  /// Once: what is read again would be told again.
  func tellOfRepeatedLengths(at offset: Offset?) {
    guard let offset, let client, !reading.hasToldOfRepeatedLengths else { return }
    reading.hasToldOfRepeatedLengths = true
    client.log(id, mended: offset..<(offset + 2))
  }

  // MARK: Times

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
    guard let account = writer?.account else {
      return executor.execute { reply(.failure(.notOpen)) }
    }
    var search = search
    guard
      let from = account.index.advance(
        &search, from: max(offset, account.earliest), lastTimestamp: account.lastTimestamp)
    else {
      let found = max(search.candidate ?? account.tail, account.earliest)
      return executor.execute { reply(.success(found)) }
    }
    let shard = confined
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
          return shard.value.find(search, from: chunk.end, on: executor, reply: reply)
        }
        executor.execute { reply(.success(found)) }
      case .atTail: executor.execute { reply(.success(search.candidate ?? from)) }
      // Trimmed meanwhile: what is left is younger.
      case .trimmed(let earliest):
        shard.value.find(search, from: earliest, on: executor, reply: reply)
      case .beyondTail(let tail): executor.execute { reply(.success(tail)) }
      case .failed(let error): executor.execute { reply(.failure(error)) }
      }
    }
  }
}

/// A piece of history that is asked of the servers, and what of the answer counts.
struct HistoryPiece: Sendable {
  enum Found: Sendable {
    /// With the first record whose frame has its first length twice, if there is one.
    case run(FrameCache.Run, repeatsLengthAt: Offset?)
    /// Messages without records: the next one may have some.
    case onlyOthers(next: UInt64)
    /// The messages with these records were removed, though no trim says so.
    case gone(below: Offset)
    /// To be asked again; with an error if what came was wrong.
    case missing(LogError?)
  }

  var shard: ShardID
  var names: ShardLogNames
  /// The first record's offset.
  var start: Offset
  /// The message with it, or one before.
  var first: UInt64
  /// The last message that was acknowledged: what is behind it may not be read yet.
  var last: UInt64
  /// The offset behind that one's records.
  var tail: Offset
  var void: [UInt64]

  /// Runs where history is checked.
  func check(_ result: Result<[LoggedMessage], ReplicatedLogError>) -> Found {
    guard case .success(let messages) = result else { return .missing(nil) }
    var chunks: [FrameChunk] = []
    var end = start
    var next = first
    var repeatsLengthAt: Offset?
    for message in messages where message.sequence <= last {
      guard message.sequence >= next else { continue }
      var hasRecords = false
      if message.subject == names.frames, MessageNames.isOurs(message.messageID),
        !void.contains(message.sequence)
      {
        do throws(FrameDamage) {
          let chunk = try records(of: message)
          if let chunk {
            if chunks.isEmpty, chunk.start > start, messages[0].sequence > first {
              return .gone(below: chunk.start)
            }
            guard chunk.start == end else { throw .field("base offset") }
            end = chunk.end
            hasRecords = true
            chunks.append(chunk)
            chunk.forEachFrame { header, frame in
              guard repeatsLengthAt == nil, header.repeatsLength(in: frame) else { return }
              repeatsLengthAt = header.baseOffset
            }
          }
        } catch {
          // What is whole before it can be read; the rest is asked again.
          if !chunks.isEmpty { break }
          return .missing(
            .damaged(file: names.log.text, position: Int(message.sequence), "\(error)"))
        }
      }
      // Behind a gap only records that go on where the last ones end show that no others were in it.
      if hasRecords || chunks.isEmpty || message.sequence == next { next = message.sequence + 1 }
    }
    if !chunks.isEmpty {
      return .run(FrameCache.Run(chunks, next: next), repeatsLengthAt: repeatsLengthAt)
    }
    if next > last { return .gone(below: tail) }
    return next > first ? .onlyOthers(next: next) : .missing(nil)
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

// MARK: - Frame cache
//
// Frames of many shards in memory, message by message, for their readers; the longest unused ones make room.

struct FrameCache {
  /// Messages of one shard without a hole between their records.
  struct Run: Sendable {
    /// The records of each; none is empty.
    var messages: [FrameChunk]
    /// The number of the message behind them.
    var next: UInt64
    fileprivate var bytes: Int
    fileprivate var lastUse: UInt64 = 0

    init(_ messages: [FrameChunk], next: UInt64) {
      self.messages = messages
      self.next = next
      bytes = messages.reduce(0) { $0 + $1.byteCount }
    }

    var start: Offset { messages[0].start }
    var end: Offset { messages[messages.count - 1].end }
  }

  let bytesMax: Int
  /// A run that grows by single messages is followed by another at this size, so that it goes in pieces.
  private static let growingBytesMax = 1 << 20
  private var runs: [ShardID: [Run]] = [:]
  private var uses: UInt64 = 0
  private(set) var byteCount = 0

  init(bytesMax: Int) { self.bytesMax = bytesMax }

  // MARK: Filling

  mutating func insert(_ run: Run, of shard: ShardID) {
    uses += 1
    var run = run
    run.lastUse = uses
    byteCount += run.bytes
    runs[shard, default: []].append(run)
    makeRoom()
  }

  /// Takes the next message behind the last one of the shard.
  mutating func append(_ message: FrameChunk, at sequence: UInt64, of shard: ShardID) {
    guard let last = runs[shard]?.indices.last, runs[shard]![last].end == message.start,
      runs[shard]![last].bytes + message.byteCount <= Self.growingBytesMax
    else { return insert(Run([message], next: sequence + 1), of: shard) }
    uses += 1
    runs[shard]![last].messages.append(message)
    runs[shard]![last].next = sequence + 1
    runs[shard]![last].bytes += message.byteCount
    runs[shard]![last].lastUse = uses
    byteCount += message.byteCount
    makeRoom()
  }

  mutating func drop(_ shard: ShardID) {
    byteCount -= runs.removeValue(forKey: shard)?.reduce(0) { $0 + $1.bytes } ?? 0
  }

  /// The newest stays, however long it is: somebody waits for it.
  private mutating func makeRoom() {
    while byteCount > bytesMax {
      var oldest: (shard: ShardID, index: Int, use: UInt64)?
      for (shard, runs) in runs {
        for (index, run) in runs.enumerated() where run.lastUse < oldest?.use ?? uses {
          oldest = (shard, index, run.lastUse)
        }
      }
      guard let oldest else { return }
      byteCount -= runs[oldest.shard]!.remove(at: oldest.index).bytes
      if runs[oldest.shard]!.isEmpty { runs[oldest.shard] = nil }
    }
  }

  // MARK: Reading

  /// Frames from the one that holds `offset` on, and where the run ends that they are from; nil if it is not here.
  mutating func chunk(
    _ shard: ShardID, from offset: Offset, bytesMax: Int
  ) -> (chunk: FrameChunk, run: Range<Offset>, next: UInt64)? {
    guard let place = place(of: offset, in: shard) else { return nil }
    uses += 1
    runs[shard]![place].lastUse = uses
    let run = runs[shard]![place]
    var index = run.messages.partitionIndex { $0.end > offset }
    var chunk = run.messages[index].part(from: offset, bytesMax: bytesMax)
    while chunk.end == run.messages[index].end, index + 1 < run.messages.count,
      chunk.byteCount + run.messages[index + 1].byteCount <= bytesMax
    {
      index += 1
      chunk.append(run.messages[index])
    }
    return (chunk, run.start..<run.end, run.next)
  }

  func has(_ offset: Offset, of shard: ShardID) -> Bool { place(of: offset, in: shard) != nil }

  /// The nearest place at or before `offset` where a run ends, and the message to go on with there.
  func end(before offset: Offset, of shard: ShardID) -> (offset: Offset, next: UInt64)? {
    let runs = (runs[shard] ?? []).filter { $0.end <= offset }
    return runs.max { $0.end < $1.end }.map { ($0.end, $0.next) }
  }

  private func place(of offset: Offset, in shard: ShardID) -> Int? {
    runs[shard]?.lastIndex { $0.start <= offset && offset < $0.end }
  }
}
