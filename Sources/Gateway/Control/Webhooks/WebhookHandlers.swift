// Handles the routes that list a webhook's attempts, show or resend an attempt and send a test event.
import NIOCore
import Wire

enum WebhookHandlers {
  /// Passes a result from the executor of the webhook's runner back to the handler.
  private typealias Reply<Value> = Request.Reply<Result<Value, Problem>>

  /// `GET /v1/subscriptions/{subscription}/attempts?status=failed`: lists attempts, newest first.
  nonisolated(nonsending) static func attempts(_ request: Request) async throws(Problem) {
    let query = try request.query(AttemptQuery.parameters + ["page_size", "page_token"])
    let page = try Page(query)
    let subscription = try webhook(request)
    var wanted = try AttemptQuery(query)
    if let after = page.after {
      guard let serial = AttemptDocument.serial(in: after) else { throw Page.invalidToken }
      wanted.serials = 0..<serial
    }
    let engine = request.engine
    let found = try await request.call { (reply: @escaping Reply<[WebhookAttempt]>) in
      request.loop.gateway.withRunner(of: subscription) { [wanted] runner in
        AttemptSearch(wanted, limit: page.size + 1, of: subscription, engine) { reply($0) }
          .start(runner?.log)
      }
    }
    let (shown, next) = page.cut(found, key: AttemptDocument.id(of:))
    let erased = try await ErasureCheck.affected(among: shown, of: subscription, request)
    let mayQuote =
      subscription.mayBeQuoted(to: request.access.scopes)
      || request.may(.operateWebhooks, subscription.name)
    request.respondJSON(headers: Request.noStore, bytesHint: 512 * shown.count + 64) { buffer in
      page.write(shown, next: next, into: &buffer) { attempt, buffer in
        var attempt = attempt
        // An endpoint's error page can quote the records that it rejected.
        if attempt.error != nil, !mayQuote { attempt.answer = nil }
        AttemptDocument.value(attempt, withholdsAnswer: erased.contains(attempt.serial))
          .write(into: &buffer)
      }
    }
  }

  /// `POST /v1/subscriptions/{subscription}:test`: sends a test event immediately and responds with the result.
  nonisolated(nonsending) static func test(_ request: Request) async throws(Problem) {
    _ = try request.query([])
    let subscription = try webhook(request)
    try request.requireNoFields()
    // The runner would notice a deleted stream only when it next requests records.
    guard request.engine.source(of: subscription) != nil else { throw streamDeleted(subscription) }
    let (engine, isCustomer) = (request.engine, request.isCustomer(of: subscription))
    let attempt = try await request.call { (reply: @escaping Reply<WebhookAttempt>) in
      request.loop.gateway.withRunner(of: subscription) { runner in
        guard let runner else { return reply(.failure(streamDeleted(subscription))) }
        postTest(.test, runner, engine, isCustomer: isCustomer, reply)
      }
    }
    respond(with: attempt, request)
  }

  private static func postTest(
    _ cause: WebhookAttempt.Cause, _ runner: WebhookRunner, _ engine: Engine, isCustomer: Bool,
    _ reply: @escaping Reply<WebhookAttempt>
  ) {
    TestEvent.data(for: runner.subscription, engine, at: runner.now, isCustomer: isCustomer) {
      result in
      switch result.map({ runner.testMessage(data: $0) }) {
      case .success(let message?): runner.postUnsettled(cause, message) { reply(.success($0)) }
      case .success(nil): reply(.failure(streamDeleted(runner.subscription)))
      case .failure(let problem): reply(.failure(problem))
      }
    }
  }

  /// `POST /v1/subscriptions/{subscription}/attempts/{attempt}:resend`: sends the same message again immediately.
  nonisolated(nonsending) static func resend(_ request: Request) async throws(Problem) {
    _ = try request.query([])
    let subscription = try webhook(request)
    try request.requireNoFields()
    let (engine, isCustomer) = (request.engine, request.isCustomer(of: subscription))
    let attempt: WebhookAttempt = try await withAttempt(of: subscription, request) {
      runner, _, pieces, reply in
      // An attempt without records is a test event.
      if pieces.isEmpty { return postTest(.resend, runner, engine, isCustomer: isCustomer, reply) }
      guard let message = runner.messages?.message(pieces)
      else { return reply(.failure(streamDeleted(subscription))) }
      runner.postUnsettled(.resend, message) { reply(.success($0)) }
    }
    respond(with: attempt, request)
  }

