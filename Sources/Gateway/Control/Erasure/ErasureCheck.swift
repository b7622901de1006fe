// Finds the webhook attempts whose response bodies may quote an erased record.
import Engine
import Wire

/// Attempts store offsets but no keys, so their records are read again. Confined to one executor.
final class ErasureCheck {
  /// Keeps the list of attempts available while a bucket or another node is slow.
  private static let timeMax = Duration.seconds(2)
  private static let readBytes = 64 << 10

  private let engine: Engine
  private let executor: any Executor
  private var intact: Set<RecordPosition> = []
  private var pendingShards = 0
  private var timer: ScheduledJob?
  private var reply: ((Set<RecordPosition>) -> Void)?

  /// Returns the serial numbers of the attempts that have a response body and a record that is erased. A record that
  /// was trimmed or cannot be read counts as erased, unless the stream has never had an erasure.
  nonisolated(nonsending) static func affected(
    among attempts: some Sequence<WebhookAttempt>, of subscription: Subscription, _ request: Request
  ) async throws(Problem) -> Set<UInt64> {
    guard let stream = request.engine.source(of: subscription), stream.erasureGeneration > 0 else {
      return []
    }
    let answered = attempts.filter { $0.answer != nil }
    let intact = try await request.call {
      (reply: @escaping Request.Reply<Result<Set<RecordPosition>, Problem>>) in
      ErasureCheck(request.engine, on: request.executor) { reply(.success($0)) }
        .start(answered.flatMap(\.positions), in: stream, within: timeMax)
    }
    return Set(answered.filter { !intact.isSuperset(of: $0.positions) }.map(\.serial))
  }

  /// - Parameter reply: Receives the records that have been read and are not erased.
  init(_ engine: Engine, on executor: any Executor, reply: @escaping (Set<RecordPosition>) -> Void)
  {
    self.engine = engine
    self.executor = executor
    self.reply = reply
  }

  func start(_ positions: [RecordPosition], in stream: Stream, within timeMax: Duration) {
    let byShard = Dictionary(grouping: Set(positions), by: \.shard)
    let check = Confined(self, to: executor)
    timer = executor.schedule(after: timeMax) { check.value.finish() }
    pendingShards = stream.shards.count
    for shard in stream.shards {
      read(byShard[shard.index, default: []].map(\.offset).sorted()[...], of: shard)
    }
  }

  private func read(_ offsets: ArraySlice<Offset>, of shard: Shard) {
    guard reply != nil, let first = offsets.first else {
      pendingShards -= 1
      if pendingShards == 0 { finish() }
      return
    }
    let check = Confined(self, to: executor)
    engine.read(shard, from: first, bytesMax: Self.readBytes, on: executor) { outcome in
      // A cached read replies at once, so continuing directly could overflow the stack.
      check.executor.execute { check.value.receive(outcome, offsets, of: shard) }
    }
  }

  private func receive(_ outcome: ReadOutcome, _ offsets: ArraySlice<Offset>, of shard: Shard) {
    guard case .frames(let chunk) = outcome else {
      return read(offsets.dropFirst().drop { $0 < shard.earliest }, of: shard)
    }
    let erased = Set(chunk.erasedOffsets(in: chunk.start..<chunk.end))
    let covered = offsets.prefix { $0 < chunk.end }
    for offset in covered where !erased.contains(offset) {
      intact.insert(RecordPosition(shard: shard.index, offset: offset))
    }
    read(offsets.dropFirst(covered.count), of: shard)
  }

  private func finish() {
    timer.take()?.cancel()
    reply.take()?(intact)
  }
}

extension WebhookAttempt {
  var positions: [RecordPosition] {
    records.flatMap { run in run.offsets.map { RecordPosition(shard: run.shard, offset: $0) } }
  }
}
