// Serves the live rows of a view or table: a snapshot, and then the changes that follow it.
import GatewayCore
import NIOCore
import QueryRuntime
import Wire

/// A snapshot pins no state, so a slow client costs nothing but its connection. Each page is read at the view's latest
/// commit instead. After the last page, the reader sends those changes up to that page's offset which came too late
/// for their own page. The client's copy then equals the view at that offset, where a `TailReader` takes over. If the
/// client falls so far behind that changes are trimmed, it gets a new snapshot.
///
/// With a filter, the reader also tracks the client's copy, and a `RowFollower` takes over. Such a read resumes by
/// taking a snapshot without sending it. Only if that differs from the client's copy does the client get a snapshot.
///
/// Must be used only on the request's event loop.
final class LiveRows: SteppedProducer {
  /// The event ID during a snapshot. A client that reconnects with it gets a new snapshot.
  static let snapshotID = "snapshot"
  /// The limit of a `TailReader`.
  static let shardsMax = 64
  private static let readBytesMax = 256 << 10
  static let changesMissing = Problem(
    .ownerMoved, "The latest changes of the view are not available yet. Reconnect.")

  /// What the client has when it connects.
  enum Start {
    case nothing
    /// The cursor of a read without a filter.
    case offsets(Cursor)
    /// The cursor of a read with a filter.
    case checksum(String)
  }

  /// The rows with keys after those of the previous range, which were all read at the same offsets of the changes.
  private struct KeyRange {
    /// The last key, or nil if the range has no upper bound.
    var end: ByteBuffer?
    var offsets: [Offset]
  }

  private let request: Request
  private let reader: ViewReader
  private let format: LiveFormat
  /// The keys to follow, or nil for all rows.
  private let keys: [ByteBuffer]?
  private let filter: RowFilter?
  /// The rows of the current snapshot and the changes after it. Set exactly if there is a filter.
  private var copy: RowCopy?
  /// The cursor of the client's copy, while the current snapshot is compared with it instead of being sent.
  private var resumedCursor: String?
  /// Counts a filter that must be evaluated for every change against the node's limit.
  private var unindexedFilter: LiveFilter?
  private var lastHeartbeat: Duration
  /// The pages of the current snapshot, in key order.
  private var ranges: [KeyRange] = []
  var blocked: [() -> Void] = []
  private var isStarted = false
  private var isClosed = false
  /// The view's state as the client knows it.
  private var reportedState = QueryStatus.State.running
  private var reportedWarnings: [String] = []
  /// The statement that the client's rows began with.
  private var statementNumber: Int64
  /// The stream's erasure generation when the current snapshot began, or 0 if the client has resumed.
  private var knownErasures: UInt64 = 0
  private weak var follower: (any ResponseProducer)?

  init(
    _ request: Request, _ reader: ViewReader, format: LiveFormat, keys: [ByteBuffer]?,
    filter: RowFilter?
  ) {
    self.request = request
    self.reader = reader
    self.format = format
    self.keys = keys
    self.filter = filter
    statementNumber = reader.statementNumber
    lastHeartbeat = request.arrivalTime
  }

  var exchange: any Exchange { request.exchange }
  var settings: TailSettings { hub.settings }
  private var hub: TailHub { request.loop.tails }
  private var changes: [Shard] { reader.stream.shards }
  private var headers: Headers { (format == .lines ? ReadFormat.lines : .events).liveHeaders }

  private func cursor(at offsets: [Offset], isEnded: Bool = false) -> Cursor {
    reader.cursor(at: offsets, mark: format == .lines ? nil : request.access.mark, isEnded: isEnded)
  }

  /// Continues from the client's cursor if that is possible, and otherwise sends a snapshot.
  func start(from start: Start, fresh: Bool) {
    if request.isHead { return request.respondHead(200, headers) }
    listen()
    request.staysOpen()
    if case .checksum(let cursor) = start { resumedCursor = cursor }
    guard case .offsets(let cursor) = start, filter == nil else {
      return beginSnapshot(fresh: fresh)
    }
    refresh { [self] in
      guard let offsets = reader.offsets(of: cursor),
        zip(changes, offsets).allSatisfy({ $0.earliest <= $1 && $1 <= $0.tail }),
        !reader.stream.mayHaveErased(from: offsets, since: 0)
      else { return beginSnapshot(fresh: fresh) }
      open(id: self.cursor(at: offsets).encoded())
      follow(from: offsets)
    }
  }

  // MARK: The snapshot

  /// Takes the response back from its follower, which has missed changes.
  private func resume() {
    resumedCursor = copy?.checksum.text
    restart()
  }

  private func restart() {
    isClosed = false
    listen()
    request.staysOpen()
    proceed { [self] in beginSnapshot(fresh: false) }
  }

  private func beginSnapshot(fresh: Bool) {
    ranges = []
    knownErasures = reader.stream.erasureGeneration
    if filter != nil {
      copy = RowCopy(in: request.loop.gateway.attachments.value { RowCopyBudget() })
    }
    readPage(of: RowScan(reader, keys: keys, filter: filter, fresh: fresh, meter: request.metered))
  }

