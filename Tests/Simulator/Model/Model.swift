// The test oracle, which receives every response that clients get and reports contradictions between them.
import Engine
import Wire

final class Model {
  let world: World
  private let injector: FaultInjector
  private let time: SimTime
  private let keysKept: Duration
  /// Whether the wall clock always advances in step with the monotonic clock.
  let clockNeverJumps: Bool
  private(set) var requests: [Request] = []
  private(set) var shards: [ShardID: ShardModel] = [:]
  /// Every incarnation and shard ID that the server has assigned.
  private var incarnationsSeen: Set<UInt64> = []
  private var shardIDsSeen: Set<ShardID> = []
  /// The server process that wrote under each epoch, where known.
  private var generationOfEpoch: [Epoch: Int] = [:]
  /// The number of the current server process.
  var process = 0
  /// The fault count when the current process started.
  var faultsBefore = 0
  /// Whether the server is shutting down gracefully.
  var isStopping = false
  /// Whether reads and trims can fail because of the bucket or the tier's catalog entries.
  var hasBucket = false
  var counts = Counts()

  /// - Parameter keysKept: The minimum time for which the server remembers idempotency keys.
  init(
    _ world: World, _ injector: FaultInjector, _ time: SimTime, keysKept: Duration,
    clockNeverJumps: Bool
  ) {
    self.world = world
    self.injector = injector
    self.time = time
    self.keysKept = keysKept
    self.clockNeverJumps = clockNeverJumps
  }

  private func violate(_ invariant: String, _ detail: String) { world.violate(invariant, detail) }

  var hadFaults: Bool { injector.faultCount > faultsBefore }
  /// The number of faults across all restarts.
  var faultCount: Int { injector.faultCount }
  var monotonic: Duration { time.monotonic }

  // MARK: Errors

  /// Checks that `error` is justified by a fault, a deletion or a shutdown.
  func justify(_ error: LogError, of shard: ShardModel) {
    let details = "\(shard.label): \(error)"
    switch error {
    case .gone:
      if !isStopping && !shard.stream.mayBeDeleted {
        violate("a stream exists until deleted", details)
      }
    case .fenced: violate("a single server is never fenced", details)
    case .lost where !hasBucket: violate("there is no server to lose", details)
    case .bucket where !hasBucket: violate("there is no bucket to fail", details)
    case .lost, .bucket, .full, .device, .damaged:
      if !hadFaults { violate("errors occur only after injected faults", details) }
    }
  }

  func justify(_ error: AppendError, of shard: ShardModel) {
    let details = "\(shard.label): \(error)"
    switch error {
    case .gone: justify(LogError.gone, of: shard)
    case .fenced: justify(LogError.fenced(by: Epoch(0)), of: shard)
    case .diskFull, .device: justify(LogError.full, of: shard)
    case .unavailable: justify(LogError.lost(""), of: shard)
    case .bucket(let reason): justify(LogError.bucket(reason), of: shard)
    case .closed, .streamSequenceStale, .epochStartsAboveZero, .storeReplaced:
      violate("an open stream accepts plain appends", details)
    case .stopping: if !isStopping { violate("only a stopping server reports a shutdown", details) }
    case .sequenceReused, .idempotencyMismatch:
      violate("an identical retry is accepted", details)
    case .producersFull, .idempotencyFull: violate("deduplication limits are not reached", details)
    case .tooLarge: violate("a batch fits a frame", details)
    case .busy, .tailMoved, .sequenceGap, .sequenceTooOld, .staleProducer, .idempotencyInProgress:
      break
    }
  }

  /// Returns true if the request's idempotency key may have expired.
  func mayHaveForgotten(_ request: Request) -> Bool {
    guard request.extras.idempotencyKey != nil, let sent = request.firstSent else { return false }
    return .milliseconds(time.age - sent + 1) > keysKept
  }

  // MARK: Streams

  func addStream(_ stream: Stream, retention: Retention) -> StreamModel {
    if !incarnationsSeen.insert(stream.incarnation).inserted {
      violate("an incarnation is assigned once", "\(stream.name) \(stream.incarnation)")
    }
    let model = StreamModel(
      name: stream.name, incarnation: stream.incarnation, retention: retention)
    for shard in stream.shards {
      if !shardIDsSeen.insert(shard.id).inserted {
        violate("a shard id is assigned once", "\(stream.name)/\(shard.index) \(shard.id)")
      }
      let shardModel = ShardModel(id: shard.id, stream: model, index: shard.index)
      model.shards.append(shardModel)
      shards[shard.id] = shardModel
      if shard.tail != .zero || shard.earliest != .zero {
        violate(
          "a new stream is empty", "\(shardModel.label) \(shard.earliest)..<\(shard.tail)")
      }
    }
    return model
  }

