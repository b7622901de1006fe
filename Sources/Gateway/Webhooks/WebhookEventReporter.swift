// Appends an event to `_webhook_events` when a webhook goes down, recovers, is disabled or gives up a record.
import Engine
import Logging
import NIOCore
import Wire

/// Derives the events from durable state: the catalog entry and the journal's list of dead letters. A crash can
/// therefore repeat an event, with the same ID, but does not lose it. Confined to the journal's executor.
package final class WebhookEventReporter {
  /// The events that are already in the stream.
  struct Progress: Sendable, Equatable {
    /// The number of dead letters and dropped records.
    var deadLetters = 0
    var disabledAt: Timestamp?
  }

  /// The reported state of the endpoint, and the events about it that are not in the stream yet.
  struct Outages: Sendable {
    var downSince: Timestamp?
    var unreported: [JSONObject] = []
  }

  /// While this many events wait, further outages are not reported.
  private static let unreportedMax = 8
  /// A record header of each event. A dead letter keeps the headers of its record, so this one also marks the copies.
  private static let typeHeader = "millrace-event"
  private static let batchMax = 200
  private static let backoff = Backoff(from: .seconds(1), upTo: .seconds(30))

  private(set) var progress: Progress
  var outages = Outages()
  private let services: WebhookServices
  private let subscription: Subscription
  private let progressed: () -> Void
  private var deadLetterCount = 0
  private var disabled: (reason: String, at: Timestamp)?
  private var isBusy = false
  private var isEnded = false
  private var failures = 0

  /// - Parameter progressed: Called when `progress` has changed and should be stored.
  init(
    _ subscription: Subscription, _ services: WebhookServices, from progress: Progress,
    progressed: @escaping () -> Void
  ) {
    self.subscription = subscription
    self.services = services
    self.progress = progress
    self.progressed = progressed
  }

  private var confined: Confined<WebhookEventReporter> {
    Confined(self, to: subscription.journal.executor)
  }

  func observe(deadLetterCount count: Int) {
    // Events about undeliverable events would never end.
    guard subscription.spec.stream != ResourceName.webhookEventsStream else { return }
    deadLetterCount = count
    // The count goes back if the journal failed before the last dead letters were durable.
    progress.deadLetters = min(progress.deadLetters, count)
    reportNext()
  }

  func observe(_ state: SubscriptionSpec.State) {
    guard case .disabled(let reason, let at) = state else { return }
    disabled = (reason, at)
    reportNext()
  }

  func endpointFailed(_ reason: String, at time: Timestamp) {
    guard outages.downSince == nil, outages.unreported.count < Self.unreportedMax,
      subscription.spec.stream != ResourceName.webhookEventsStream
    else { return }
    outages.downSince = time
    outages.unreported.append(
      event("down", number: time.milliseconds, at: time, ["reason": .string(reason)]))
    reportNext()
  }

  func endpointRecovered(at time: Timestamp) {
    guard let since = outages.downSince.take() else { return }
    outages.unreported.append(
      event("recovered", number: since.milliseconds, at: time, ["down_since": .time(since)]))
    reportNext()
  }

  func end() { isEnded = true }

  private func reportNext() {
    guard !isBusy, !isEnded else { return }
    if !outages.unreported.isEmpty {
      isBusy = true
      return append(outages.unreported, then: progress)
    }
    if let (reason, at) = disabled, at != progress.disabledAt {
      isBusy = true
      let fields: JSONObject = ["reason": .string(reason)]
      let event = event("disabled", number: at.milliseconds, at: at, fields)
      return append([event], then: Progress(deadLetters: progress.deadLetters, disabledAt: at))
    }
    guard progress.deadLetters < deadLetterCount else { return }
    isBusy = true
    let reporter = confined
    services.engine.deadLetters(
      of: subscription, after: String(progress.deadLetters - 1), limit: Self.batchMax,
      on: reporter.executor
    ) {
      switch $0 {
      case .success(let page): reporter.value.report(page.items)
      case .failure(.notFound), .failure(.streamReplaced), .failure(.stopping): reporter.value.end()
      case .failure(let error): reporter.value.retry(after: "\(error)")
      }
    }
  }

  private func report(_ deadLetters: [DeadLetter]) {
    guard let first = deadLetters.first, let last = deadLetters.last else {
      (deadLetterCount, isBusy) = (progress.deadLetters, false)
      return reportNext()
    }
    var events: [JSONObject] = []
    // The journal lists only the most recent dead letters.
    if case let omitted = first.number - progress.deadLetters, omitted > 0 {
      let number = Int64(progress.deadLetters)
      events = [event("events_omitted", number: number, at: first.at, ["count": .int(omitted)])]
    }
    let next = Progress(deadLetters: last.number + 1, disabledAt: progress.disabledAt)
    let name = subscription.spec.stream
    let readsDeadLetters = services.engine
      .subscriptions(using: name, prefix: "", after: nil, limit: .max)
      .contains { $0.spec.deadLetter == name }
    guard readsDeadLetters, let source = services.engine.source(of: subscription) else {
      return append(events + deadLetters.map(event), then: next)
    }
    addEvents(for: deadLetters[...], in: source, to: events, then: next)
  }

  /// Skips the records that are dead letters of events, which would otherwise cause events in an endless loop.
  private func addEvents(
    for deadLetters: ArraySlice<DeadLetter>, in source: Stream, to events: [JSONObject],
    then next: Progress
  ) {
    guard let first = deadLetters.first else { return append(events, then: next) }
    let reporter = confined
    let shard = source.shards[first.shard]
    services.engine.readRecord(at: first.offset, in: shard, on: reporter.executor) { record in
      let reporter = reporter.value
      var isEvent = false
      record?.forEachHeader { name, _ in
        if name.elementsEqual(Self.typeHeader.utf8) { isEvent = true }
      }
      reporter.addEvents(
        for: deadLetters.dropFirst(), in: source,
        to: isEvent ? events : events + [reporter.event(first)], then: next)
    }
  }

  private func event(_ deadLetter: DeadLetter) -> JSONObject {
    var fields = deadLetter.document
    fields["at"] = .none
    return event(
      deadLetter.isDropped ? "dropped" : "dead_lettered", number: Int64(deadLetter.number),
      at: deadLetter.at, fields)
  }

  private func event(_ kind: String, number: Int64, at: Timestamp, _ fields: JSONObject)
    -> JSONObject
  {
    var event: JSONObject = [
      "id": .string("\(subscription.incarnation)-\(kind)-\(number)"),
      "type": .string("webhook.\(kind)"), "time": .time(at),
      "subscription": .string(subscription.name), "stream": .string(subscription.spec.stream),
    ]
    for (name, value) in fields { event[name] = value }
    return event
  }

  // MARK: Appending

  private func append(_ events: [JSONObject], then next: Progress) {
    guard !events.isEmpty else { return finish(next) }
    let (reporter, engine) = (confined, services.engine)
    Self.findStream(in: engine, on: reporter.executor) { found in
      switch found {
      case .failure(let error): reporter.value.retry(after: "\(error)")
      case .success(let stream):
        let draft = reporter.value.frame(of: events)
        engine.append(draft, to: stream.shards[0], if: .none, on: reporter.executor) {
          switch $0 {
          case .success:
            reporter.value.services.totals.countEvents(events.count)
            reporter.value.outages.unreported.removeAll(where: events.contains)
            reporter.value.finish(next)
          case .failure(let error): reporter.value.retry(after: "\(error)")
          }
        }
      }
    }
  }

  private func frame(of events: [JSONObject]) -> FrameDraft {
    var builder = FrameBuilder(valuesBytesHint: 512 * events.count)
    Array(subscription.name.utf8).withUnsafeBytes { key in
      var attributes = RecordAttributes()
      attributes.key = key
      for event in events {
        let headers = [(Self.typeHeader, event["type"]?.asString ?? "")]
        Array(JSONValue.object(event).text().utf8).withUnsafeBytes {
          builder.append($0, attributes, adding: headers)
        }
      }
    }
    return builder.finish()
  }

  private func finish(_ next: Progress) {
    (progress, isBusy, failures) = (next, false, 0)
    guard !isEnded else { return }
    progressed()
    reportNext()
  }

  private func retry(after error: String) {
    guard !isEnded else { return }
    failures += 1
    services.logger.warning(
      "could not write to \(ResourceName.webhookEventsStream); the events will be written later",
      metadata: ["subscription": "\(subscription.name)", "error": "\(error)"])
    let reporter = confined
    reporter.executor.schedule(after: Self.backoff.delay(afterFailures: failures)) {
      reporter.value.isBusy = false
      reporter.value.reportNext()
    }
  }

  /// Replies on `executor` with the stream of events, and creates it if necessary.
  package static func findStream(
    in engine: Engine, on executor: any Executor,
    reply: @escaping @Sendable (Result<Stream, CatalogError>) -> Void
  ) {
    var fields = StreamFields()
    fields.isHistory = true
    fields.retentionBytes = .set(64 << 20)
    engine.findOrCreateStream(ResourceName.webhookEventsStream, fields, on: executor, reply: reply)
  }
}
