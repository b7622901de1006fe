// Handles the routes that list a webhook's attempts, show or resend an attempt and send a test event.
import Engine
import NIOCore
import Wire

enum WebhookHandlers {
  /// `GET /v1/subscriptions/{subscription}/attempts?status=failed`: lists attempts, newest first.
  static func attempts(_ request: Request) throws(Problem) {
    let query = try request.query(AttemptQuery.parameters + ["page_size", "page_token"])
    let page = try Page(query)
    let subscription = try webhook(request)
    var wanted = try AttemptQuery(query)
    if let after = page.after {
      guard let serial = AttemptDocument.serial(in: after) else { throw Page.invalidToken }
      wanted.serials = 0..<serial
    }
    let (confined, engine) = (request.confined, request.engine)
    request.loop.gateway.withRunner(of: subscription) { [wanted] runner in
      AttemptSearch(wanted, limit: page.size + 1, of: subscription, engine) {
        switch $0 {
        case .success(let found): confined.executor.run { respond(confined.value, page, found) }
        case .failure(let problem): fail(confined, problem)
        }
      }.start(runner?.log)
    }
  }

  private static func respond(_ request: Request, _ page: Page, _ found: [WebhookAttempt]) {
    let shown = found.prefix(page.size)
    let next = found.count > page.size ? shown.last : nil
    request.respondJSON(headers: Request.noStore, bytesHint: 512 * shown.count + 64) { buffer in
      page.write(shown, next: next.map(AttemptDocument.id(of:)), into: &buffer) {
        AttemptDocument.value($0).write(into: &$1)
      }
    }
  }

  /// `POST /v1/subscriptions/{subscription}:test`: sends a test event immediately and responds with the result.
  static func test(_ request: Request) throws(Problem) {
    _ = try request.query([])
    let subscription = try webhook(request)
    try request.requireNoFields()
    // The runner would notice a deleted stream only when it next requests records.
    guard request.engine.source(of: subscription) != nil else { throw streamDeleted(subscription) }
    let confined = request.confined
    let engine = request.engine
    request.loop.gateway.withRunner(of: subscription) { runner in
      guard let runner else { return fail(confined, streamDeleted(subscription)) }
      postTest(.test, runner, engine, confined)
    }
  }

  private static func postTest(
    _ cause: WebhookAttempt.Cause, _ runner: WebhookRunner, _ engine: Engine,
    _ confined: Confined<Request>
  ) {
    withTestData(runner, engine, at: runner.now, confined) { data in
      guard let message = runner.testMessage(data: data) else {
        return fail(confined, streamDeleted(runner.subscription))
      }
      runner.postUnsettled(cause, message) { respond($0, confined) }
    }
  }

  /// Calls `body` on the runner's executor with the data of a test event, or fails the request.
  private static func withTestData(
    _ runner: WebhookRunner, _ engine: Engine, at time: Timestamp, _ confined: Confined<Request>,
    _ body: @escaping (String) -> Void
  ) {
    TestEvent.data(for: runner.subscription, engine, at: time) {
      switch $0 {
      case .success(let data): body(data)
      case .failure(let problem): fail(confined, problem)
      }
    }
  }

  /// `POST /v1/subscriptions/{subscription}/attempts/{attempt}:resend`: sends the same message again immediately.
  static func resend(_ request: Request) throws(Problem) {
    _ = try request.query([])
    let subscription = try webhook(request)
    try request.requireNoFields()
    let confined = request.confined
    let engine = request.engine
    try withAttempt(of: subscription, request) { runner, _, pieces in
      // An attempt without records is a test event.
      if pieces.isEmpty { return postTest(.resend, runner, engine, confined) }
      guard let message = runner.messages?.message(pieces)
      else { return fail(confined, streamDeleted(subscription)) }
      runner.postUnsettled(.resend, message) { respond($0, confined) }
    }
  }

