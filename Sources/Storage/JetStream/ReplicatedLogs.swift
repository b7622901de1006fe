// The interface through which the cluster's stores use NATS JetStream: message logs with conditional appends.
//
// `JetStreamLogs` and the simulator implement it. docs/decisions/012-jetstream.md describes how the servers behave.
import NIOCore
import Wire

/// A log of messages, each under a subject, numbered from 1 on across its subjects.
public struct ReplicatedLogName: Hashable, Sendable {
  /// Of the log: letters, digits, - and _.
  public var text: String
  public init(_ text: String) { self.text = text }
}

public struct LoggedMessage: Sendable {
  public var sequence: UInt64
  public var subject: String
  /// What its writer called it.
  public var messageID: String?
  /// It says that its subject holds nothing any more.
  public var isRemoval: Bool
  public var payload: ByteBuffer
  /// How many newer ones the log had when it gave out this one to somebody who watches it.
  public var behind: UInt64
  public init(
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

/// What must hold for a message to be appended.
public enum AppendExpectation: Sendable, Equatable {
  case anything
  /// The log's last message has this number; 0: it has none.
  case last(UInt64)
  /// The last message of the same subject has this number; 0: there is none.
  case lastOfSubject(UInt64)
}

public enum ReplicatedLogError: Error, Sendable, Equatable {
  /// What was expected does not hold. Nothing was appended *by this attempt*: an earlier one with the same id may have
  /// been, and is found by reading.
  case sequenceMoved
  /// No answer, or one that says to try again: nobody knows. The same message under the same id may be sent again.
  case undecided(String)
  /// No room; nothing was appended.
  case full(String)
  /// There is no such log.
  case noLog
  /// Nothing happened, and trying again does not help.
  case refused(String)
}

extension ReplicatedLogError: CustomStringConvertible {
  public var description: String {
    switch self {
    case .sequenceMoved: "another writer has appended to the log"
    case .undecided(let reason), .refused(let reason): reason
    case .full(let reason): "the NATS servers are out of storage space: \(reason)"
    case .noLog: "the log does not exist on the NATS servers"
    }
  }
}

/// How a log is kept.
public struct ReplicatedLogSettings: Sendable, Equatable {
  /// Patterns of the subjects that belong to it.
  public var subjects: [String]
  /// Of each subject only the last message is kept.
  public var keepsLastOnly: Bool
  public init(subjects: [String], keepsLastOnly: Bool = false) {
    self.subjects = subjects
    self.keepsLastOnly = keepsLastOnly
  }
}

/// Replies come on `executor`, never within the call, once, and within some seconds whatever the servers do.
public protocol ReplicatedLogs: AnyObject, Sendable {
  typealias Reply<Value> = @Sendable (Result<Value, ReplicatedLogError>) -> Void

  /// Makes the log unless it is there.
  func create(
    _ log: ReplicatedLogName, _ settings: ReplicatedLogSettings, on executor: any Executor,
    reply: @escaping Reply<Void>)

  /// Appends one message, the buffers one behind another, and replies with its number once most replicas synced it.
  /// - Parameters:
  ///   - messageID: differs from that of every other message; the same one again is appended once.
  ///   - isRemoval: says that the subject holds nothing any more.
  func append(
    _ payload: [ByteBuffer], to subject: String, of log: ReplicatedLogName,
    if expectation: AppendExpectation, messageID: String, isRemoval: Bool,
    on executor: any Executor, reply: @escaping Reply<UInt64>)

  /// Messages from the number `sequence` on, in order, of `subject` only if that is given: one at least if there is
  /// one, about `bytesMax` bytes at most. Any replica may answer, so what was just appended may be missing still: none
  /// proves nothing.
  func read(
    _ log: ReplicatedLogName, subject: String?, from sequence: UInt64, bytesMax: Int,
    on executor: any Executor, reply: @escaping Reply<[LoggedMessage]>)

  /// The last message of `subject`, or nil, as the log's present leader has it.
  func last(
    _ log: ReplicatedLogName, subject: String, on executor: any Executor,
    reply: @escaping Reply<LoggedMessage?>)

  /// Drops the messages below the number `sequence`, of `subject` only if that is given.
  func purge(
    _ log: ReplicatedLogName, subject: String?, below sequence: UInt64, on executor: any Executor,
    reply: @escaping Reply<Void>)

  /// Removes the log with all it holds; not there is fine.
  func remove(_ log: ReplicatedLogName, on executor: any Executor, reply: @escaping Reply<Void>)

  /// The logs whose names begin with `prefix`.
  func names(
    prefix: String, on executor: any Executor, reply: @escaping Reply<[ReplicatedLogName]>)

  /// Calls `receive` on `executor` with the last message of each subject, then with every message that follows, in
  /// order and without a hole, whatever happens to connections and servers meanwhile.
  func watch(
    _ log: ReplicatedLogName, on executor: any Executor,
    receive: @escaping @Sendable (LoggedMessage) -> Void)

  /// Why no append could be taken now, or nil; from any thread.
  var unready: String? { get }

  /// Servers that are away, by their names, as far as that is known; from any thread.
  var absentServers: [String] { get }

  /// The servers that keep the logs, as far as that is known; from any thread.
  var servers: LogServers? { get }

  /// Of a cluster that was new at this start, on servers that have others: its name may have been misspelt.
  var neighbourRemark: String? { get }

  /// Admits records against the servers' storage limits. Nil if the servers have no limits to measure.
  var capacity: JetStreamCapacity? { get }

  /// Lets go of the servers. Nothing replies afterwards.
  func close()
}

extension ReplicatedLogs {
  public var absentServers: [String] { [] }
  public var servers: LogServers? { nil }
  public var neighbourRemark: String? { nil }
  public var capacity: JetStreamCapacity? { nil }
}
