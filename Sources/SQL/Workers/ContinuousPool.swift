// Runs continuous queries and views in worker processes, several sessions per worker.
import NIOCore
import SQLErasure
import Synchronization
import Wire

package final class ContinuousPool: ErasingRunner {
  /// Validations and reads of rows fail as busy if this many jobs wait for their worker.
  fileprivate static let waitingMax = 4096

  private let context: ContinuousContext
  private let queues: [ContinuousQueue]
  private let host: WorkerHost
  private let sessionCount = Atomic(0)

  /// Starts no process. Removes the temporary states that a crash left behind.
  /// - Parameter directory: The directory of the state files. No other process may use it.
  package init(_ limits: WorkerLimits, directory: String, host: WorkerHost) {
    let setup = WorkerSetup(
      memoryBytesMax: limits.queryMemoryBytesMax,
      memoryLimitText: "\(ByteCount.format(limits.queryMemoryBytesMax)) (--query-memory-bytes-max)",
      timeLimitText: "\(DurationText.format(limits.queryTimeout)) per step (--query-timeout)",
      directory: directory, temporaryBytesMax: limits.temporaryBytesMax,
      reservedDiskBytes: limits.reservedDiskBytes, isLowPriority: true,
      continuous: .init(
        stateBytesMax: limits.queryStateBytesMax, recordBytesMax: limits.recordBytesMax,
        timeLimit: limits.queryTimeout))
    let context = ContinuousContext(
      profile: WorkerProfile(name: "continuous", setup: setup, directories: nil, host: host),
      limits: limits, directory: StateDirectory(path: directory))
    context.directory.removeTemporaryFiles()
    self.context = context
    self.host = host
    queues = context.placement.withLock { $0.groups }.map { ContinuousQueue(context, group: $0) }
  }

  package var workers: WorkerStatistics { context.profile.statistics.withLock { $0 } }

  package func validate(
    _ definition: ContinuousDefinition,
    reply: @escaping @Sendable (Result<ContinuousPlan, SQLError>) -> Void
  ) {
    analyze(.validate(definition), reply: reply)
  }

  package func trace(
    _ definition: ContinuousDefinition,
    reply: @escaping @Sendable (Result<StatementTrace, SQLError>) -> Void
  ) {
    analyze(.trace(definition), reply: reply)
  }

  private func analyze<Value: MessageField & Sendable>(
    _ call: ContinuousCall, reply: @escaping @Sendable (Result<Value, SQLError>) -> Void
  ) {
    let queue = validationQueue
    guard queue.count < Self.waitingMax else { return host.later { reply(.failure(.queueIsFull)) } }
    queue.add(.call(.init(nil, call, reply: reply)))
    queue.dispatch(later: host.later)
  }

  package func open(
    _ definition: ContinuousDefinition, state: StateLocation,
    lost: @escaping @Sendable (SQLError) -> Void,
    reply: @escaping @Sendable (Result<SessionOpening, SQLError>) -> Void
  ) -> any ContinuousSession {
    let id = sessionCount.add(1, ordering: .relaxed).newValue
    let file =
      switch state {
      case .file(let name): Self.file(named: name)
      case .temporary: StateDirectory.temporaryFile(session: id)
      }
    let isTemporary = state == .temporary
    let ticket = SessionTicket(id: id, file: file, isTemporary: isTemporary, lost: lost)
    // The job is added under the lock, so that the jobs for one file are queued in the order of their claims.
    let queue = context.placement.withLock { placement in
      let queue = placement.admit(file: file, isTemporary: isTemporary, now: .monotonicNow)
        .map { queues[$0] }
      let call = ContinuousCall.open(definition, file: file, isTemporary: isTemporary)
      queue?.add(.call(.init(ticket, call, reply: reply)))
      return queue
    }
    queue?.dispatch(later: host.later)
    if queue == nil {
      let error = tooManySessions(isTemporary: isTemporary)
      host.later { reply(.failure(error)) }
    }
    return PooledSession(ticket, queue: queue, later: host.later)
  }

  package func removeState(named name: String) {
    let file = Self.file(named: name)
    let queue = context.placement.withLock { placement in
      let queue = queues[placement.admitRemoval(of: file)]
      queue.add(.remove(file: file))
      return queue
    }
    queue.dispatch(later: host.later)
  }

  package func listStates(reply: @escaping @Sendable ([String]) -> Void) {
    validationQueue.add(.list(reply))
    validationQueue.dispatch(later: host.later)
  }

  /// Call this when the server stops. The workers themselves end with the server's process.
  package func removeTemporaryStates() { context.directory.removeTemporaryFiles() }

  private var validationQueue: ContinuousQueue { queues[SessionPlacement.validationWorker] }

  private static func file(named name: String) -> String {
    precondition(StateDirectory.isValid(name: name), "invalid state name \(name)")
    return StateDirectory.file(named: name)
  }

  private func tooManySessions(isTemporary: Bool) -> SQLError {
    SQLError(
      .busy,
      isTemporary
        ? "The limit of \(SessionPlacement.temporarySessionsMax) concurrent previews and live "
          + "statements is reached. Retry when one of them has finished."
        : "This node already runs \(context.limits.queriesMax) queries and views (--queries-max). "
          + "Delete one, or raise the limit.")
  }
}

