// Uploads: appends whose body is taken while it arrives, in batches, for as long as the client sends.
import Engine
import NIOCore
import Wire

/// One upload, on its event loop: takes what has come, has `UploadLines` make a batch of it, and appends batch after
/// batch, so that what is there is always a beginning of the body. While one is on its way to the disk the next is
/// read; what is behind that stays with the client.
final class AppendUpload {
  /// How long a batch waits for more lines, unless it has so many bytes.
  private static let linger = Duration.milliseconds(20)
  private static let eagerBytes = 128 << 10
  /// Less is read here, and not beside the event loop.
  private static let shortBytes = 16 << 10
  /// Between attempts while the queue to the disk is full.
  private static let busyPause = Duration.milliseconds(20)

  private let request: Request
  private let body: OpenBody
  private let stream: Stream
  private let form: UploadForm
  private let reader: UploadReader
  private var isOver = false

  // What comes.
  private var isReading = true
  private var hasMore = false
  private var lastLine = 0
  /// The end of the body has been read.
  private var isBodyRead = false
  private var hasLingered = false
  private var lingering: ScheduledJob?
  private var deadline: ScheduledJob?
  /// It comes faster than its sender may send.
  private var isResting = false
  private var whenMoreHasCome: (() -> Void)?
  private var ready: UploadBatch?
  /// What ends it once the batches before it are appended.
  private var fault: Problem?

  // What was appended.
  private var isAppending = false
  /// What ends it at once, but for the batch that is on its way.
  private var stop: Problem?
  private var lines = 0
  private var appended = 0
  private var repeated = 0
  private var ranges: [Int: Range<Offset>] = [:]
  private var hasText = false

  private init(_ request: Request, _ form: UploadForm, to stream: Stream, shard: Shard?) {
    self.request = request
    self.form = form
    self.stream = stream
    body = request.exchange.openBody ?? OpenBody(whole: request.exchange.body)
    if form.key == nil { request.loop.nextShard &+= 1 }
    let home = shard ?? form.home(in: stream, next: request.loop.nextShard)
    reader = UploadReader(
      UploadLines(form, to: stream, home: home, isFixed: shard != nil, request.limits))
  }

  /// Whether a request's query asks for it; PUT does so by itself.
  static func isAsked(by query: String?) -> Bool {
    guard var query else { return false }
    return query.withUTF8 { bytes in
      bytes.split(separator: UInt8(ascii: "&")).contains { $0.elementsEqual("stream=true".utf8) }
    }
  }

  static func begin(_ request: Request, to stream: Stream, shard: Shard?) throws(Problem) {
    let form = try UploadForm(request, shard)
    try request.countLive()
    let upload = AppendUpload(request, form, to: stream, shard: shard)
    // By what the catalog says now; later it would be served twice.
    request.mayBeServedAgain = false
    request.loop.uploads.add(upload)
    upload.watch()
    guard let key = form.key else {
      upload.isReading = false
      return upload.step()
    }
    upload.claim(
      key, epoch: UploadKey.epoch(at: UInt64(max(1, request.loop.gateway.clock.now.milliseconds))))
  }

  private func watch() {
    let held = Confined(self, to: request.executor)
    body.onArrival = { held.value.step() }
    // What has come is appended, whether or not its client is still there.
    request.exchange.onClose = {}
    request.staysOpen()?.onEnd = { [weak self] in self?.end($0) }
    guard let left = request.timeLeft else { return }
    deadline = request.executor.schedule(after: left) {
      held.value.end(Problem(.deadlineExceeded, "The deadline set by the client was exceeded."))
    }
  }

  /// Ends it before its client does.
  func end(_ problem: Problem) {
    if stop == nil { stop = problem }
    step()
  }

  // MARK: Exactly once

  /// Takes over from an earlier upload under the same key, and learns how far that one got.
  private func claim(_ key: UploadKey, epoch: UInt64, attempts: Int = 5) {
    let isWhole = if case .whole = body.end { true } else { false }
    if !isWhole, request.exchange.hasHungUp {
      // Its client may have begun anew already, and must not be shut out by what it has given up.
      if let ending {
        fault = ending
        isReading = false
        return step()
      }
      whenMoreHasCome = { [unowned self] in claim(key, epoch: epoch, attempts: attempts) }
      return
    }
    let shards = key.shard.map { [stream.shards[$0]] } ?? stream.shards
    let held = Confined(self, to: request.executor)
    let all = JoinAll<Result<ProducerPlace?, AppendError>>(shards.count) { places in
      held.executor.run { held.value.claimed(key, epoch, attempts, shards, places) }
    }
    for (place, shard) in shards.enumerated() {
      request.engine.claimProducer(key.producer, epoch: epoch, in: shard, on: request.executor) {
        all.finish(place, $0)
      }
    }
  }

