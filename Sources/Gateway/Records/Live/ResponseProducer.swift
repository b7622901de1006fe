// The backpressure and the callbacks that all streamed responses share.
import GatewayCore

/// Writes a streamed response no faster than its client reads it. Confined to the exchange's event loop.
///
/// A producer calls `listen()` once, writes until `isSlow`, and continues in `pump()`.
package protocol ResponseProducer: AnyObject {
  var exchange: any Exchange { get }
  var settings: TailSettings { get }
  /// Continues the response if it can. The call may come at any time, even while the client is still slow.
  func pump()
  /// Releases the producer's resources and the exchange's callbacks, without writing anything.
  func close()
}

extension ResponseProducer {
  /// Whether the producer must wait for the client before it writes more.
  package var isSlow: Bool { exchange.unsentBytes > settings.unsentBytesMax }

  /// Calls `pump` when the client has caught up, and `close` when it disconnects. The exchange retains the producer
  /// until its callbacks are removed.
  package func listen() {
    exchange.onDrain = { [self] in pump() }
    exchange.onClose = { [self] in close() }
  }

  /// Ends a response that has started, so that the client cannot take it as complete.
  package func interrupt(_ problem: Problem, as format: LiveFormat) {
    guard format == .lines else { return exchange.finish(problem, retry: settings.errorRetryDelay) }
    exchange.write(FilterReport.line(problem, requestID: exchange.requestID))
    exchange.abort()
  }
}

/// A producer whose work is a chain of callbacks instead of a loop.
package protocol SteppedProducer: ResponseProducer {
  /// The steps that wait until the client has read the output, or until its rate limit allows more. `close` must
  /// discard them.
  var blocked: [() -> Void] { get set }
}

extension SteppedProducer {
  /// Runs `step` now, or as soon as the client is no longer slow.
  package func whenWritable(_ step: @escaping () -> Void) {
    if isSlow { blocked.append(step) } else { step() }
  }

  package func pump() {
    while !blocked.isEmpty, !isSlow {
      let step = blocked.removeFirst()
      step()
    }
  }
}
