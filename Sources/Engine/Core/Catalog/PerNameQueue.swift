// Serializes asynchronous operations per name.
import DequeModule
import Synchronization
import Wire

final class PerNameQueue: Sendable {
  /// An operation must call `done` exactly once, when it has finished.
  typealias Operation = @Sendable (_ done: @escaping @Sendable () -> Void) -> Void

  private struct State {
    /// For each name with a running operation, the operations that wait for it.
    var busy: [String: Deque<Operation>] = [:]
    var isStopping = false
  }
  private let state = Mutex(State())

  /// Runs `operation` after all earlier operations for `name`, which may be immediately.
  /// - Returns: False, without running the operation, if `stop` has been called.
  func enqueue(_ name: String, _ operation: @escaping Operation) -> Bool {
    let (isAccepted, isFirst) = state.withLock { state in
      if state.isStopping { return (false, false) }
      if state.busy[name]?.append(operation) != nil { return (true, false) }
      state.busy[name] = []
      return (true, true)
    }
    if isFirst { run(operation, on: name) }
    return isAccepted
  }

  /// Rejects new operations. Those that are already queued still run.
  func stop() { state.withLock { $0.isStopping = true } }

  private func run(_ operation: Operation, on name: String) {
    operation { [self] in
      let next: Operation? = state.withLock { state in
        if let next = state.busy[name]?.popFirst() { return next }
        state.busy[name] = nil
        return nil
      }
      if let next { run(next, on: name) }
    }
  }
}
