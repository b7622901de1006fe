// A wrapper for the simulator's own state, which needs no lock because only one step runs at a time.
import Engine

/// An executor that is always current, so that state confined to it is accessible from every step.
final class InlineExecutor: Executor {
  var isCurrent: Bool { true }
  func execute(_ job: @escaping @Sendable () -> Void) {
    preconditionFailure("nothing is queued here")
  }
  func schedule(after delay: Duration, _ job: @escaping @Sendable () -> Void) -> ScheduledJob {
    preconditionFailure("nothing is queued here")
  }
}

/// State that any step may access.
typealias Held<Value> = Confined<Value>

extension Confined {
  init(_ value: Value) { self.init(value, to: InlineExecutor()) }
}