  private func claimed(
    _ key: UploadKey, _ epoch: UInt64, _ attempts: Int, _ shards: [Shard],
    _ places: [Result<ProducerPlace?, AppendError>]
  ) {
    var marks: [Int: UInt64] = [:]
    var newest: UInt64?
    for (shard, place) in zip(shards, places) {
      switch place {
      case .success(let place): marks[shard.index] = place?.sequence
      case .failure(.staleProducer(let current)): newest = max(newest ?? 0, current)
      case .failure(let error):
        fault = request.problem(error, by: shard)
        isReading = false
        return step()
      }
    }
    if let newest, attempts > 0 {
      return claim(key, epoch: UploadKey.epoch(behind: newest), attempts: attempts - 1)
    }
    if newest != nil { fault = Self.overtaken }
    reader.lines.withLock { $0.resume(epoch: epoch, behind: marks) }
    isReading = false
    step()
  }

  private static let overtaken = Problem(
    .staleProducer, "A newer upload with the same Idempotency-Key has replaced this one.")

  // MARK: Reading

  private func step() {
    if stop == nil, let goOn = whenMoreHasCome.take() { return goOn() }
    while !isOver {
      if !isAppending, let problem = stop { return answer(problem) }
      if !isAppending, let batch = ready.take() {
        append(batch)
      } else if stop != nil || !read() {
        break
      }
    }
    if isOver || isAppending || isReading || ready != nil || hasMore { return }
    if let fault { return answer(fault) }
    if isBodyRead { answer() }
  }

  /// Has what came read, if there is enough of it. Returns whether that is done already.
  private func read() -> Bool {
    guard !isReading, !isResting, ready == nil, fault == nil, !isBodyRead else { return false }
    if !hasMore, body.end == nil, body.count < Self.eagerBytes {
      if body.count == 0 { return false }
      guard hasLingered, !isAppending else {
        wait()
        return false
      }
    }
    hasLingered = false
    // New input stays with the body until the earlier input is used up, so that backpressure reaches the client.
    let pieces = hasMore ? [] : body.take()
    let hasEnded = body.end != nil && body.count == 0
    let bytes = pieces.reduce(0) { $0 + $1.readableBytes }
    slowDown(after: bytes)
    isReading = true
    let isLast = if case .whole = body.end { hasEnded } else { false }
    let reader = reader
    guard bytes > Self.shortBytes || hasMore || form.isCompressed else {
      taken(reader.lines.withLock { $0.next(pieces, isLast: isLast) }, hasEnded)
      return true
    }
    let held = Confined(self, to: request.executor)
    request.aside { () throws(Problem) in
      reader.lines.withLock { $0.next(pieces, isLast: isLast) }
    } then: { _, batch in
      guard case .success(let batch) = batch else { return }
      held.value.taken(batch, hasEnded)
      held.value.step()
    }
    return false
  }

  /// Lets a few lines wait for more of them.
  private func wait() {
    guard lingering == nil, !hasLingered else { return }
    let held = Confined(self, to: request.executor)
    lingering = request.executor.schedule(after: Self.linger) {
      held.value.lingering = nil
      held.value.hasLingered = true
      held.value.step()
    }
  }

  /// Counts what has come against the limits for a second: whoever is above them is not refused, but read later.
  private func slowDown(after bytes: Int) {
    let now = request.loop.gateway.clock.monotonic
    guard bytes > 0, let rest = request.quotas.compactMap({ $0.received(bytes, at: now) }).max()
    else { return }
    isResting = true
    let held = Confined(self, to: request.executor)
    request.executor.schedule(after: rest) {
      held.value.isResting = false
      held.value.step()
    }
  }

  private func taken(_ batch: UploadBatch, _ hadEnded: Bool) {
    isReading = false
    if isOver { return }
    hasMore = batch.hasMore
    body.keptBytes = batch.keptBytes
    fault = batch.fault
    if batch.endLine > lastLine { ready = batch }
    lastLine = batch.endLine
    if hadEnded, !hasMore, fault == nil {
      isBodyRead = true
      fault = ending
    } else if batch.keptBytes > Self.eagerBytes, ready == nil, body.isMemoryShort {
      fault = Problem(
        .overloaded,
        "The server does not have enough request memory to buffer a line this long. Retry later.")
    }
  }

