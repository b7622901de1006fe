// Reads the tables of an ad-hoc statement from its host, and copies a table that is read repeatedly.
import Wire

/// The inner table of a join and the table of a correlated subquery get one pass for each outer row. Their plan is
/// answered from an `IndexedCopy`, so that the number of scans does not depend on the number of rows.
final class StreamSource: TableSource {
  /// Runs before each request for records, which may block.
  var willRead: () throws(SQLError) -> Void = {}
  let acceptsConstraints = true
  var usesKeyIndex = true
  /// Whether a field that is compared with a value is never converted first.
  var comparesExactly = false

  private struct PlanState {
    /// The bounds of the first pass, or of `copy`.
    var bounds: ScanBounds
    var copy: IndexedCopy?
  }

  private let host: any StatementHost
  private let connection: SQLConnection
  private var states: [ObjectIdentifier: PlanState] = [:]
  /// The ID of the latest scan. The host expects each ID only once for a request.
  var scanCount = 0
  /// The number of scans that have started and not ended.
  private var activeScans = 0

  init(host: any StatementHost, connection: SQLConnection) {
    self.host = host
    self.connection = connection
  }

  func open(_ plan: ScanPlan, arguments: [OpaquePointer?]) throws(SQLError) -> any RowSupply {
    var bounds = ScanBounds(plan.constraints, arguments: arguments, usesKey: usesKeyIndex)
    guard !bounds.isEmpty else { return NoRows() }
    let id = ObjectIdentifier(plan)
    if let state = states[id] {
      if let copy = state.copy, state.bounds.covers(bounds) { return try copy.lookUp(arguments) }
      bounds = state.bounds.widened(for: bounds)
      try state.copy?.drop()
    } else if activeScans == 0 || !plan.constraints.contains(where: \.isOnField) {
      // Nothing suggests that another pass will follow.
      states[id] = PlanState(bounds: bounds)
      var request = bounds.tableScan(id: 0, stream: plan.stream)
      if usesKeyIndex, comparesExactly { plan.addGroupKeys(to: &request, arguments: arguments) }
      guard let newest = plan.newest, request.key == nil else {
        return scan(request, includingHeaders: plan.usesHeaders)
      }
      return NewestScan(request, newest: newest) {
        self.scan($0, includingHeaders: plan.usesHeaders)
      }
    }
    let records = scan(
      bounds.tableScan(id: 0, stream: plan.stream), includingHeaders: plan.usesHeaders)
    defer { records.close(at: 0) }
    let copy = try IndexedCopy(
      of: records, plan: plan, in: connection.helperDatabase(), owner: connection)
    states[id] = PlanState(bounds: bounds, copy: copy)
    return try copy.lookUp(arguments)
  }

  /// Prepares for another run of the statement, in which a first pass is again a first pass. Copies stay valid.
  func restart() { states = states.filter { $0.value.copy != nil } }

  func scanAll(_ stream: String) -> any RowSupply {
    scan(TableScan(id: 0, stream: stream), includingHeaders: false)
  }

  /// Gives the request its ID.
  private func scan(_ request: TableScan, includingHeaders: Bool) -> Scan {
    scanCount += 1
    activeScans += 1
    var request = request
    request.id = scanCount
    return Scan(request, includingHeaders: includingHeaders, source: self)
  }

  private final class NoRows: RowSupply {
    func nextRows() -> UnsafeBufferPointer<RecordRow> { UnsafeBufferPointer(start: nil, count: 0) }
    func close(at index: Int) {}
  }

  private final class Scan: RowSupply {
    private let request: TableScan
    private let includingHeaders: Bool
    private let source: StreamSource
    private let buffer = RowBuffer()
    /// The records of the latest batch that are not yet loaded.
    private var remainder: ScanBatch?
    private var hasEnded = false

    init(_ request: TableScan, includingHeaders: Bool, source: StreamSource) {
      self.request = request
      self.includingHeaders = includingHeaders
      self.source = source
    }

    func nextRows() throws(SQLError) -> UnsafeBufferPointer<RecordRow> {
      while !hasEnded {
        if source.connection.checkProgress() != 0 { throw .interrupted }
        guard var batch = remainder, !batch.range.isEmpty else {
          try source.willRead()
          remainder = try source.host.next(request)
          if remainder == nil { end() }
          continue
        }
        batch.range =
          buffer.load(batch, includingHeaders: includingHeaders)..<batch.range.upperBound
        remainder = batch
        if !buffer.rows.isEmpty { return UnsafeBufferPointer(buffer.rows) }
      }
      return UnsafeBufferPointer(start: nil, count: 0)
    }

    func close(at index: Int) {
      guard !hasEnded else { return }
      end()
      source.host.close(request)
    }

    private func end() {
      hasEnded = true
      source.activeScans -= 1
    }
  }
}
