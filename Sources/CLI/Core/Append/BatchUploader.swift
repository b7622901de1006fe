// Sends batches of records concurrently, and retries them so that each is appended exactly once and in order.
import NIOCore
import Wire

/// The records of one append request.
final class Batch {
  fileprivate enum State { case sent, retrying(at: Duration), confirmed }

  let start: FilePosition
  var end: FilePosition
  var body = ByteBuffer()
  var count = 0
  var largestRecordBytes = 0
  /// `InputSource.bytesRead` after the last record.
  var bytesRead = 0
  var firstRecordAt: Duration?
  fileprivate(set) var sequence = 0
  fileprivate var state = State.sent

  init(after start: FilePosition) {
    self.start = start
    end = start
  }
}

/// Invariants: `inFlight` has at most `inFlightMax` batches. Their sequence numbers ascend and are below
/// `nextSequence`.
final class BatchUploader {
  /// The server deduplicates this many of a producer's latest requests.
  private static let inFlightMax = 5

  let producer: String
  private(set) var nextSequence: Int
  /// The oldest unconfirmed batch and all batches after it.
  private(set) var inFlight: [Batch] = []
  /// The first permanent error. Nothing is sent after it.
  private(set) var failure: CommandError?
  private(set) var confirmedRecords = 0
  /// The `bytesRead` of the last batch before `inFlight`.
  private(set) var confirmedBytes = 0

  private let client: Client
  private let path: String
  private let query: [(name: String, value: String)]
  private let encoder: BatchEncoder
  private var retryPolicy: RetryPolicy
  private var retryAt = Duration.zero
  private var firstRejected: Batch?
  private var lastConfirmedSequence = -1
  /// The largest sizes that the server has accepted.
  private var accepted = (bytes: 0, count: 0, recordBytes: 0)

  init(
    _ client: Client, path: String, query: [(name: String, value: String)], encoder: BatchEncoder,
    producer: String, sequence: Int,
    retryFor: Duration
  ) {
    self.client = client
    self.path = path
    self.query = query
    self.encoder = encoder
    self.producer = producer
    retryPolicy = RetryPolicy(retryFor)
    nextSequence = sequence
  }

  var isIdle: Bool { inFlight.isEmpty }

  /// The batch that caused `failure`, if neither it nor a later batch was appended.
  var rejected: Batch? { firstRejected.flatMap { $0.sequence > lastConfirmedSequence ? $0 : nil } }

  /// A batch that is larger than all accepted ones is sent alone, so that no later batch is appended if the server
  /// rejects it.
  func canSend(_ batch: Batch) -> Bool {
    guard failure == nil else { return false }
    guard let oldest = inFlight.first else { return true }
    return hasAcceptedSize(batch) && hasAcceptedSize(oldest) && inFlight.count < Self.inFlightMax
  }

  private func hasAcceptedSize(_ batch: Batch) -> Bool {
    batch.body.readableBytes <= accepted.bytes && batch.count <= accepted.count
      && batch.largestRecordBytes <= accepted.recordBytes
  }

  func send(_ batch: Batch) {
    batch.sequence = nextSequence
    nextSequence += 1
    inFlight.append(batch)
    startRequest(batch)
    if Invariants.isEnabled { checkInvariants() }
  }

  private func checkInvariants() {
    let sequences = inFlight.map(\.sequence) + [nextSequence]
    precondition(inFlight.count <= Self.inFlightMax, "too many batches are in flight")
    precondition(zip(sequences, sequences.dropFirst()).allSatisfy(<), "batches are out of order")
  }

  /// Starts the retries that are due, and waits up to `timeout` for a response or for input on `descriptor`.
  func poll(timeout: Duration, descriptor: CInt? = nil) throws(CommandError) {
    let now = Clock.now
    var timeout = timeout
    for batch in inFlight {
      guard case .retrying(let time) = batch.state else { continue }
      if failure != nil {
        inFlight.removeAll { $0 === batch }
      } else if time <= now {
        startRequest(batch)
      } else {
        timeout = min(timeout, time - now)
      }
    }
    try client.poll(for: timeout, watching: descriptor)
  }

  private func startRequest(_ batch: Batch) {
    batch.state = .sent
    var request = encoder.request(path: path, records: batch.body)
    request.query += query
    request.headers += [
      ("producer-id", producer), ("producer-epoch", "1"), ("producer-seq", String(batch.sequence)),
    ]
    request.timeout = .seconds(120)
    client.begin(request) { [unowned self] in complete(batch, request, $0) }
  }

  private func complete(_ batch: Batch, _ request: ClientRequest, _ outcome: Client.Outcome) {
    if case .success(let response) = outcome, response.isSuccess { return confirm(batch) }
    let error = RequestFailure(outcome, client.server)
    let code = error.fault.problem?.code
    // A batch leaves the deduplication window only after it was confirmed, here by an interrupted run.
    if code == "sequence_too_old" { return confirm(batch) }
    if code == "sequence_gap" {
      // An earlier batch is late or has failed, and reports its own error.
      batch.state = .retrying(at: Clock.now + .milliseconds(50))
    } else if error.canRetry(for: request), let time = nextRetryTime(after: error) {
      batch.state = .retrying(at: time)
    } else {
      if failure == nil, error.fault.problem?.applied == .no { firstRejected = batch }
      failure = failure ?? error.fault
      inFlight.removeAll { $0 === batch }
    }
  }

  /// Batches that fail together share one retry time. Returns nil when `--retry-for` has elapsed.
  private func nextRetryTime(after error: RequestFailure) -> Duration? {
    let now = Clock.now
    if retryAt > now { return retryAt }
    guard let delay = retryPolicy.pause(after: error) else { return nil }
    client.reportRetry(delay, because: error)
    retryAt = now + delay
    return retryAt
  }

  private func confirm(_ batch: Batch) {
    retryPolicy.reset()
    lastConfirmedSequence = max(lastConfirmedSequence, batch.sequence)
    // Limits are usually round numbers, so sizes up to the next round number are assumed to be accepted too.
    func roundedUp(_ number: Int, _ step: Int) -> Int { (number + step - 1) / step * step }
    accepted.bytes = max(accepted.bytes, roundedUp(batch.body.readableBytes, 64 << 10))
    accepted.count = max(accepted.count, roundedUp(batch.count, 1000))
    accepted.recordBytes = max(accepted.recordBytes, roundedUp(batch.largestRecordBytes, 64 << 10))
    batch.state = .confirmed
    batch.body = ByteBuffer()
    confirmedRecords += batch.count
    while case .confirmed? = inFlight.first?.state {
      confirmedBytes = inFlight.removeFirst().bytesRead
    }
  }
}
