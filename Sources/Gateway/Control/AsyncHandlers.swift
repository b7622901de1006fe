// Runs `async` handlers on the event loop of their request, and lets them await operations that take a callback.
import IO
import Wire

extension Route {
  /// A handler without a hot path. It starts immediately, and continues on the request's event loop after each `await`.
  /// It must read the request body before its first `await`, because a disconnect releases the body. It and every
  /// `async` function that it passes the request to must be `nonisolated(nonsending)`, or they leave the event loop.
  ///
  ///     nonisolated(nonsending) static func get(_ request: Request) async throws(Problem) {
  ///       let subscription = try request.subscription()
  ///       let status = try await request.call {
  ///         request.engine.status(of: subscription, on: request.executor, reply: $0)
  ///       }
  ///       request.respond(["status": SubscriptionStatusDocument.value(status)])
  ///     }
  typealias AsyncHandler = nonisolated(nonsending) @Sendable (Request) async throws(Problem) -> Void

  convenience init(
    _ method: String, _ template: String, _ operation: String,
    async handler: @escaping AsyncHandler,
    _ traits: Traits = [], on resource: Resource = .server, needs: Rights? = []
  ) {
    let start: Handler = { request throws(Problem) in
      let confined = request.confined
      let task = HandlerTask(on: request.executor)
      if let problem = task.assumeIsolated({ $0.start(handler, confined) }) { throw problem }
    }
    self.init(method, template, operation, start, traits, on: resource, needs: needs)
  }
}

/// Runs one handler, and is the executor of its task.
private actor HandlerTask: SerialExecutor, TaskExecutor {
  private let executor: any Executor
  private var hasSuspended = false
  private var immediateProblem: Problem?
  /// The jobs that were enqueued while the task was being created. It is nil afterwards.
  private var firstJobs: [UnownedJob]? = []

  init(on executor: any Executor) { self.executor = executor }

  /// Runs `handler` until it first suspends.
  /// - Returns: The problem that it has thrown until then, which `GatewayLoop` treats like that of any other handler.
  func start(_ handler: @escaping Route.AsyncHandler, _ request: Confined<Request>) -> Problem? {
    // Without the preference, the runtime resumes the first suspension on its global thread pool.
    Task.immediate(executorPreference: self) {
      do throws(Problem) { try await handler(request.value) } catch {
        if hasSuspended { request.value.fail(error) } else { immediateProblem = error }
      }
    }
    // The task switches to its preferred executor before it calls the handler. If that job waited for the event loop,
    // a disconnect could release the body first, and the handler would apply an empty request.
    for job in firstJobs.take() ?? [] { run(job) }
    hasSuspended = true
    return immediateProblem
  }

  nonisolated var unownedExecutor: UnownedSerialExecutor { asUnownedSerialExecutor() }

  nonisolated func enqueue(_ job: consuming ExecutorJob) {
    let job = UnownedJob(job)
    if executor.isCurrent, assumeIsolated({ $0.firstJobs?.append(job) != nil }) { return }
    executor.execute { self.run(job) }
  }

  private nonisolated func run(_ job: UnownedJob) {
    job.runSynchronously(isolatedTo: unownedExecutor, taskExecutor: asUnownedTaskExecutor())
  }

  nonisolated func isIsolatingCurrentContext() -> Bool? { executor.isCurrent }
  nonisolated func checkIsolated() { precondition(executor.isCurrent, "not on the event loop") }
}

/// An error that has the same response on every route.
protocol ProblemConvertible: Error {
  var asProblem: Problem { get }
}

extension Problem: ProblemConvertible {
  var asProblem: Problem { self }
}

extension SubscriptionError: ProblemConvertible {
  var asProblem: Problem { Problem(self) }
}

extension ConnectorError: ProblemConvertible {
  var asProblem: Problem { Problem(self) }
}

extension Request {
  typealias Reply<Value> = @Sendable (Value) -> Void

  /// Returns the value that `operation` replies with. The operation must reply exactly once, on any thread.
  nonisolated(nonsending) func wait<Value: Sendable>(
    _ operation: (@escaping Reply<Value>) -> Void
  ) async -> Value {
    let value = await withCheckedContinuation { continuation in
      operation { continuation.resume(returning: $0) }
    }
    precondition(executor.isCurrent, "a handler has left its event loop")
    return value
  }

  /// Like `wait`, but throws the problem of a failure.
  nonisolated(nonsending) func call<Value: Sendable, Failure: ProblemConvertible>(
    _ operation: (@escaping Reply<Result<Value, Failure>>) -> Void
  ) async throws(Problem) -> Value {
    try await wait(operation).mapError { $0.asProblem }.get()
  }

  /// Runs slow `work` on the thread pool, so that it does not block the event loop.
  nonisolated(nonsending) func compute<Value: Sendable>(
    _ work: @escaping @Sendable () throws(Problem) -> Value
  ) async throws(Problem) -> Value {
    let result: Result<Value, Problem> = await wait { reply in offload(work) { reply($1) } }
    return try result.get()
  }

  /// Parses a resource document with `read`. Large bodies are parsed off the event loop.
  nonisolated(nonsending) func document<Value: Sendable>(
    types: [String] = ["application/json"], bytesMax: Int = .max,
    _ read: @escaping @Sendable (JSONValue?) throws(Problem) -> Value
  ) async throws(Problem) -> Value {
    let body = try RequestJSON(of: self, types: types, bytesMax: bytesMax)
    guard exchange.hasBody(over: 16 << 10) else { return try read(try body.value()) }
    return try await compute { () throws(Problem) in try read(try body.value()) }
  }
}
