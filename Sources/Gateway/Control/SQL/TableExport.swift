// Serves `format=csv` on a stream, and `format=csv` or `format=ndjson` on a view, with a statement that selects `*`.
import Wire

/// The client needs no `sql:run`, because it chooses neither the statement nor any stream but the one in the path.
enum TableExport {
  /// The name under which the statement finds the records of a read.
  static let tableName = "records"

  static func start(_ request: Request, _ source: ExportSource, _ format: ExportFormat)
    throws(Problem)
  {
    if request.loop.isDraining { throw .stopping }
    let runner = try request.statements()
    switch source {
    case .records(let scans):
      let parsed = StatementRequest(exporting: tableName, as: format, fresh: false)
      StatementExecution(request, parsed, export: scans).start(on: runner)
    case .view(let name, let fresh, let includesKey):
      let parsed = StatementRequest(
        exporting: name, as: format, fresh: fresh, includesKey: includesKey)
      StatementExecution(request, parsed).start(on: runner)
    }
  }
}

extension ExportScans: RowTable {
  func next(_ scan: TableScan, reply: @escaping StreamScan.Reply) {
    next(scan: scan.id, reply: reply)
  }
}
