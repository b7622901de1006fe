// Closes the streams that have had no append for their `close_after`.
import Synchronization
import Wire

/// In a cluster, the owner of the first shard closes the stream, after every other node has confirmed the silence.
struct SilentStreamCloser: Sendable {
  private let engine: Engine
  private var expiry: ExpiryCheck { ExpiryCheck(engine) }
  private var lane: any Executor { engine.lanes[0] }
  private var now: Duration { engine.services.time.monotonic }

  init(_ engine: Engine) { self.engine = engine }

  /// Starts to close the stream if that is due. Returns the time until the next check, or nil if none is needed.
  func check(_ stream: Stream) -> Duration? {
    guard let left = expiry.timeUntilClose(of: stream) else { return nil }
    guard left <= .zero else { return left }
    let shard = stream.shards[0]
    if left < .zero - ExpiryCheck.retryDelay,
      shard.use.nextCloseAttempt.load(ordering: .relaxed) < (now + left).milliseconds
    {
      // The check is late, so the process may have been suspended while an append was waiting in its socket.
      shard.use.nextCloseAttempt.store((now + .seconds(2)).milliseconds, ordering: .relaxed)
    }
    if engine.home(of: shard) == .here,
      shard.use.nextCloseAttempt.load(ordering: .relaxed) <= now.milliseconds
    {
      shard.use.nextCloseAttempt.store(.max, ordering: .relaxed)
      closeIfSilent(stream) { delay in
        // The limit lets a shortened `close_after` take effect.
        let next = now + min(delay, .seconds(10))
        shard.use.nextCloseAttempt.store(next.milliseconds, ordering: .relaxed)
      }
    }
    return ExpiryCheck.retryDelay
  }

  private func closeIfSilent(
    _ stream: Stream, then finish: @escaping @Sendable (_ delay: Duration) -> Void
  ) {
    // An owner knows the time of a shard's last record only after it has opened the shard.
    engine.refresh(stream.shards, on: lane) { error in
      guard error == nil else { return finish(.zero) }
      expiry.askOtherNodes(aboutClosing: stream) { elsewhere in
        let current = engine.catalog.stream(named: stream.name, incarnation: stream.incarnation)
        guard let here = current.flatMap(expiry.timeUntilClose), max(here, elsewhere) <= .zero
        else { return finish(elsewhere) }
        engine.close(stream.shards, on: lane) { results in
          if results.allSatisfy({ $0.failure == nil }) {
            engine.services.meters.silentStreamsClosed.wrappingAdd(1, ordering: .relaxed)
          }
          finish(.zero)
        }
      }
    }
  }
}