  private func readPage(of scan: RowScan) {
    scan.read(after: ranges.last?.end) { [self] result in
      guard !isClosed else { return }
      do throws(Problem) { try add(try result.get(), of: scan) } catch { fail(error) }
    }
  }

  private func add(_ step: RowScan.Step, of scan: RowScan) throws(Problem) {
    let page = step.found
    if let filter, unindexedFilter == nil, filter.indexedEqualities.isEmpty {
      unindexedFilter = try LiveFilter(filter.sql, meter: nil, in: hub.liveFilters)
    }
    if ranges.isEmpty { announceSnapshot() }
    report(page.state, warnings: page.inputWarnings)
    let warnings = step.next == nil ? scan.takeWarnings() : []
    try write(page.rows, as: page.rows.map(\.value), warnings: warnings)
    ranges.append(KeyRange(end: step.next, offsets: page.offsets))
    guard step.next == nil else { return proceed { [self] in readPage(of: scan) } }
    let offsets = ranges.map(\.offsets)
    let first = offsets.reduce(page.offsets) { zip($0, $1).map(min) }
    let last = offsets.reduce(page.offsets) { zip($0, $1).map(max) }
    refresh { [self] in correct(from: first, to: last) }
  }

  private func announceSnapshot() {
    let id = RowEvents.eventID(resumedCursor ?? Self.snapshotID, mark: request.access.mark)
    open(id: id)
    guard resumedCursor == nil else { return }
    exchange.write(BodyChunk { RowEvents(format).write("snapshot", [:], id: id, into: &$0) })
  }

  /// - Parameter values: For each row, its value after the filter, or nil if it does not match.
  private func write(_ rows: [OutputRecord], as values: [ByteBuffer?], warnings: [String])
    throws(Problem)
  {
    guard let copy else { return write(rows) }
    var changed: [OutputRecord] = []
    for (row, value) in zip(rows, values) {
      if let key = row.key, let change = try copy.set(key, to: value) { changed.append(change) }
    }
    if resumedCursor == nil { write(changed) }
    if !warnings.isEmpty {
      exchange.write(BodyChunk { FilterReport.write(warnings: warnings, format, into: &$0) })
    }
    // A scan can take long without finding anything to send.
    let now = request.loop.gateway.clock.monotonic
    guard now - lastHeartbeat >= settings.heartbeatInterval else { return }
    lastHeartbeat = now
    exchange.write(LiveEventEncoder.heartbeat(format))
  }

  private func write(_ rows: [OutputRecord]) {
    guard let chunk = RowEvents(format).chunk(of: rows) else { return }
    hub.metrics.countServed(records: rows.count, bytes: chunk.bytes.readableBytes)
    exchange.write(chunk)
  }

  /// Sends the changes between these offsets that happened after the page with their key was read.
  private func correct(from offsets: [Offset], to ends: [Offset]) {
    guard let shard = offsets.indices.first(where: { offsets[$0] < ends[$0] }) else {
      return finishSnapshot(at: ends)
    }
    let confined = Confined(self, to: hub.executor)
    hub.source.read(
      changes[shard], from: offsets[shard], bytesMax: Self.readBytesMax, on: hub.executor
    ) { outcome in
      // A read can reply at once, and a long run of such replies would overflow the stack.
      confined.executor.execute { confined.value.correct(shard, offsets, ends, with: outcome) }
    }
  }

  private func correct(
    _ shard: Int, _ offsets: [Offset], _ ends: [Offset], with outcome: ReadOutcome
  ) {
    guard !isClosed else { return }
    switch outcome {
    case .frames(let chunk):
      if reader.stream.mayHaveErased(from: offsets, since: knownErasures) { return restart() }
      var missed: [OutputRecord] = []
      chunk.forEachRecord(from: offsets[shard]) { record in
        guard record.offset < ends[shard] else { return false }
        guard let change = RowChange(record, slot: shard, isTable: reader.view.kind == .table),
          keys?.contains(change.key) != false,
          record.offset >= offsetsOfPage(with: change.key)[shard]
        else { return true }
        missed.append(change.row)
        return true
      }
      var next = offsets
      next[shard] = min(chunk.end, ends[shard])
      write(missed: missed) { [self, next] in correct(from: next, to: ends) }
    case .trimmed: restart()
    case .failed(let error): fail(Problem(error))
    case .atTail, .beyondTail:
      fail(Self.changesMissing)
    }
  }

  private func write(missed: [OutputRecord], then step: @escaping () -> Void) {
    guard let filter else {
      write(missed)
      return proceed(with: step)
    }
    filter.evaluate(missed) { [self] result in
      guard !isClosed else { return }
      do throws(Problem) {
        let outcome = try result.get()
        let warnings = filter.takeUnsent(outcome.failures.map(\.warning))
        try write(missed, as: outcome.values, warnings: warnings)
        proceed(with: step)
      } catch {
        fail(error)
      }
    }
  }

