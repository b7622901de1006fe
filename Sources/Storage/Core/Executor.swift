// The interfaces to threads and clocks, which the simulator replaces.
import NIOCore
import Wire

/// Runs jobs serially. An executor is an event loop, a dedicated thread or a simulated thread.
public protocol Executor: AnyObject, Sendable {
  /// True while running a job of this executor.
  var isCurrent: Bool { get }
  /// Runs `job` after the jobs that are already queued, and never within this call.
  func execute(_ job: @escaping @Sendable () -> Void)
  /// Runs `job` once, no earlier than `delay` from now.
  @discardableResult
  func schedule(after delay: Duration, _ job: @escaping @Sendable () -> Void) -> ScheduledJob
  /// Labels the running job for reports about slow jobs. Must be called on this executor.
  func note(_ work: StaticString)
  /// Like `execute`, but runs `job` at low CPU priority. The job must not rely on `isCurrent`.
  func executeGivingWay(_ job: @escaping @Sendable () -> Void)
}

extension Executor {
  public func note(_ work: StaticString) {}
  public func executeGivingWay(_ job: @escaping @Sendable () -> Void) { execute(job) }

  /// Runs `job` immediately if this executor is current, and queues it otherwise.
  @inlinable
  public func run(_ job: @escaping @Sendable () -> Void) {
    if isCurrent { job() } else { execute(job) }
  }
}

/// A handle for cancelling a timer.
public struct ScheduledJob: Sendable {
  private let cancelJob: @Sendable () -> Void
  public init(cancel: @escaping @Sendable () -> Void) { cancelJob = cancel }
  /// Has no effect if the job has already started.
  public func cancel() { cancelJob() }
}

public protocol TimeSource: Sendable {
  /// The wall clock, which may jump in either direction.
  var now: Timestamp { get }
  /// Never decreases. Only differences between values are meaningful.
  var monotonic: Duration { get }
}

/// Lets state that belongs to one executor pass through other threads. Access is checked at run time.
public struct Confined<Value>: @unchecked Sendable {
  private let held: Value
  public let executor: any Executor

  public init(_ value: Value, to executor: any Executor) {
    held = value
    self.executor = executor
  }

  /// Traps if it is accessed outside its executor.
  public var value: Value {
    precondition(executor.isCurrent, "state was touched off its executor")
    return held
  }
}

extension Executor {
  package func pause(_ time: Duration) async {
    await withCheckedContinuation { continuation in
      schedule(after: time) { continuation.resume() }
    }
  }
}
