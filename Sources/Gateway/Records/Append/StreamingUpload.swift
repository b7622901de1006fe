// Runs a streaming upload: an append whose body is stored in batches while the client is still sending.
import GatewayCore
import NIOCore
import Wire

/// Appends the batches that `UploadLines` builds, one at a time, so that the stored lines are a prefix of the body. The
/// next batch is parsed while one is in flight. Further input is not read, which applies backpressure to the client.
/// Must be used only on its event loop.
///
/// Invariants: `lines <= lastLine` and `repeated <= appended`. A `ready` batch ends at `lastLine`.
final class StreamingUpload {
  /// How long a batch smaller than `eagerBytes` waits for more lines.
  private static let linger = Duration.milliseconds(20)
  private static let eagerBytes = 128 << 10
  /// Input up to this size is parsed on the event loop, and larger input on the thread pool.
  private static let shortBytes = 16 << 10
  /// The delay between retries while the disk write queue is full.
  private static let busyPause = Duration.milliseconds(20)

  private let request: Request
  private let body: OpenBody
  private let stream: Stream
  private let options: UploadOptions
  private let reader: UploadReader
  private var isFinished = false

  // The input side.
  private var isReading = true
  private var hasMore = false
  private var lastLine = 0
  /// Whether the entire body has been parsed.
  private var isBodyRead = false
  private var hasLingered = false
  private var lingering: ScheduledJob?
  private var deadline: ScheduledJob?
  /// Whether reading is paused by a rate limit.
  private var isThrottled = false
  private var pendingClaim: (() -> Void)?
  private var ready: UploadBatch?
  /// An input error. It ends the upload after the earlier batches are appended.
  private var inputProblem: Problem?

  // The output side.
  private var isAppending = false
  /// An error that ends the upload as soon as no batch is in flight.
  private var abortProblem: Problem?
  private var lines = 0
  private var appended = 0
  private var repeated = 0
  private var ranges: [Int: Range<Offset>] = [:]
  private var hasText = false

  private init(_ request: Request, _ options: UploadOptions, to stream: Stream, shard: Shard?) {
    self.request = request
    self.options = options
    self.stream = stream
    body = request.exchange.openBody ?? OpenBody(whole: request.exchange.body)
    if options.key == nil { request.loop.shardRotation &+= 1 }
    let defaultShard = shard ?? options.defaultShard(in: stream, next: request.loop.shardRotation)
    reader = UploadReader(
      UploadLines(
        options, to: stream, defaultShard: defaultShard, isFixed: shard != nil, request.limits))
  }

  static func begin(_ request: Request, to stream: Stream, shard: Shard?) throws(Problem) {
    let options = try UploadOptions(request, to: stream, shard)
    try request.countLive()
    let upload = StreamingUpload(request, options, to: stream, shard: shard)
    // A retry after a catalog refresh would run the upload twice.
    request.mayRetryAfterRefresh = false
    request.loop.uploads.add(upload)
    stream.beginUse()
    upload.watch()
    guard let key = options.key else {
      upload.isReading = false
      return upload.step()
    }
    upload.claim(
      key, epoch: UploadKey.epoch(at: UInt64(max(1, request.loop.gateway.clock.now.milliseconds))))
  }

  private func watch() {
    let confined = Confined(self, to: request.executor)
    body.onArrival = { confined.value.step() }
    // Received lines are appended even if the client disconnects.
    request.exchange.onClose = {}
    request.staysOpen()?.onEnd = { [weak self] in self?.end($0) }
    guard let left = request.timeLeft else { return }
    deadline = request.executor.schedule(after: left) {
      confined.value.end(Problem(.deadlineExceeded, "The deadline set by the client was exceeded."))
    }
  }

  /// Aborts the upload before the body is complete.
  func end(_ problem: Problem) {
    if abortProblem == nil { abortProblem = problem }
    step()
  }

  // MARK: Deduplication

