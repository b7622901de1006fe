// Asks the owner of a subscription, on any node, which work the expiry of its stream would destroy.
import NIOCore
import Synchronization
import Wire

package struct PendingWork: Sendable {
  /// The unsettled records, including those that the subscription's filter has not seen yet.
  package var records: Int
  /// Whether a consumer holds a lease, or the server has a retry, a webhook or a dead letter to send.
  package var isInProgress: Bool

  package init(records: Int, isInProgress: Bool) {
    self.records = records
    self.isInProgress = isInProgress
  }
}

package struct PendingWorkCall: Sendable {
  /// Receives nil if the subscription's state is unavailable.
  package typealias Reply = @Sendable (PendingWork?) -> Void
  package typealias Inspect = @Sendable (Engine, Subscription, @escaping Reply) -> Void

  private final class Inspector: Sendable {
    let inspect = Mutex<Inspect?>(nil)
  }

  private let engine: Engine
  private var inspector: Inspector { engine.attachments.value(Inspector.init) }

  package init(_ engine: Engine) { self.engine = engine }

  /// Sets the function that inspects a subscription of this node, which belongs to a higher module.
  package func serve(with inspect: @escaping Inspect) {
    inspector.inspect.withLock { $0 = inspect }
  }

  /// Replies on any thread.
  package func ask(
    about subscription: Subscription, on executor: any Executor, reply: @escaping Reply
  ) {
    guard let cluster = engine.services.cluster,
      case .node(let node) = engine.home(of: subscription.journal)
    else { return inspect(subscription, reply: reply) }
    var message = PeerMessageType.pendingWork.emptyMessage
    message.writePeer(subscription.name)
    message.writePeer(number: subscription.incarnation)
    cluster.peers.call(node, message, within: .seconds(5), on: executor) { outcome in
      guard case .success(let response) = outcome,
        case .success(let work)? = try? PeerResponse.read(response, Self.read)
      else { return reply(nil) }
      reply(work)
    }
  }

  private static func read(_ reader: inout PeerReader) throws(PeerDecodingError) -> PendingWork {
    PendingWork(records: try reader.count(), isInProgress: try reader.count() == 1)
  }

  /// Returns false, without replying, unless `message` comes from `ask`.
  package func answers(
    _ message: ByteBuffer, on executor: any Executor,
    reply: @escaping @Sendable (ByteBuffer) -> Void
  ) -> Bool {
    guard var reader = PeerMessageType.pendingWork.body(of: message).map({ PeerReader($0) }),
      let name = try? reader.text(), let incarnation = try? reader.number()
    else { return false }
    inspect(engine.subscription(named: name).flatMap { $0.incarnation == incarnation ? $0 : nil }) {
      work in
      let response = work.map { work in
        PeerResponse.done {
          $0.writePeer(work.records)
          $0.writePeer(work.isInProgress ? 1 : 0)
        }
      }
      executor.execute { reply(response ?? PeerResponse.elsewhere()) }
    }
    return true
  }

  private func inspect(_ subscription: Subscription?, reply: @escaping Reply) {
    guard let subscription, let inspect = inspector.inspect.withLock({ $0 }) else {
      return reply(nil)
    }
    inspect(engine, subscription, reply)
  }
}
