// The main loop of an append: collects records into batches, uploads them and saves the progress.
import Wire

package final class AppendJob {
  package struct Settings {
    /// The path to which the records are posted.
    package var path: String
    package var query: [(name: String, value: String)]
    package var incarnation: String
    package var retryFor: Duration
    /// A checksum of the options that affect the records.
    package var fingerprint: String
    /// The size of all inputs. Nil if one of them is a pipe.
    package var totalBytes: Int?

    package init(
      path: String, query: [(name: String, value: String)], incarnation: String, retryFor: Duration,
      fingerprint: String, totalBytes: Int? = nil
    ) {
      self.path = path
      self.query = query
      self.incarnation = incarnation
      self.retryFor = retryFor
      self.fingerprint = fingerprint
      self.totalBytes = totalBytes
    }
  }

  private enum BatchStatus { case full, waitingForInput, finished }

  private static let batchBytesMax = 1 << 20
  private static let batchRecordsMax = 5000
  /// How long a partial batch waits for more records while other batches are in flight.
  private static let linger = Duration.milliseconds(40)

  /// The number of records that interrupted runs appended.
  package let recordsBefore: Int
  package var appended: Int { uploader.confirmedRecords }

  private let client: Client
  private let source: InputSource
  private let settings: Settings
  private let resumeFile: ResumeFile?
  private let uploader: BatchUploader
  private let progress: ProgressLine
  private var batch: Batch
  /// The ends of the interrupted run's in-flight batches that have not been resent yet.
  private var endsToResend: [FilePosition]
  /// Batches with a lower sequence number may have been appended by the interrupted run.
  private let firstNewSequence: Int
  /// The records before an invalid one are appended before this error is reported.
  private var inputError: CommandError?

  /// - Parameter resumed: The verified state of an interrupted run. `source` must be at its start position.
  package init(
    _ client: Client, _ source: InputSource, _ encoder: BatchEncoder, _ settings: Settings,
    resumeFile: ResumeFile?, resumed: ResumeFile.State?, _ warnings: Warnings
  ) {
    self.client = client
    self.source = source
    self.settings = settings
    self.resumeFile = resumeFile
    endsToResend = resumed?.batchEnds ?? []
    // The server deduplicates resent batches only if they have the same producer ID and sequence numbers.
    let previous = endsToResend.isEmpty ? nil : resumed
    var random = SystemRandomNumberGenerator()
    let producer = "cli-\(String(random.next(), radix: 36))\(String(random.next(), radix: 36))"
    uploader = BatchUploader(
      client, path: settings.path, query: settings.query, encoder: encoder,
      producer: previous?.producer ?? producer,
      sequence: previous?.sequence ?? 0, retryFor: settings.retryFor)
    firstNewSequence = uploader.nextSequence + endsToResend.count
    recordsBefore = source.position.records
    batch = Batch(after: source.position)
    progress = ProgressLine(totalBytes: settings.totalBytes)
    client.willPrint = progress.clear
    warnings.willPrint = progress.clear
  }

  package func run() throws(CommandError) {
    defer {
      progress.clear()
      source.reportReplacedBytes()
    }
    do throws(CommandError) {
      try uploadAll()
    } catch {
      if error.signal != nil { try drainAfterSignal() }
      throw error
    }
    guard let error = uploader.failure ?? inputError else {
      resumeFile?.remove()
      return
    }
    saveProgressAfterError()
    throw explained(error)
  }

  private func uploadAll() throws(CommandError) {
    while true {
      let status = uploader.failure == nil ? fillBatch() : .finished
      let lingerLeft = batch.firstRecordAt.map { max(.zero, Self.linger - (Clock.now - $0)) }
      let isDue = status != .waitingForInput || uploader.isIdle || lingerLeft == .zero
      let isReady = batch.count > 0 && isDue && uploader.failure == nil
      let isBlocked = isReady && !uploader.canSend(batch)
      if isReady, !isBlocked { sendBatch() }
      if status == .finished, uploader.isIdle { return }
      progress.show(records: appended, bytes: uploader.confirmedBytes, before: recordsBefore)
      if isBlocked {
        try uploader.poll(timeout: .seconds(1))
      } else if status == .full {
        try uploader.poll(timeout: .zero)
      } else {
        // The timeout also lets a table reader notice that its sampling time is over.
        try uploader.poll(
          timeout: (batch.count > 0 ? lingerLeft : nil) ?? .milliseconds(250),
          descriptor: status == .waitingForInput ? source.text?.source?.descriptor : nil)
      }
    }
  }

  private func fillBatch() -> BatchStatus {
    while inputError == nil {
      if isBatchFull { return .full }
      let start = batch.body.writerIndex
      do throws(CommandError) {
        switch try source.next(into: &batch.body) {
        case .wouldBlock: return .waitingForInput
        case .finished: return .finished
        case .inputEnded(let end): resumeFile?.saveEnd(end)
        case .record:
          batch.count += 1
          batch.largestRecordBytes = max(batch.largestRecordBytes, batch.body.writerIndex - start)
          batch.bytesRead = source.bytesRead
          if batch.firstRecordAt == nil { batch.firstRecordAt = Clock.now }
        }
        batch.end = source.position
      } catch {
        inputError = error
      }
    }
    return .finished
  }

  private var isBatchFull: Bool {
    if let end = endsToResend.first { return batch.count > 0 && batch.end.records >= end.records }
    return batch.body.readableBytes >= Self.batchBytesMax || batch.count >= Self.batchRecordsMax
  }

  /// Saves the batch's end first, so that a killed process resends the same batch.
  private func sendBatch() {
    if !endsToResend.isEmpty { endsToResend.removeFirst() }
    let oldest = uploader.inFlight.first
    saveProgress(
      oldest?.start ?? batch.start, sequence: oldest?.sequence,
      ends: uploader.inFlight.map(\.end) + [batch.end] + endsToResend)
    uploader.send(batch)
    batch = Batch(after: batch.end)
  }

  private func saveProgress(_ start: FilePosition, sequence: Int? = nil, ends: [FilePosition]) {
    resumeFile?.save(
      ResumeFile.State(
        incarnation: settings.incarnation, options: settings.fingerprint,
        producer: uploader.producer, sequence: sequence ?? uploader.nextSequence, start: start,
        batchEnds: ends))
  }

  /// Waits up to five seconds for the in-flight batches. Input that was read from a pipe is sent too, because it
  /// cannot be read again.
  private func drainAfterSignal() throws(CommandError) {
    client.isShuttingDown = true
    let deadline = Clock.now + .seconds(5)
    var isInputDone = resumeFile != nil
    if isInputDone { batch = Batch(after: batch.start) }
    source.table?.stopSampling()
    while uploader.failure == nil, Clock.now < deadline {
      if !isInputDone { isInputDone = fillBatch() != .full }
      if batch.count > 0, uploader.canSend(batch) { sendBatch() }
      if isInputDone, batch.count == 0, uploader.isIdle { break }
      try uploader.poll(timeout: .milliseconds(100))
    }
    progress.clear()
    if uploader.isIdle, uploader.failure == nil { saveProgress(batch.start, ends: endsToResend) }
    Messages.notice(
      "interrupted: \(Readable.count(appended, "record")) appended"
        + (resumeFile == nil ? "" : "; run the same command again to resume"))
  }

  /// Removes the batches that are certainly not appended from the saved state, so that their records may be edited.
  private func saveProgressAfterError() {
    guard let failure = uploader.failure else {
      return saveProgress(batch.start, ends: endsToResend)
    }
    guard let rejected = uploader.rejected else { return }
    // A rejection for another reason than the content says nothing about the interrupted run's attempt.
    if rejected.sequence >= firstNewSequence || [400, 413].contains(failure.problem?.status) {
      saveProgress(rejected.start, ends: [])
    }
  }

  /// Restates an error in terms of the command, and adds how far the append got.
  private func explained(_ error: CommandError) -> CommandError {
    var error = error
    switch error.problem?.code {
    case "sequence_reused":
      return CommandError(
        "cannot resume: the files or options have changed since the interrupted run",
        hint: ResumeCheck.restartHint)
    case "body_too_large", "batch_too_large":
      error.reason = String(error.reason.split(separator: " Send ").first ?? "")
      error.hint = "Raise this limit on the server, or append smaller inputs."
    default: break
    }
    if let rejected = uploader.rejected, [400, 413].contains(error.problem?.status) {
      error.reason = describeRejection(error, of: rejected)
    }
    let count = appended + recordsBefore
    guard count > 0 else { return error }
    var note =
      "\(Readable.count(count, "record")) \(count == 1 ? "was" : "were") appended before this "
      + "error."
    if resumeFile != nil { note += " Fix the problem, then run the same command again to resume." }
    error.hint = (error.hint.map { $0 + "\n" } ?? "") + note
    return error
  }

  /// Replaces the server's pointer into the request body with the flag or the input lines that it stands for.
  private func describeRejection(_ error: CommandError, of batch: Batch) -> String {
    var reason = error.reason
    if let pointer = error.problem?.document["pointer"]?.asString, reason.hasPrefix(pointer) {
      reason = String(reason.dropFirst(pointer.count).drop { $0 == ":" || $0 == " " })
      let field = pointer.split(separator: "/").dropFirst(2).first
      if field == "headers" { return "--record-header: \(reason)" }
      if field == "content_type" { return "--content-type: \(reason)" }
      if field == "key" { reason = "the key is invalid: \(reason)" }
    }
    // The server counts the lines of the request.
    if let line = error.problem?.document["line"]?.asInteger,
      let rest = reason.removing(prefix: "Line \(line): ")
    {
      reason = "record \(line) of these lines: \(rest)"
    }
    let first = min(batch.start.input, source.inputs.count - 1)
    let last = max(first, batch.end.input - (batch.end.offset == 0 ? 1 : 0))
    let (firstName, lastName) = (source.inputs[first].name, source.inputs[last].name)
    guard case .file = source.inputs[first] else { return "\(firstName): \(reason)" }
    let lastLine = batch.end.offset == 0 ? "end" : "\(max(1, batch.end.line - 1))"
    let end =
      last > first ? " to \(lastName)" : lastLine == "\(batch.start.line)" ? "" : "-\(lastLine)"
    return "\(firstName):\(batch.start.line)\(end): \(reason)"
  }
}