  /// Fences any earlier upload with the same key, and finds out how much of it each shard has stored.
  private func claim(_ key: UploadKey, epoch: UInt64, attempts: Int = 5) {
    let isComplete = if case .whole = body.end { true } else { false }
    if !isComplete, request.exchange.hasHungUp {
      // The client may already have started a retry, which this abandoned attempt must not fence.
      if let bodyProblem {
        inputProblem = bodyProblem
        isReading = false
        return step()
      }
      pendingClaim = { [unowned self] in claim(key, epoch: epoch, attempts: attempts) }
      return
    }
    let shards = key.shard.map { [stream.shards[$0]] } ?? stream.shards
    let confined = Confined(self, to: request.executor)
    let all = JoinAll<Result<ProducerPlace?, AppendError>>(shards.count) { results in
      confined.executor.run { confined.value.claimed(key, epoch, attempts, shards, results) }
    }
    for (index, shard) in shards.enumerated() {
      request.engine.claimProducer(key.producer, epoch: epoch, in: shard, on: request.executor) {
        all.finish(index, $0)
      }
    }
  }

  private func claimed(
    _ key: UploadKey, _ epoch: UInt64, _ attempts: Int, _ shards: [Shard],
    _ results: [Result<ProducerPlace?, AppendError>]
  ) {
    var storedSequences: [Int: UInt64] = [:]
    var newest: UInt64?
    for (shard, result) in zip(shards, results) {
      switch result {
      case .success(let position): storedSequences[shard.index] = position?.sequence
      case .failure(.staleProducer(let current)): newest = max(newest ?? 0, current)
      case .failure(let error):
        inputProblem = Problem(error, by: shard, now: request.loop.gateway.clock.now)
        isReading = false
        return step()
      }
    }
    if let newest, attempts > 0 {
      return claim(key, epoch: UploadKey.epoch(after: newest), attempts: attempts - 1)
    }
    if newest != nil { inputProblem = Self.superseded }
    reader.lines.withLock { $0.resume(epoch: epoch, after: storedSequences) }
    isReading = false
    step()
  }

  private static let superseded = Problem(
    .staleProducer, "A newer upload with the same Idempotency-Key has replaced this one.")

  // MARK: Reading

  private func checkInvariants() {
    guard Invariants.isEnabled else { return }
    precondition(lines <= lastLine, "more lines were stored than parsed")
    precondition(repeated <= appended, "more records were duplicates than were received")
    precondition(ready == nil || ready?.endLine == lastLine, "parsing ran ahead of a waiting batch")
  }

  private func step() {
    checkInvariants()
    if abortProblem == nil, let retryClaim = pendingClaim.take() { return retryClaim() }
    while !isFinished {
      if !isAppending, let problem = abortProblem { return respond(problem) }
      if !isAppending, let batch = ready.take() {
        append(batch)
      } else if abortProblem != nil || !read() {
        break
      }
    }
    if isFinished || isAppending || isReading || ready != nil || hasMore { return }
    if let inputProblem { return respond(inputProblem) }
    if isBodyRead { respond() }
  }

  /// Starts parsing if enough input has arrived. Returns true if parsing completed synchronously.
  private func read() -> Bool {
    guard !isReading, !isThrottled, ready == nil, inputProblem == nil, !isBodyRead else {
      return false
    }
    if !hasMore, body.end == nil, body.count < Self.eagerBytes {
      if body.count == 0 { return false }
      guard hasLingered, !isAppending else {
        wait()
        return false
      }
    }
    hasLingered = false
    // New input stays with the body until the earlier input is used up, so that backpressure reaches the client.
    let chunks = hasMore ? [] : body.take()
    let hasEnded = body.end != nil && body.count == 0
    let bytes = chunks.reduce(0) { $0 + $1.readableBytes }
    throttle(after: bytes)
    isReading = true
    let isLast = if case .whole = body.end { hasEnded } else { false }
    let reader = reader
    guard bytes > Self.shortBytes || hasMore || options.isCompressed else {
      didRead(reader.lines.withLock { $0.next(chunks, isLast: isLast) }, hasEnded)
      return true
    }
    let confined = Confined(self, to: request.executor)
    request.offload { () throws(Problem) in
      reader.lines.withLock { $0.next(chunks, isLast: isLast) }
    } then: { _, batch in
      guard case .success(let batch) = batch else { return }
      confined.value.didRead(batch, hasEnded)
      confined.value.step()
    }
    return false
  }

