// Runs one statement in a worker, fetching its records from the server and sending back its rows.
import DequeModule
import NIOCore
import Wire

/// From a scan's second batch on, the next batch is requested before the current one is processed, so that the server
/// reads while the worker computes. A lookup that needs only one batch reads nothing extra.
final class RemoteStatementHost: StatementHost {
  private let worker: SQLWorker
  /// The IDs of the scans whose `batch` responses have not been read yet, in the order of their requests.
  private var requested = Deque<Int>()
  /// Responses that were read while waiting for another one. A nil batch is the end of its scan.
  private var arrived: [Int: ScanBatch?] = [:]
  /// The open scans that have returned a batch.
  private var started: Set<Int> = []

  init(_ worker: SQLWorker) { self.worker = worker }

  func run(_ statement: SQLStatement) throws(MessageFailure) {
    // The server enforces the time limit, because only the server knows how long it waited for its client.
    var outcome = Result { () throws(SQLError) in
      try SQLEngine.run(statement, host: self, timeLimit: .seconds(30 * 86_400))
    }
    if let violation = TemporaryFileQuota.takeViolation(), case .failure(let error) = outcome,
      error.kind == .limitExceeded
    {
      outcome = .failure(violation)
    }
    _ = TemporaryFileQuota.takeSpill()
    while !requested.isEmpty { try receiveBatch() }
    worker.send(WorkerMessage(.finished) { $0.put(outcome) })
  }

  func open(stream: String) throws(SQLError) -> DeclaredTable {
    worker.send(WorkerMessage(.open) { $0.put(stream) })
    let outcome = try communicate { () throws(MessageFailure) in
      while !requested.isEmpty { try receiveBatch() }
      var response = try worker.receive()
      guard response.kind == .opened else { throw .malformed }
      return try response.body.take(Result<DeclaredTable, SQLError>.self)
    }
    return try outcome.get()
  }

  func next(_ scan: TableScan) throws(SQLError) -> ScanBatch? {
    reportSpill()
    if arrived[scan.id] == nil, !requested.contains(scan.id) { request(scan) }
    try communicate { () throws(MessageFailure) in
      while arrived[scan.id] == nil { try receiveBatch() }
    }
    guard case let batch?? = arrived.removeValue(forKey: scan.id) else {
      started.remove(scan.id)
      return nil
    }
    if !started.insert(scan.id).inserted { request(scan) }
    return batch
  }

  func close(_ scan: TableScan) {
    // A broken socket is reported by the next call that can throw.
    while requested.contains(scan.id), (try? receiveBatch()) != nil {}
    arrived.removeValue(forKey: scan.id)
    started.remove(scan.id)
    worker.send(WorkerMessage(.close) { $0.put(scan.id) })
  }

  func columns(_ names: [String]) { worker.send(WorkerMessage(.columns) { $0.put(names) }) }

  func earlyWarnings(_ warnings: [String]) {
    worker.send(WorkerMessage(.earlyWarnings) { $0.put(warnings) })
  }

  /// Blocks while the socket is full, which is how a slow client slows the statement down.
  func rows(_ encoded: ByteBuffer, count: Int) {
    reportSpill()
    worker.send(WorkerMessage(.rows) { $0.put(count) }, attachments: [encoded])
  }

  /// Called before each wait, during which the server must watch the free space on the statement's behalf.
  private func reportSpill() {
    if TemporaryFileQuota.takeSpill() { worker.send(WorkerMessage(.spilled)) }
  }

  private func request(_ scan: TableScan) {
    requested.append(scan.id)
    worker.send(WorkerMessage(.next) { $0.put(scan) })
  }

  private func receiveBatch() throws(MessageFailure) {
    var response = try worker.receive()
    guard response.kind == .batch, let id = requested.popFirst() else { throw .malformed }
    arrived.updateValue(try response.body.take(ScanBatch?.self), forKey: id)
  }

  private func communicate<Value>(
    _ body: () throws(MessageFailure) -> Value
  ) throws(SQLError) -> Value {
    do {
      return try body()
    } catch {
      throw SQLError(.unavailable, "The SQL worker lost its connection to the server.")
    }
  }
}
