// Relays calls to one continuous worker, enforces their deadlines, and reports its sessions when it ends.
import NIOCore
import Synchronization
import Wire

/// Confined to its own thread. Deadlines count the worker's CPU time, so a busy machine never makes a step fail.
///
/// A session's claim on its file is released after the worker has closed the file or has been reaped, and before the
/// caller learns of it. A session that is opened in response can therefore be placed on any worker.
final class ContinuousSupervisor {
  /// A step that takes longer than this while other sessions wait is stopped, and its statement is isolated.
  /// Such a step is also stopped if its session has been closed and no other would be lost.
  private static let slowStepTime = Duration.seconds(2)
  /// A worker that gets no CPU time for this long is suspended, or its disk does not respond.
  private static let stallTime = Duration.seconds(30)
  private static let checkInterval = Duration.milliseconds(100)

  private struct Session {
    var ticket: SessionTicket
    var inputCount = 0
  }

  private struct Interruption: Error { let reason: WorkerKillReason }

  private let context: ContinuousContext
  private let queue: ContinuousQueue
  private let movesSlowStatements: Bool
  private let worker: WorkerSupervisor
  /// The sessions that are open in the current process.
  private var sessions: [Int: Session] = [:]

  init(
    _ context: ContinuousContext, queue: ContinuousQueue, movesSlowStatements: Bool, wakeup: Wakeup
  ) {
    self.context = context
    self.queue = queue
    self.movesSlowStatements = movesSlowStatements
    worker = WorkerSupervisor(context.profile, wakeup: wakeup)
  }

  var hasSessions: Bool { !sessions.isEmpty }

  func retire() { worker.retire() }

  func idle(atMost timeout: Duration) {
    worker.idle(atMost: timeout)
    if !worker.hasWorker { loseSessions() }
  }

  func perform(_ job: ContinuousJob) {
    switch job {
    case .call(let call): perform(call)
    case .list(let reply): reply(context.directory.stateNames)
    case .remove(let file):
      closeSessions(on: file)
      context.directory.remove(file: file)
      context.directory.sync()
      context.placement.withLock { $0.release(file) }
    }
  }

  private func perform(_ job: ContinuousJob.Call) {
    do throws(SQLError) {
      try prepare(for: job)
    } catch {
      return job.fail(error)
    }
    let id = job.session?.id ?? 0
    do throws(Interruption) {
      var response = try exchange(job.call, session: id)
      do throws(MessageFailure) {
        try finish(job, session: id, response: &response)
      } catch {
        throw Interruption(reason: .protocolError)
      }
    } catch {
      worker.kill(error.reason)
      if let ticket = job.session, !ticket.isTemporary, case .step = job.call {
        context.placement.withLock { $0.isolate(ticket.file, now: .monotonicNow) }
      }
      // Only these calls tell the session's owner that it has ended.
      if job.call.isFatalOnFailure { end(session: id) }
      if case .close = job.call { end(session: id) }
      loseSessions()
      job.fail(self.error(for: error.reason))
    }
  }

  /// Starts the worker if the call needs that, and throws if the call's session has ended.
  private func prepare(for job: ContinuousJob.Call) throws(SQLError) {
    switch (job.call, job.session) {
    case (.validate, _), (.trace, _): try startWorker()
    case (.open, let ticket?):
      closeSessions(on: ticket.file)
      do {
        try startWorker()
      } catch {
        context.placement.withLock { $0.release(ticket.file) }
        throw error
      }
      sessions[ticket.id] = Session(ticket: ticket)
    default:
      guard let id = job.session?.id, sessions[id] != nil else { throw .sessionEnded }
    }
  }

  private func startWorker() throws(SQLError) {
    context.directory.create()
    try worker.start()
  }

  private func finish(
    _ job: ContinuousJob.Call, session id: Int, response: inout ByteBuffer
  ) throws(MessageFailure) {
    guard try response.take(Bool.self) else {
      let error: SQLError = try response.take()
      if job.call.isFatalOnFailure { end(session: id) }
      return job.fail(error)
    }
    if case .open = job.call {
      var copy = response
      sessions[id]?.inputCount = try copy.take(ContinuousPlan.self).inputs.count
    }
    let reply = try job.decode(&response, sessions[id]?.inputCount ?? 0)
    if case .close = job.call { end(session: id) }
    reply()
  }

  /// Sends a call and returns the body of its response.
  private func exchange(_ call: ContinuousCall, session id: Int) throws(Interruption) -> ByteBuffer
  {
    let start = worker.cpuTime
    worker.send(
      WorkerMessage(.call) {
        $0.put(id)
        $0.put(call)
      }, attachments: call.attachments)
    // The worker stops at the limit by itself, unless it is stuck in a single operation of SQLite.
    let limit = context.limits.queryTimeout * 1.25 + .seconds(1)
    var (used, lastProgress) = (Duration.zero, Duration.monotonicNow)
    while true {
      do throws(MessageFailure) {
        if let message = try worker.receive(within: Self.checkInterval) {
          guard message.kind == .returned else { throw .malformed }
          return message.body
        }
      } catch {
        throw Interruption(reason: WorkerKillReason(error))
      }
      let (cpuTime, now) = (worker.cpuTime - start, Duration.monotonicNow)
      if cpuTime > used { (used, lastProgress) = (cpuTime, now) }
      if used > limit { throw Interruption(reason: .timeout) }
      if now - lastProgress > Self.stallTime { throw Interruption(reason: .stalled) }
      guard case .step = call, used > Self.slowStepTime else { continue }
      if sessions.count == 1, queue.hasClose(of: id) { throw Interruption(reason: .cancelled) }
      if movesSlowStatements, queue.hasCalls(except: id) { throw Interruption(reason: .moved) }
    }
  }

  private func closeSessions(on file: String) {
    for session in sessions.values where session.ticket.file == file {
      perform(ContinuousJob.Call(session: session.ticket, call: .close))
    }
  }

  private func end(session id: Int) {
    guard let ticket = sessions.removeValue(forKey: id)?.ticket else { return }
    if ticket.isTemporary { context.directory.remove(file: ticket.file) }
    context.placement.withLock { $0.release(ticket.file) }
  }

  private func loseSessions() {
    let tickets = sessions.values.map(\.ticket)
    for ticket in tickets { end(session: ticket.id) }
    for ticket in tickets { ticket.lost(.workerEnded) }
  }

  private func error(for reason: WorkerKillReason) -> SQLError {
    switch reason {
    case .timeout:
      SQLError(
        .limitExceeded,
        "The statement exceeded the time limit of \(context.profile.setup.timeLimitText). Simplify "
          + "the statement, use smaller windows, or raise the limit.")
    case .moved:
      SQLError(.unavailable, "The statement is moving to a worker for slow statements.")
    case .cancelled, .slowClient, .diskFull, .stalled, .protocolError, .crashed: .workerEnded
    }
  }
}

extension SQLError {
  fileprivate static let workerEnded = SQLError(
    .unavailable,
    "The SQL worker that ran the statement has exited. Check the server's log if this continues.")
  static let sessionEnded = SQLError(
    .unavailable, "The statement is no longer open in an SQL worker. Retry shortly.")
}
