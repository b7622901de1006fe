// Delivers a subscription's messages to one consumer as server-sent events.
import GatewayCore
import NIOCore
import SubscriptionRuntime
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
  var lastWriteTick: Int
  let exchange: any Exchange
  let readers: LiveReaders<MessageReader>
  private let request: Request
  private let subscription: Subscription
  private let query: MessageQuery
  private var text: MessageEncoder
  private var phase = Phase.attaching
  /// The number of deliveries that were written but whose credit was not yet returned to the subscription.
  private var unreportedCredit = 0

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
    readers = request.loop.messages
    text = MessageEncoder(.events, salt: subscription.incarnation)
    lastWriteTick = readers.heartbeat.tick
  }

  func start() {
    readers.add(self)
    listen()
    var options = ConsumerOptions(
      name: query.consumer, kind: .sse, share: query.share, credit: Self.deliveriesMax)
    options.bytesMax = Self.deliveryBytesMax
    let reader = Confined(self, to: readers.executor)
    request.engine.attach(subscription, options, on: readers.executor) {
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
      request.start(200, ReadFormat.events.liveHeaders)
      sendOpen(["subscription": subscription.name, "consumer": query.consumer])
    case (.success(let attachment), _):
      // The client disconnected or the server began to stop while attaching.
      attachment.close()
    case (.failure(let error), .attaching):
      close()
      ReadHandlers.fail(request, isEvents: true, Problem(error))
    case (.failure, _): break
    }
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
      pump()
    case .ended(let reason): end(reason)
    }
  }

  /// Returns credit once half of it is used, which is cheaper than one call per delivery.
  func pump() {
    guard unreportedCredit >= Self.deliveriesMax / 2, !isSlow,
      case .attached(let attachment) = phase
    else { return }
    attachment.more(unreportedCredit)
    unreportedCredit = 0
  }

  func ticked() {
    guard case .attached = phase else { return }
    pump()
    sendHeartbeatIfDue()
  }

  // MARK: Ending

  func end() { end(.stopping) }

  /// Ends the response because the subscription has ended or the server is stopping.
  func end(_ reason: ConsumerEnd) {
    if case .attaching = phase {
      close()
      return ReadHandlers.fail(request, isEvents: true, .stopping)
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
    exchange.finish(problem, retry: settings.errorRetryDelay)
  }

  /// Detaches the consumer, which releases its unsettled messages immediately.
  func close() {
    switch phase {
    case .closed: return
    case .attaching: break
    case .attached(let attachment): attachment.close()
    }
    phase = .closed
    readers.remove(self)
    exchange.removeCallbacks()
  }
}

final class MessageHub: LiveReaders<MessageReader> {
  private var pulls = SlotList<PullResponse>()

  convenience init(on executor: any Executor, metrics: LoopMetrics, settings: TailSettings) {
    self.init(.messages, on: executor, metrics: metrics, settings: settings)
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