  /// Starts the linger timer, so that a small batch can grow.
  private func wait() {
    guard lingering == nil, !hasLingered else { return }
    let confined = Confined(self, to: request.executor)
    lingering = request.executor.schedule(after: Self.linger) {
      confined.value.lingering = nil
      confined.value.hasLingered = true
      confined.value.step()
    }
  }

  /// Counts `bytes` against the rate limits. An upload that exceeds them is slowed down instead of rejected.
  private func throttle(after bytes: Int) {
    let now = request.loop.gateway.clock.monotonic
    guard bytes > 0, let delay = request.quotas.compactMap({ $0.received(bytes, at: now) }).max()
    else { return }
    isThrottled = true
    let confined = Confined(self, to: request.executor)
    request.executor.schedule(after: delay) {
      confined.value.isThrottled = false
      confined.value.step()
    }
  }

  private func didRead(_ batch: UploadBatch, _ hadEnded: Bool) {
    isReading = false
    if isFinished { return }
    hasMore = batch.hasMore
    body.keptBytes = batch.bufferedBytes
    inputProblem = batch.problem
    if batch.endLine > lastLine { ready = batch }
    lastLine = batch.endLine
    if hadEnded, !hasMore, inputProblem == nil {
      isBodyRead = true
      inputProblem = bodyProblem
    } else if batch.bufferedBytes > Self.eagerBytes, ready == nil, body.isMemoryShort {
      inputProblem = Problem(
        .overloaded,
        "The server does not have enough request memory to buffer a line this long. Retry later.")
    }
  }

  /// The error for a body that ended before it was complete.
  private var bodyProblem: Problem? {
    switch body.end {
    case .whole, nil: nil
    case .broken(let problem): Problem(problem)
    case .cut:
      Problem(
        .malformedRequest, "The body ended unexpectedly. Any incomplete last line was discarded.")
    }
  }

  // MARK: Appending

  private func append(_ batch: UploadBatch) {
    do throws(Problem) {
      try stream.checkRows(batch.drafts)
      try request.holdRoom(for: batch.drafts.reduce(0) { $0 + $1.draft.byteCount }, in: stream)
    } catch {
      abortProblem = error
      return
    }
    isAppending = true
    send(batch, batch.drafts, since: request.loop.gateway.clock.monotonic)
  }

  private func send(
    _ batch: UploadBatch, _ drafts: [(shard: Shard, draft: FrameDraft)], since begin: Duration
  ) {
    if drafts.isEmpty { return done(batch, since: begin) }
    let confined = Confined(self, to: request.executor)
    let all = JoinAll<Result<Appended, AppendError>>(drafts.count) { results in
      confined.executor.run { confined.value.sent(batch, drafts, results, since: begin) }
    }
    for (index, (shard, draft)) in drafts.enumerated() {
      request.engine.append(draft, to: shard, if: .none, on: request.executor) {
        all.finish(index, $0)
      }
    }
  }

  private func sent(
    _ batch: UploadBatch, _ drafts: [(shard: Shard, draft: FrameDraft)],
    _ results: [Result<Appended, AppendError>], since begin: Duration
  ) {
    var left: [(shard: Shard, draft: FrameDraft)] = []
    var isFinal = false
    for (sent, result) in zip(drafts, results) {
      switch result {
      case .success(let done):
        let known = ranges[sent.shard.index] ?? done.offsets
        ranges[sent.shard.index] =
          min(
            known.lowerBound, done.offsets.lowerBound)..<max(
            known.upperBound, done.offsets.upperBound)
      case .failure(.busy): left.append(sent)
      case .failure: isFinal = true
      }
    }
    if isFinal {
      isAppending = false
      let now = request.loop.gateway.clock.now
      var problem = ShardResults(drafts.map(\.shard), results, now: now).problem
      if results.contains(where: { if case .failure(.staleProducer) = $0 { true } else { false } })
      {
        problem = Self.superseded
      }
      abortProblem = problem
      return step()
    }
    if left.isEmpty {
      done(batch, since: begin)
      return step()
    }
    // Retry the shards that were busy. Backpressure holds the client meanwhile.
    let confined = Confined((upload: self, left: left), to: request.executor)
    request.executor.schedule(after: Self.busyPause) {
      confined.value.upload.send(batch, confined.value.left, since: begin)
    }
  }

