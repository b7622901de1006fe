// The requests that `ShardTakeover` and `ShardWriter` issue, the replies to them, and the names that they use.
import NIOCore
import Wire

/// The names of a shard's log and its two subjects.
package struct ShardLogNames: Sendable {
  package static let prefix = "shard_"
  package var log: ReplicatedLogName
  /// The subject of messages with frames.
  package var frames: String
  /// The subject of state snapshots.
  package var snapshots: String

  /// The names of the shard's original log. `ShardMessages` reports these subjects for all of its logs.
  package init(_ shard: ShardID) { self.init(ShardLogID(shard)) }

  init(_ id: ShardLogID) {
    let token = id.token
    log = ReplicatedLogName(Self.prefix + token)
    frames = "shard.\(token).log"
    snapshots = "shard.\(token).state"
  }
}

/// Generates unique message IDs from a random prefix and a counter.
package struct MessageIDGenerator: Sendable {
  private static let prefix = "mr1."
  private let run: String
  private var count = 0

  package init(run: UInt64) { self.run = Self.prefix + String(run, radix: 16) + "." }

  package mutating func next() -> String {
    count += 1
    return run + String(count)
  }

  static func isFromMillrace(_ id: String?) -> Bool { id?.hasPrefix(prefix) ?? false }
}

enum LogRequest: Sendable {
  /// Looks the log up in the `CreatedLogRegistry`.
  case wasCreated
  case create
  /// Adds the log to the `CreatedLogRegistry`.
  case register
  /// Fails unless the `RelocationRegistry` proves that the shard is still in its original log.
  case confirm
  case append(LogAppend)
  /// Reads the last message of the snapshot subject.
  case lastSnapshot
  case read(from: UInt64, snapshotsOnly: Bool)
  case wait(Duration)
}

struct LogAppend: Sendable {
  /// Decides whether the message may use the space that is reserved for deletion.
  enum Purpose {
    /// May not use the reserve.
    case records
    /// An empty trim that proves ownership to a reader. May use half of the reserve.
    case proof
    /// A trim, state snapshot or epoch frame. May use all of the reserve.
    case maintenance
  }

  var isSnapshot: Bool
  var payload: [ByteBuffer]
  var expectation: AppendExpectation
  var id: String
  var purpose = Purpose.maintenance
}

/// The reply to the corresponding `LogRequest`.
enum LogReply: Sendable {
  case wasCreated(Result<Bool, ReplicatedLogError>)
  case created(Result<Void, ReplicatedLogError>)
  case registered(Result<Void, ReplicatedLogError>)
  case confirmed(Result<Void, ReplicatedLogError>)
  case appended(Result<UInt64, ReplicatedLogError>)
  case lastSnapshot(Result<LoggedMessage?, ReplicatedLogError>)
  case messages(Result<[LoggedMessage], ReplicatedLogError>)
  case waited
}

/// Exponential backoff in which each delay is randomized to between half and all of its nominal value.
struct JitteredBackoff: Sendable {
  private static let delays = Backoff(from: .milliseconds(1), upTo: .seconds(1))
  private var random: Random
  private var failures = 0

  init(seed: UInt64) { random = Random(seed: seed) }

  mutating func next() -> Duration {
    failures += 1
    let delay = Self.delays.delay(afterFailures: failures)
    return delay / 2 + delay * random.below(1000) / 2000
  }

  mutating func reset() { failures = 0 }
}
