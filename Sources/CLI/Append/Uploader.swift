// Sends batches, some at once, each exactly once and all in order, however often connections or the server fail.
import NIOCore
import Wire

/// A place in the inputs of one command, behind some record.
struct Mark: Equatable {
  var file = 0
  /// In the file's text.
  var offset = 0
  var line = 1
  /// Of the text before it.
  var checksum: UInt32 = 0
  /// Records before it.
  var records = 0
}

/// Records that go in one request.
final class Batch {
  let start: Mark
  var end: Mark
  var sequence = 0
  var body = ByteBuffer()
  var count = 0
  var largestRecord = 0
  /// Of the inputs, as they lie there: for the progress.
  var bytesRead = 0
  /// When its first record came.
  var since: Duration?

  fileprivate enum State { case sent, due(Duration), done }
  fileprivate var state = State.sent

  init(after start: Mark) {
    self.start = start
    end = start
  }
}

final class Uploader {
  /// The server remembers so many requests of a producer.
  static let batchesMax = 5

  let producer: String
  private(set) var nextSequence: Int
  /// Without an answer, and those with one that came before others did, in order.
  private(set) var underWay: [Batch] = []
  private(set) var failure: CommandError?
  /// The batch that was refused, if nothing behind it was appended: whoever goes on begins there.
  var refused: Batch? {
    guard let batch = refusedFirst, batch.sequence > lastConfirmed else { return nil }
    return batch
  }
  private var refusedFirst: Batch?
  private var lastConfirmed = -1
  /// Records that the server has confirmed, and how far into the inputs all is confirmed.
  private(set) var confirmed = 0
  private(set) var bytesConfirmed = 0

  private let client: Client
  private let stream: String
  private let key: JSONPointer?
  private var patience: RetryPolicy
  private var trialAt = Duration.zero
  /// What was taken before: as much is taken again, unless the server's settings change.
  private var proven = (bytes: 0, count: 0, record: 0)

  init(
    _ client: Client, stream: String, key: JSONPointer?, producer: String, sequence: Int,
    patience: Duration
  ) {
    self.client = client
    self.stream = stream
    self.key = key
    self.producer = producer
    self.patience = RetryPolicy(patience)
    nextSequence = sequence
  }

  var isIdle: Bool { underWay.isEmpty }

  /// Whether a batch may go now. One that is larger than all before goes alone: if it is refused, nothing behind it has
  /// been appended.
  func takes(_ batch: Batch) -> Bool {
    guard failure == nil else { return false }
    guard let oldest = underWay.first else { return true }
    return isProven(batch) && isProven(oldest) && underWay.count < Self.batchesMax
  }

  private func isProven(_ batch: Batch) -> Bool {
    batch.body.readableBytes <= proven.bytes && batch.count <= proven.count
      && batch.largestRecord <= proven.record
  }

  func send(_ batch: Batch) {
    batch.sequence = nextSequence
    nextSequence += 1
    underWay.append(batch)
    begin(batch)
  }

  private func begin(_ batch: Batch) {
    batch.state = .sent
    var request = Request("POST", Request.path("streams", stream, "records"), isIdempotent: true)
    if let key { request.query = [("key_pointer", key.description)] }
    request.headers = [
      ("content-type", "application/x-ndjson"), ("producer-id", producer), ("producer-epoch", "1"),
      ("producer-seq", String(batch.sequence)),
    ]
    request.body = batch.body
    request.timeout = .seconds(120)
    client.begin(request) { [unowned self] in finish(batch, request, $0) }
  }

  private func finish(_ batch: Batch, _ request: Request, _ outcome: Client.Outcome) {
    if case .success(let answer) = outcome, answer.isSuccess { return confirm(batch) }
    let trouble = RequestFailure(outcome, client.server)
    let code = trouble.fault.problem?.code
    // No later request than the fifth after it is sent before it is confirmed: so it was, only the answer was lost.
    if code == "sequence_too_old" { return confirm(batch) }
    // One before it is late; that one says why.
    if code == "sequence_gap" {
      batch.state = .due(Clock.now + .milliseconds(50))
    } else if trouble.canRetry(for: request), let moment = nextTrial(after: trouble) {
      batch.state = .due(moment)
    } else {
      if failure == nil, trouble.fault.problem?.applied == .no { refusedFirst = batch }
      failure = failure ?? trouble.fault
      underWay.removeAll { $0 === batch }
    }
  }

  /// The same one for all that fail together; nil: it has lasted long enough.
  private func nextTrial(after trouble: RequestFailure) -> Duration? {
    let now = Clock.now
    if trialAt > now { return trialAt }
    guard let pause = patience.pause(after: trouble) else { return nil }
    client.reportRetry(pause, because: trouble)
    trialAt = now + pause
    return trialAt
  }

  private func confirm(_ batch: Batch) {
    patience.reset()
    lastConfirmed = max(lastConfirmed, batch.sequence)
    // Whoever sets a limit chooses a round one, so a little more is taken as well.
    func rounded(_ number: Int, _ step: Int) -> Int { (number + step - 1) / step * step }
    proven.bytes = max(proven.bytes, rounded(batch.body.readableBytes, 64 << 10))
    proven.count = max(proven.count, rounded(batch.count, 1000))
    proven.record = max(proven.record, rounded(batch.largestRecord, 64 << 10))
    batch.state = .done
    batch.body = ByteBuffer()
    confirmed += batch.count
    while case .done? = underWay.first?.state {
      bytesConfirmed = underWay.removeFirst().bytesRead
    }
  }

  /// Sends again what is due, moves all on, and waits for news up to `time`.
  func turn(for time: Duration, watching: CInt? = nil) throws(CommandError) {
    let now = Clock.now
    var time = time
    for batch in underWay {
      guard case .due(let moment) = batch.state else { continue }
      if failure != nil {
        underWay.removeAll { $0 === batch }
      } else if moment <= now {
        begin(batch)
      } else {
        time = min(time, moment - now)
      }
    }
    try client.poll(for: time, watching: watching)
  }
}
