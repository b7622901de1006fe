// A client that creates short streams with content, appends as a strict producer, closes them and lets them expire.
import Engine
import Wire

/// Writes one stream at a time, and retries each step until it succeeds. It has its own model, because the other
/// clients assume that a stream accepts appends until they delete it.
final class ShortStreamWriter: Client {
  private final class Conversation {
    let name: String
    let ttl: Duration
    /// The number of records that the stream is created with.
    let initialCount: UInt64
    /// The number of appends, of which the last one closes the stream.
    let appendCount: UInt64
    let closesWithRecord: Bool
    /// Nil until the stream has been seen.
    var incarnation: UInt64?
    var acknowledged: UInt64 = 0
    var isCloseSent = false
    /// Whether any response or handle has shown the stream as closed.
    var isClosed = false
    /// The monotonic time of the last use that must postpone the expiry.
    var lastUse: Duration

    init(_ name: String, _ random: inout Random, now: Duration) {
      self.name = name
      ttl = .milliseconds(20 + random.below(400))
      initialCount = UInt64(random.below(3))
      appendCount = UInt64(1 + random.below(4))
      closesWithRecord = random.oneIn(2)
      lastUse = now
    }

    var finalTail: Offset { Offset(initialCount + appendCount - (closesWithRecord ? 0 : 1)) }
    var isComplete: Bool { acknowledged == appendCount }
  }

  private static let streamsMax = 4

  private var conversations: [Conversation] = []
  private var createdCount = 0
  private var requestsInFlight = 0
  private var startedAt = Duration.zero

  override var isSettled: Bool { requestsInFlight == 0 && conversations.allSatisfy(\.isComplete) }
  override var waitsFor: String { conversations.last?.name ?? "" }
  override func dropped() { requestsInFlight = 0 }

  override func start() {
    startedAt = model.monotonic
    act()
  }

  private func act() {
    defer { later(.milliseconds(1 + random.below(6))) { self.act() } }
    guard requestsInFlight == 0 else { return }
    conversations.removeAll { !check($0) }
    if let current = conversations.last, !current.isComplete { return advance(current) }
    guard !isWindingDown else { return }
    if conversations.count < Self.streamsMax {
      createdCount += 1
      conversations.append(Conversation("short\(createdCount)", &random, now: model.monotonic))
    } else if random.oneIn(8) {
      challenge(conversations[random.below(conversations.count)])
    }
  }

  /// Compares the stream with the model. Returns false if it has expired.
  private func check(_ known: Conversation) -> Bool {
    let idle = model.monotonic - known.lastUse
    guard let stream = process!.engine.stream(named: known.name) else {
      if known.incarnation != nil, idle < known.ttl {
        violate("a stream never expires early", "\(known.name): idle for \(idle) of \(known.ttl)")
      }
      return known.incarnation == nil
    }
    known.incarnation = stream.incarnation
    let shard = stream.shards[0]
    if shard.tail < min(Offset(known.initialCount + known.acknowledged), known.finalTail) {
      violate("a stream has its initial and acknowledged records", "\(known.name): \(shard.tail)")
    }
    if let tail = shard.finalTail {
      learnClosed(known, at: tail)
    } else if known.isClosed {
      violate("a closed stream stays closed", known.name)
    }
    if model.clockNeverJumps, !model.hadFaults, !model.isStopping,
      min(idle, model.monotonic - startedAt) > known.ttl + .seconds(1)
    {
      violate("an idle stream expires", "\(known.name): idle for \(idle) of \(known.ttl)")
    }
    return true
  }

  private func learnClosed(_ known: Conversation, at tail: Offset) {
    known.isClosed = true
    if !known.isCloseSent || tail != known.finalTail {
      violate("a close is atomic with the last append", "\(known.name): closed at \(tail)")
    }
  }

  // MARK: Writing

  private func advance(_ known: Conversation) {
    guard known.incarnation != nil else { return create(known) }
    if known.acknowledged > 0, random.oneIn(4) { return challenge(known) }
    let sequence = known.acknowledged
    let isLast = sequence == known.appendCount - 1
    if isLast { known.isCloseSent = true }
    send(draft(sequence, of: known), to: known, if: Self.strict) { result in
      switch result {
      case .success(let appended):
        let end = min(Offset(known.initialCount + sequence + 1), known.finalTail)
        if appended.offsets.upperBound != end || (appended.finalTail != nil) != isLast {
          self.violate("a strict producer's batch is stored once", "\(known.name): \(appended)")
        }
        known.acknowledged += 1
        if isLast { self.learnClosed(known, at: end) }
        self.simulation.occurred(.acknowledged)
      case .failure(let error): self.justify(error, known)
      }
    }
    guard isLast else { return }
    // This append arrives while the close is in flight. Its condition fails if the close is rolled back.
    send(Self.record(), to: known, if: AppendCondition(expectedTail: Offset(1000))) { result in
      guard case .failure(.closed(let tail)) = result else {
        return
      }
      self.learnClosed(known, at: tail)
    }
  }

