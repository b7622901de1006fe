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
/// Must be used only on the request's event loop.
final class LiveRows: SteppedProducer {
  /// The event ID during a snapshot. A client that reconnects with it gets a new snapshot.
  static let snapshotID = "snapshot"
  /// The limit of a `TailReader`.
  static let shardsMax = 64
  private static let pageBytesMax = 256 << 10
  private static let pageRowsMax = 5000
  private static let changesMissing = Problem(
    .ownerMoved, "The latest changes of the view are not available yet. Reconnect.")

  /// The rows with keys after those of the previous range, which were all read at the same offsets of the changes.
  private struct KeyRange {
    /// The last key, or nil if the range has no upper bound.
    var end: ByteBuffer?
    var offsets: [Offset]
  }

  private let request: Request
  private let reader: ViewReader
  private let format: LiveFormat
  /// The keys to follow, in byte order, or nil for all rows.
  private let keys: [ByteBuffer]?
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
  private weak var follower: TailReader?

  init(_ request: Request, _ reader: ViewReader, format: LiveFormat, keys: [ByteBuffer]?) {
    self.request = request
    self.reader = reader
    self.format = format
    statementNumber = reader.statementNumber
    self.keys = keys?.ordered {
      $0.readableBytesView.lexicographicallyPrecedes($1.readableBytesView)
    }
  }

  var exchange: any Exchange { request.exchange }
  var settings: TailSettings { hub.settings }
  private var hub: TailHub { request.loop.tails }
  private var changes: [Shard] { reader.stream.shards }
  private var headers: Headers { (format == .lines ? ReadFormat.lines : .events).liveHeaders }

  private func cursor(at offsets: [Offset], isEnded: Bool = false) -> Cursor {
    reader.cursor(at: offsets, mark: format == .lines ? nil : request.access.mark, isEnded: isEnded)
  }

  /// Continues from `cursor` if the changes after it are available, and otherwise sends a snapshot.
  func start(from cursor: Cursor?, fresh: Bool) {
    if request.isHead { return request.respondHead(200, headers) }
    listen()
    request.staysOpen()
    guard let cursor else { return readPage(fresh: fresh) }
    refresh { [self] in
      guard let offsets = reader.offsets(of: cursor),
        zip(changes, offsets).allSatisfy({ $0.earliest <= $1 && $1 <= $0.tail })
      else { return readPage(fresh: fresh) }
      open(id: self.cursor(at: offsets).encoded())
      follow(from: offsets)
    }
  }

  // MARK: The snapshot

  private func restart() {
    ranges = []
    isClosed = false
    listen()
    request.staysOpen()
    proceed { [self] in readPage() }
  }

  private func readPage(fresh: Bool = false) {
    let key = keys?[ranges.count]
    let selection: RowsRequest.Selection =
      key.map { .key($0) }
      ?? .page(after: ranges.last?.end, rowsMax: Self.pageRowsMax, bytesMax: Self.pageBytesMax)
    reader.read(RowsRequest(selection), fresh: fresh) { [self] result in
      guard !isClosed else { return }
      switch result {
      case .failure(let problem): fail(problem)
      case .success(let page):
        if ranges.isEmpty { announceSnapshot() }
        report(page.state, warnings: page.inputWarnings)
        write(page.rows)
        let hasMore = keys.map { ranges.count + 1 < $0.count } ?? page.hasMore
        ranges.append(
          KeyRange(end: hasMore ? key ?? page.rows.last?.key : nil, offsets: page.offsets))
        guard !hasMore else { return proceed { [self] in readPage() } }
        let offsets = ranges.map(\.offsets)
        let first = offsets.reduce(page.offsets) { zip($0, $1).map(min) }
        let last = offsets.reduce(page.offsets) { zip($0, $1).map(max) }
        refresh { [self] in correct(from: first, to: last) }
      }
    }
  }

  private func announceSnapshot() {
    let id = Self.snapshotID + (request.access.mark.map { ".\($0)" } ?? "")
    open(id: id)
    exchange.write(BodyChunk { RowEvents(format).write("snapshot", [:], id: id, into: &$0) })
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
      changes[shard], from: offsets[shard], bytesMax: Self.pageBytesMax, on: hub.executor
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
      var missed: [OutputRecord] = []
      chunk.forEachRecord(from: offsets[shard]) { record in
        guard record.offset < ends[shard] else { return false }
        guard record.fitsTable, let key = record.key.map({ ByteBuffer(bytes: $0) }),
          keys?.contains(key) != false, record.offset >= offsetsOfPage(with: key)[shard]
        else { return true }
        let deletion = reader.view.kind == .table ? RecordFilter.deletion(by: record) : nil
        missed.append(OutputRecord(key: key, value: deletion ?? ByteBuffer(bytes: record.value)))
        return true
      }
      write(missed)
      var next = offsets
      next[shard] = min(chunk.end, ends[shard])
      proceed { [self] in correct(from: next, to: ends) }
    case .trimmed: restart()
    case .failed(let error): fail(Problem(error))
    case .atTail, .beyondTail:
      fail(Self.changesMissing)
    }
  }

  private func offsetsOfPage(with key: ByteBuffer) -> [Offset] {
    var (low, high) = (0, ranges.count - 1)
    while low < high {
      let middle = (low + high) / 2
      let isBefore = ranges[middle].end?.readableBytesView
        .lexicographicallyPrecedes(key.readableBytesView)
      if isBefore == true { low = middle + 1 } else { high = middle }
    }
    return ranges[low].offsets
  }

  private func finishSnapshot(at offsets: [Offset]) {
    let data: JSONValue = ["cursor": .string(reader.cursor(at: offsets).encoded())]
    let id = cursor(at: offsets).encoded()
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
    var filter = keys.map { RecordFilter(anyKeyOf: $0.map { Array(buffer: $0) }) }
    if reader.view.kind == .table { filter = (filter ?? .everything).showingRows }
    let tail = TailRequest(
      stream: reader.stream, shardIndex: nil, format: format, filter: filter,
      mark: cursor(at: offsets).mark, onGap: { [self] in restart() })
    let follower = TailReader(tail, from: offsets, exchange, on: hub)
    self.follower = follower
    follower.start()
  }

  /// Sends a new snapshot if the view's statement has been replaced.
  func checkStatement() {
    guard isClosed, reader.statementNumber != statementNumber, let follower else { return }
    statementNumber = reader.statementNumber
    follower.close()
    restart()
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
    let end = cursor(at: changes.map(\.tail), isEnded: true)
    exchange.write(BodyChunk { LiveEventEncoder.writeEnd(.deleted, at: end, into: &$0) })
    exchange.finish()
  }

  func close() {
    isClosed = true
    blocked = []
    ranges = []
    exchange.removeCallbacks()
  }
}
