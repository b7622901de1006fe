// Handles `POST /v1/sql` and `GET /v1/sql`: connects a running statement to its streams and its client.
import NIOCore
import Wire

/// The lifetime of one statement. The statement is cancelled as soon as its client disconnects or loses authorization.
/// Must be used only on the request's event loop.
final class StatementExecution: SteppedProducer {
  private static let progressInterval = Duration.milliseconds(250)
  /// A client that closes its side of the connection has almost always left. One that still reads gets this much time.
  static let halfCloseGrace = Duration.seconds(1)
  static let halfClosed = Problem(
    .sqlFailed, "The statement was cancelled, because the client closed its side of the connection."
  )

  private let request: Request
  private let parsed: StatementRequest
  private let source: StatementSource
  private let writer: ResultWriter
  private let preview: QueryPreview.Results?
  /// Nil once the execution has ended.
  private var running: (any RunningStatement)?
  private var authorization: OpenResponse?
  var blocked: [() -> Void] = []
  private var progressTimer: ScheduledJob?
  /// If set, the execution ends as soon as the statement has compiled, and passes the names that it reads.
  private var onCompiled: (([String]) -> Void)?

  static func run(_ request: Request) throws(Problem) {
    let parsed = try StatementRequest(request)
    switch (parsed.continuous, parsed.live) {
    case (nil, _): StatementExecution(request, parsed).start(on: try request.statements())
    case (let settings?, nil): try QueryPreview(request, parsed, settings).start()
    case (let settings?, let format?):
      try LiveStatement(request, settings, format, warnings: parsed.warnings).start()
    }
  }

  /// `GET /v1/sql`. HEAD checks the statement without computing its result.
  static func runFromURL(_ request: Request) throws(Problem) {
    try request.rejectCrossSite()
    let execution = StatementExecution(request, try StatementRequest(inURLOf: request))
    guard request.isHead else { return execution.start(on: try request.statements()) }
    execution.check(on: try request.statements()) { [writer = execution.writer] _ in
      writer.respondHead()
    }
  }

  /// - Parameters:
  ///   - preview: The results that the statement selects, in place of streams.
  ///   - export: The records that the statement selects, in place of streams.
  init(
    _ request: Request, _ parsed: StatementRequest, preview: QueryPreview.Results? = nil,
    export: ExportScans? = nil
  ) {
    self.request = request
    self.parsed = parsed
    source = StatementSource(request, fresh: parsed.fresh, preview: preview, export: export)
    source.expectsChanges = parsed.statement.text.contains("_ab_cdc_deleted_at")
    self.preview = preview
    writer = ResultWriter(request, parsed.format)
    guard let export else { return }
    writer.exportHeaders = { export.headers }
    export.whenAllowed = { [weak self] in self?.whenClientIsReady($0) }
  }

  var exchange: any Exchange { request.exchange }
  var settings: TailSettings { request.loop.tailSettings }

  /// Compiles the statement, binds its parameters and authorizes its streams. Calls `then` with the names of the
  /// streams and views if all that succeeds, and otherwise fails the request.
  func check(on runner: any StatementRunner, then: @escaping ([String]) -> Void) {
    onCompiled = then
    start(on: runner)
  }

  func start(on runner: any StatementRunner) {
    let confined = Confined(self, to: request.executor)
    var statement = parsed.statement
    statement.isTicket = request.access.isTicket
    // Only this format reports its columns before it reads records.
    if onCompiled != nil { statement.format = .object }
    statement.client = request.access.holder
    writer.earlyWarnings = { [source] in source.warnings }
    running = runner.run(statement, delegate: Relay(execution: confined))
    listen()
    exchange.onInputEnd = { [self] in
      request.executor.schedule(after: Self.halfCloseGrace) { confined.value.failIfUnstarted() }
    }
    authorization = request.staysOpen()
    authorization?.onEnd = { [weak self] in self?.fail($0) }
    if parsed.format == .events, onCompiled == nil { scheduleProgress() }
  }

  private func set(columns: [String]) {
    guard let onCompiled else { return writer.set(columns: columns) }
    let names = source.openedNames
    close()
    onCompiled(names)
  }

  typealias OpenReply = @Sendable (Result<DeclaredTable, SQLError>) -> Void