  func removeStream(_ model: StreamModel) {
    for shard in model.shards { shards[shard.id] = nil }
    counts.streamsDeleted += 1
  }

  // MARK: Appends

  func makeRequest(
    in shard: ShardModel, sizes: [Int], extras: FrameExtras = .none, expectedTail: Offset? = nil
  ) -> Request {
    let request = Request(
      number: requests.count, shard: shard, sizes: sizes, extras: extras,
      expectedTail: expectedTail)
    requests.append(request)
    return request
  }

  func sent(_ request: Request) {
    if request.attemptsInFlight > 0 { request.overlaps += 1 }
    request.attemptsInFlight += 1
    request.generations.insert(process)
    request.tailWhenSent = request.shard.durableTail
    if request.firstSent == nil { request.firstSent = time.age }
    if request.offsets == nil { request.shard.open[request.number] = request }
  }

  func handleResponse(_ request: Request, _ appended: Appended, tail: Offset) {
    request.attemptsInFlight -= 1
    let range = appended.offsets
    let details = "\(request.label) in \(request.shard.label): acknowledged at \(Self.text(range))"
    if appended.isDuplicate {
      counts.duplicates += 1
      if !request.isDeduplicated { violate("only deduplicated batches are duplicates", details) }
      if request.offsets == nil && !request.mayBeStored && request.attemptsInFlight == 0 {
        let missed = request.missedAboveEarliest
        if missed == nil || missed! <= range.lowerBound {
          violate("a duplicate repeats something that happened", details)
        }
      }
    } else {
      counts.acknowledged += 1
      if request.wasAppended, !mayHaveForgotten(request) {
        violate("a deduplicated batch is appended once", details)
      }
      request.wasAppended = true
      if let expected = request.expectedTail, expected != range.lowerBound {
        violate("an expected tail is enforced", "\(details), expected \(expected)")
      }
    }
    if range.upperBound.distance(from: range.lowerBound) != request.count {
      violate("a batch is atomic", "\(details), sent \(request.count)")
    }
    if tail < range.upperBound {
      violate("acknowledged records are readable", "\(details), the tail is \(tail)")
    }
    settle(request, in: range, details)
    request.isAcknowledged = true
    request.shard.raiseDurableTail(to: range.upperBound)
  }

  func failed(_ request: Request, _ error: AppendError) {
    let details = "\(request.label) in \(request.shard.label): \(error)"
    switch error {
    case .device(_, let applied) where applied != .no: lost(request)
    case .gone:
      // The batch may have been appended and read before its stream was deleted.
      request.mayBeStored = true
      refused(request)
    default: refused(request)
    }
    justify(error, of: request.shard)
    if case .tailMoved(let tail) = error {
      if tail == request.expectedTail { violate("a moved tail has moved", details) }
      if tail < request.tailWhenSent { violate("a tail never falls", details) }
    }
  }

  /// Records that an attempt has an unknown outcome.
  func lost(_ request: Request) {
    request.attemptsInFlight -= 1
    request.mayBeStored = true
    counts.undecided += 1
  }

  /// Records that an attempt had no effect. If that is true of all attempts, the batch must never be read.
  func refused(_ request: Request) {
    request.attemptsInFlight -= 1
    counts.refused += 1
    guard request.attemptsInFlight == 0, !request.mayBeStored, request.offsets == nil else {
      return
    }
    request.shard.open[request.number] = nil
  }

  /// Records a crash. Every request in flight may have taken effect.
  func crashed() {
    counts.crashes += 1
    for request in requests where request.attemptsInFlight > 0 {
      request.attemptsInFlight = 0
      request.mayBeStored = true
    }
  }

  private func settle(_ request: Request, in range: Range<Offset>, _ details: String) {
    if let offsets = request.offsets, offsets != range, !mayHaveForgotten(request) {
      violate("a batch keeps its offsets", "\(details), is at \(Self.text(offsets))")
    }
    request.offsets = range
    request.shard.open[request.number] = nil
    if let other = request.shard.settle(request.number, in: range) {
      violate("an offset is assigned once", "\(details), held by #\(other)")
    }
  }

