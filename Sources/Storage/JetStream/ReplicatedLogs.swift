// The interface through which the cluster's stores use NATS JetStream: message logs with conditional appends.
//
// `JetStreamLogs` and the simulator implement it. docs/design/cluster.md#logs-in-nats describes how the servers behave.
import NIOCore
import StorageCore
import Wire

/// Names a log. Each message in a log has a subject, and sequence numbers count from 1 across all subjects.
package struct ReplicatedLogName: Hashable, Sendable {
  /// May contain letters, digits, `-` and `_`.
  package var text: String
  package init(_ text: String) { self.text = text }
}

package struct LoggedMessage: Sendable {
  package var sequence: UInt64
  package var subject: String
  /// The deduplication ID that the writer chose.
  package var messageID: String?
  /// Whether the message is a tombstone for its subject.
  package var isRemoval: Bool
  package var payload: ByteBuffer
  /// For a message from `watch`, the number of newer messages that the log had at delivery.
  package var behind: UInt64
  package init(
    sequence: UInt64, subject: String, messageID: String? = nil, isRemoval: Bool = false,
    payload: ByteBuffer, behind: UInt64 = 0
  ) {
    self.behind = behind
    self.sequence = sequence
    self.subject = subject
    self.messageID = messageID
    self.isRemoval = isRemoval
    self.payload = payload
  }
}

/// The precondition of an append.
package enum AppendExpectation: Sendable, Equatable {
  case anything
  /// The log's last message has this sequence number, or the log is empty if it is 0.
  case last(UInt64)
  /// The subject's last message has this sequence number, or the subject has no messages if it is 0.
  case lastOfSubject(UInt64)
}

package enum ReplicatedLogError: Error, Sendable, Equatable {
  /// The precondition failed, so this attempt appended nothing. Reading shows whether an earlier attempt did.
  case sequenceMoved
  /// The outcome is unknown. The message may be retried with the same ID.
  case undecided(String)
  /// The servers are out of space. Nothing was appended.
  case full(String)
  case noLog
  /// The request was rejected and had no effect. Retrying does not help.
  case refused(String)
}

extension ReplicatedLogError: CustomStringConvertible {
  package var description: String {
    switch self {
    case .sequenceMoved: "another writer has appended to the log"
    case .undecided(let reason), .refused(let reason): reason
    case .full(let reason): "the NATS servers are out of storage space: \(reason)"
    case .noLog: "the log does not exist on the NATS servers"
    }
  }
}

package struct ReplicatedLogSettings: Sendable, Equatable {
  /// The subject patterns that belong to the log.
  package var subjects: [String]
  /// Whether the log is compacted to the last message of each subject.
  package var keepsLastOnly: Bool
  package init(subjects: [String], keepsLastOnly: Bool = false) {
    self.subjects = subjects
    self.keepsLastOnly = keepsLastOnly
  }
}

/// Each call replies exactly once on `executor`, never within the call, and within seconds even if the servers fail.
package protocol ReplicatedLogs: AnyObject, Sendable {
  typealias Reply<Value> = @Sendable (Result<Value, ReplicatedLogError>) -> Void

  /// Creates the log if it does not exist.
  func create(
    _ log: ReplicatedLogName, _ settings: ReplicatedLogSettings, on executor: any Executor,
    reply: @escaping Reply<Void>)

  /// Appends the concatenated buffers as one message, and replies with its sequence number once a quorum has synced it.
  /// - Parameter messageID: a unique ID. Retries with the same ID are deduplicated.
  /// - Parameter isRemoval: marks the message as a tombstone for its subject.
  func append(
    _ payload: [ByteBuffer], to subject: String, of log: ReplicatedLogName,
    if expectation: AppendExpectation, messageID: String, isRemoval: Bool,
    on executor: any Executor, reply: @escaping Reply<UInt64>)

  /// Reads messages in order from `sequence` on, optionally only those of `subject`: at least one, and otherwise about
  /// `bytesMax` bytes at most. Any replica may respond, so an empty result does not prove that there are none.
  func read(
    _ log: ReplicatedLogName, subject: String?, from sequence: UInt64, bytesMax: Int,
    on executor: any Executor, reply: @escaping Reply<[LoggedMessage]>)

  /// Reads the last message of `subject` from the log's leader.
  func last(
    _ log: ReplicatedLogName, subject: String, on executor: any Executor,
    reply: @escaping Reply<LoggedMessage?>)

  /// Deletes the messages below `sequence`, optionally only those of `subject`.
  func purge(
    _ log: ReplicatedLogName, subject: String?, below sequence: UInt64, on executor: any Executor,
    reply: @escaping Reply<Void>)

  /// Deletes the log. Succeeds if it does not exist.
  func remove(_ log: ReplicatedLogName, on executor: any Executor, reply: @escaping Reply<Void>)

  /// Lists the logs whose names begin with `prefix`.
  func names(
    prefix: String, on executor: any Executor, reply: @escaping Reply<[ReplicatedLogName]>)

  /// Calls `receive` on `executor` with the last message of each subject and then with every new message, in order and
  /// without gaps, across reconnections and server failures. The watch may start on a replica that lags, so its first
  /// messages can be outdated. A caller that needs the current state waits for a marker, as `MetaBarrier` does.
  func watch(
    _ log: ReplicatedLogName, on executor: any Executor,
    receive: @escaping @Sendable (LoggedMessage) -> Void)

  /// Why appends cannot be accepted now, or nil if they can. Thread-safe.
  var unready: String? { get }

  /// The names of the servers that are known to be unreachable. Thread-safe.
  var absentServers: [String] { get }

  /// The last known status of the servers. Thread-safe.
  var servers: LogServers? { get }

  /// A notice that this startup created a new cluster although others exist, which suggests a misspelled name.
  var neighbourRemark: String? { get }

  /// Admits records against the servers' storage limits. Nil if the servers have no limits to measure.
  var capacity: JetStreamCapacity? { get }

  /// Disconnects from the servers. No replies are delivered afterwards.
  func close()
}

extension ReplicatedLogs {
  package var absentServers: [String] { [] }
  package var servers: LogServers? { nil }
  package var neighbourRemark: String? { nil }
  package var capacity: JetStreamCapacity? { nil }
}
