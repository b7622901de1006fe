// The monitoring questions that a node asks all nodes, including itself, in order to answer for the whole cluster.
import Engine
import NIOCore
import Wire

/// Questions and answers are JSON, so that a later version can add fields.
enum NodeQuestion: Sendable {
  case history(points: Int)
  /// Asks for the problems that these scopes may see.
  case problems(Scopes)
  /// Asks for the counts and latest rejections of an inbox.
  case inboxActivity(String)
  /// Asks for the rejected appends of a stream. `generation` is nil if the stream does not exist.
  case streamRejections(String, generation: UInt64?)
  /// Asks the node to forget the error messages of the streams' rejected appends, which can quote records.
  case forgetRejections([String])
  /// Asks the node to respond once the dead letters that it has built for the streams are appended.
  case awaitDeadLetters([String])
  /// Asks when each of the inboxes last accepted an event.
  case inboxesAccepted([String])
  /// Asks for the statistics of those of the subscriptions that the node owns.
  case subscriptions([(name: String, incarnation: UInt64)])
  /// Asks for the status of those of the queries and views, by incarnation, that the node runs.
  case queries(Set<UInt64>)
  /// Asks for the problems of unreadable shards, as these scopes may see them.
  case unreadableShards(Scopes)
  /// Asks the owner of a shard to verify a part of it.
  case verify(VerificationStep, includesBucket: Bool)

  /// The message type. It differs from the first byte of every other peer message.
  fileprivate static let messageType = PeerMessageType.nodeQuestion.rawValue
  /// Leaves a node time for its own survey of the shards, and for loading idle subscriptions.
  fileprivate static let timeout = Duration.seconds(3)

  var message: ByteBuffer {
    let document: JSONValue =
      switch self {
      case .history(let points): ["history": .int(points)]
      case .inboxActivity(let name): ["inbox_activity": .string(name)]
      case .streamRejections(let name, let generation):
        ["stream_rejections": .string(name), "generation": .string(generation?.description ?? "")]
      case .forgetRejections(let names): ["forget_rejections": .array(names.map(JSONValue.string))]
      case .awaitDeadLetters(let names): ["await_dead_letters": .texts(names)]
      case .inboxesAccepted(let names): ["inboxes_accepted": .array(names.map(JSONValue.string))]
      case .problems(let scopes): ["problems": .string(scopes.text)]
      case .subscriptions(let all):
        ["subscriptions": .array(all.map { [.string($0.name), "\($0.incarnation)"] })]
      case .unreadableShards(let scopes): ["unreadable_shards": .string(scopes.text)]
      case .verify(let step, let bucket): ["verify": .string(step.text), "bucket": .bool(bucket)]
      case .queries(let all): ["queries": .array(all.map { "\($0)" })]
      }
    var buffer = ByteBuffer(integer: Self.messageType)
    document.write(into: &buffer)
    return buffer
  }

  /// Returns nil if the message is not a question that this version knows.
  fileprivate init?(_ message: ByteBuffer) {
    var message = message
    guard message.readInteger() == Self.messageType, let document = try? JSONValue.parse(message)
    else { return nil }
    if let points = document["history"]?.asInteger {
      self = .history(points: Int(points))
    } else if let scopes = document["problems"]?.asString.flatMap({ Scopes($0) }) {
      self = .problems(scopes)
    } else if let name = document["inbox_activity"]?.asString {
      self = .inboxActivity(name)
    } else if let name = document["stream_rejections"]?.asString {
      self = .streamRejections(
        name, generation: document["generation"]?.asString.flatMap { UInt64($0) })
    } else if let names = document["forget_rejections"]?.asTexts {
      self = .forgetRejections(names)
    } else if let names = document["await_dead_letters"]?.asTexts {
      self = .awaitDeadLetters(names)
    } else if let names = document["inboxes_accepted"]?.asTexts {
      self = .inboxesAccepted(names)
    } else if let all = document["subscriptions"]?.asArray {
      self = .subscriptions(
        all.map { ($0[0]?.asString ?? "", $0[1]?.asString.flatMap { UInt64($0) } ?? 0) })
    } else if let all = document["queries"]?.asTexts {
      self = .queries(Set(all.compactMap { UInt64($0) }))
    } else if let scopes = document["unreadable_shards"]?.asString.flatMap({ Scopes($0) }) {
      self = .unreadableShards(scopes)
    } else if let step = document["verify"]?.asString.flatMap({ VerificationStep(text: $0) }) {
      self = .verify(step, includesBucket: document["bucket"] == true)
    } else {
      return nil
    }
  }