  // MARK: Reads

  /// Checks a record that a client received. From now on, the record must be durable.
  func seen(_ record: RecordView, in shard: ShardModel, by reader: String) {
    let at = "\(reader): \(shard.label) offset \(record.offset)"
    guard let (number, index) = RecordContent.origin(of: record.value), number < requests.count
    else { return violate("only sent records are stored", at) }
    let request = requests[number]
    guard request.shard === shard, index < request.count else {
      return violate("records stay in their shard", "\(at) holds \(request.label)[\(index)]")
    }
    let content = RecordContent(of: number, index: index, bytes: request.sizes[index])
    if let difference = content.difference(from: record) {
      violate("records keep their bytes", "\(at) holds \(request.label)[\(index)]: \(difference)")
    }
    guard record.offset.rawValue >= UInt64(index) else {
      return violate("a batch is atomic", "\(at) holds \(request.label)[\(index)]")
    }
    let start = Offset(record.offset.rawValue - UInt64(index))
    if request.offsets == nil {
      if !request.mayBeStored && request.attemptsInFlight == 0 {
        violate("failed appends are not stored", "\(at) holds \(request.label)")
      }
      settle(request, in: start..<(start + request.count), at)
    } else if request.offsets!.lowerBound != start && !mayHaveForgotten(request) {
      violate("a batch is stored once", "\(at) holds \(request.label), is at \(request.offsets!)")
    }
    shard.raiseDurableTail(to: record.offset + 1)
    checkTime(record, in: shard, at)
  }

  private func checkTime(_ record: RecordView, in shard: ShardModel, _ at: String) {
    let time = record.timestamp.milliseconds
    if let other = shard.stamp(record.offset, time) {
      violate("a record keeps its time", "\(at): \(time), before \(other)")
    }
    if record.offset > .zero {
      let before = Offset(record.offset.rawValue - 1)
      if let earlier = shard.time(at: before), earlier > time {
        violate("time never falls within a shard", "\(at): \(earlier) then \(time)")
      }
    }
  }

  /// Checks a frame that a client received: each epoch must have only one writer.
  func seen(_ header: FrameHeader, in shard: ShardModel, by reader: String) {
    guard header.shard == shard.id else {
      return violate("frames stay in their shard", "\(reader): \(header.shard) in \(shard.label)")
    }
    guard let number = shard.holder(at: header.baseOffset) else { return }
    let generations = requests[number].generations
    guard let process = generationOfEpoch[header.epoch] else {
      if generations.count == 1 { generationOfEpoch[header.epoch] = generations.first! }
      return
    }
    if !generations.contains(process) {
      violate(
        "one writer per epoch",
        "\(shard.label): \(requests[number].label) of processes \(generations.sorted()) "
          + "under epoch \(header.epoch) of process \(process)")
    }
  }

  /// Records that the shard was read from `earliest` to `tail`. Batches that were not found must never appear.
  func checkFullRead(_ shard: ShardModel, earliest: Offset, tail: Offset) {
    if tail < shard.durableTail {
      violate(
        "nothing durable is lost", "\(shard.label): tail \(tail), was \(shard.durableTail)")
    }
    for number in shard.open.keys.sorted() {
      let request = shard.open[number]!
      guard request.attemptsInFlight == 0 else { continue }
      request.mayBeStored = false
      request.missedAboveEarliest = earliest
      shard.open[number] = nil
    }
    checkEarliest(earliest, of: shard, since: shard.trimDone)
  }

  /// Checks that records were removed only by a trim or by retention, and that no trim was undone.
  /// - Parameter trimmed: The shard's known earliest offset when the request was sent.
  func checkEarliest(_ earliest: Offset, of shard: ShardModel, since trimmed: Offset) {
    if earliest < trimmed {
      violate("a trim is never undone", "\(shard.label): \(earliest), was \(trimmed)")
    }
    shard.trimDone = max(shard.trimDone, earliest)
    if earliest > shard.trimRequested && !shard.stream.mayExpire {
      violate(
        "only trims and retention drop records",
        "\(shard.label): earliest \(earliest), requested \(shard.trimRequested)")
    }
  }

  static func text(_ range: Range<Offset>) -> String {
    "\(range.lowerBound)..<\(range.upperBound)"
  }
}
