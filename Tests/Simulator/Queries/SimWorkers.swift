// Simulates the SQL workers of one process, which crash at random, and the state files of its machine.
import Engine
import IO
import NIOCore
import Wire

/// The state files of one machine. Commits are not synced, so a restart can find an earlier one, or no file.
final class SimStateFiles {
  /// The last commits of each file, oldest first.
  var commits: [String: [ModelState]] = [:]

  func restart(_ random: inout Random) {
    for name in commits.keys.sorted() where random.oneIn(2) {
      let all = commits[name] ?? []
      commits[name] = Array(all.prefix(random.below(all.count + 1)))
    }
  }
}

/// The query runtime of one process, on top of simulated workers.
final class QueryHost {
  let engine: Engine
  let queries: Queries

  init(
    _ engine: Engine, _ workload: QueryWorkload, machine: String, time: SimTime,
    on executor: SimExecutor
  ) {
    self.engine = engine
    var random = workload.drawRandom()
    let files = workload.restart(machine)
    var tuning = QueryTuning()
    tuning.stepBytes = 200 << random.below(5)
    tuning.journalBytesMin = 500 << random.below(5)
    tuning.sweepBytesMin = 200 << random.below(3)
    tuning.journalDelay = .milliseconds(5 << random.below(6))
    tuning.backoff = Backoff(from: .milliseconds(1), upTo: .milliseconds(100))
    tuning.readWaitMax = .milliseconds(300)
    tuning.movedStateKept = .milliseconds(20 << random.below(8))
    let workers = SimWorkers(WorkerState(files, workload, random, on: executor))
    let world = Held(executor.thread.world)
    queries = Queries(engine: engine, runner: workers, clock: time, tuning: tuning) {
      world.value.note($0)
    }
    queries.start()
  }
}

private final class WorkerState {
  let files: SimStateFiles
  let workload: QueryWorkload
  var random: Random
  let executor: SimExecutor
  var sessions: [String: SessionState] = [:]

  init(
    _ files: SimStateFiles, _ workload: QueryWorkload, _ random: Random, on executor: SimExecutor
  ) {
    self.files = files
    self.workload = workload
    self.random = random
    self.executor = executor
  }

  /// Returns whether the session is closed, after possibly crashing its worker.
  func crashes(_ session: SessionState) -> Bool {
    if !session.isClosed, !workload.isWindingDown, random.oneIn(50) {
      session.isClosed = true
      if random.oneIn(3) { files.restart(&random) }
    }
    return session.isClosed
  }

  /// Runs `job` after all earlier ones.
  func enqueue(_ job: @escaping () -> Void) {
    let job = Held(job)
    executor.execute { job.value() }
  }
}

private final class SessionState {
  let name: String
  let statement: ModelStatement
  var committed = ModelState()
  /// The open transaction.
  var pending: ModelState?
  var isClosed = false

  init(_ name: String, _ statement: ModelStatement) {
    self.name = name
    self.statement = statement
  }
}

private final class SimWorkers: ContinuousRunner {
  private let state: Held<WorkerState>

  init(_ state: WorkerState) { self.state = Held(state) }

  func validate(
    _ definition: ContinuousDefinition,
    reply: @escaping @Sendable (Result<ContinuousPlan, SQLError>) -> Void
  ) {
    let plan = ModelStatement(rawValue: definition.sql)?.plan
    state.value.enqueue {
      reply(plan.map { .success($0) } ?? .failure(SQLError(.invalid, "unknown")))
    }
  }

  func open(
    _ definition: ContinuousDefinition, state location: StateLocation,
    lost: @escaping @Sendable (SQLError) -> Void,
    reply: @escaping @Sendable (Result<SessionOpening, SQLError>) -> Void
  ) -> any ContinuousSession {
    guard case .file(let name) = location, let statement = ModelStatement(rawValue: definition.sql)
    else { preconditionFailure("the simulation runs only its own statements") }
    let (workers, session) = (state.value, SessionState(name, statement))
    workers.enqueue {
      workers.sessions.updateValue(session, forKey: name)?.isClosed = true
      session.committed = workers.files.commits[name]?.last ?? ModelState()
      reply(
        .success(
          SessionOpening(
            plan: statement.plan, version: session.committed.version, size: StateSize())))
    }
    return SimSession(workers, session)
  }

  func removeState(named name: String) {
    let workers = state.value
    workers.enqueue {
      workers.sessions.removeValue(forKey: name)?.isClosed = true
      workers.files.commits[name] = nil
    }
  }

  func listStates(reply: @escaping @Sendable ([String]) -> Void) {
    let workers = state.value
    workers.enqueue { reply(workers.files.commits.keys.sorted()) }
  }
}

private final class SimSession: ContinuousSession {
  private static let crash = SQLError(.unavailable, "The worker crashed.")
  private let held: Held<(workers: WorkerState, session: SessionState)>

  init(_ workers: WorkerState, _ session: SessionState) { held = Held((workers, session)) }

  /// Runs `body`, unless the session is closed or its worker crashes first.
  private func call(
    failed: @escaping (SQLError) -> Void, _ body: @escaping (WorkerState, SessionState) -> Void
  ) {
    let (workers, session) = held.value
    workers.enqueue {
      if workers.crashes(session) { failed(Self.crash) } else { body(workers, session) }
    }
  }

  func step(
    _ step: ContinuousStep, reply: @escaping @Sendable (Result<StepResult, SQLError>) -> Void
  ) {
    call(failed: { reply(.failure($0)) }) { workers, session in
      precondition(session.pending == nil, "the previous step was not committed")
      var state = session.committed
      let recordsMax = workers.random.oneIn(5) ? 1 + workers.random.below(4) : .max
      let result = state.evaluate(session.statement, step, recordsMax: recordsMax)
      session.pending = state
      if workers.workload.commitsEarly { workers.files.commits[session.name] = [state] }
      // The worker can also crash after the evaluation.
      if workers.crashes(session) { return reply(.failure(Self.crash)) }
      reply(.success(result))
    }
  }

  func replay(_ changes: [ByteBuffer], reply: @escaping @Sendable (SQLError?) -> Void) {
    call(failed: reply) { _, session in
      var state = session.pending ?? session.committed
      for change in changes { state.apply(change) }
      session.pending = state
      reply(nil)
    }
  }

  func commit(_ version: StateVersion, reply: @escaping @Sendable (SQLError?) -> Void) {
    call(failed: reply) { workers, session in
      session.committed = session.pending.take() ?? session.committed
      session.committed.version = version
      let earlier = (workers.files.commits[session.name] ?? []).suffix(8)
      workers.files.commits[session.name] = earlier + [session.committed]
      reply(nil)
    }
  }

  func rows(_ request: RowsRequest, reply: @escaping @Sendable (Result<RowsPage, SQLError>) -> Void)
  {
    let (workers, session) = held.value
    workers.enqueue {
      reply(
        session.isClosed
          ? .failure(Self.crash) : .success(session.committed.rows(request.selection)))
    }
  }

  func release(snapshot: Int) {}

  func close() {
    let (workers, session) = held.value
    workers.enqueue { session.isClosed = true }
  }
}
