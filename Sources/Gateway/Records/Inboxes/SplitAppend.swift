// Stores the events of one array, each in its own frame so that each is deduplicated separately.
import GatewayCore
import NIOCore
import Wire

/// Sends the records in rounds, and stops after a round with a failure. The sender's retry then stores the rest.
/// Confined to the request's event loop.
///
/// Invariant: between rounds, `stored` has the results of a prefix of `records`.
final class SplitAppend {
  struct Record: Sendable {
    let shard: Shard
    let draft: FrameDraft
    let key: String?
  }

  /// Keeps one request from filling the queue of a shard or of a connection to another node.
  private static let roundRecordsMax = 256

  private let records: [Record]
  private let stream: Stream
  private let request: Request
  private let activity: InboxActivity
  private let completion: (Result<InboxResponse, Problem>) -> Void
  private var stored: [(shard: Int, appended: Appended)] = []
  /// The quota error, if the records are sent only to find out whether they are duplicates.
  private var quotaProblem: Problem?

  init(
    _ records: [Record], to stream: Stream, for request: Request, _ activity: InboxActivity,
    then completion: @escaping (Result<InboxResponse, Problem>) -> Void
  ) {
    (self.records, self.stream, self.request) = (records, stream, request)
    (self.activity, self.completion) = (activity, completion)
  }

  func start() {
    do throws(Problem) {
      try request.holdRoom(for: records.reduce(0) { $0 + $1.draft.byteCount }, in: stream)
    } catch {
      quotaProblem = error
    }
    sendRound()
  }

  private func sendRound() {
    guard stored.count < records.count else {
      request.countAppend()
      return completion(.success(receipt))
    }
    // Calls to another node can overtake each other, so a round has only one of them for each key.
    var remoteKeys: Set<String> = []
    let round = records[stored.count...].prefix(Self.roundRecordsMax).prefix { record in
      guard let key = record.key, request.engine.home(of: record.shard) != .here else {
        return true
      }
      return remoteKeys.insert(key).inserted
    }
    let confined = Confined(self, to: request.executor)
    let all = JoinAll<Result<Appended, AppendError>>(round.count) { confined.value.finishRound($0) }
    for (index, record) in round.enumerated() {
      var condition = AppendCondition(deadline: request.deadline)
      // As in `Appender.append`, an impossible tail accepts only a duplicate.
      if quotaProblem != nil {
        condition.expectedTail = record.shard.tail > .zero ? .zero : Offset(UInt64(Int64.max))
      }
      request.engine.append(record.draft, to: record.shard, if: condition, on: request.executor) {
        all.finish(index, $0)
      }
    }
  }

  private func finishRound(_ results: [Result<Appended, AppendError>]) {
    let gateway = request.loop.gateway
    var problems: [Problem] = []
    for (record, result) in zip(records[stored.count...], results) {
      switch result {
      case .success(let appended):
        stored.append((record.shard.index, appended))
        activity.count(isDuplicate: appended.isDuplicate, of: gateway)
      case .failure(let error):
        problems.append(
          error.standingFor(quotaProblem)
            ?? Problem(error, by: record.shard, now: gateway.clock.now))
      }
    }
    // A shard can reply at once, so a direct call could recurse for every round.
    guard var problem = problems.first else {
      let confined = Confined(self, to: request.executor)
      return request.executor.execute { confined.value.sendRound() }
    }
    if !stored.isEmpty || problems.contains(where: { $0.applied != .no }) {
      problem.applied = .maybe
    }
    completion(.failure(problem))
  }

  /// Lists each run of consecutive offsets as one range.
  private var receipt: InboxResponse {
    var ranges: [(shard: Int, offsets: Range<Offset>)] = []
    let sorted = stored.map { (shard: $0.shard, offsets: $0.appended.offsets) }
      .sorted { ($0.shard, $0.offsets.lowerBound) < ($1.shard, $1.offsets.lowerBound) }
    for next in sorted {
      if let last = ranges.last, last.shard == next.shard,
        next.offsets.lowerBound <= last.offsets.upperBound
      {
        ranges[ranges.count - 1].offsets = last.offsets.lowerBound..<next.offsets.upperBound
      } else {
        ranges.append(next)
      }
    }
    let repeated = stored.count(where: \.appended.isDuplicate)
    let body = AppendResponse.text(
      count: stored.count, isDuplicate: repeated > 0 && repeated == stored.count, ranges,
      repeated: repeated, ByteBufferAllocator())
    return InboxResponse(status: 200, headers: Request.json, body: body)
  }
}
