// A client that appends through random nodes, and retries deduplicated batches until it knows their outcome.
import Engine
import Wire

final class ClusterAppender: ClusterClient {
  enum Mode {
    /// Sends each batch once without deduplication, sometimes with an expected tail.
    case plain
    /// An idempotent producer with up to `window` batches in flight.
    case producer(window: Int)
    case keyed
  }

  private let mode: Mode
  /// The client's state for each shard that it has written to.
  private var sessions: [ShardID: Session] = [:]

  private final class Session {
    let shard: ShardModel
    var nextSequence: UInt64 = 0
    /// Requests that have not been acknowledged yet, oldest first.
    var undecided: [Request] = []
    var inFlight: Set<Int> = []
    /// The most recently acknowledged request.
    var done: Request?
    var isKnown: Bool { done != nil }
    /// The lowest sequence that has not been acknowledged.
    var firstUnacknowledged: UInt64 { undecided.first?.extras.producer?.sequence ?? nextSequence }
    init(_ shard: ShardModel) { self.shard = shard }
  }

  init(_ name: String, _ simulation: ClusterSimulation, seed: UInt64, mode: Mode) {
    self.mode = mode
    super.init(name, simulation, seed: seed)
  }

  override var isSettled: Bool { sessions.values.allSatisfy { $0.undecided.isEmpty } }

  override var waitsFor: String {
    sessions.keys.sorted().flatMap { sessions[$0]!.undecided }.map(\.label).joined(separator: ", ")
  }

  // MARK: Choosing what to send

  override func act() {
    if sendAgain() || isWindingDown { return }
    let shard = simulation.pickShard(&random)
    let session = sessions[shard.id] ?? Session(shard)
    sessions[shard.id] = session
    let number = model.requests.count
    var extras = FrameExtras.none
    switch mode {
    case .plain: guard session.inFlight.count < 4 else { return }
    case .producer(let window):
      // The server accepts any first sequence from a new producer, so batches go one at a time until one is
      // acknowledged.
      let open = session.nextSequence - session.firstUnacknowledged
      guard open < (session.isKnown ? window : 1) else { return }
      extras.producer = ProducerStamp(id: name, epoch: 1, sequence: session.nextSequence)
      extras.digest = BodyDigest(high: 0x6d6c, low: UInt64(number))
      session.nextSequence += 1
    case .keyed:
      guard session.undecided.count < 3 else { return }
      extras.idempotencyKey = "\(name)-\(number)"
      extras.digest = BodyDigest(high: 0x6d6c, low: UInt64(number))
    }
    var tail: Offset?
    if case .plain = mode, random.oneIn(3) { tail = shard.durableTail }
    let request = model.makeRequest(
      in: shard, sizes: cluster.settings.drawSizes(&random), extras: extras, expectedTail: tail)
    session.undecided.append(request)
    send(request, in: session)
  }

  /// Retries one pending request, or occasionally one that is in flight or acknowledged. Returns true if it sent one.
  private func sendAgain() -> Bool {
    if case .plain = mode { return false }
    for id in sessions.keys.sorted() {
      let session = sessions[id]!
      for request in session.undecided {
        if session.inFlight.contains(request.number) && !random.oneIn(20) { continue }
        send(request, in: session)
        return true
      }
      if let done = session.done, session.undecided.isEmpty, !isWindingDown, random.oneIn(12) {
        send(done, in: session)
        return true
      }
    }
    return false
  }

  // MARK: Sending

  private func send(_ request: Request, in session: Session) {
    var condition = AppendCondition(expectedTail: request.expectedTail)
    // A pipelining producer needs gaps to be rejected. Otherwise it could not retry a batch that failed before a later
    // one succeeded.
    if case .producer(let window) = mode { condition.refusesGap = window > 1 }
    session.inFlight.insert(request.number)
    let (firstUnacknowledged, overlaps) = (session.firstUnacknowledged, request.overlaps)
    model.sent(request)
    let node = pickNode()
    note("sends \(request.label) ×\(request.count) to \(session.shard.label) by \(node.name)")
    self.request(
      node,
      serve: { process, loop, response in
        process.find(request.shard, on: loop) { shard in
          guard let shard else {
            return response(.failure(.unavailable("no such stream", applied: .no)))
          }
          process.engine.append(
            request.draft(), to: shard, if: condition, on: loop, reply: response)
        }
      },
      handle: { (outcome: Result<Result<Appended, AppendError>, PeerError>) in
        session.inFlight.remove(request.number)
        switch outcome {
        case .success(.success(let appended)): self.appended(request, appended, in: session)
        case .success(.failure(let error)):
          self.refused(request, error, firstUnacknowledged, wasAlone: request.overlaps == overlaps)
        case .failure(.unreachable): self.model.refused(request)
        case .failure(.lost(let reason)):
          self.note("gets no response for \(request.label): \(reason)")
          self.model.lost(request)
        }
        if case .plain = self.mode { session.undecided.removeAll { $0 === request } }
      })
  }

  private func appended(_ request: Request, _ appended: Appended, in session: Session) {
    let offsetsText = Model.text(appended.offsets)
    note("receives \(request.label) at \(offsetsText)\(appended.isDuplicate ? " again" : "")")
    model.handleResponse(request, appended, tail: appended.offsets.upperBound)
    guard let index = session.undecided.firstIndex(where: { $0 === request }) else { return }
    session.undecided.remove(at: index)
    session.done = request
  }

  /// Checks that an append error is justified.
  /// - Parameters:
  ///   - firstUnacknowledged: The lowest unacknowledged sequence when the attempt was sent.
  ///   - wasAlone: Whether no other attempt overlapped this one. Responses can be reordered.
  private func refused(
    _ request: Request, _ error: AppendError, _ firstUnacknowledged: UInt64, wasAlone: Bool
  ) {
    note("receives \(request.label): \(error)")
    let details = "\(request.label) in \(request.shard.label): \(error)"
    switch error {
    case .unavailable(_, .no), .device(_, .no), .busy, .stopping, .diskFull: break
    case .unavailable, .device: return model.lost(request)
    case .idempotencyInProgress where !wasAlone || request.mayBeStored,
      // These errors can be a delayed response, or the response to a retry of an old batch.
      .idempotencyInProgress where request.isAcknowledged,
      .sequenceTooOld where request.isAcknowledged:
      break
    case .tailMoved(let tail):
      if tail == request.expectedTail { violate("a moved tail has moved", details) }
      // A former owner that has not yet noticed the failover must not report its outdated tail.
      if tail < request.expectedTail! { violate("a tail never falls", details) }
    case .sequenceGap(let expected):
      // The missing sequence must be one that was not yet acknowledged.
      if expected < firstUnacknowledged {
        violate("producer state is retained", "\(details), not \(firstUnacknowledged)")
      }
    default: violate("an error has its reason", details)
    }
    model.refused(request)
  }
}
