// Serializes asynchronous operations per name.
import Storage
import Synchronization
import Wire

final class PerNameQueue: Sendable {
  /// An operation must call `done` exactly once, when it has finished.
  typealias Operation = @Sendable (_ done: @escaping @Sendable () -> Void) -> Void

  private struct State {
    /// For each name with a running operation, the operations that wait for it.
    var busy: [String: [Operation]] = [:]
    var isStopping = false
  }
  private let state = Mutex(State())

  /// Runs `operation` after all earlier operations for `name`, which may be immediately.
  /// - Returns: False, without running the operation, if `stop` has been called.
  func enqueue(_ name: String, _ operation: @escaping Operation) -> Bool {
    enum Turn { case now, later, never }
    let turn: Turn = state.withLock { state in
      if state.isStopping { return .never }
      if state.busy[name] != nil {
        state.busy[name]!.append(operation)
        return .later
      }
      state.busy[name] = []
      return .now
    }
    if turn == .now { run(operation, on: name) }
    return turn != .never
  }

  /// Rejects new operations. Those that are already queued still run.
  func stop() { state.withLock { $0.isStopping = true } }

  private func run(_ operation: Operation, on name: String) {
    operation { [self] in
      let next: Operation? = state.withLock { state in
        guard let waiting = state.busy[name], !waiting.isEmpty else {
          state.busy[name] = nil
          return nil
        }
        return state.busy[name]!.removeFirst()
      }
      if let next { run(next, on: name) }
    }
  }
}
