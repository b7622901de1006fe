// Sends one question to all other nodes, and reports which of them did not answer it.
import EngineCore
import NIOCore
import Wire

/// The reason why a response lacks the data of a node.
package enum MissingReason: String, Sendable {
  case unreachable
  /// The node has no quorum, or is still loading some of the data.
  case notReady = "not_ready"
}

package typealias MissingNodes = [NodeID: MissingReason]

/// The nodes' responses to one request.
package struct NodePoll<Answer: Sendable>: Sendable {
  package var answers: [(node: NodeID, answer: Answer)] = []
  package var missing: MissingNodes = [:]
}

extension Engine {
  /// Sends `question` to the other nodes in the current view, and replies on `executor` within `time`. A single server
  /// does not evaluate `question`.
  /// - Parameter node: The only node to ask, or nil to ask all.
  /// - Parameter decode: Parses the body of a response that `nodeAnswer` built, or returns nil if it is malformed.
  package func pollOtherNodes<Answer: Sendable>(
    _ question: @autoclosure () -> ByteBuffer, only node: NodeID? = nil, within time: Duration,
    on executor: any Executor,
    decode: @escaping @Sendable (ByteBuffer) -> Answer?,
    reply: @escaping @Sendable (NodePoll<Answer>) -> Void
  ) {
    guard let cluster = services.cluster, case let nodes = node.map({ [$0] }) ?? cluster.others,
      !nodes.isEmpty
    else {
      return executor.execute { reply(NodePoll()) }
    }
    let background = settings.background
    let all = JoinAll<Result<ByteBuffer, PeerError>>(nodes.count) { results in
      background {
        var poll = NodePoll<Answer>()
        for (node, result) in zip(nodes, results) {
          guard case .success(var response) = result else {
            poll.missing[node] = .unreachable
            continue
          }
          if response.readInteger() == PeerResponseKind.done.rawValue, let answer = decode(response)
          {
            poll.answers.append((node, answer))
          } else {
            poll.missing[node] = .notReady
          }
        }
        executor.execute { [poll] in reply(poll) }
      }
    }
    let message = question()
    executor.run {
      for (index, node) in nodes.enumerated() {
        cluster.peers.call(node, message, within: time, on: executor) { all.finish(index, $0) }
      }
    }
  }

  /// Builds the response to a question from `pollOtherNodes`.
  package static func nodeAnswer(_ write: (inout ByteBuffer) -> Void) -> ByteBuffer {
    PeerResponse.done(write)
  }
}
