// The client for calls to other cluster nodes over HTTP/2.
import Logging
import NIOCore
import Wire

/// The address of a node's HTTP listener.
package struct PeerAddress: Sendable, Hashable, CustomStringConvertible {
  /// An IP address or host name. An IPv6 address has no brackets.
  package var host: String
  package var port: Int
  package var isTLS: Bool
  package init(host: String, port: Int, isTLS: Bool) {
    self.host = host
    self.port = port
    self.isTLS = isTLS
  }

  /// The address as a URL, such as `https://10.0.0.7:8420`.
  package var description: String { (isTLS ? "https://" : "http://") + authority }
  var authority: String { (host.contains(":") ? "[\(host)]" : host) + ":\(port)" }
}

/// Each event loop has its own connection to each node that it calls, so a call never changes threads.
package final class PeerClients: PeerNetwork {
  let directory: PeerDirectory
  private let loops: [ObjectIdentifier: Confined<PeerLoop>]
  /// Serves callers whose executor is not an event loop.
  private let anyLoop: Confined<PeerLoop>

  /// - Parameters:
  ///   - node: the local node.
  ///   - executors: the event loops that make calls. There must be at least one.
  package init(
    as node: NodeID, secret: PeerSecret, on executors: [EventLoopExecutor], logger: Logger
  ) {
    precondition(!executors.isEmpty, "calls need an event loop")
    let directory = PeerDirectory(node, secret)
    self.directory = directory
    let created = executors.map { Confined(PeerLoop($0.eventLoop, directory, logger), to: $0) }
    loops = Dictionary(
      uniqueKeysWithValues: zip(executors.map { ObjectIdentifier($0.eventLoop) }, created))
    anyLoop = created[0]
  }

  /// Replaces the addresses of all other nodes, and may be called from any thread. Calls in flight to a node that is no
  /// longer listed fail with `.lost`.
  package func know(_ nodes: [NodeID: PeerAddress]) {
    directory.write(nodes)
    for loop in loops.values { loop.executor.execute { loop.value.addressesChanged() } }
  }

  /// Replaces the cluster keys. Connections stay open, except that incoming ones that authenticated with a removed key
  /// are closed within minutes.
  package func use(_ secret: PeerSecret) { directory.secret = secret }

  /// Closes every connection and fails all pending calls. Returns once every event loop has done so.
  package func stop() async {
    directory.write([:])
    for loop in loops.values {
      await withCheckedContinuation { continuation in
        loop.executor.execute {
          loop.value.addressesChanged()
          continuation.resume()
        }
      }
    }
  }

  /// Returns the connections of `executor`'s event loop, or those of `anyLoop` if it has none.
  func loop(of executor: any Executor) -> Confined<PeerLoop> {
    guard let executor = executor as? EventLoopExecutor else { return anyLoop }
    return loops[ObjectIdentifier(executor.eventLoop)] ?? anyLoop
  }

  // MARK: Calls

  package func call(
    _ node: NodeID, _ message: ByteBuffer, within time: Duration, on executor: any Executor,
    reply: @escaping @Sendable (Result<ByteBuffer, PeerError>) -> Void
  ) {
    let loop = loop(of: executor)
    let deadline = NIODeadline.now() + TimeAmount(time)
    loop.executor.run {
      let call = UnaryTransfer(PeerPath.call, message, deadline: deadline) { result in
        executor.run { reply(result) }
      }
      loop.value.gather(call, for: node)
    }
  }

  package func stream(
    _ node: NodeID, _ message: ByteBuffer, on executor: any Executor,
    receive: @escaping @Sendable (PeerEvent) -> Void
  ) -> PeerStream {
    let loop = loop(of: executor)
    let handle = Confined(StreamHandle(), to: loop.executor)
    loop.executor.execute {
      if handle.value.isCancelled { return }
      let feed = PeerStreamCall(PeerPath.stream, message, deadline: .distantFuture) { event in
        executor.run { receive(event) }
      }
      handle.value.feed = feed
      loop.value.send(feed, to: node)
    }
    return PeerStream { loop.executor.run { handle.value.cancel() } }
  }

  private final class StreamHandle {
    weak var feed: PeerStreamCall?
    private(set) var isCancelled = false

    func cancel() {
      isCancelled = true
      feed?.cancel()
    }
  }
}
