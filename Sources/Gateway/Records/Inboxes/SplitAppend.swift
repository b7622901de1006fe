// Stores the frames of a request that an inbox has split.
import GatewayCore
import NIOCore
import Wire

/// Sends the frames in rounds, and stops after a round with a failure. The sender's retry then stores the rest.
/// Confined to the request's event loop.
///
/// Invariant: between rounds, `stored` has the results of a prefix of `frames`.
final class SplitAppend {
  struct Frame: Sendable {
    enum Sequence: Hashable {
      case key(String)
      case shard(Int)
    }

    let shard: Shard
    let draft: FrameDraft
    /// Frames of the same sequence are stored in order.
    let sequence: Sequence?
  }

  /// These keep one request from filling the queue of a shard or of a connection to another node.
  private static let roundFramesMax = 256
  private static let roundBytesMax = 2 << 20
  /// An estimate of the memory that a frame and its result need in addition to its bytes.
  private static let frameOverheadBytes = 256

  private let frames: [Frame]
  private let stream: Stream
  private let request: Request
  private let activity: InboxActivity
  private let completion: (Result<InboxResponse, Problem>) -> Void
  private let memory: BatchMemory.Reservation
  private var stored: [(shard: Int, appended: Appended)] = []
  /// The quota error, if the frames are sent only to find out whether they are duplicates.
  private var quotaProblem: Problem?

  /// - Throws: `overloaded` if the batches that wait to be stored use too much memory.
  init(
    _ frames: [Frame], to stream: Stream, for request: Request, _ activity: InboxActivity,
    then completion: @escaping (Result<InboxResponse, Problem>) -> Void
  ) throws(Problem) {
    let bytes = frames.reduce(0) { $0 + $1.draft.byteCount + Self.frameOverheadBytes }
    memory = try BatchMemory.reserve(bytes, for: request)
    (self.frames, self.stream, self.request) = (frames, stream, request)
    (self.activity, self.completion) = (activity, completion)
  }

  func start() {
    do throws(Problem) {
      try request.holdRoom(for: frames.reduce(0) { $0 + $1.draft.byteCount }, in: stream)
    } catch {
      quotaProblem = error
    }
    sendRound()
  }

  private func sendRound() {
    guard stored.count < frames.count else {
      request.countAppend()
      return completion(.success(receipt))
    }
    // Calls to another node can overtake each other, so a round has only one of them for each sequence.
    var remoteSequences: Set<Frame.Sequence> = []
    var bytes = 0
    let round = frames[stored.count...].prefix(Self.roundFramesMax).prefix { frame in
      guard bytes < Self.roundBytesMax else { return false }
      bytes += frame.draft.byteCount
      guard let sequence = frame.sequence, request.engine.home(of: frame.shard) != .here else {
        return true
      }
      return remoteSequences.insert(sequence).inserted
    }
    let confined = Confined(self, to: request.executor)
    let all = JoinAll<Result<Appended, AppendError>>(round.count) { confined.value.finishRound($0) }
    for (index, frame) in round.enumerated() {
      var condition = AppendCondition(deadline: request.deadline)
      // As in `Appender.append`, an impossible tail accepts only a duplicate.
      if quotaProblem != nil {
        condition.expectedTail = frame.shard.tail > .zero ? .zero : Offset(UInt64(Int64.max))
      }
      request.engine.append(frame.draft, to: frame.shard, if: condition, on: request.executor) {
        all.finish(index, $0)
      }
    }
  }

  private func finishRound(_ results: [Result<Appended, AppendError>]) {
    let gateway = request.loop.gateway
    var problems: [Problem] = []
    for (frame, result) in zip(frames[stored.count...], results) {
      switch result {
      case .success(let appended):
        stored.append((frame.shard.index, appended))
        for _ in 0..<frame.draft.count {
          activity.count(isDuplicate: appended.isDuplicate, of: gateway)
        }
      case .failure(let error):
        problems.append(
          error.standingFor(quotaProblem)
            ?? Problem(error, by: frame.shard, now: gateway.clock.now))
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
    let ranges = AppendResponse.merged(stored.map { ($0.shard, $0.appended.offsets) })
    let count = frames.reduce(0) { $0 + $1.draft.count }
    // A frame that can be a duplicate has one event.
    let repeated = stored.count(where: \.appended.isDuplicate)
    let body = AppendResponse.text(
      count: count, isDuplicate: repeated > 0 && repeated == count, ranges,
      repeated: repeated, ByteBufferAllocator())
    return InboxResponse(status: 200, headers: Request.json, body: body)
  }
}