  /// `GET /v1/subscriptions/{subscription}/attempts/{attempt}/request`: builds the request again from its records,
  /// because keeping a copy of every request would slow down delivery.
  static func attemptRequest(_ request: Request) throws(Problem) {
    _ = try request.query([])
    let subscription = try webhook(request)
    let confined = request.confined
    let engine = request.engine
    try withAttempt(of: subscription, request) { runner, attempt, pieces in
      guard let messages = runner.messages, let webhook = runner.subscription.spec.webhook else {
        return fail(confined, streamDeleted(subscription))
      }
      func show(_ message: WebhookMessage) {
        var message = message
        if webhook.credentials.auth != nil {
          message.headers.add("authorization", SubscriptionDocument.redacted)
        }
        let document = AttemptDocument.request(message, to: webhook.shownURL, at: attempt.startedAt)
        confined.executor.run { confined.value.respond(document) }
      }
      guard !pieces.isEmpty else {
        return withTestData(runner, engine, at: attempt.startedAt, confined) {
          show(messages.test(of: attempt, data: $0))
        }
      }
      var pieces = pieces
      pieces[0].picks[0].delivery = UInt32(clamping: attempt.delivery)
      show(messages.message(pieces))
    }
  }

  /// Calls `body` on the runner's executor with the requested attempt and its records, or fails the request.
  private static func withAttempt(
    of subscription: Subscription, _ request: Request,
    _ body: @escaping @Sendable (WebhookRunner, WebhookAttempt, [Delivery.Piece]) -> Void
  ) throws(Problem) {
    guard let stream = request.engine.source(of: subscription) else {
      throw streamDeleted(subscription)
    }
    let id = request.rawSecondParameter
    let serial = AttemptDocument.serial(in: id)
    let missing = Problem(
      .attemptNotFound,
      "Attempt \(id) was not found. The server keeps a webhook's attempts for 7 days, up to "
        + "16 MiB.",
      facts: [("attempt", .text(id))])
    guard let serial else { throw missing }
    let confined = request.confined
    let engine = request.engine
    @Sendable func loadRecords(of attempt: WebhookAttempt, _ runner: WebhookRunner) {
      AttemptRecordLoader(
        attempt.records, engine, stream, filter: runner.subscription.spec.filter,
        on: subscription.journal.executor
      ) {
        switch $0 {
        case .success(let pieces) where pieces.isEmpty && !attempt.records.isEmpty:
          let detail = "No record of attempt \(id) passes the subscription's current filter."
          fail(confined, Problem(.attemptNotFound, detail, facts: [("attempt", .text(id))]))
        case .success(let pieces): body(runner, attempt, pieces)
        case .failure(let problem): fail(confined, problem)
        }
      }.next()
    }
    request.loop.gateway.withRunner(of: subscription) { runner in
      guard let runner else { return fail(confined, missing) }
      AttemptSearch(
        AttemptQuery(serials: serial..<(serial + 1)), limit: 1, of: subscription, engine
      ) {
        switch $0 {
        case .success(let found):
          guard let attempt = found.first, AttemptDocument.id(of: attempt) == id else {
            return fail(confined, missing)
          }
          loadRecords(of: attempt, runner)
        case .failure(let problem): fail(confined, problem)
        }
      }.start(runner.log)
    }
  }

  /// Calls `then` on the request's event loop with the webhook's status, or with nil if the subscription has no running
  /// webhook.
  static func withStatus(
    of subscription: Subscription, _ request: Request,
    then: @escaping @Sendable (Request, WebhookStatus?) -> Void
  ) {
    guard subscription.spec.webhook != nil else { return then(request, nil) }
    let confined = request.confined
    request.loop.gateway.withRunner(of: subscription) { runner in
      let status = runner?.status
      confined.executor.run { then(confined.value, status) }
    }
  }

