// Calls the owner of a shard on any node, and retries while the call is known to be safe to repeat.
import NIOCore
import Synchronization
import Wire

/// One operation, in its local and remote forms.
struct OwnerCall<Value: Sendable>: Sendable {
  typealias Reply = @Sendable (Result<Value, AppendError>) -> Void
  var shard: Shard
  /// Whether the operation is idempotent.
  var isIdempotent: Bool
  /// Calls the owner on this node, on the shard's executor. `.fenced` means that it is not the owner and did nothing.
  var here: @Sendable (ShardOwner, @escaping Reply) -> Void
  /// Builds the request for an owner on another node.
  var there: @Sendable () -> PeerCall
  /// Decodes the response to `there`.
  var read: @Sendable (inout PeerReader) throws(PeerDecodingError) -> Value
  /// The monotonic deadline, or nil for the cluster's default timeout.
  var deadline: Duration?
}

/// Retries a call until an owner responds or the deadline passes. During a failover or a disagreement between views,
/// the caller therefore sees only a delay.
final class OwnerCallRunner<Value: Sendable>: Sendable {
  let engine: Engine
  let cluster: Cluster
  let call: OwnerCall<Value>
  let executor: any Executor
  let reply: OwnerCall<Value>.Reply
  private let started: Duration
  /// Most placement changes are complete after the first delay.
  private let backoff = Backoff(from: .milliseconds(5), upTo: .milliseconds(160))
  private let attempts = Atomic(0)
  /// Whether an attempt was sent but got no response.
  private let isLost = Atomic(false)

  init(
    _ call: OwnerCall<Value>, _ engine: Engine, _ cluster: Cluster, on executor: any Executor,
    reply: @escaping OwnerCall<Value>.Reply
  ) {
    self.engine = engine
    self.cluster = cluster
    self.call = call
    self.executor = executor
    self.reply = reply
    started = engine.services.time.monotonic
  }

  func start() {
    let shard = call.shard
    if shard.isRemoved { return finish(.failure(.gone)) }
    switch cluster.home(of: shard) {
    case .here:
      engine.services.mailboxes.post(to: shard.executor) { [self] in
        call.here(engine.owner(of: shard)) { [self] result in
          if case .failure(.fenced) = result {
            return retry("the shard is moving to another node")
          }
          finish(result)
        }
      }
    case .node(let node):
      let remaining = remaining
      let message = call.there().message(of: shard.id, within: remaining)
      cluster.peers.call(node, message, within: remaining, on: executor) { [self] outcome in
        handle(outcome, from: node)
      }
    case .nowhere(let reason): retry(reason)
    }
  }

  private var end: Duration { call.deadline ?? started + cluster.maxWait }

  /// The time left for an attempt. Without an explicit deadline, even the last attempt gets half a second.
  private var remaining: Duration {
    max(.milliseconds(call.deadline == nil ? 500 : 1), end - engine.services.time.monotonic)
  }

  private func handle(_ outcome: Result<ByteBuffer, PeerError>, from node: NodeID) {
    switch outcome {
    case .success(let message):
      do throws(PeerDecodingError) {
        guard let result = try PeerResponse.read(message, call.read) else {
          return retry("node \(node) does not own the shard yet")
        }
        if case .failure(let error) = result, error.isForWantOfRoom,
          let time = PeerResponse.capacityTime(in: message)
        {
          call.shard.publish(roomAt: time)
        }
        finish(result)
      } catch {
        finish(.failure(.unavailable("node \(node) sent an invalid response", applied: .maybe)))
      }
    case .failure(let error):
      let reason = "node \(node) did not respond: \(error.reason)"
      if case .lost = error { isLost.store(true, ordering: .relaxed) }
      if error.allowsAnother(ofRepeatable: call.isIdempotent) { return retry(reason) }
      finish(.failure(.unavailable(reason, applied: .maybe)))
    }
  }

  private func retry(_ reason: String) {
    if engine.hasStopped { return finish(.failure(.stopping)) }
    let pause = backoff.delay(afterFailures: attempts.add(1, ordering: .relaxed).newValue)
    guard engine.services.time.monotonic + pause < end else {
      let isLost = isLost.load(ordering: .relaxed)
      return finish(.failure(.unavailable(reason, applied: isLost ? .maybe : .no)))
    }
    executor.schedule(after: pause) { [self] in
      // The client may have given up during a stall, and have written a newer record through another node.
      guard !call.isIdempotent, engine.hasStalled(since: started) else { return start() }
      finish(.failure(.unavailable("this node has stalled, and \(reason)", applied: .no)))
    }
  }

  private func finish(_ result: Result<Value, AppendError>) {
    if executor.isCurrent { return reply(result) }
    engine.services.mailboxes.post(to: executor) { [reply] in reply(result) }
  }
}

/// An owner seals a draft in place. The first attempt therefore gets the original, and each retry gets a copy.
final class RetryableDraft: Sendable {
  private let state: Mutex<(draft: FrameDraft, isUsed: Bool)>

  init(_ draft: consuming FrameDraft) { state = Mutex((draft, false)) }

  func nextDraft() -> FrameDraft {
    state.withLock { state in
      if state.isUsed { return state.draft.reopened() }
      state.isUsed = true
      return state.draft
    }
  }

  /// Seals the draft for transmission. The receiver restores it with `FrameDraft(reopening:)`.
  func frame(for shard: ShardID) -> Frame {
    nextDraft().seal(
      shard: shard, baseOffset: .zero, epoch: Epoch(0), timestamp: Timestamp(milliseconds: 0))
  }
}
