// The jobs that wait for one continuous worker, and the thread that exists while the worker is needed.
import CPlatform
import DequeModule
import Glibc
import NIOCore
import Synchronization
import Wire

/// What a supervising thread knows about a session.
struct SessionTicket: Sendable {
  var id: Int
  var file: String
  var isTemporary: Bool
  var lost: @Sendable (SQLError) -> Void
}

enum ContinuousJob: Sendable {
  /// Decodes a successful response, and returns the action that replies to the caller.
  typealias Decoder =
    @Sendable (inout ByteBuffer, _ inputCount: Int) throws(MessageFailure) ->
    () -> Void

  struct Call: Sendable {
    /// Nil for a validation.
    var session: SessionTicket?
    var call: ContinuousCall
    var decode: Decoder = { _, _ in {} }
    var fail: @Sendable (SQLError) -> Void = { _ in }
  }

  case call(Call)
  case remove(file: String)
  case list(@Sendable ([String]) -> Void)
}

/// What the threads of the continuous pool share.
final class ContinuousContext: Sendable {
  let profile: WorkerProfile
  let limits: WorkerLimits
  let directory: StateDirectory
  let placement: Mutex<SessionPlacement>

  init(profile: WorkerProfile, limits: WorkerLimits, directory: StateDirectory) {
    self.profile = profile
    self.limits = limits
    self.directory = directory
    placement = Mutex(
      SessionPlacement(
        workers: limits.queryWorkersMax, sessionsMax: limits.queriesMax + limits.tablesMax))
  }
}

/// Jobs run in the order of their arrival. A session has at most one step waiting, so sessions take turns.
final class ContinuousQueue: Sendable {
  private struct State {
    var jobs = Deque<ContinuousJob>()
    /// Set while the thread exists.
    var wakeup: Wakeup?
  }

  private let state = Mutex(State())
  private let context: ContinuousContext
  private let group: SessionPlacement.Group

  init(_ context: ContinuousContext, group: SessionPlacement.Group) {
    self.context = context
    self.group = group
  }

  var count: Int { state.withLock { $0.jobs.count } }

  /// Whether a call of another session is waiting.
  func hasCalls(except session: Int) -> Bool {
    state.withLock {
      $0.jobs.contains { job in
        guard case .call(let call) = job else { return false }
        return call.session?.id != session
      }
    }
  }

  /// Whether the session's owner has closed it.
  func hasClose(of session: Int) -> Bool {
    state.withLock {
      $0.jobs.contains { job in
        guard case .call(let call) = job, case .close = call.call else { return false }
        return call.session?.id == session
      }
    }
  }

  /// Adds a job without running anything. Call `dispatch` afterwards.
  func add(_ job: ContinuousJob) { state.withLock { $0.jobs.append(job) } }

  /// Wakes or creates the thread.
  /// - Parameter later: Delivers the failures if no thread can be created.
  func dispatch(later: @escaping @Sendable (@escaping @Sendable () -> Void) -> Void) {
    let (wakeup, isNew) = state.withLock { state in
      let isNew = state.wakeup == nil
      if isNew { state.wakeup = Wakeup() }
      return (state.wakeup, isNew)
    }
    guard let wakeup else { return rejectAll(.cannotStartWorker("eventfd"), later: later) }
    guard isNew else { return wakeup.signal() }
    let caller = pthread_self()
    BackgroundThread.run { [self] in
      guard pthread_self() == caller else { return supervise(wakeup) }
      state.withLock { $0.wakeup = nil }
      rejectAll(.cannotStartWorker("pthread_create", code: EAGAIN), later: later)
    }
  }

  /// Without a thread there is no worker, so no session is open.
  private func rejectAll(_ error: SQLError, later: (@escaping @Sendable () -> Void) -> Void) {
    context.profile.statistics.withLock { $0.startFailures += 1 }
    while let job = state.withLock({ $0.wakeup == nil ? $0.jobs.popFirst() : nil }) {
      switch job {
      case .call(let call):
        if case .open(_, let file, _) = call.call {
          context.placement.withLock { $0.release(file) }
        }
        later { call.fail(error) }
      case .remove(let file):
        context.directory.remove(file: file)
        context.placement.withLock { $0.release(file) }
      case .list(let reply): later { [context] in reply(context.directory.stateNames) }
      }
    }
  }

  private func supervise(_ wakeup: Wakeup) {
    millrace_name_thread("sql-continuous")
    let supervisor = ContinuousSupervisor(
      context, queue: self, movesSlowStatements: group == .regular, wakeup: wakeup)
    var idleDeadline = Duration.monotonicNow + context.limits.idleTimeout
    while true {
      let remaining = idleDeadline - .monotonicNow
      let mayExit = remaining <= .zero && !supervisor.hasSessions
      if mayExit { supervisor.retire() }
      let next = state.withLock { state in
        if mayExit, state.jobs.isEmpty { state.wakeup = nil }
        return state.jobs.popFirst()
      }
      if let next {
        supervisor.perform(next)
        idleDeadline = .monotonicNow + context.limits.idleTimeout
      } else if mayExit {
        return
      } else {
        supervisor.idle(atMost: supervisor.hasSessions ? .seconds(3600) : remaining)
      }
    }
  }
}
