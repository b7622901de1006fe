// Parses JetStream's responses: batched reads, errors, acknowledgements and messages encoded as JSON.
import NIOCore
import Synchronization
import Wire

final class JetStreamBatch: Sendable {
  enum Progress {
    case unfinished
    case finished([LoggedMessage])
    /// No replica of the log responded.
    case noResponders
    case refused(String)
  }
  /// The limit for one response. The byte limit is reached first unless the messages are tiny.
  private static let messagesMax: Int64 = 20_000

  private let names: JetStreamNames
  private let messages = Mutex<[LoggedMessage]>([])
  init(_ names: JetStreamNames) { self.names = names }

  func request(subject: String?, from sequence: UInt64, bytesMax: Int) -> ByteBuffer {
    var body: JSONObject = [
      "seq": .integer(Int64(max(sequence, 1))), "batch": .integer(Self.messagesMax),
      "max_bytes": .integer(Int64(max(bytesMax, 1))),
    ]
    if let subject { body["next_by_subj"] = .string(names.subject(subject)) }
    return JSONValue.object(body).bytes
  }

  /// The messages received so far, in order and without gaps.
  var received: [LoggedMessage] { messages.withLock { $0 } }

  func receive(_ response: borrowing NatsMessage) -> Progress {
    switch response.status {
    case nil: break
    // The batch has ended, or the log has no messages from this sequence number on.
    case 204, 404: return .finished(received)
    case 503: return .noResponders
    case let status?: return .refused("\(status) \(response.header("Description") ?? "")")
    }
    guard let sequence = response.header("Nats-Sequence").flatMap({ UInt64($0) }),
      let subject = response.header("Nats-Subject")
    else { return .refused("a message has no sequence number") }
    let before = response.header("Nats-Last-Sequence").flatMap { UInt64($0) } ?? 0
    let message = LoggedMessage(response, sequence: sequence, subject: names.ownSubject(subject))
    return messages.withLock { messages in
      // A broken connection between two servers may have dropped messages.
      guard before == messages.last?.sequence ?? 0 else { return .finished(messages) }
      messages.append(message)
      return .unfinished
    }
  }
}

/// An error response from JetStream, or a missing response.
struct JetStreamFailure: Error {
  /// The code from the NATS server's errors.json, or 0 if there was no response.
  var code: Int64
  /// An HTTP-style status code.
  var status: Int64
  var text: String

  static func silence(_ reason: String) -> JetStreamFailure {
    JetStreamFailure(code: 0, status: 503, text: reason)
  }

  /// A stream with this name exists with a different configuration.
  static let exists: Int64 = 10058
  static let noMessage: Int64 = 10037
  /// There are fewer servers than replicas. Some may still be starting.
  static let noPeers: Int64 = 10005

  /// The message had no effect, because a duplicate (10158) or another message with the same expected sequence number
  /// (10164) is being replicated and may still fail.
  var isReplicating: Bool { code == 10158 || code == 10164 }

  var logError: ReplicatedLogError {
    switch code {
    // The expected last sequence number of the stream or subject was wrong.
    case 10071: .sequenceMoved
    case _ where isReplicating: .undecided(text)
    case 10059: .noLog
    // A server is starting or unreachable, which is temporary.
    case Self.noPeers: .undecided(text)
    // A limit of the account, server or stream was reached. NATS checks these before it replicates a message.
    case 10002, 10023, 10028, 10047: .full(limitReached ?? text)
    case 10077 where text.hasPrefix("maximum"): .full(text)
    default: status >= 500 ? .undecided(text) : .refused(limitReached ?? text)
    }
  }
}

enum JetStreamHeader {
  static let messageID = "Nats-Msg-Id"
  static let expectedStream = "Nats-Expected-Stream"
  static let expectedLast = "Nats-Expected-Last-Sequence"
  static let expectedLastOfSubject = "Nats-Expected-Last-Subject-Sequence"
  /// The header that NATS key-value buckets use, so that NATS tools display deletions correctly.
  static let operation = "KV-Operation"
  static let removal = "DEL"
  /// An upper bound on the total size of these headers.
  static let bytesMax = 4096
}

enum JetStreamResponse {
  /// Returns the response's document, or the error that it contains.
  static func parse(_ payload: ByteBuffer) -> Result<JSONValue, JetStreamFailure> {
    guard let document = try? JSONValue.parse(payload) else {
      return .failure(.silence("the JetStream response is not valid JSON"))
    }
    guard let error = document["error"] else { return .success(document) }
    return .failure(
      JetStreamFailure(
        code: error["err_code"]?.asInteger ?? 0, status: error["code"]?.asInteger ?? 500,
        text: error["description"]?.asString ?? "JetStream returned an error without a description")
    )
  }

  /// Returns the sequence number from an acknowledgement by `stream`.
  static func acknowledged(_ payload: ByteBuffer, by stream: String)
    -> Result<UInt64, JetStreamFailure>
  {
    parse(payload).flatMap { response in
      guard response["stream"]?.asString == stream, let number = response["seq"]?.asInteger,
        number > 0
      else { return .failure(.silence("unexpected acknowledgement: \(response.text())")) }
      return .success(UInt64(number))
    }
  }

  /// Decodes a response to `STREAM.MSG.GET`. Returns nil if its format is unexpected.
  static func message(in response: JSONValue, _ names: JetStreamNames) -> LoggedMessage? {
    guard let message = response["message"], let number = message["seq"]?.asInteger,
      let subject = message["subject"]?.asString,
      let data = Base64.decode(message["data"]?.asString ?? ""),
      let headers = Base64.decode(message["hdrs"]?.asString ?? "")
    else { return nil }
    let lines = String(decoding: headers, as: UTF8.self).split(separator: "\r\n")
    func header(_ name: String) -> String? {
      let line = lines.first { $0.hasPrefix(name + ":") }
      return line.map { String($0.dropFirst(name.count + 1).drop { $0 == " " }) }
    }
    return LoggedMessage(
      sequence: UInt64(number), subject: names.ownSubject(subject),
      messageID: header(JetStreamHeader.messageID),
      isRemoval: header(JetStreamHeader.operation) == JetStreamHeader.removal,
      payload: ByteBuffer(bytes: data))
  }
}

extension LoggedMessage {
  init(_ message: borrowing NatsMessage, sequence: UInt64, subject: String) {
    self.init(
      sequence: sequence, subject: subject, messageID: message.header(JetStreamHeader.messageID),
      isRemoval: message.header(JetStreamHeader.operation) == JetStreamHeader.removal,
      payload: message.payload)
  }
}

extension NatsExchange {
  /// Sends a request to JetStream's JSON API.
  func call(
    _ operation: String, _ body: JSONValue, maxWait: Duration,
    reply: @escaping @Sendable (Result<JSONValue, JetStreamFailure>) -> Void
  ) {
    request(
      "$JS.API.\(operation)", [body.bytes], maxWait: maxWait,
      receive: { response in
        reply(
          response.status == nil
            ? JetStreamResponse.parse(response.payload)
            : .failure(.silence("JetStream currently has no leader")))
        return true
      }, fail: { reply(.failure(.silence($0))) })
  }
}

extension JSONValue {
  var bytes: ByteBuffer {
    var buffer = ByteBuffer()
    write(into: &buffer)
    return buffer
  }
}
