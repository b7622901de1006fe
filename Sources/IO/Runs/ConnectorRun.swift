// What a run of a connector is, whichever way its records go: begun, perhaps stopped, ended once.
import Engine
import NIOCore
import Wire

enum RunEnd: Equatable {
  /// It did all that it was to do.
  case done
  /// It was told to stop, and everything that was to be kept is durable.
  case stopped
  case failed(ConnectorFault)
  /// Another run of the same connector has begun: this one wrote nothing more.
  case fenced
}

/// Lives on its connector's executor.
protocol ConnectorRun: AnyObject {
  /// Ends it soon; `ended` follows.
  func stop()
}

/// Whoever a run reports to, on the same executor.
protocol RunClient: AnyObject {
  /// Records went through: from a source they are durable, to a sink they are written.
  func run(moved records: Int, bytes: Int)
  /// What is at `place` or before it will not be done again, not after a crash either.
  func run(checkpointed place: ByteBuffer?)
  func run(logs level: LogLevel, _ message: String)
  /// A line that is no message of the protocol, or a record of a stream that nobody asked for.
  func runSentInvalidLine(_ line: String)
  /// A source's record was not appended, because it is malformed or its stream was not requested.
  func runIgnoredRecord()
  /// A source's record was invalid JSON, and is appended with changed values.
  func runRepairedRecord()
  /// The connector changed the fields in `update` of its own configuration.
  func run(changedConfig update: JSONValue)
  /// Nothing is left of it.
  func run(ended end: RunEnd)
}

/// What both kinds of runs work with.
struct RunServices {
  var engine: Engine
  var executor: any Executor
  var eventLoop: any EventLoop
  var processes: ProcessHost
  var clock: any TimeSource
}

extension ConnectorFault {
  /// To take it for none would give everything a second time.
  static let unreadablePlace = ConnectorFault(
    .configuration,
    "This version cannot read the connector's checkpoint. Run the version that wrote it, or reset "
      + "the connector to start from the beginning.")
}

extension CheckpointFailure {
  /// Like `end`, but names the NATS limit if the store of a cluster caused the failure.
  func end(in engine: Engine) -> RunEnd {
    guard let limit = engine.storageLimit else { return end }
    switch (self, end) {
    case (.append(.diskFull), _):
      return .failed(ConnectorFault(.transient, "Records could not be appended: \(limit)."))
    case (.append(.tooLarge), .failed(var fault)):
      fault.message += " To raise the limit, increase max_payload on every NATS server."
      return .failed(fault)
    default: return end
    }
  }

  var end: RunEnd {
    switch self {
    case .fenced: .fenced
    case .stopping: .stopped
    case .refused(let reason): .failed(ConnectorFault(.transient, reason))
    case .streamGone:
      .failed(
        ConnectorFault(
          .configuration,
          "A stream that the connector uses was deleted. A new stream with the same name is a "
            + "different stream, so delete and recreate the connector."))
    case .append(.tooLarge(let bytes, let bytesMax)):
      .failed(
        ConnectorFault(
          .configuration,
          "A record or state needs \(bytes) bytes, which exceeds the limit of \(bytesMax) bytes."))
    case .append(let error):
      .failed(ConnectorFault(.transient, "Records could not be appended: \(error)."))
    case .read(let error):
      .failed(ConnectorFault(.transient, "The checkpoint could not be read: \(error)."))
    case .shortened(let shard, let tail, let place):
      .failed(
        ConnectorFault(
          .transient,
          "Shard \(shard) of the stream has lost its most recent records: it ends at offset "
            + "\(tail), but was already read up to \(place)."))
    }
  }
}

extension ConnectorLine {
  /// Passes on what any connector may say at any time; true if that was all there is to it.
  func report(to client: any RunClient, line: UnsafeRawBufferPointer) -> ConnectorFault? {
    switch self {
    case .message(type: "LOG", let message):
      let log = message["log"]
      client.run(
        logs: LogLevel(airbyte: log?["level"]?.asString), log?["message"]?.asString ?? "")
    case .message(type: "TRACE", let message):
      guard let error = message["trace"]?["error"] else { return nil }
      client.run(logs: .error, ConnectorFault.story(of: error))
      return ConnectorFault(trace: error)
    case .message(type: "CONTROL", let message):
      if let config = message.renewedConfig { client.run(changedConfig: config) }
    case .other where !line.isEmpty:
      client.runSentInvalidLine(String(decoding: line, as: UTF8.self))
    case .record, .state, .message, .other: break
    }
    return nil
  }
}