  private func open(_ stream: String, reply: @escaping OpenReply) {
    source.open(stream) { [self] failure in
      switch failure {
      case nil: reply(.success(source.declaration(of: stream)))
      case .statement(let error): reply(.failure(error))
      case .request(let problem): fail(problem)
      }
    }
  }

  private func next(_ scan: TableScan, reply: @escaping @Sendable (ScanBatch?) -> Void) {
    whenClientIsReady { [self] in
      source.next(scan, scopes: (authorization?.access ?? request.access).scopes) { [self] result in
        switch result {
        case .success(let batch): reply(batch)
        case .failure(let problem): fail(problem)
        }
      }
    }
  }

  private func add(rows: ByteBuffer, count: Int, resume: @escaping @Sendable () -> Void) {
    do throws(Problem) { try writer.add(rows: rows, count: count) } catch { return fail(error) }
    if running != nil { whenClientIsReady(resume) }
  }

  /// Like `whenWritable`, and lets other statements run during the wait.
  private func whenClientIsReady(_ step: @escaping () -> Void) {
    guard isSlow else { return step() }
    running?.setPaused(true)
    blocked.append { [self] in
      running?.setPaused(false)
      step()
    }
  }

  private func finish(_ result: Result<FieldObservations, SQLError>) {
    switch result {
    case .failure(let error): fail(Problem(error, text: parsed.statement.text))
    case .success(let fields):
      if let warning = source.trimWarning, !writer.canReportWarnings {
        let advice = " Run it again, or exclude the oldest records with a condition on _time."
        return fail(Problem(.sqlFailed, warning + advice))
      }
      guard running != nil else { return }
      let recordOnlyWarning = source.recordOnlyWarning(in: parsed.statement.text)
      close()
      writer.finish(
        source.totals,
        warnings: parsed.warnings + source.warnings
          + [source.trimWarning, recordOnlyWarning].compactMap { $0 }
          + (preview?.warnings ?? fields.warnings),
        elapsed: request.loop.gateway.clock.monotonic - request.arrivalTime)
    }
  }

  private func scheduleProgress() {
    let confined = Confined(self, to: request.executor)
    progressTimer = request.executor.schedule(after: Self.progressInterval) {
      let execution = confined.value
      guard execution.running != nil else { return }
      execution.scheduleProgress()
      if execution.blocked.isEmpty { execution.writer.report(execution.source.totals) }
    }
  }

  private func failIfUnstarted() {
    if !writer.isStarted { fail(Self.halfClosed) }
  }

  private func fail(_ problem: Problem) {
    guard running != nil else { return }
    close()
    writer.fail(problem)
  }

  /// Releases the worker and the scans.
  func close() {
    guard let statement = running else { return }
    running = nil
    statement.cancel()
    source.closeAll()
    progressTimer?.cancel()
    progressTimer = nil
    blocked = []
    exchange.removeCallbacks()
  }

  /// Moves the runner's calls to the request's event loop, and drops those that arrive after the end.
  private final class Relay: StatementDelegate {
    private let execution: Confined<StatementExecution>

    init(execution: Confined<StatementExecution>) { self.execution = execution }

    func open(stream: String, reply: @escaping OpenReply) {
      relay { $0.open(stream, reply: reply) }
    }
    func next(_ scan: TableScan, reply: @escaping @Sendable (ScanBatch?) -> Void) {
      relay { $0.next(scan, reply: reply) }
    }
    func close(_ scan: TableScan) { relay { $0.source.close(scan.id) } }
    func columns(_ names: [String]) { relay { $0.set(columns: names) } }
    func earlyWarnings(_ warnings: [String]) { relay { $0.writer.warningsOfFirstRows = warnings } }
    func rows(_ encoded: ByteBuffer, count: Int, resume: @escaping @Sendable () -> Void) {
      relay { $0.add(rows: encoded, count: count, resume: resume) }
    }
    func finish(_ result: Result<FieldObservations, SQLError>) { relay { $0.finish(result) } }

    private func relay(_ call: @escaping @Sendable (StatementExecution) -> Void) {
      execution.executor.execute { [execution] in
        if execution.value.running != nil { call(execution.value) }
      }
    }
  }
}
