// Verifies one shard on its owner, which keeps serving it.
import Wire

/// A part of a shard that cannot be read.
package struct ShardDamage: Sendable {
  /// Nil if the log cannot be opened.
  package var offsets: Range<Offset>?
  package var reason: String
  package var isInBucket = false

  /// Completes a sentence whose subject is the shard.
  package var predicate: String {
    guard let offsets else { return "cannot be opened: \(reason)" }
    guard offsets.upperBound > offsets.lowerBound + 1 else {
      return "cannot be read at offset \(offsets.lowerBound): \(reason)"
    }
    return "cannot be read at offsets \(offsets.lowerBound) to "
      + "\(offsets.upperBound.rawValue - 1): \(reason)"
  }
}

/// Each method does a limited amount of work, and holds at most one fetch in memory.
package struct ShardCheck: Sendable {
  /// The check has no result, for example because the shard is moving or NATS is down. It can be repeated.
  package struct Interruption: Error {
    package var reason: String
  }

  package struct Progress: Sendable {
    package var records = 0
    package var bytes = 0
    package var damage: [ShardDamage] = []
    /// The offsets that still have to be verified.
    package var remaining = Offset.zero..<Offset.zero
  }

  private let engine: Engine
  /// Nil on a single server.
  private let store: JetStreamStore?
  private let shard: Shard

  package init(_ shard: Shard, in engine: Engine) {
    (self.engine, self.store, self.shard) = (engine, engine.replicatedStore, shard)
  }

  /// Verifies records for about `time`, and adds any damage to the node's problems.
  /// - Parameter offsets: The `remaining` offsets of the previous call, or nil to begin.
  package func run(_ offsets: Range<Offset>?, includesBucket: Bool, for time: Duration)
    async throws(Interruption) -> Progress
  {
    var progress = Progress()
    defer { for damage in progress.damage { engine.shardHealth.record(damage, of: shard) } }
    guard await hasLog() else { return progress }
    if let damage = try await open() {
      progress.damage = [damage]
      return progress
    }
    let all = Offset.zero..<shard.tail
    progress = try await scan(offsets ?? all, includesBucket: includesBucket, for: time)
    if offsets == nil, let damage = try await replay() { progress.damage.append(damage) }
    return progress
  }

  /// False if the shard was never used. Opening it would then create a log.
  func hasLog() async -> Bool {
    guard let store else { return true }
    let wasCreated: Bool? = await call { store.wasCreated(shard.id, reply: $0) }
    return wasCreated != false
  }

  /// Whether a log was created for the shard, but does not exist. Does not open the shard.
  func lacksItsLog() async throws(Interruption) -> Bool {
    guard let store else { return false }
    let wasCreated: Bool? = await call { store.wasCreated(shard.id, reply: $0) }
    if wasCreated == false { return false }
    let exists: Bool? = await call { store.hasLog(shard.id, reply: $0) }
    guard wasCreated != nil, let exists else { throw Interruption(reason: "NATS did not respond") }
    return !exists
  }

  /// Opens the log, as a request would, unless it is open already.
  func open() async throws(Interruption) -> ShardDamage? {
    try requireOwnership()
    let failure: AppendError? = await call { reply in
      guard engine.home(of: shard) == .here else { return reply(.fenced) }
      engine.owner(of: shard).whenOpen { reply($0.failure) }
    }
    switch failure {
    case nil: return nil
    case .device(let reason, _), .unavailable(let reason, _):
      try requireOwnership()
      return ShardDamage(reason: reason)
    case let error?: throw Interruption(reason: error.description)
    }
  }

  /// Checks that the next owner could open the log. Call `open` first.
  func replay() async throws(Interruption) -> ShardDamage? {
    guard let store else { return nil }
    let failure: LogError? = await call { store.checkReplay(of: shard.id, reply: $0) }
    guard let failure else { return nil }
    if case .fenced = failure { throw Self.moving }
    try await confirmOwnership()
    return ShardDamage(reason: "a failover would fail, because \(failure.reason)")
  }

  /// Checks one record, unless it is only in the bucket. Call `open` first.
  func probe(_ offset: Offset) async throws(Interruption) -> ShardDamage? {
    guard offset < shard.tail else { return nil }
    let offsets = offset..<(offset + 1)
    guard store == nil else {
      return try await scan(offsets, includesBucket: false, for: .zero).damage.first
    }
    guard case .failed(.device(let reason)) = await read(from: offset) else { return nil }
    return ShardDamage(offsets: offsets, reason: reason)
  }

  private func read(from: Offset) async -> ReadOutcome {
    await call {
      engine.services.log.read(
        shard.id, from: from, bytesMax: 4 << 20, on: shard.executor, reply: $0)
    }
  }

  /// Makes some progress even if `time` is zero.
  private func scan(_ offsets: Range<Offset>, includesBucket: Bool, for time: Duration)
    async throws(Interruption) -> Progress
  {
    guard let store else { throw Interruption(reason: "the shard is not stored in NATS") }
    let deadline = engine.services.time.monotonic + time
    var progress = Progress(remaining: offsets.clamped(to: .zero..<shard.tail))
    var position: ScanPosition?
    while !progress.remaining.isEmpty {
      let from = progress.remaining.lowerBound
      let outcome: ScanOutcome = await call { [position] in
        store.scan(shard.id, from: from, after: position, reply: $0)
      }
      let uploaded = engine.tier?.entry(of: shard.id)?.end ?? .zero
      switch outcome {
      case .notOpen: throw Self.moving
      case .intact(let next, let bytes):
        position = next
        progress.count(upTo: next.offset, bytes: bytes)
      case .trimmed(let local) where includesBucket && from < uploaded:
        await readBucket(below: local, &progress)
      case .trimmed(let earliest): progress.skip(to: earliest)
      // Readers get these records from the bucket.
      case .missing(let lost) where lost.upperBound <= uploaded: progress.skip(to: lost.upperBound)
      case .missing(let lost):
        progress.add(lost, reason: "the records are missing from NATS, so readers skip them")
      case .unreadable(let lost, let reason): progress.add(lost, reason: reason)
      }
      if engine.services.time.monotonic >= deadline { break }
    }
    if !progress.damage.isEmpty { try await confirmOwnership() }
    return progress
  }

  private func readBucket(below local: Offset, _ progress: inout Progress) async {
    let from = progress.remaining.lowerBound
    let outcome = await read(from: from)
    switch outcome {
    case .frames(let chunk): progress.count(upTo: chunk.end, bytes: chunk.byteCount)
    case .failed(let error):
      let reason = "\(error.reason); the later objects in this range were not checked"
      progress.add(from..<local, reason: reason, isInBucket: true)
    default: progress.skip(to: outcome.nextOffset ?? local)
    }
  }

  private static let moving = Interruption(reason: "the shard is moving to another node")

  private func requireOwnership() throws(Interruption) {
    if let reason = engine.unready { throw Interruption(reason: reason) }
    guard engine.home(of: shard) == .here, !shard.isRemoved else { throw Self.moving }
  }

  /// A former owner would mistake the trims of its successor for lost records.
  private func confirmOwnership() async throws(Interruption) {
    let failure: AppendError? = await call { engine.owner(of: shard).whenExclusive($0) }
    if failure == .fenced { throw Self.moving }
    try requireOwnership()
  }

  /// Runs `operation` on the shard's executor, and returns the value that it replies with.
  private func call<Value: Sendable>(
    _ operation: @escaping @Sendable (@escaping @Sendable (Value) -> Void) -> Void
  ) async -> Value {
    await withCheckedContinuation { continuation in
      shard.executor.execute { operation { continuation.resume(returning: $0) } }
    }
  }
}

extension ShardCheck.Progress {
  fileprivate mutating func skip(to offset: Offset) {
    remaining = min(offset, remaining.upperBound)..<remaining.upperBound
  }

  fileprivate mutating func count(upTo end: Offset, bytes: Int) {
    records += min(end, remaining.upperBound).distance(from: remaining.lowerBound)
    self.bytes += bytes
    skip(to: end)
  }

  fileprivate mutating func add(_ lost: Range<Offset>, reason: String, isInBucket: Bool = false) {
    damage.append(ShardDamage(offsets: lost, reason: reason, isInBucket: isInBucket))
    skip(to: lost.upperBound)
  }
}

extension Engine {
  /// Nil on a single server.
  package var replicatedStore: JetStreamStore? {
    isClustered ? services.log.base as? JetStreamStore : nil
  }
}