  /// Why a body that ended is not whole.
  private var ending: Problem? {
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
      try request.holdRoom(for: batch.drafts.reduce(0) { $0 + $1.draft.byteCount }, in: stream)
    } catch {
      stop = error
      return
    }
    isAppending = true
    send(batch, batch.drafts, since: request.loop.gateway.clock.monotonic)
  }

  private func send(
    _ batch: UploadBatch, _ drafts: [(shard: Shard, draft: FrameDraft)], since begin: Duration
  ) {
    if drafts.isEmpty { return done(batch, since: begin) }
    let held = Confined(self, to: request.executor)
    let all = JoinAll<Result<Appended, AppendError>>(drafts.count) { results in
      held.executor.run { held.value.sent(batch, drafts, results, since: begin) }
    }
    for (place, (shard, draft)) in drafts.enumerated() {
      request.engine.append(draft, to: shard, if: .none, on: request.executor) {
        all.finish(place, $0)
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
      let joined = JoinedAppend(request: request, shards: drafts.map(\.shard), settle: nil)
      var problem = joined.problem(in: results)!
      if results.contains(where: { if case .failure(.staleProducer) = $0 { true } else { false } })
      {
        problem = Self.overtaken
      }
      stop = problem
      return step()
    }
    if left.isEmpty {
      done(batch, since: begin)
      return step()
    }
    // Its client is held back by what it has sent.
    let held = Confined((upload: self, left: left), to: request.executor)
    request.executor.schedule(after: Self.busyPause) {
      held.value.upload.send(batch, held.value.left, since: begin)
    }
  }

  private func done(_ batch: UploadBatch, since begin: Duration) {
    isAppending = false
    request.held = nil
    lines = batch.endLine
    appended += batch.count
    repeated += batch.repeated
    hasText = hasText || batch.hasText
    if !batch.drafts.isEmpty {
      let loop = request.loop
      loop.metrics.countAppend(took: loop.gateway.clock.monotonic - begin)
    }
  }

  // MARK: Answers

  private func close() {
    isOver = true
    whenMoreHasCome = nil
    lingering?.cancel()
    deadline?.cancel()
    body.close()
    request.loop.uploads.remove(self)
  }

  private func answer() {
    close()
    let places = ranges.sorted { $0.key < $1.key }.map { (shard: $0.key, offsets: $0.value) }
    let text = AppendAnswer.text(
      count: appended, isDuplicate: appended > 0 && repeated == appended, places,
      repeated: form.key == nil ? nil : repeated, keptAs: hasText ? UploadForm.textType : nil,
      request.loop.allocator)
    request.respond(200, Request.json, text)
  }

  /// Says how far it got, and how to go on.
  private func answer(_ problem: Problem) {
    close()
    // Of another body than the one that was sent before, nothing is done.
    guard appended > repeated || problem.code != .idempotencyMismatch else {
      return request.fail(problem)
    }
    var problem = problem
    problem.facts += [("appended", .number(appended)), ("lines", .number(lines))]
    if lines > 0 {
      // As a request that is appended at once is told.
      let nothing = " The request was not applied; retry later."
      if problem.detail.hasSuffix(nothing) { problem.detail.removeLast(nothing.count) }
      problem.detail =
        "\(problem.detail) The first \(lines == 1 ? "line was" : "\(lines) lines were") processed. "
        + advice(problem)
    }
    if appended > repeated, problem.applied == .no {
      problem.applied = .yes
      // The same request would append them twice.
      if form.key == nil { problem.isFinal = true }
    }
    request.fail(problem)
  }

  private func advice(_ problem: Problem) -> String {
    let lineErrors: [ProblemCode] = [.badJSON, .keyNotFound, .recordTooLarge]
    let isLineInvalid = lineErrors.contains(problem.code)
    if form.key != nil {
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

/// The uploads of one event loop.
final class UploadRoster {
  private var uploads: [ObjectIdentifier: AppendUpload] = [:]

  fileprivate func add(_ upload: AppendUpload) { uploads[ObjectIdentifier(upload)] = upload }
  fileprivate func remove(_ upload: AppendUpload) { uploads[ObjectIdentifier(upload)] = nil }

  /// The server stops: each is told how far it got.
  func drain() { for upload in Array(uploads.values) { upload.end(.stopping) } }
}
