// Runs one webhook: receives deliveries at the endpoint's pace, posts them, and settles them according to the result.
import Engine
import HTTPTransport
import Logging
import Wire

/// The dependencies that all runners share.
struct WebhookServices: Sendable {
  let engine: Engine
  let client: OutboundClient
  let clock: any TimeSource
  let logger: Logger
  let totals: WebhookTotals
}

/// Performs the I/O for a `WebhookRetryController`. Confined to the executor of the subscription's owner.
package final class WebhookRunner {
  private let services: WebhookServices
  private let executor: any Executor
  private let metrics: WebhookMetrics
  private var random: Random
  package private(set) var subscription: Subscription
  private var setup: WebhookSetup?
  private var sender: WebhookSender
  private var core: WebhookRetryController
  package private(set) var log = AttemptLog()
  /// The delivery requests in flight, excluding tests and resends.
  private var inFlight = 0
  private var link = Link.none
  private var attachFailures = 0
  /// The number of deliveries that the owner may still send.
  private var granted = 0
  private var earlyRetries = EarlyRetries()
  private var prefersNewRecords = false
  private var timer: (due: Duration, job: ScheduledJob)?
  private var isStopping = false
  private var whenIdle: (() -> Void)?
  private(set) var lastSuccessAt: Timestamp?
  private var failingSince: Timestamp?
  private var lastFailure: WebhookAttempt?
  private lazy var history = AttemptWriter(subscription, services) { [weak self] in
    self?.isEnded == false ? self?.storedState : nil
  }
  /// Nil until the stored state has been loaded, and while the subscription is not a webhook.
  private var events: WebhookEventReporter?
  /// The responses to requests that started by this time are not stored, because they can quote erased records.
  private var erasedAt: Timestamp?
  private var isEnded = false
  /// The callers that wait for the first load to succeed or fail. Nil afterwards.
  private var loadWaiters: [() -> Void]? = []
  private var expiryTimer: ScheduledJob?

  private enum Link {
    case none
    /// The runner is loading its stored state, is attaching, or is waiting to retry either.
    case joining
    case joined(Attachment)
    /// The runner detaches once nothing is in flight. A change of the batching settings needs a new attachment.
    case leaving(Attachment)
  }

  init(
    _ subscription: Subscription, _ services: WebhookServices, metrics: WebhookMetrics,
    random: Random
  ) {
    self.subscription = subscription
    self.services = services
    self.metrics = metrics
    self.random = random
    executor = subscription.journal.executor
    sender = WebhookSender(WebhookCredentials(), services, on: executor)
    core = WebhookRetryController(WebhookPolicy(retry: []))
  }

  // MARK: Configuration

  /// Applies the subscription's current settings. Must also be called once after initialization.
  func update(to subscription: Subscription) {
    let old = setup
    let oldState = self.subscription.spec.state
    let wasActive = self.subscription.spec.state == .active
    self.subscription = subscription
    guard let webhook = subscription.spec.webhook,
      let stream = services.engine.source(of: subscription)
    else { return retire() }
    let setup: WebhookSetup
    do throws(OutboundURLError) {
      setup = try WebhookSetup(webhook, subscription, stream)
    } catch {
      // The URL was valid when it was stored, but a later version may be stricter.
      retire()
      return disable("the webhook URL cannot be used: \(error)")
    }
    self.setup = setup
    if sender.credentials != webhook.credentials {
      sender = WebhookSender(webhook.credentials, services, on: executor)
    }
    sender.mask(headers: webhook.headers)
    // Earlier failures do not count against a new URL, new credentials or a re-enabled subscription.
    let isReset =
      old?.webhook.url != webhook.url || old?.webhook.credentials != webhook.credentials
      || !wasActive
    if isReset {
      core.restart(WebhookPolicy(webhook))
    } else {
      core.change(WebhookPolicy(webhook))
    }
    if isReset || oldState != subscription.spec.state { saveState() }
    events?.observe(subscription.spec.state)
    if old?.units != setup.units { leave() }
    if let old = old?.webhook, isActive,
      isReset || old.headers != webhook.headers || old.secrets != webhook.secrets
        || old.isPublicOnly != webhook.isPublicOnly
    {
      retryNow()
    }
    pump()
  }

  /// Delivers one or all of the records that wait for a retry as soon as possible. Replies with their number.
  package func retryNow(
    only position: RecordPosition? = nil,
    reply: @escaping @Sendable (Result<Int, SubscriptionError>) -> Void = { _ in }
  ) {
    let runner = Confined(self, to: executor)
    services.engine.retryNow(subscription, only: position, on: executor) { result in
      let (runner, now) = (runner.value, runner.value.services.clock.monotonic)
      if case .success(let retries) = result, position == nil || !retries.isEmpty {
        runner.earlyRetries.add(retries, now: now)
        runner.core.endPause(now: now)
        runner.pump()
      }
      reply(result.map(\.count))
    }
  }

  /// Stops delivering, because the subscription is no longer a webhook or its stream was deleted.
  private func retire() {
    setup = nil
    events.take()?.end()
    expiryTimer.take()?.cancel()
    leave()
    resumeLoadWaiters()
    pump()
  }

  /// Stops requesting deliveries on the current attachment.
  private func leave() {
    guard case .joined(let attachment) = link else { return }
    link = .leaving(attachment)
    granted = 0
    attachment.credit(0)
  }

  /// Stops permanently, because the subscription was deleted or has moved to another node.
  func end() {
    (isStopping, isEnded) = (true, true)
    retire()
  }

  /// Starts no more requests, and calls `whenIdle` once those in flight are settled.
  func drain(_ whenIdle: @escaping () -> Void) {
    isStopping = true
    self.whenIdle = whenIdle
    pump()
  }

  private var isActive: Bool {
    !isStopping && setup != nil && subscription.spec.state == .active
      && !services.engine.replacement.hasHappened
  }

  // MARK: Stored state

  /// Calls `body` once the status reflects the stored state, or that state has turned out to be unavailable.
  func afterFirstLoad(_ body: @escaping () -> Void) {
    if loadWaiters == nil || isStopping { body() } else { loadWaiters?.append(body) }
  }

  private func resumeLoadWaiters() { for waiter in loadWaiters.take() ?? [] { waiter() } }

  /// Precedes every attachment, because another node may have delivered since the last one.
  private func load() {
    link = .joining
    let runner = Confined(self, to: executor)
    services.engine.webhookJournal(of: subscription, on: executor) { result in
      runner.executor.execute { runner.value.loaded(result) }
    }
  }

  private func loaded(_ result: Result<WebhookJournal, SubscriptionError>) {
    defer { resumeLoadWaiters() }
    link = .none
    guard let setup, !isStopping else { return }
    switch result {
    case .failure(let error): joinLater(error)
    case .success(let journal):
      let stored = journal.endpoint.flatMap(EndpointState.init(decoding:))
      // The webhook may have been repaired just before a crash or a move.
      let isRepaired =
        stored.map { $0.health.isNull || $0.urlHash != KeyHash.xxh64(setup.webhook.url) } ?? false
      if let stored, events == nil || stored.nextSerial > log.nextSerial {
        restore(stored, setup.webhook)
        startEvents(from: stored.reported)
        events?.outages = stored.outages
      } else if events == nil {
        startEvents(from: .init(deadLetters: journal.deadLetterCount))
        // A filter can produce dead letters before any attempt has stored the state.
        if subscription.spec.filter != nil { saveState() }
      }
      events?.observe(deadLetterCount: journal.deadLetterCount)
      events?.observe(subscription.spec.state)
      if expiryTimer == nil { scheduleExpiry() }
      guard isActive else { return pump() }
      join(setup)
      if isRepaired { retryNow() }
    }
  }

  private func restore(_ stored: EndpointState, _ webhook: WebhookSpec) {
    log.skip(to: stored.nextSerial)
    (lastSuccessAt, failingSince) = (stored.lastSuccessAt, stored.failingSince)
    lastFailure = stored.lastFailure
    guard stored.urlHash == KeyHash.xxh64(webhook.url) else { return }
    // A forward step of the clock must not disable the webhook.
    let now = services.engine.steadyTime(over: RetryAfter.max)
    core.restore(
      stored.health, savedAt: services.clock.monotonic - max(now - stored.savedAt, .zero))
  }

  private func startEvents(from progress: WebhookEventReporter.Progress) {
    events?.end()
    let events = WebhookEventReporter(subscription, services, from: progress) { [weak self] in
      self?.saveState()
    }
    self.events = events
    let reporter = Confined(events, to: executor)
    services.engine.watchDeadLetters(of: subscription) {
      reporter.value.observe(deadLetterCount: $0)
    }
  }

  /// Asks for the journal now and then, which trims old attempts even if there are no new ones.
  private func scheduleExpiry() {
    let runner = Confined(self, to: executor)
    expiryTimer = executor.schedule(after: Duration.seconds(6 * 3600).jittered(&random)) {
      let runner = runner.value
      runner.services.engine.webhookJournal(of: runner.subscription, on: runner.executor) { _ in }
      runner.scheduleExpiry()
    }
  }

  /// Nil if the stored state has not been loaded, and must therefore not be overwritten.
  private var storedState: String? {
    guard let events, let setup else { return nil }
    // Resuming resets the health state, even if the server crashes before this runner notices.
    let isActive = subscription.spec.state == .active
    return EndpointState(
      savedAt: services.clock.now, nextSerial: log.nextSerial,
      health: isActive ? core.health(now: services.clock.monotonic) : .null,
      urlHash: KeyHash.xxh64(setup.webhook.url), lastSuccessAt: lastSuccessAt,
      failingSince: failingSince, lastFailure: lastFailure, reported: events.progress,
      outages: events.outages
    ).encoded
  }

  private func saveState() {
    if let storedState { services.engine.storeEndpoint(storedState, of: subscription) }
  }

  @discardableResult
  private func record(_ attempt: WebhookAttempt) -> WebhookAttempt {
    var attempt = attempt
    attempt.epoch = services.engine.epoch.rawValue
    attempt = log.add(attempt)
    // A test event has no records. Its outcome does not affect the webhook's health, even if it is resent.
    if attempt.status == .failed, !attempt.records.isEmpty { lastFailure = attempt }
    var stored = attempt
    if let erasedAt, attempt.startedAt <= erasedAt, erasedAt <= services.clock.now {
      stored.eraseAnswer()
    }
    if events == nil { services.totals.countUnstoredAttempts(1) } else { history.add(stored) }
    return attempt
  }

  /// Keeps the responses to all requests so far out of the journal, unless they are already being written.
  package func discardUnstoredResponses() {
    erasedAt = services.clock.now
    history.eraseAnswers()
  }

  // MARK: Attaching to the owner

  private func join(_ setup: WebhookSetup) {
    link = .joining
    var options = ConsumerOptions(name: "webhook", kind: .webhook, credit: 0)
    options.recordsMax = setup.units?.recordsMax ?? 1
    options.units = setup.units
    let runner = Confined(self, to: executor)
    services.engine.attach(
      subscription, options, on: executor, deliver: { runner.value.receive($0) },
      reply: { runner.value.joined($0, units: setup.units) })
  }

  /// - Parameter units: the batching that was requested. The settings may have changed since.
  private func joined(
    _ result: Result<Attachment, SubscriptionError>, units: ConsumerOptions.Units?
  ) {
    switch result {
    case .success(let attachment):
      attachFailures = 0
      granted = 0
      let fits = setup.map { $0.units == units } ?? false
      link = fits && !isStopping ? .joined(attachment) : .leaving(attachment)
      pump()
    case .failure(let error):
      link = .none
      joinLater(error)
    }
  }

  /// Retries with backoff while the owner is unavailable, for example because its disk is full.
  private func joinLater(_ error: SubscriptionError) {
    switch error {
    case .notFound, .streamReplaced, .wrongDelivery, .stopping: return
    default: attachFailures += 1
    }
    let wait = Backoff(from: .seconds(1), upTo: .seconds(30)).delay(afterFailures: attachFailures)
    services.logger.warning(
      "could not start a webhook",
      metadata: ["subscription": "\(subscription.name)", "error": "\(error)"])
    link = .joining
    let runner = Confined(self, to: executor)
    executor.schedule(after: wait.jittered(&random)) {
      guard case .joining = runner.value.link else { return }
      runner.value.link = .none
      runner.value.pump()
    }
  }

  private func receive(_ event: ConsumerEvent) {
    switch event {
    case .delivery(let delivery):
      granted = max(0, granted - 1)
      post(delivery)
    case .ended(let reason):
      link = .none
      granted = 0
      if case .failed(let text) = reason { joinLater(.storage(text, applied: .maybe)) }
    }
  }

  /// Updates the attachment, the credit and the timer. Must be called after every event.
  private func pump() {
    if inFlight == 0 {
      if case .leaving(let attachment) = link {
        attachment.close()
        link = .none
      }
      if isStopping, let whenIdle {
        self.whenIdle = nil
        history.flush(then: whenIdle)
      }
    }
    if case .none = link, isActive || (events == nil && setup != nil && !isStopping) {
      return load()
    }
    let now = services.clock.monotonic
    var credit = 0
    if case .joined(let attachment) = link {
      credit = isActive ? core.credit(now: now) : 0
      // Prefer new records as probes. Otherwise a few records that always fail could keep the circuit open.
      let newFirst = core.circuit.state(now: now) != .closed
      if credit != granted || newFirst != prefersNewRecords {
        (granted, prefersNewRecords) = (credit, newFirst)
        attachment.credit(credit, newFirst: newFirst)
      }
    }
    metrics.set(core, isActive: isActive, now: now)
    arm(now)
  }

  private func arm(_ now: Duration) {
    let due = isActive ? core.nextDue(now: now) : nil
    guard due != timer?.due else { return }
    timer?.job.cancel()
    timer = nil
    guard let due else { return }
    let runner = Confined(self, to: executor)
    timer = (
      due,
      executor.schedule(after: due - now) {
        runner.value.timer = nil
        runner.value.pump()
      }
    )
  }

  // MARK: Deliveries

  /// A request in flight and the lease that it settles.
  private struct InFlightRequest: Sendable {
    var lease: LeaseID
    var attempt: WebhookRetryController.Attempt
    var message: WebhookMessage
    var startedAt: Timestamp
  }

  private func post(_ delivery: Delivery) {
    // Return deliveries from an outdated attachment, whose batching may not match the current format.
    guard let setup, isActive, case .joined = link else {
      return settle(delivery.lease, .retry(after: .zero, countsAsFailure: false))
    }
    let message = setup.messages.message(delivery.pieces)
    let attempt = core.begin(now: services.clock.monotonic)
    let pending = InFlightRequest(
      lease: delivery.lease, attempt: attempt, message: message, startedAt: services.clock.now)
    inFlight += 1
    let runner = Confined(self, to: executor)
    sender.send(setup.request(message, at: pending.startedAt)) { runner.value.finish(pending, $0) }
  }

  private func finish(
    _ pending: InFlightRequest, _ result: Result<OutboundAnswer, OutboundFailure>
  ) {
    inFlight -= 1
    let now = services.clock.monotonic
    let wall = services.clock.now
    let outcome = AttemptResult(result, now: wall)
    let message = pending.message
    var decision = core.finish(
      pending.attempt,
      WebhookRetryController.Payload(
        identity: message.identity, delivery: message.delivery, records: message.recordCount),
      outcome.result, now: now, random: &random)
    decision.verdict = earlyRetries.adjust(decision.verdict, of: message.records, now: now)
    let wasFailing = failingSince != nil
    var attempt = outcome.attempt(.delivery, message, startedAt: pending.startedAt)
    if case .retry(let after, _) = decision.verdict { attempt.nextAttemptAt = wall + after }
    failingSince = attempt.status == .succeeded ? nil : failingSince ?? pending.startedAt
    if attempt.status == .succeeded {
      lastSuccessAt = wall
      services.totals.delivered(after: wall - message.appendedAt)
    }
    metrics.count(outcome.httpClass)
    record(attempt)
    if attempt.status == .succeeded {
      events?.endpointRecovered(at: wall)
    } else if core.isDown(now: now) {
      events?.endpointFailed(outcome.error ?? "", at: wall)
    }
    // Successes of a healthy endpoint change little, so they are stored with the next batch of attempts.
    if wasFailing || attempt.status == .failed || decision.circuitChanged { saveState() }
    settle(pending.lease, outcome.explained(decision.verdict))
    if decision.circuitChanged { logCircuitChange(outcome) }
    if let reason = decision.disable { disable(reason) }
    pump()
  }

  private func settle(_ lease: LeaseID, _ verdict: DeliveryOutcome) {
    switch link {
    // If the settlement is stale or cannot be stored, the owner has restarted and will redeliver the records.
    case .joined(let attachment), .leaving(let attachment): attachment.settle(lease, verdict)
    case .none, .joining: break
    }
  }

  private func logCircuitChange(_ outcome: AttemptResult) {
    let state = core.circuit.state(now: services.clock.monotonic)
    services.logger.notice(
      state == .closed ? "a webhook endpoint has recovered" : "a webhook endpoint is down",
      metadata: ["subscription": "\(subscription.name)", "error": "\(outcome.error ?? "none")"])
  }

  private func disable(_ reason: String) {
    // Disable only once. The state change comes back through `update`.
    if case .disabled = subscription.spec.state { return }
    services.logger.warning(
      "a webhook was disabled",
      metadata: ["subscription": "\(subscription.name)", "reason": "\(reason)"])
    let logger = services.logger
    let name = subscription.name
    services.engine.setState(
      of: subscription, to: .disabled(reason: reason, at: services.clock.now), on: executor
    ) {
      // The core still blocks all requests until the server restarts.
      if case .failure(let error) = $0 {
        logger.error(
          "could not disable a webhook",
          metadata: ["subscription": "\(name)", "error": "\(error)"])
      }
    }
  }

  // MARK: Tests and resends

  /// Posts a message without settling any record, even if the webhook is inactive. `reply` runs on this executor.
  package func postUnsettled(
    _ cause: WebhookAttempt.Cause, _ message: WebhookMessage,
    reply: @escaping (WebhookAttempt) -> Void
  ) {
    guard let setup else { preconditionFailure("the subscription is not a webhook") }
    let startedAt = services.clock.now
    let runner = Confined(self, to: executor)
    let confinedReply = Confined(reply, to: executor)
    sender.send(setup.request(message, at: startedAt)) { result in
      let runner = runner.value
      let outcome = AttemptResult(result, now: runner.services.clock.now)
      runner.metrics.count(outcome.httpClass)
      let attempt = runner.record(outcome.attempt(cause, message, startedAt: startedAt))
      if cause == .resend, attempt.status == .succeeded, runner.isActive { runner.retryNow() }
      confinedReply.value(attempt)
    }
  }

  /// Nil if the subscription is not a webhook or its stream was deleted.
  package var messages: WebhookMessageWriter? { setup?.messages }

  /// Returns a message for `:test`, or nil if `messages` is nil.
  package func testMessage(data: String) -> WebhookMessage? {
    messages?.test(at: services.clock.now, id: random.next(), data: data)
  }

  package var now: Timestamp { services.clock.now }

  package var status: WebhookStatus {
    let now = services.clock.monotonic
    let wall = services.clock.now
    var status = WebhookStatus(
      circuit: core.circuit.state(now: now), concurrency: core.concurrency.current,
      inFlight: inFlight, consecutiveFailures: core.circuit.consecutiveFailures)
    if isActive, let due = core.nextDue(now: now) { status.heldUntil = wall + (due - now) }
    status.lastSuccessAt = lastSuccessAt
    status.lastFailure = lastFailure
    status.failingSince = failingSince
    return status
  }
}