  /// Replies on any thread with this node's answer.
  fileprivate func answer(
    _ gateway: Gateway, on executor: any Executor, reply: @escaping @Sendable (JSONValue) -> Void
  ) {
    switch self {
    case .history(let points):
      let history = gateway.monitor.history.withLock { $0 }
      reply(history.answer(count: points, now: gateway.clock.monotonic))
    case .problems(let scopes):
      gateway.monitor.problems.answer(for: scopes, gateway, on: executor, reply: reply)
    case .inboxActivity(let name):
      reply(gateway.engine.inbox(named: name)?.localActivity.report ?? [:])
    case .streamRejections(let name, let generation):
      reply(StreamRejections.local(of: name, generation: generation, gateway))
    case .forgetRejections(let names):
      StreamRejections.forgetDetails(of: names, gateway)
      reply([:])
    case .awaitDeadLetters(let names):
      gateway.engine.waitForDeadLetters(to: Set(names)) { reply([:]) }
    case .inboxesAccepted(let names): reply(InboxHealth.localAcceptances(of: names, gateway.engine))
    case .unreadableShards(let scopes):
      gateway.engine.settings.background { reply(ShardHealth.answer(for: scopes, gateway)) }
    case .verify(let step, let includesBucket):
      step.answer(includesBucket: includesBucket, gateway.engine, reply: reply)
    case .queries(let wanted): reply(QueryDocument.localStatuses(of: wanted, gateway))
    case .subscriptions(let wanted):
      let subscriptions = wanted.compactMap { name, incarnation in
        gateway.engine.subscription(named: name).flatMap {
          $0.incarnation == incarnation ? $0 : nil
        }
      }
      SubscriptionHealth.collect(subscriptions, gateway, on: executor) { found in
        reply(
          .array(
            found.compactMap { health in
              health.document.map { [.string(health.subscription.name), $0] }
            }))
      }
    }
  }
}

extension Request {
  typealias NodeAnswers = (answers: [(node: NodeID, answer: JSONValue)], missing: MissingNodes)

  /// Returns the responses of all nodes. The first response is this node's.
  nonisolated(nonsending) func askNodes(_ question: NodeQuestion) async -> NodeAnswers {
    let node = loop.gateway.cluster.report.node
    return await wait { reply in
      let all = JoinAll<NodeAnswers>(2) { reply(($0[0].answers + $0[1].answers, $0[1].missing)) }
      engine.pollOtherNodes(
        question.message, within: NodeQuestion.timeout, on: executor,
        decode: { try? JSONValue.parse($0) }, reply: { all.finish(1, ($0.answers, $0.missing)) })
      question.answer(loop.gateway, on: executor) { all.finish(0, ([(node, $0)], [:])) }
    }
  }
}

/// Answers the monitoring questions of other nodes, and passes all other messages on.
final class MonitoringPeerHost: PeerHost {
  private struct Owner: Sendable {
    weak var gateway: Gateway?
  }
  private let owner: Owner
  private let next: any PeerHost

  init(_ gateway: Gateway, next: any PeerHost) {
    owner = Owner(gateway: gateway)
    self.next = next
  }

  func answer(
    _ message: ByteBuffer, on executor: any Executor,
    reply: @escaping @Sendable (ByteBuffer) -> Void
  ) {
    guard let question = NodeQuestion(message), let gateway = owner.gateway else {
      return next.answer(message, on: executor, reply: reply)
    }
    question.answer(gateway, on: executor) { answer in
      let response = Engine.nodeAnswer { answer.write(into: &$0) }
      executor.execute { reply(response) }
    }
  }

  func stream(
    _ message: ByteBuffer, on executor: any Executor,
    send: @escaping @Sendable (ByteBuffer?) -> Void
  ) -> PeerStream {
    next.stream(message, on: executor, send: send)
  }
}

extension Rights {
  /// The rights that allow a client to see the health and the names of nodes.
  static let monitoring: Rights = [.metrics, .cluster]
}

extension Request {
  /// Builds `missing_nodes` from the nodes that did not answer, and from the dead ones, which were not asked.
  /// - Parameter period: How far back the response's data goes. A node that died earlier has no part in it.
  func missingNodes(_ missing: MissingNodes, period: Duration = .seconds(300)) -> JSONValue {
    var missing = missing
    let (report, now) = (loop.gateway.cluster.report, loop.gateway.clock.now)
    for node in report.nodes where node.status == .dead && now - node.since < period {
      missing[node.id] = .unreachable
    }
    if !engine.ownership.isServing { missing[report.node] = .notReady }
    guard access.scopes.allow(.monitoring) else {
      let reasons = Set(missing.values.map(\.rawValue)).sorted()
      return .array(reasons.map { ["node": .null, "reason": .string($0)] })
    }
    return .array(
      missing.sorted { $0.key < $1.key }.map {
        ["node": .string($0.key.text), "reason": .string($0.value.rawValue)]
      })
  }
}