  private func done(_ batch: UploadBatch, since begin: Duration) {
    isAppending = false
    request.quotaHold = nil
    lines = batch.endLine
    appended += batch.count
    repeated += batch.repeated
    hasText = hasText || batch.hasText
    if !batch.drafts.isEmpty {
      let loop = request.loop
      loop.metrics.countAppend(elapsed: loop.gateway.clock.monotonic - begin)
    }
  }

  // MARK: Responses

  private func close() {
    isFinished = true
    pendingClaim = nil
    lingering?.cancel()
    deadline?.cancel()
    body.close()
    request.loop.uploads.remove(self)
    stream.endUse()
  }

  private func respond() {
    close()
    let sortedRanges = ranges.sorted { $0.key < $1.key }.map { (shard: $0.key, offsets: $0.value) }
    let text = AppendResponse.text(
      count: appended, isDuplicate: appended > 0 && repeated == appended, sortedRanges,
      repeated: options.key == nil ? nil : repeated,
      opaqueType: hasText ? UploadOptions.textType : nil, isClosed: options.closesStream,
      request.loop.allocator)
    guard options.closesStream else { return request.respond(200, Request.json, text) }
    Appender.close(stream, for: request, hasAppended: appended > 0) { request, problem in
      if let problem { return request.fail(problem) }
      request.respond(200, Request.json, text)
    }
  }

  /// Fails the request with the upload's progress and instructions for resuming.
  private func respond(_ problem: Problem) {
    close()
    // If the body differs from the earlier attempt and nothing new was stored, there is no progress to report.
    guard appended > repeated || problem.errorCode != .idempotencyMismatch else {
      return request.fail(problem)
    }
    var problem = problem
    problem.facts += [("appended", .number(appended)), ("lines", .number(lines))]
    if lines > 0 {
      // This sentence is true only for ordinary appends.
      for nothing in ["later", "it"].map({ " The request was not applied; retry \($0)." })
      where problem.detail.hasSuffix(nothing) { problem.detail.removeLast(nothing.count) }
      problem.detail =
        "\(problem.detail) The first \(lines == 1 ? "line was" : "\(lines) lines were") processed. "
        + hint(problem)
    }
    if appended > repeated, problem.applied == .no {
      problem.applied = .yes
      // Without a key, a retry would append the stored lines again.
      if options.key == nil { problem.isFinal = true }
    }
    request.fail(problem)
  }

  private func hint(_ problem: Problem) -> String {
    let lineErrors: [ErrorCode] = [.badJSON, .keyNotFound, .recordTooLarge, .columnMismatch]
    let isLineInvalid = lineErrors.contains(problem.errorCode)
    if options.key != nil {
      return (isLineInvalid ? "Fix the invalid line, then resend" : "Resend")
        + " the entire body with the same Idempotency-Key. The server skips the stored lines."
    }
    if isLineInvalid, problem.applied != .maybe {
      return "Fix the invalid line, then resume from line \(lines + 1)."
    }
    return problem.applied == .maybe
      ? "Later lines may or may not have been appended." : "Resume from line \(lines + 1)."
  }
}

/// The uploads in progress on one event loop.
final class UploadRegistry {
  private var uploads: [ObjectIdentifier: StreamingUpload] = [:]

  fileprivate func add(_ upload: StreamingUpload) { uploads[ObjectIdentifier(upload)] = upload }
  fileprivate func remove(_ upload: StreamingUpload) { uploads[ObjectIdentifier(upload)] = nil }

  /// Aborts all uploads at shutdown. Each response reports the upload's progress.
  func drain() { for upload in Array(uploads.values) { upload.end(.stopping) } }
}