  /// `GET /v1/subscriptions/{subscription}/attempts/{attempt}/request`: builds the request again from its records,
  /// because keeping a copy of every request would slow down delivery.
  nonisolated(nonsending) static func attemptRequest(_ request: Request) async throws(Problem) {
    _ = try request.query([])
    let subscription = try webhook(request)
    let engine = request.engine
    let isCustomer = request.isCustomer(of: subscription)
    let document: JSONObject = try await withAttempt(of: subscription, request) {
      runner, attempt, pieces, reply in
      guard let messages = runner.messages, let webhook = runner.subscription.spec.webhook else {
        return reply(.failure(streamDeleted(subscription)))
      }
      func describe(_ message: WebhookMessage) -> JSONObject {
        var message = message
        if webhook.credentials.auth != nil {
          message.headers.add("authorization", WebhookSpec.redacted)
        }
        return AttemptDocument.request(
          message, to: webhook.shownURL, at: attempt.startedAt,
          omitting: isCustomer ? Array(webhook.headers.keys) : [])
      }
      guard !pieces.isEmpty else {
        return TestEvent.data(
          for: runner.subscription, engine, at: attempt.startedAt, isCustomer: isCustomer
        ) { result in
          reply(result.map { describe(messages.test(of: attempt, data: $0)) })
        }
      }
      var pieces = pieces
      pieces[0].picks[0].delivery = UInt32(clamping: attempt.delivery)
      reply(.success(describe(messages.message(pieces))))
    }
    request.respond(document)
  }

  /// Calls `body` on the runner's executor with the requested attempt and its records, and returns its result.
  nonisolated(nonsending) private static func withAttempt<Value: Sendable>(
    of subscription: Subscription, _ request: Request,
    _ body:
      @escaping @Sendable (WebhookRunner, WebhookAttempt, [Delivery.Piece], @escaping Reply<Value>)
      -> Void
  ) async throws(Problem) -> Value {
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
    let engine = request.engine
    @Sendable func loadRecords(
      of attempt: WebhookAttempt, _ runner: WebhookRunner, _ reply: @escaping Reply<Value>
    ) {
      AttemptRecordLoader(
        attempt.records, engine, stream, filter: runner.subscription.spec.filter,
        on: subscription.journal.executor
      ) {
        switch $0 {
        case .success(let pieces) where pieces.isEmpty && !attempt.records.isEmpty:
          let detail =
            "Every record of attempt \(id) was erased or fails the subscription's current filter."
          reply(.failure(Problem(.attemptNotFound, detail, facts: [("attempt", .text(id))])))
        case .success(let pieces): body(runner, attempt, pieces, reply)
        case .failure(let problem): reply(.failure(problem))
        }
      }.next()
    }
    return try await request.call { (reply: @escaping Reply<Value>) in
      request.loop.gateway.withRunner(of: subscription) { runner in
        guard let runner else { return reply(.failure(missing)) }
        AttemptSearch(
          AttemptQuery(serials: serial..<(serial + 1)), limit: 1, of: subscription, engine
        ) {
          switch $0 {
          case .success(let found):
            guard let attempt = found.first, AttemptDocument.id(of: attempt) == id else {
              return reply(.failure(missing))
            }
            loadRecords(of: attempt, runner, reply)
          case .failure(let problem): reply(.failure(problem))
          }
        }.start(runner.log)
      }
    }
  }

  private static func respond(with attempt: WebhookAttempt, _ request: Request) {
    request.respondJSON(headers: Request.noStore, bytesHint: 1024) {
      AttemptDocument.value(attempt).write(into: &$0)
    }
  }

  private static func streamDeleted(_ subscription: Subscription) -> Problem {
    Problem(
      .streamReplaced,
      "The subscription's stream, \"\(subscription.spec.stream)\", was deleted.")
  }

  static func webhook(_ request: Request) throws(Problem) -> Subscription {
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
  private lazy var filterRunner = FilterRunner(engine, on: executor, reading: stream)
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
        var piece = takePiece(of: chunk, below: chunk.end)
        _ = piece.removeErased()
        if !piece.picks.isEmpty { pieces.append(piece) }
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