  private static func respond(_ attempt: WebhookAttempt, _ confined: Confined<Request>) {
    confined.executor.run {
      let request = confined.value
      request.respondJSON(headers: Request.noStore, bytesHint: 1024) {
        AttemptDocument.value(attempt).write(into: &$0)
      }
    }
  }

  private static func fail(_ confined: Confined<Request>, _ problem: Problem) {
    confined.executor.run { confined.value.fail(problem) }
  }

  private static func streamDeleted(_ subscription: Subscription) -> Problem {
    Problem(
      .streamReplaced,
      "The subscription's stream, \"\(subscription.spec.stream)\", was deleted.")
  }

  private static func webhook(_ request: Request) throws(Problem) -> Subscription {
    let subscription = try request.subscription()
    guard subscription.spec.webhook != nil else {
      throw Problem(
        .wrongDelivery, "The subscription \"\(subscription.name)\" is not a webhook.",
        facts: [("subscription", .text(subscription.name))])
    }
    return subscription
  }
}

/// Reads the records of an attempt from the stream again, and applies the filter. Must be used only on `executor`.
private final class AttemptRecordLoader {
  private let engine: Engine
  private let stream: Stream
  private let filter: FilterSpec?
  private lazy var filterRunner = FilterRunner(engine, on: executor)
  private let executor: any Executor
  private let reply: (Result<[Delivery.Piece], Problem>) -> Void
  private var remaining: [AttemptRecords]
  private var pieces: [Delivery.Piece] = []

  init(
    _ records: [AttemptRecords], _ engine: Engine, _ stream: Stream, filter: FilterSpec?,
    on executor: any Executor, reply: @escaping (Result<[Delivery.Piece], Problem>) -> Void
  ) {
    remaining = records
    self.engine = engine
    self.stream = stream
    self.filter = filter
    self.executor = executor
    self.reply = reply
  }

  func next() {
    guard let run = remaining.first else { return reply(.success(pieces)) }
    let confined = Confined(self, to: executor)
    engine.read(
      stream.shards[run.shard], from: run.offsets[0], bytesMax: Self.bytesMax, on: executor
    ) { confined.value.receive($0, run) }
  }

  private func receive(_ outcome: ReadOutcome, _ run: AttemptRecords) {
    switch outcome {
    case .frames(let chunk):
      guard let filter else {
        pieces.append(takePiece(of: chunk, below: chunk.end))
        return next()
      }
      let range = run.offsets[0]..<min(chunk.end, run.offsets[run.offsets.count - 1] + 1)
      filterRunner.evaluate(filter, chunk: chunk, range: range, shard: run.shard) { [self] in
        switch $0 {
        case .success(let result):
          let piece = takePiece(of: chunk, below: result.end)
          let offsets = Set(piece.picks.map(\.offset))
          pieces += piece.keeping(result.matches.filter { offsets.contains($0.offset) })
          next()
        case .failure(let error): reply(.failure(Problem(error, in: filter)))
        }
      }
    case .trimmed(let earliest):
      reply(
        .failure(
          Problem(
            .trimmed, "The records of this attempt have been trimmed.",
            facts: [("earliest", .text(earliest.description))])))
    case .failed(let error): reply(.failure(Problem(error)))
    case .atTail, .beyondTail:
      let detail = "The records of this attempt were lost when the stream was restored or repaired."
      reply(.failure(Problem(.attemptNotFound, detail)))
    }
  }

  /// Removes the records below `end` from the first remaining run.
  private func takePiece(of chunk: FrameChunk, below end: Offset) -> Delivery.Piece {
    let run = remaining[0]
    let found = run.offsets.prefix { $0 < end }
    remaining[0].offsets.removeFirst(found.count)
    if remaining[0].offsets.isEmpty { remaining.removeFirst() }
    return Delivery.Piece(
      track: UInt32(run.shard), shardIndex: run.shard, chunk: chunk,
      picks: found.map { Delivery.Pick(offset: $0, delivery: 1) })
  }

  private static let bytesMax = 1 << 20
}
