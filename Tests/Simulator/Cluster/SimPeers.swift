// Implements `PeerNetwork` for one node on the simulated network.
import Engine
import NIOCore
import Wire

final class SimPeers: PeerNetwork {
  private let held: Held<(network: SimNetwork, nodes: [SimNode])>
  private let name: String

  /// - Parameter nodes: All nodes of the cluster, including those that are down.
  init(_ network: SimNetwork, from name: String, to nodes: [SimNode]) {
    held = Held((network, nodes))
    self.name = name
  }

  private func find(_ node: NodeID) -> SimNode {
    guard let found = held.value.nodes.first(where: { $0.id == node }) else {
      preconditionFailure("there is no node \(node)")
    }
    return found
  }

  func call(
    _ node: NodeID, _ message: ByteBuffer, within time: Duration, on executor: any Executor,
    reply: @escaping @Sendable (Result<ByteBuffer, PeerError>) -> Void
  ) {
    held.value.network.request(
      find(node), from: name, within: time, on: executor,
      serve: { process, loop, response in
        process.engine.answer(message, on: loop, reply: response)
      },
      reply: reply)
  }

  func stream(
    _ node: NodeID, _ message: ByteBuffer, on executor: any Executor,
    receive: @escaping @Sendable (PeerEvent) -> Void
  ) -> PeerStream {
    held.value.network.stream(
      find(node), from: name, on: executor,
      serve: { process, loop, send in
        let stream = process.engine.stream(message, on: loop, send: send)
        return { stream.cancel() }
      },
      receive: { (event: SimNetwork.Event<ByteBuffer>) in
        switch event {
        case .message(let message): receive(.message(message))
        case .ended(let error): receive(.ended(error))
        }
      })
  }
}