  private func offsetsOfPage(with key: ByteBuffer) -> [Offset] {
    var (low, high) = (0, ranges.count - 1)
    while low < high {
      let middle = (low + high) / 2
      if ranges[middle].end?.precedes(key) == true { low = middle + 1 } else { high = middle }
    }
    return ranges[low].offsets
  }

  private func finishSnapshot(at offsets: [Offset]) {
    let cursor = copy?.checksum.text ?? reader.cursor(at: offsets).encoded()
    if let resumed = resumedCursor.take(), resumed != cursor { return restart() }
    let data: JSONValue = ["cursor": .string(cursor)]
    let id = RowEvents.eventID(cursor, mark: request.access.mark)
    exchange.write(BodyChunk { RowEvents(format).write("ready", data, id: id, into: &$0) })
    follow(from: offsets)
  }

  // MARK: The changes

  private func follow(from offsets: [Offset]) {
    if hub.isDraining { return fail(.stopping) }
    // The rows can include a commit whose changes could not be appended yet.
    guard zip(offsets, changes).allSatisfy({ $0 <= $1.tail }) else {
      return fail(Self.changesMissing)
    }
    close()
    if let filter, let copy {
      let follower = RowFollower(
        request, reader, filter, copy: copy, keys: keys, format: format, from: offsets,
        knownErasures: knownErasures
      ) { [self] in followerEnded($0) }
      self.follower = follower
      return follower.start()
    }
    var records = keys.map { RecordFilter(anyKeyOf: $0.map { Array(buffer: $0) }) }
    if reader.view.kind == .table { records = (records ?? .everything).showingRows }
    let tail = TailRequest(
      stream: reader.stream, shardIndex: nil, format: format, filter: records,
      mark: cursor(at: offsets).mark, onGap: { [self] in resume() }, knownErasures: knownErasures)
    let follower = TailReader(tail, from: offsets, exchange, on: hub)
    self.follower = follower
    follower.start()
  }

  private func followerEnded(_ end: RowFollower.End) {
    switch end {
    case .gap: resume()
    case .closed: finish(.closed)
    case .failed(let problem): fail(problem)
    }
  }

  /// Sends a new snapshot if the view's statement has been replaced.
  func checkStatement() {
    guard isClosed, reader.statementNumber != statementNumber, let follower else { return }
    statementNumber = reader.statementNumber
    follower.close()
    resume()
  }

  // MARK: The response

  /// Updates this node's offsets of the changes, which another node may own.
  private func refresh(then proceed: @escaping () -> Void) {
    let confined = Confined((self, proceed), to: hub.executor)
    hub.source.refresh(changes, on: hub.executor) { error in
      let (rows, proceed) = confined.value
      guard !rows.isClosed else { return }
      if let error { rows.fail(Problem(LogError(error))) } else { proceed() }
    }
  }

  private func open(id: String) {
    guard !isStarted else { return }
    isStarted = true
    request.start(200, headers)
    request.loop.service(ViewStateWatcher.self).add(self, of: reader.view)
    guard format != .lines else { return }
    exchange.write(
      BodyChunk { buffer in
        buffer.writeString("id: \(id)\n")
        LiveEventEncoder.writeOpen(
          ["view": reader.stream.name], heartbeat: settings.heartbeatInterval,
          retry: settings.reconnectDelay, into: &buffer)
      })
  }

  /// Whether the response is still open. A `TailReader` may have taken it over.
  var isOpen: Bool { exchange.onClose != nil }

  /// Sends a `status` event if the view has stopped or resumed following its input, or has other warnings.
  func report(_ state: QueryStatus.State, warnings: [String]) {
    let state = state == .starting ? reportedState : state
    guard state != reportedState || warnings != reportedWarnings, !isSlow else { return }
    (reportedState, reportedWarnings) = (state, warnings)
    var data: JSONObject = ["state": .string(state.rawValue)]
    if let warning = state.warning(aboutView: reader.stream.name, kind: reader.view.kind) {
      data["message"] = .string(warning)
    }
    if !warnings.isEmpty { data["warnings"] = .texts(warnings) }
    exchange.write(BodyChunk { RowEvents(format).write("status", .object(data), into: &$0) })
  }

  /// Runs `step` once the client is ready for more, unless the server is stopping.
  private func proceed(with step: @escaping () -> Void) {
    if hub.isDraining { return fail(.stopping) }
    whenWritable { [self] in hub.isDraining ? fail(.stopping) : step() }
  }

  private func fail(_ problem: Problem) {
    close()
    guard isStarted else { return ReadHandlers.fail(request, isEvents: format != .lines, problem) }
    guard changes[0].isRemoved, format != .lines else { return interrupt(problem, as: format) }
    finish(.deleted)
  }

  private func finish(_ reason: LiveEnd) {
    // The offsets would tell a filtered reader how many changes it has not seen.
    let end = cursor(at: changes.map { filter == nil ? $0.tail : .zero }, isEnded: true)
    if format != .lines {
      exchange.write(BodyChunk { LiveEventEncoder.writeEnd(reason, at: end, into: &$0) })
    }
    exchange.finish()
  }

  func close() {
    isClosed = true
    blocked = []
    ranges = []
    exchange.removeCallbacks()
  }
}