private final class PooledSession: ErasingSession {
  private let ticket: SessionTicket
  /// Nil if the session was not admitted.
  private let queue: ContinuousQueue?
  private let later: @Sendable (@escaping @Sendable () -> Void) -> Void

  init(
    _ ticket: SessionTicket, queue: ContinuousQueue?,
    later: @escaping @Sendable (@escaping @Sendable () -> Void) -> Void
  ) {
    self.ticket = ticket
    self.queue = queue
    self.later = later
  }

  func step(
    _ step: ContinuousStep, reply: @escaping @Sendable (Result<StepResult, SQLError>) -> Void
  ) {
    submit(.init(ticket, .step(step), reply: reply) { $0.isValid(for: step, inputCount: $1) })
  }

  func search(
    _ request: StateErasureRequest?,
    reply: @escaping @Sendable (Result<StateSearchProgress, SQLError>) -> Void
  ) {
    submit(.init(ticket, .search(request), reply: reply))
  }

  func retract(
    keeping later: ContinuousStep,
    reply: @escaping @Sendable (Result<RetractionResult, SQLError>) -> Void
  ) {
    submit(.init(ticket, .retract(later), reply: reply))
  }

  func sweep(
    _ sweep: ContinuousStep.Sweep, reply: @escaping @Sendable (Result<StepResult, SQLError>) -> Void
  ) {
    submit(.init(ticket, .sweep(sweep), reply: reply))
  }

  func replay(_ changes: [ByteBuffer], reply: @escaping @Sendable (SQLError?) -> Void) {
    submit(.replay(changes), reply: reply)
  }

  func commit(_ version: StateVersion, reply: @escaping @Sendable (SQLError?) -> Void) {
    submit(.commit(version), reply: reply)
  }

  func rows(_ request: RowsRequest, reply: @escaping @Sendable (Result<RowsPage, SQLError>) -> Void)
  {
    guard queue?.count ?? 0 < ContinuousPool.waitingMax else {
      return later { reply(.failure(.queueIsFull)) }
    }
    submit(.init(ticket, .rows(request), reply: reply))
  }

  func release(snapshot: Int) { submit(.release(snapshot: snapshot)) { _ in } }

  func close() { submit(.close) { _ in } }

  private func submit(_ call: ContinuousCall, reply: @escaping @Sendable (SQLError?) -> Void) {
    submit(
      .init(session: ticket, call: call, decode: { _, _ in { reply(nil) } }, fail: { reply($0) }))
  }

  private func submit(_ call: ContinuousJob.Call) {
    guard let queue else { return later { call.fail(.sessionEnded) } }
    queue.add(.call(call))
    queue.dispatch(later: later)
  }
}

extension ContinuousJob.Call {
  /// - Parameter isValid: Receives the result and the number of the session's inputs.
  fileprivate init<Value: MessageField & Sendable>(
    _ session: SessionTicket?, _ call: ContinuousCall,
    reply: @escaping @Sendable (Result<Value, SQLError>) -> Void,
    isValid: @escaping @Sendable (Value, Int) -> Bool = { _, _ in true }
  ) {
    self.init(
      session: session, call: call,
      decode: { body, inputCount throws(MessageFailure) in
        let value: Value = try body.take()
        guard isValid(value, inputCount) else { throw .malformed }
        return { reply(.success(value)) }
      }, fail: { reply(.failure($0)) })
  }
}

extension SQLError {
  fileprivate static let queueIsFull = SQLError(
    .busy,
    "\(ContinuousPool.waitingMax) requests are already waiting for the SQL worker. Retry later.")
}
