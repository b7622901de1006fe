// Translates the peer messages whose form differs in version 0.4.0, while a cluster is being upgraded.
import EngineCore
import EngineServices
import NIOCore
import Wire

/// Converts the errors in the responses of other nodes to their cases.
final class TranslatingNetwork: PeerNetwork {
  private let base: any PeerNetwork

  init(_ base: any PeerNetwork) { self.base = base }

  func call(
    _ node: NodeID, _ message: ByteBuffer, within time: Duration, on executor: any Executor,
    reply: @escaping @Sendable (Result<ByteBuffer, PeerError>) -> Void
  ) {
    base.call(node, message, within: time, on: executor) { result in
      reply(result.map { $0.replacingError(inResponseTo: message, with: \.fromSentence) })
    }
  }

  func stream(
    _ node: NodeID, _ message: ByteBuffer, on executor: any Executor,
    receive: @escaping @Sendable (PeerEvent) -> Void
  ) -> PeerStream {
    base.stream(node, message, on: executor, receive: receive)
  }
}

/// Converts the requests of other nodes, and responds with errors that the previous release can decode.
final class TranslatingHost: PeerHost {
  private let base: any PeerHost
  private let hasPreviousNodes: @Sendable () -> Bool

  init(_ base: any PeerHost, while hasPreviousNodes: @escaping @Sendable () -> Bool) {
    self.base = base
    self.hasPreviousNodes = hasPreviousNodes
  }

  func answer(
    _ message: ByteBuffer, on executor: any Executor,
    reply: @escaping @Sendable (ByteBuffer) -> Void
  ) {
    guard hasPreviousNodes() else { return base.answer(message, on: executor, reply: reply) }
    // The change of an inbox arrives as a monitoring question.
    let question = PeerMessageType.nodeQuestion.body(of: message).flatMap {
      try? JSONValue.parse($0)
    }
    let inbox = question?["reload_inbox"]?.asString.map { CatalogNotification(.inbox, $0).message }
    base.answer(inbox ?? message, on: executor) { response in
      reply(response.replacingError(inResponseTo: message, with: \.asSentence))
    }
  }

  func stream(
    _ message: ByteBuffer, on executor: any Executor,
    send: @escaping @Sendable (ByteBuffer?) -> Void
  ) -> PeerStream {
    base.stream(message, on: executor, send: send)
  }
}

extension AppendError {
  private static let closedPrefix = "the stream is closed at offset "
  private static let bucketPrefix = "object storage: "
  private static let sentences: [(error: AppendError, text: String)] = [
    (.streamSequenceStale, "the Stream-Seq is not greater than the previous one"),
    (.epochStartsAboveZero, "a new producer epoch must start with sequence number 0"),
    (.storeReplaced, "another store has taken over from this one"),
  ]

  /// The form in which the previous release sends this error, or nil if it is the same.
  fileprivate var asSentence: AppendError? {
    switch self {
    case .closed(let tail): .device(Self.closedPrefix + tail.description, applied: .no)
    case .bucket(let reason): .unavailable(Self.bucketPrefix + reason, applied: .no)
    default: Self.sentences.first { $0.error == self }.map { .device($0.text, applied: .no) }
    }
  }

  /// The inverse of `asSentence`.
  fileprivate var fromSentence: AppendError? {
    switch self {
    case .device(let text, .no) where text.hasPrefix(Self.closedPrefix):
      UInt64(text.dropFirst(Self.closedPrefix.count)).map { .closed(tail: Offset($0)) }
    case .unavailable(let text, .no) where text.hasPrefix(Self.bucketPrefix):
      .bucket(String(text.dropFirst(Self.bucketPrefix.count)))
    case .device(let text, .no): Self.sentences.first { $0.text == text }?.error
    default: nil
    }
  }
}

extension ByteBuffer {
  /// Returns this response with another error, if `request` was a call to a shard's owner and has failed.
  fileprivate func replacingError(
    inResponseTo request: ByteBuffer, with convert: (AppendError) -> AppendError?
  ) -> ByteBuffer {
    // A read succeeds as a call, and reports its failure as the outcome 4.
    let failedCall = [PeerResponseKind.failed.rawValue]
    let failedRead = [PeerResponseKind.done.rawValue, 4]
    guard let prefix = [failedCall, failedRead].first(where: readableBytesView.starts(with:)),
      let call = try? PeerCall.read(request).call
    else { return self }
    let isRead = if case .read = call { true } else { false }
    var rest = self
    rest.moveReaderIndex(forwardBy: prefix.count)
    var reader = PeerReader(rest)
    guard prefix == failedCall || isRead, let error = (try? AppendError(&reader)).flatMap(convert)
    else { return self }
    var response = ByteBuffer(bytes: prefix)
    error.write(into: &response)
    return response
  }
}
