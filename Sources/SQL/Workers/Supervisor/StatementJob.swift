// The state of a statement that its caller and its supervising thread share.
import Synchronization
import Wire

/// A statement ends exactly once, by `finish` or `cancel`. It then releases its delegate, which usually retains it.
final class StatementJob: RunningStatement {
  private struct State {
    var delegate: (any StatementDelegate)?
    var wakeup: Wakeup?
  }

  let statement: SQLStatement
  private let state: Mutex<State>
  private let ended: @Sendable (StatementJob, StatementOutcome) -> Void
  private let paused: @Sendable (StatementJob, Bool) -> Void

  /// - Parameter ended: Called before the delegate learns of the end.
  init(
    _ statement: SQLStatement, delegate: any StatementDelegate,
    paused: @escaping @Sendable (StatementJob, Bool) -> Void,
    ended: @escaping @Sendable (StatementJob, StatementOutcome) -> Void
  ) {
    self.statement = statement
    state = Mutex(State(delegate: delegate))
    self.paused = paused
    self.ended = ended
  }

  /// Nil after the statement has ended.
  var delegate: (any StatementDelegate)? { state.withLock { $0.delegate } }

  func signalOnCancel(_ wakeup: Wakeup) {
    state.withLock { if $0.delegate != nil { $0.wakeup = wakeup } }
  }

  func cancel() {
    let last = end()
    guard last.delegate != nil else { return }
    ended(self, .cancelled)
    last.wakeup?.signal()
  }

  func setPaused(_ isPaused: Bool) { paused(self, isPaused) }

  /// Ends a running statement from any thread.
  func abort(_ error: SQLError) {
    let wakeup = state.withLock { $0.wakeup }
    finish(.failure(error))
    wakeup?.signal()
  }

  /// Does nothing if the statement has been cancelled.
  func finish(_ result: Result<FieldObservations, SQLError>) {
    guard let delegate = end().delegate else { return }
    switch result {
    case .success: ended(self, .succeeded)
    case .failure(let error) where error.kind == .busy: ended(self, .rejected)
    case .failure(let error) where error.kind == .limitExceeded || error.kind == .diskFull:
      ended(self, .limitExceeded)
    case .failure: ended(self, .failed)
    }
    delegate.finish(result)
  }

  private func end() -> State {
    state.withLock { State(delegate: $0.delegate.take(), wakeup: $0.wakeup.take()) }
  }
}
