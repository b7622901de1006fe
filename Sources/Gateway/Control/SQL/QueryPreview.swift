// Previews a continuous query or view on the existing records.
import IO
import NIOCore
import Wire

/// Collects the results in memory, and then responds with an ad-hoc statement that selects all of them, so that a
/// preview has the same formats as any other statement. Must be used only on the request's event loop.
final class QueryPreview: TemporaryQueryConsumer {
  /// The results of a preview, as the only table of the statement that returns them.
  struct Results {
    static let tableName = "preview"
    let table: MemoryTable
    let scanned: ScanTotals
    let warnings: [String]
  }

  private static let resultBytesMax = StatementRequest.documentBytesMax
  private static let timeout = Duration.seconds(30)
  private static let advice =
    "Add a condition, or preview fewer records with a field such as "
    + "\"start\":\"@2026-01-01T00:00:00Z\"."

  private let request: Request
  private let parsed: StatementRequest
  private let query: TemporaryQuery
  private let table = MemoryTable()
  private var plan: ContinuousPlan?
  private var timer: ScheduledJob?

  init(_ request: Request, _ parsed: StatementRequest, _ settings: QuerySettings) throws(Problem) {
    self.request = request
    self.parsed = parsed
    query = try TemporaryQuery(request, settings, isPreview: true)
  }

  func start() throws(Problem) {
    try query.start(self)
    let confined = Confined(query, to: request.executor)
    timer = request.executor.schedule(after: Self.timeout) {
      confined.value.fail(
        Problem(
          .sqlLimitExceeded,
          "A preview can run for at most \(DurationText.format(Self.timeout)). \(Self.advice)"))
    }
    // A client that closes its side of the connection has almost always left.
    request.exchange.onInputEnd = { [request] in
      request.executor.schedule(after: StatementExecution.halfCloseGrace) {
        confined.value.fail(StatementExecution.halfClosed)
      }
    }
  }

  func opened(_ plan: ContinuousPlan) { self.plan = plan }

  func stepped(_ result: StepResult, proceed: @escaping () -> Void) {
    if plan?.kind == .view || hold(result.output) { proceed() }
  }

  func caughtUp() {
    if plan?.kind == .view { readRows(after: nil) } else { respond() }
  }

  func failed(_ problem: Problem) {
    endWaiting()
    request.fail(problem)
  }

  private func readRows(after key: ByteBuffer?) {
    query.session?.rows(
      RowsRequest(.page(after: key, rowsMax: 10_000, bytesMax: 1 << 20)),
      reply: query.relay { [self] result in
        switch result {
        case .failure(let error): query.fail(error)
        case .success(let page):
          guard hold(page.rows) else { return }
          if page.hasMore { readRows(after: page.rows.last?.key) } else { respond() }
        }
      })
  }

  /// Returns false, and fails the request, if the results have become too large.
  private func hold(_ rows: [OutputRecord]) -> Bool {
    let bytes = rows.reduce(table.byteCount) { $0 + $1.value.readableBytes }
    guard bytes <= Self.resultBytesMax else {
      let limit = "The results of a preview can have at most \(Self.resultBytesMax >> 20) MiB."
      query.fail(Problem(.sqlLimitExceeded, "\(limit) \(Self.advice)"))
      return false
    }
    table.append(rows, time: request.loop.gateway.clock.now)
    return true
  }

  private func respond() {
    query.stop()
    endWaiting()
    var text = "SELECT * FROM \(Results.tableName)"
    if table.isEmpty, let columns = plan?.columns.filter({ $0 != "*" }), !columns.isEmpty {
      let terms = columns.map { "NULL AS \"\($0.replacing("\"", with: "\"\""))\"" }
      text = "SELECT \(terms.joined(separator: ", ")) WHERE 0"
    }
    let results = Results(table: table, scanned: query.scanned, warnings: query.warnings)
    do throws(Problem) {
      StatementExecution(request, parsed.selecting(text), preview: results)
        .start(on: try request.statements())
    } catch {
      request.fail(error)
    }
  }

  private func endWaiting() {
    timer?.cancel()
    timer = nil
    request.exchange.onInputEnd = nil
  }
}
