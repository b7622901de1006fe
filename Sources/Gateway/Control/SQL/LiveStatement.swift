// Serves `POST /v1/sql?live=…`: sends the results of a temporary query until the client disconnects.
import IO
import NIOCore
import Wire

/// A slow client pauses the query, so nothing is buffered beyond one step's output. Must be used only on the request's
/// event loop.
final class LiveStatement: TemporaryQueryConsumer, LiveReader, SteppedProducer {
  private static let chunkRowsMax = 1000

  var listSlot = 0
  var lastWriteTick = 0
  var blocked: [() -> Void] = []
  private let request: Request
  private let format: LiveFormat
  private let query: TemporaryQuery
  /// Warnings about the request itself.
  private let requestWarnings: [String]
  private var sentWarnings: Set<String> = []
  private var isStarted = false
  private var isReady = false

  init(_ request: Request, _ settings: QuerySettings, _ format: LiveFormat, warnings: [String])
    throws(Problem)
  {
    self.request = request
    self.format = format
    requestWarnings = warnings
    query = try TemporaryQuery(request, settings, isPreview: false)
  }

  var exchange: any Exchange { request.exchange }
  var readers: LiveReaders<LiveStatement> { request.loop.liveStatements }

  func start() throws(Problem) {
    try request.countLive()
    try query.start(self)
  }

  func opened(_ plan: ContinuousPlan) {
    if readers.isDraining { return end() }
    isStarted = true
    readers.add(self)
    listen()
    request.start(200, (format == .lines ? ReadFormat.lines : .events).liveHeaders)
    guard format != .lines else { return }
    let data: JSONValue = [
      "kind": plan.kind == .view ? "view" : "query",
      "columns": .array(plan.columns.map(JSONValue.string)),
      "heartbeat_ms": .integer(settings.heartbeatInterval.milliseconds),
    ]
    send(BodyChunk { RowEvents(format).write("open", data, into: &$0) })
  }

  func stepped(_ result: StepResult, proceed: @escaping () -> Void) {
    write(result.output[...], then: proceed)
  }

  func caughtUp() {
    guard !isReady else { return }
    isReady = true
    warn()
    send(BodyChunk { RowEvents(format).write("ready", [:], into: &$0) })
  }

  func failed(_ problem: Problem) {
    guard isStarted else { return request.fail(problem) }
    close()
    interrupt(problem, as: format)
  }

  func ticked() {
    guard blocked.isEmpty else { return pump() }
    if isReady { warn() }
    // Only a write reveals whether a client that has finished sending is gone, and until then it holds a slot.
    guard readers.heartbeat.isDue(since: lastWriteTick) || exchange.hasHungUp else { return }
    send(LiveEventEncoder.heartbeat(format))
  }

  func end() { query.fail(Problem.stopping) }

  private func write(_ rows: ArraySlice<OutputRecord>, then proceed: @escaping () -> Void) {
    var rows = rows
    while !isSlow {
      let first = rows.prefix(Self.chunkRowsMax)
      guard let chunk = RowEvents(format).chunk(of: first) else { return proceed() }
      readers.metrics.countServed(records: first.count, bytes: chunk.bytes.readableBytes)
      send(chunk)
      rows = rows.dropFirst(first.count)
    }
    blocked.append { [self, rows] in write(rows, then: proceed) }
  }

  /// Sends the warnings that are new or have a new count.
  private func warn() {
    let current = requestWarnings + query.warnings
    let unsent = current.filter { !sentWarnings.contains($0) }
    sentWarnings = Set(current)
    guard !unsent.isEmpty else { return }
    send(BodyChunk { FilterReport.write(warnings: unsent, format, into: &$0) })
  }

  func close() {
    query.stop()
    blocked = []
    readers.remove(self)
  }
}
