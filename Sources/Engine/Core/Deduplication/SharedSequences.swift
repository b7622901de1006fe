// Lets a producer number its requests to several streams with one counter.
import Synchronization
import Wire

/// A request that waits because a lower sequence number is missing in its stream.
struct WaitingRequest: Sendable {
  enum Status { case finished, waitingForFirst, waitingForMissing }

  let stamp: ProducerStamp
  /// The name of the stream.
  let stream: String
  /// Where the request waits. `status` and `skip` are called there.
  let executor: any Executor
  let status: @Sendable () -> Status
  /// Stops waiting for these requests.
  let skip: @Sendable ([ProducerStamp]) -> Void
}

/// Looks for the missing sequence numbers of a waiting request in other streams. A number that another stream stored
/// will not arrive, so the request need not wait for it. Every other missing number is still awaited, which keeps
/// overtaken requests in order.
///
/// The evidence is what the shards remember for deduplication, so it survives restarts and is available on every node.
/// Requests that do not wait cost nothing.
/// - SeeAlso: docs/design/appends.md#one-counter-for-several-streams
package final class SharedSequences: Sendable {
  private struct Use: Sendable {
    var stream: String
    /// Nil if the stream was deleted.
    var shard: Shard?
    var batch: ProducerHistory.Batch
  }
  private struct State {
    weak var engine: Engine?
    /// The streams that each producer is known to share its counter between, most recently found last.
    var streams: [String: [String]] = [:]
    /// Each producer's latest batches in streams that were deleted while this node owned them.
    var deleted: [String: [(epoch: UInt64, use: Use)]] = [:]
    var searchCount = 0
  }

  /// An overtaken request usually arrives within this time, and then no search is needed.
  private static let searchDelay = Duration.milliseconds(250)
  private static let pollInterval = Duration.milliseconds(50)
  private static let searchesMax = 4
  private static let searchedShardsMax = 1024
  private static let streamsPerRound = 16
  private static let producersMax = 10_000
  private static let streamsPerProducerMax = 16
  private static let deletedBatchesPerProducerMax = 32

  private let state = Mutex(State())

  package func attach(_ engine: Engine) { state.withLock { $0.engine = engine } }

  /// Keeps the evidence that one shard of a deleted stream held, because its producers may continue in other streams.
  func streamDeleted(_ stream: String, histories: [(producer: String, history: ProducerHistory)]) {
    guard histories.count <= Self.producersMax else { return }
    state.withLock { state in
      if state.deleted.count + histories.count > Self.producersMax { state.deleted = [:] }
      for (producer, history) in histories {
        let uses = history.batches.map {
          (epoch: history.epoch, use: Use(stream: stream, batch: $0))
        }
        state.deleted[producer] = (state.deleted[producer, default: []] + uses)
          .ordered { ($0.epoch, $0.use.batch.sequence) < ($1.epoch, $1.use.batch.sequence) }
          .suffix(Self.deletedBatchesPerProducerMax)
      }
    }
  }

  /// Checks the producer's known streams until the request stops waiting, and searches the others once.
  func watch(_ request: WaitingRequest) {
    let isKnown = state.withLock { $0.streams[request.stamp.id] != nil }
    let delay = isKnown ? .zero : Self.searchDelay
    request.executor.schedule(after: delay) { [self] in
      poll(request, searchIn: Self.searchDelay - delay)
    }
  }

  /// - Parameter searchIn: the time until the search of all streams; nil once it has started.
  private func poll(_ request: WaitingRequest, searchIn: Duration?) {
    let status = request.status()
    guard status != .finished, let engine = state.withLock({ $0.engine }) else { return }
    var searchIn = searchIn
    var known: [Stream] = []
    var deleted: [[Use]] = []
    if status == .waitingForMissing {
      if searchIn ?? .zero <= .zero { deleted = deletedUses(for: request.stamp) }
      if let left = searchIn, left <= .zero, startSearch(for: request, engine) { searchIn = nil }
      known = state.withLock { $0.streams[request.stamp.id] ?? [] }
        .filter { $0 != request.stream }.compactMap(engine.stream(named:))
    }
    let next = searchIn.map { $0 - Self.pollInterval }
    check(known, deleted: deleted, for: request, engine) { [self] _ in
      request.executor.schedule(after: Self.pollInterval) { [self] in poll(request, searchIn: next)
      }
    }
  }

  /// Returns the producer's batches in each deleted stream, in order of sequence number.
  private func deletedUses(for stamp: ProducerStamp) -> [[Use]] {
    let uses = state.withLock { $0.deleted[stamp.id] ?? [] }.filter { $0.epoch == stamp.epoch }
    return Dictionary(grouping: uses.map(\.use), by: \.stream).ordered { $0.key < $1.key }.map(
      \.value)
  }

  /// - Returns: false if too many searches are running.
  private func startSearch(for request: WaitingRequest, _ engine: Engine) -> Bool {
    let isAllowed = state.withLock { state in
      guard state.searchCount < Self.searchesMax else { return false }
      state.searchCount += 1
      return true
    }
    guard isAllowed else { return false }
    engine.settings.background { [self] in
      let candidates = Self.candidates(for: request.stream, engine)
      request.executor.execute { [self] in search(candidates[...], for: request, engine) }
    }
    return true
  }

  /// The other streams, those with recent appends and similar names first.
  private static func candidates(for name: String, _ engine: Engine) -> [Stream] {
    var shardsLeft = searchedShardsMax
    let ranked: [(stream: Stream, rank: Int)] = engine.streams(prefix: "", after: nil, limit: .max)
      .filter { $0.name != name }
      .filter { engine.isClustered || $0.shards.contains { $0.tail > .zero } }
      .map { stream in
        let isActive = stream.shards.contains { $0.work > 0 }
        let common = zip(stream.name.utf8, name.utf8).prefix { $0 == $1 }.count
        return (stream, common + (isActive ? 8 : 0))
      }
    return ranked.ordered { $0.rank > $1.rank }.map(\.stream).prefix { stream in
      defer { shardsLeft -= stream.shards.count }
      return shardsLeft > 0
    }
  }

  /// A search that has found nothing outlives its request, so that the client's retry can use the result.
  private func search(_ streams: ArraySlice<Stream>, for request: WaitingRequest, _ engine: Engine)
  {
    guard !streams.isEmpty, !engine.hasStopped else {
      return state.withLock { $0.searchCount -= 1 }
    }
    check(Array(streams.prefix(Self.streamsPerRound)), for: request, engine) { [self] isFound in
      let isDone = isFound && request.status() == .finished
      search(isDone ? [] : streams.dropFirst(Self.streamsPerRound), for: request, engine)
    }
  }

  /// Skips the numbers that `streams` and `deleted` stored from the same counter, and replies whether there were any.
  private func check(
    _ streams: [Stream], deleted: [[Use]] = [], for request: WaitingRequest, _ engine: Engine,
    reply: @escaping @Sendable (Bool) -> Void
  ) {
    guard !streams.isEmpty || !deleted.isEmpty, let stream = engine.stream(named: request.stream)
    else {
      return reply(false)
    }
    let all = JoinAll<[Use]>(streams.count + 1) { [self] uses in
      let others = uses.dropFirst().filter { !$0.isEmpty } + deleted
      guard !others.isEmpty else { return reply(false) }
      let results = JoinAll<Bool>(others.count) { reply($0.contains(true)) }
      for (index, other) in others.enumerated() {
        Self.isSameCounter(uses[0], other, request, engine) { [self] isSame in
          if isSame {
            remember([request.stream, other[0].stream], for: request.stamp.id)
            let (stamp, sequence) = (request.stamp, request.stamp.sequence)
            request.skip(
              other.map(\.batch.sequence)
                .filter { $0 < sequence && sequence - $0 < SequenceGaps.inFlightMax }
                .map { ProducerStamp(id: stamp.id, epoch: stamp.epoch, sequence: $0) })
          }
          results.finish(index, isSame)
        }
      }
    }
    for (index, stream) in ([stream] + streams).enumerated() {
      engine.producers.histories(of: request.stamp.id, in: stream, on: request.executor) {
        histories in
        let uses = ((try? histories.get()) ?? []).filter { $0.history.epoch == request.stamp.epoch }
          .flatMap { shard, history in
            history.batches.map { Use(stream: stream.name, shard: stream.shards[shard], batch: $0) }
          }
        all.finish(index, uses.ordered { $0.batch.sequence < $1.batch.sequence })
      }
    }
  }

  /// A producer may also keep a separate counter for each stream. Such counters use the same numbers in both streams,
  /// or were not in use at the same time.
  private static func isSameCounter(
    _ own: [Use], _ other: [Use], _ request: WaitingRequest, _ engine: Engine,
    reply: @escaping @Sendable (Bool) -> Void
  ) {
    let ownNumbers = Set(own.map(\.batch.sequence) + [request.stamp.sequence])
    guard let oldest = own.first, let newest = other.last,
      newest.batch.sequence > oldest.batch.sequence,
      ownNumbers.isDisjoint(with: other.map(\.batch.sequence))
    else { return reply(false) }
    // A record that was deleted or trimmed has no time left to compare.
    guard let ownShard = oldest.shard, let otherShard = newest.shard else { return reply(true) }
    engine.origin(of: oldest.batch.start, in: ownShard, on: request.executor) { began in
      guard let began else { return reply(true) }
      engine.origin(of: newest.batch.start, in: otherShard, on: request.executor) { used in
        reply(used.map { $0.time >= began.time } ?? true)
      }
    }
  }

  private func remember(_ names: [String], for producer: String) {
    state.withLock { state in
      if state.streams.count >= Self.producersMax { state.streams = [:] }
      let earlier = state.streams[producer, default: []].filter { !names.contains($0) }
      state.streams[producer] = (earlier + names).suffix(Self.streamsPerProducerMax)
    }
  }
}