  private func create(_ known: Conversation) {
    var fields = StreamFields()
    fields.retentionAge = .set(nil)
    fields.lifecycle.idleTTL = .set(known.ttl)
    if simulation.tier != nil { fields.tierLocal = .set(.milliseconds(1)) }
    requestsInFlight += 1
    note("creates \(known.name) with \(known.initialCount) records")
    // If an earlier attempt has created the stream, this one is not a use.
    if process!.engine.stream(named: known.name) == nil, !model.hadFaults {
      known.lastUse = model.monotonic
    }
    process!.engine.ensureStream(
      known.name, fields, content: (0..<known.initialCount).map { _ in Self.record() },
      createOnly: false, on: executor,
      reply: reply { (result: Result<Engine.EnsureOutcome, CatalogError>) in
        self.requestsInFlight -= 1
        switch result {
        case .success(.created(let stream)), .success(.exists(let stream)):
          known.incarnation = stream.incarnation
        case .failure(.failed(let reason, .no)) where reason.hasSuffix("\(AppendError.busy)"): break
        case .failure(let error):
          if !self.model.hadFaults, !self.model.isStopping {
            self.violate("errors occur only after injected faults", "\(known.name): \(error)")
          }
        }
      })
  }

  /// Repeats an acknowledged batch, sends an old `Stream-Seq`, or trims the frames that set the shard's state.
  private func challenge(_ known: Conversation) {
    let sequence = UInt64(random.below(Int(known.acknowledged)))
    switch random.below(3) {
    case 0:
      send(draft(sequence, of: known), to: known, if: Self.strict) { result in
        switch result {
        case .success(let appended) where appended.isDuplicate: break
        case .success: self.violate("duplicates are detected", "\(known.name): \(sequence)")
        case .failure(let error): self.justify(error, known)
        }
      }
    case 1:
      let stale = Self.record().with(closes: false, streamSequence: [UInt8(sequence)])
      send(stale, to: known, if: .none) { result in
        guard case .failure(let error) = result else {
          return self.violate("an old Stream-Seq is rejected", "\(known.name): \(sequence)")
        }
        switch error {
        case .streamSequenceStale, .closed: break
        default: self.justify(error, known)
        }
      }
    default:
      guard let shard = process!.engine.stream(named: known.name)?.shards[0] else { return }
      process!.engine.trim(shard, before: shard.tail, on: executor) { _ in }
    }
  }

  private func send(
    _ draft: FrameDraft, to known: Conversation, if condition: AppendCondition,
    then: @escaping (Result<Appended, AppendError>) -> Void
  ) {
    let engine = process!.engine
    guard let stream = engine.stream(named: known.name), !engine.hasExpired(stream) else { return }
    stream.markUsed()
    known.lastUse = model.monotonic
    requestsInFlight += 1
    engine.append(
      draft, to: stream.shards[0], if: condition, on: executor,
      reply: reply { (result: Result<Appended, AppendError>) in
        self.note("receives from \(known.name): \(result)")
        self.requestsInFlight -= 1
        then(result)
      })
  }

  private func justify(_ error: AppendError, _ known: Conversation) {
    switch error {
    // `check` decides whether the stream was allowed to expire.
    case .busy, .gone: return
    case .stopping: if model.isStopping { return }
    case .device, .diskFull, .unavailable: if model.hadFaults { return }
    default: break
    }
    violate("a strict producer's batches and retries are accepted", "\(known.name): \(error)")
  }

  // MARK: Frames

  private static var strict: AppendCondition {
    var condition = AppendCondition(refusesGap: true)
    (condition.order, condition.isStrict) = (.next, true)
    return condition
  }

  private func draft(_ sequence: UInt64, of known: Conversation) -> FrameDraft {
    let stamp = ProducerStamp(id: name, epoch: 0, sequence: sequence)
    let isLast = sequence == known.appendCount - 1
    if isLast, !known.closesWithRecord { return .close(by: stamp) }
    return Self.record(FrameExtras(producer: stamp, digest: BodyDigest(high: 0, low: sequence)))
      .with(closes: isLast, streamSequence: [UInt8(sequence)])
  }

  private static func record(_ extras: FrameExtras = .none) -> FrameDraft {
    var builder = FrameBuilder(extras: extras, valuesBytesHint: 8)
    Array("1".utf8).withUnsafeBytes { builder.appendPlain($0) }
    return builder.finish()
  }
}
