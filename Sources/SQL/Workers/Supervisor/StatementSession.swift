// Relays between a statement's worker and its delegate, and enforces the statement's time limits.
import NIOCore
import Synchronization
import Wire

/// The worker's requests are untrusted: it can read only streams that the delegate has authorized, and the delegate
/// sees calls only in the order that its protocol promises.
struct StatementSession {
  private struct Interruption: Error {
    let reason: WorkerKillReason
    init(_ reason: WorkerKillReason) { self.reason = reason }
  }

  /// Receives one reply of the delegate.
  private final class ReplySlot<Value: Sendable>: Sendable {
    let value = Mutex<Value?>(nil)
  }

  /// Far more than the tables of any statement that SQLite accepts in practice.
  private static let openScansMax = 4096
  private static let checkInterval = Duration.milliseconds(250)

  private let job: StatementJob
  private let worker: WorkerSupervisor
  private let limits: WorkerLimits
  private let start = Duration.monotonicNow
  private let startCPUTime: Duration
  /// The time spent waiting for the client to read rows.
  private var outputTime = Duration.zero
  private var streams: Set<String> = []
  private var scans: [Int: TableScan] = [:]
  private var hasColumns = false
  private var hasReceivedMessage = false
  private var hasTemporaryFiles = false

  /// Blocks until the statement ends.
  static func run(
    _ job: StatementJob, on worker: WorkerSupervisor, limits: WorkerLimits
  ) -> Result<FieldObservations, SQLError> {
    job.signalOnCancel(worker.wakeup)
    while true {
      let isWorkerReused = worker.hasWorker
      do {
        try worker.start()
      } catch {
        return .failure(error)
      }
      var session = Self(job, worker, limits)
      do {
        return try session.relay()
      } catch {
        worker.kill(error.reason)
        // An idle worker may have died just before it received the statement.
        if error.reason == .crashed, isWorkerReused, !session.hasReceivedMessage { continue }
        return .failure(session.error(for: error.reason))
      }
    }
  }

  private init(_ job: StatementJob, _ worker: WorkerSupervisor, _ limits: WorkerLimits) {
    self.job = job
    self.worker = worker
    self.limits = limits
    startCPUTime = worker.cpuTime
  }

  private mutating func relay() throws(Interruption) -> Result<FieldObservations, SQLError> {
    worker.send(WorkerMessage(.statement) { $0.put(job.statement) })
    while true {
      let delegate = try checkLimits()
      let received = try decoding { [worker] () throws(MessageFailure) in
        try worker.receive(within: Self.checkInterval)
      }
      guard var message = received else { continue }
      hasReceivedMessage = true
      switch message.kind {
      case .open: try open(field(of: &message), delegate)
      case .next: try next(field(of: &message), delegate)
      case .close:
        // The scan is unknown if a prefetch has already reached its end.
        if let scan = scans.removeValue(forKey: try field(of: &message)) { delegate.close(scan) }
      case .spilled: hasTemporaryFiles = true
      case .columns where !hasColumns:
        hasColumns = true
        delegate.columns(try field(of: &message))
      case .earlyWarnings: delegate.earlyWarnings(try field(of: &message))
      case .rows where hasColumns:
        let count: Int = try field(of: &message)
        guard count <= message.body.readableBytes else { throw Interruption(.protocolError) }
        try awaitReply(isOutput: true) { reply in
          delegate.rows(message.body.slice(), count: count) { reply(()) }
        }
      case .finished:
        let result: Result<FieldObservations, SQLError> = try field(of: &message)
        if case .success = result, !hasColumns { throw Interruption(.protocolError) }
        return result
      default: throw Interruption(.protocolError)
      }
    }
  }

  private mutating func open(
    _ stream: String, _ delegate: any StatementDelegate
  ) throws(Interruption) {
    let outcome: Result<DeclaredTable, SQLError> = try awaitReply {
      delegate.open(stream: stream, reply: $0)
    }
    if case .success = outcome { streams.insert(stream) }
    worker.send(WorkerMessage(.opened) { $0.put(outcome) })
  }

  private mutating func next(
    _ requested: TableScan, _ delegate: any StatementDelegate
  ) throws(Interruption) {
    // A scan keeps the stream and bounds of its first request.
    let scan = scans[requested.id] ?? requested
    guard streams.contains(scan.stream), scans.count < Self.openScansMax else {
      throw Interruption(.protocolError)
    }
    let reply: ScanBatch? = try awaitReply { delegate.next(scan, reply: $0) }
    let batch = reply?.trimmed()
    scans[scan.id] = batch == nil ? nil : scan
    worker.send(WorkerMessage(.batch) { $0.put(batch) }, attachments: batch?.chunk.buffers ?? [])
  }

  private mutating func awaitReply<Value: Sendable>(
    isOutput: Bool = false, _ call: (@escaping @Sendable (Value) -> Void) -> Void
  ) throws(Interruption) -> Value {
    let mailbox = ReplySlot<Value>()
    var last = Duration.monotonicNow
    call { [wakeup = worker.wakeup] value in
      mailbox.value.withLock { $0 = .some(value) }
      wakeup.signal()
    }
    while true {
      if isOutput {
        let now = Duration.monotonicNow
        outputTime += now - last
        last = now
      }
      if let value = mailbox.value.withLock({ $0.take() }) { return value }
      try checkLimits()
      worker.wait(atMost: Self.checkInterval)
    }
  }

  /// Returns the delegate if the statement may continue.
  @discardableResult
  private func checkLimits() throws(Interruption) -> any StatementDelegate {
    guard let delegate = job.delegate else { throw Interruption(.cancelled) }
    guard outputTime <= limits.outputTimeout else { throw Interruption(.slowClient) }
    if hasTemporaryFiles, worker.isDiskLow { throw Interruption(.diskFull) }
    // The worker can keep computing while the server waits for the client, so its CPU time is limited as well.
    let runTime = max(.monotonicNow - start - outputTime, worker.cpuTime - startCPUTime)
    guard runTime <= limits.statementTimeout else { throw Interruption(.timeout) }
    return delegate
  }

  private func field<Field: MessageField>(
    of message: inout WorkerMessage
  ) throws(Interruption) -> Field {
    try decoding { () throws(MessageFailure) in try Field(from: &message.body) }
  }

  private func decoding<Value>(
    _ body: () throws(MessageFailure) -> Value
  ) throws(Interruption) -> Value {
    do {
      return try body()
    } catch {
      throw Interruption(WorkerKillReason(error))
    }
  }

  private func error(for reason: WorkerKillReason) -> SQLError {
    switch reason {
    case .timeout:
      SQLError(
        .limitExceeded,
        "The statement exceeded the time limit of \(DurationText.format(limits.statementTimeout)) "
          + "(--sql-timeout). Narrow it with conditions on _time, _offset, _shard or _key.")
    case .slowClient:
      SQLError(
        .limitExceeded,
        "The statement waited more than \(DurationText.format(limits.outputTimeout)) in total for "
          + "the client to read its rows (--sql-output-timeout). Read faster, or select fewer rows."
      )
    case .diskFull: .noTemporarySpace
    case .cancelled, .moved, .stalled, .protocolError, .crashed:
      SQLError(
        .unavailable,
        "The SQL worker exited while it ran the statement, possibly because the machine ran out "
          + "of memory. Retry the statement.")
    }
  }
}
