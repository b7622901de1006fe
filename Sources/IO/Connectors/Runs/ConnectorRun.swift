// Defines the interface that source runs and sink runs share.
import EngineCore
import NIOCore
import RunJournals
import Wire

package enum RunEnd: Equatable {
  /// The run completed successfully.
  case done
  /// The run was asked to stop, and everything that it committed is durable.
  case stopped
  case failed(ConnectorFailure)
  /// Another run of the same connector has started, so this one stopped writing.
  case fenced
}

/// Confined to its connector's executor.
package protocol ConnectorRun: AnyObject {
  /// Asks the run to stop. The client then receives `run(ended:)`.
  func stop()
  /// Whether the program has made no progress for so long that an operator should know.
  var isStalled: Bool { get }
}

/// Receives a run's events on the run's executor.
package protocol RunClient: AnyObject {
  /// Records from a source became durable, or records were written to a destination.
  func run(moved records: Int, bytes: Int)
  /// The position is durable, so the work before it will not be repeated, even after a crash.
  func run(checkpointed position: ByteBuffer?)
  func run(logs level: LogLevel, _ message: String)
  /// The program sent a line that is not a protocol message, or a record of a stream that was not requested.
  func runSentInvalidLine(_ line: String)
  /// A source's record is malformed or its stream was not requested, or a sink's filter raised an error for a record.
  func runIgnoredRecord()
  /// A sink's filter or destination rejected a record with this error. It can quote the record, so it is not logged.
  func run(filterRaised message: String)
  /// The warning of a sink's filter that has matched no record in this run, or nil.
  func run(filterMatchesNothing warning: String?)
  /// A sink skipped records that did not match its filter, or a source's records were no new versions of their rows.
  func run(filtered records: Int)
  /// A source's record was invalid JSON or lacked a value, and is appended with changed values.
  func runRepairedRecord()
  /// The connector changed the fields in `update` of its own configuration.
  func run(changedConfig update: JSONValue)
  /// The run and all of its processes have ended.
  func run(ended end: RunEnd)
}

/// The dependencies of a run.
package struct RunServices {
  package var engine: Engine
  package var executor: any Executor
  package var eventLoop: any EventLoop
  package var processes: ProcessHost
  package var clock: any TimeSource

  package init(
    engine: Engine, executor: any Executor, eventLoop: any EventLoop, processes: ProcessHost,
    clock: any TimeSource
  ) {
    self.engine = engine
    self.executor = executor
    self.eventLoop = eventLoop
    self.processes = processes
    self.clock = clock
  }
}

extension ConnectorFailure {
  /// Treating an unreadable checkpoint as absent would duplicate every record.
  package static let unreadableCheckpoint = ConnectorFailure(
    .configuration,
    "This version cannot read the connector's checkpoint. Run the version that wrote it, or reset "
      + "the connector to start from the beginning.")
}

extension CheckpointFailure {
  /// Like `end`, but names the NATS limit if the store of a cluster caused the failure.
  package func end(in engine: Engine) -> RunEnd {
    guard let limit = engine.storageLimit else { return end }
    switch (self, end) {
    case (.append(.diskFull), _):
      return .failed(ConnectorFailure(.transient, "Records could not be appended: \(limit)."))
    case (.append(.tooLarge), .failed(var failure)):
      failure.message += " To raise the limit, increase max_payload on every NATS server."
      return .failed(failure)
    default: return end
    }
  }

  package var end: RunEnd {
    switch self {
    case .fenced: .fenced
    case .stopping: .stopped
    case .refused(let reason): .failed(ConnectorFailure(.transient, reason))
    case .streamGone:
      .failed(
        ConnectorFailure(
          .configuration,
          "A stream that the connector uses was deleted. A new stream with the same name is a "
            + "different stream, so delete and recreate the connector."))
    case .append(.tooLarge(let bytes, let bytesMax)):
      .failed(
        ConnectorFailure(
          .configuration,
          "A record or state needs \(bytes) bytes, which exceeds the limit of \(bytesMax) bytes."))
    case .append(.closed): .failed(.closedStream)
    case .append(let error):
      .failed(ConnectorFailure(.transient, "Records could not be appended: \(error)."))
    case .read(let error):
      .failed(ConnectorFailure(.transient, "The checkpoint could not be read: \(error)."))
    case .shortened(let shard, let tail, let position):
      .failed(
        ConnectorFailure(
          .transient,
          "Shard \(shard) of the stream has lost its most recent records: it ends at offset "
            + "\(tail), but was already read up to \(position)."))
    }
  }
}

extension ConnectorLine {
  /// Forwards LOG, TRACE and CONTROL messages and invalid lines to `client`. Returns the error of a TRACE message.
  func report(to client: any RunClient, line: UnsafeRawBufferPointer) -> ConnectorFailure? {
    switch self {
    case .message(type: "LOG", let message):
      let log = message["log"]
      client.run(
        logs: LogLevel(airbyte: log?["level"]?.asString), log?["message"]?.asString ?? "")
    case .message(type: "TRACE", let message):
      guard let error = message["trace"]?["error"] else { return nil }
      client.run(logs: .error, ConnectorFailure.details(of: error))
      return ConnectorFailure(trace: error)
    case .message(type: "CONTROL", let message):
      if let config = message.renewedConfig { client.run(changedConfig: config) }
    case .other where !line.isEmpty:
      client.runSentInvalidLine(String(decoding: line, as: UTF8.self))
    case .record, .state, .message, .other: break
    }
    return nil
  }
}
