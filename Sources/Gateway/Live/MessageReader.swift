// Delivers a subscription's messages to one consumer as server-sent events.
import Engine
import NIOCore
import Wire

struct MessageQuery {
  /// The name shown in the list of consumers.
  var consumer = ""
  /// The consumer's limit on unsettled messages, or nil for a fair share of the subscription's `max_in_flight`.
  var share: Int?
}

/// Attaches to the subscription, starts the response, and writes each delivery as it arrives. Credit-based flow control
/// pauses deliveries while the client is slow.
final class MessageReader: LiveReader {
  var listSlot = 0
  private let request: Request
  private let exchange: any Exchange
  private let subscription: Subscription
  private let query: MessageQuery
  private let hub: MessageHub
  private var text: MessageEncoder
  private var phase = Phase.attaching
  /// The number of deliveries that were written but whose credit was not yet returned to the subscription.
  private var unreportedCredit = 0
  private var lastWriteTick: Int

  private enum Phase {
    case attaching
    case attached(Attachment)
    case closed
  }

  /// The maximum frame bytes in one delivery, which limits the size of one socket write.
  static let deliveryBytesMax = 256 << 10
  /// The maximum number of deliveries between the subscription and the client's socket.
  static let deliveriesMax = 8

  init(_ request: Request, _ subscription: Subscription, _ query: MessageQuery) {
    self.request = request
    exchange = request.exchange
    self.subscription = subscription
    self.query = query
    hub = request.loop.messages
    text = MessageEncoder(.events, salt: subscription.incarnation)
    lastWriteTick = hub.heartbeat.tick
  }

  func start() {
    hub.add(self)
    exchange.onClose = { [self] in close() }
    var options = ConsumerOptions(
      name: query.consumer, kind: .sse, share: query.share, credit: Self.deliveriesMax)
    options.bytesMax = Self.deliveryBytesMax
    let reader = Confined(self, to: hub.executor)
    request.engine.attach(subscription, options, on: hub.executor) {
      reader.value.receive($0)
    } reply: {
      reader.value.receive($0)
    }
  }

  private func receive(_ result: Result<Attachment, SubscriptionError>) {
    switch (result, phase) {
    case (.success(let attachment), .attaching) where attachment.isFinished:
      // This status stops a browser from reconnecting.
      attachment.close()
      close()
      request.respond(204, Headers(), nil)
    case (.success(let attachment), .attaching):
      phase = .attached(attachment)
      begin()
    case (.success(let attachment), _):
      // The client disconnected or the server began to stop while attaching.
      attachment.close()
    case (.failure(let error), .attaching):
      close()
      MessageHandlers.fail(request, Problem(error))
    case (.failure, _): break
    }
  }

  private func begin() {
    request.start(200, ReadFormat.events.liveHeaders)
    exchange.onDrain = { [self] in grantCredit() }
    let settings = hub.settings
    send(
      BodyChunk { buffer in
        LiveEventEncoder.writeOpen(
          ["subscription": subscription.name, "consumer": query.consumer],
          heartbeat: settings.heartbeatInterval, retry: settings.reconnectDelay, into: &buffer)
      })
  }

  // MARK: Messages

  private func receive(_ event: ConsumerEvent) {
    guard case .attached = phase else { return }
    switch event {
    case .delivery(let delivery):
      send(
        BodyChunk(bytesHint: MessageEncoder.bytesHint(delivery)) { text.write(delivery, into: &$0) }
      )
      unreportedCredit += 1
      grantCredit()
    case .ended(let reason): end(reason)
    }
  }

  private var isSlow: Bool { exchange.unsentBytes > hub.settings.unsentBytesMax }

  /// Returns credit once half of it is used, which is cheaper than one call per delivery.
  private func grantCredit() {
    guard unreportedCredit >= Self.deliveriesMax / 2, !isSlow,
      case .attached(let attachment) = phase
    else { return }
    attachment.more(unreportedCredit)
    unreportedCredit = 0
  }

  private func send(_ chunk: BodyChunk) {
    lastWriteTick = hub.heartbeat.tick
    exchange.write(chunk)
  }

  func ticked() {
    guard case .attached = phase else { return }
    // `onDrain` fires only after the transport has buffered output, so also check on each tick.
    grantCredit()
    guard !isSlow, hub.heartbeat.isDue(since: lastWriteTick) else { return }
    send(LiveEventEncoder.heartbeat(.events(EventFormat())))
  }

  // MARK: Ending

  func end() { end(.stopping) }

  /// Ends the response because the subscription has ended or the server is stopping.
  func end(_ reason: ConsumerEnd) {
    if case .attaching = phase {
      close()
      return MessageHandlers.fail(request, .stopping)
    }
    guard case .attached = phase else { return }
    switch reason {
    case .closed: finish("closed")
    case .deleted: finish("deleted")
    case .streamReplaced: finish("stream_deleted")
    case .wrongDelivery: finish("delivery_changed")
    case .stopping:
      fail(
        Problem(
          .stopping, "The server is shutting down. Reconnect after the delay in the retry field."))
    case .failed(let reason): fail(Problem(.storageFailed, reason))
    }
  }

  /// Ends the response permanently. A reconnect gets a status other than 200, which stops a browser from retrying.
  private func finish(_ reason: StaticString) {
    close()
    exchange.write(
      BodyChunk { buffer in
        buffer.writeStaticString("event: end\ndata: {\"reason\":\"")
        buffer.writeStaticString(reason)
        buffer.writeStaticString("\"}\n\n")
      })
    exchange.finish()
  }

  private func fail(_ problem: Problem) {
    close()
    exchange.finish(problem, retry: hub.settings.errorRetryDelay)
  }

  /// Detaches the consumer, which releases its unsettled messages immediately.
  private func close() {
    switch phase {
    case .closed: return
    case .attaching: break
    case .attached(let attachment): attachment.close()
    }
    phase = .closed
    hub.remove(self)
    exchange.onDrain = nil
    exchange.onClose = nil
  }
}

final class MessageHub: LiveReaders<MessageReader> {
  private var pulls = SlotList<PullResponse>()

  init(on executor: any Executor, metrics: LoopMetrics, settings: TailSettings) {
    super.init(.messages, on: executor, metrics: metrics, settings: settings)
  }

  func add(_ pull: PullResponse) {
    pulls.compact()
    pulls.add(pull)
    metrics.countLive(.pull, 1)
  }

  func remove(_ pull: PullResponse) {
    pulls.remove(pull)
    metrics.countLive(.pull, -1)
  }

  /// Also completes waiting pulls.
  override func drain() {
    super.drain()
    for slot in 0..<pulls.end { pulls[slot]?.end() }
  }
}
