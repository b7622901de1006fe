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
  package var states: String

  package init(_ shard: ShardID) {
    log = ReplicatedLogName("\(Self.prefix)\(shard)")
    frames = "shard.\(shard).log"
    states = "shard.\(shard).state"
  }
}

/// Generates unique message IDs from a random prefix and a counter.
package struct MessageNames: Sendable {
  private static let mark = "mr1."
  private let run: String
  private var count = 0

  package init(run: UInt64) { self.run = Self.mark + String(run, radix: 16) + "." }

  package mutating func next() -> String {
    count += 1
    return run + String(count)
  }

  static func isOurs(_ id: String?) -> Bool { id?.hasPrefix(mark) ?? false }
}

enum LogRequest: Sendable {
  /// Looks the log up in the `CreatedLogRegistry`.
  case wasMade
  case create
  /// Adds the log to the `CreatedLogRegistry`.
  case noteMade
  case append(LogAppend)
  /// Reads the last message of the snapshot subject.
  case lastState
  case read(from: UInt64, statesOnly: Bool)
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
    case upkeep
  }

  var isState: Bool
  var payload: [ByteBuffer]
  var expectation: AppendExpectation
  var id: String
  var purpose = Purpose.upkeep
}

/// The reply to the corresponding `LogRequest`.
enum LogReply: Sendable {
  case wasMade(Result<Bool, ReplicatedLogError>)
  case created(Result<Void, ReplicatedLogError>)
  case notedMade(Result<Void, ReplicatedLogError>)
  case appended(Result<UInt64, ReplicatedLogError>)
  case lastState(Result<LoggedMessage?, ReplicatedLogError>)
  case messages(Result<[LoggedMessage], ReplicatedLogError>)
  case waited
}

/// Exponential backoff in which each delay is randomized to between half and all of its nominal value.
struct RetryPace: Sendable {
  private static let backoff = Backoff(from: .milliseconds(1), upTo: .seconds(1))
  private var random: Random
  private var failures = 0

  init(seed: UInt64) { random = Random(seed: seed) }

  mutating func next() -> Duration {
    failures += 1
    let delay = Self.backoff.delay(afterFailures: failures)
    return delay / 2 + delay * random.below(1000) / 2000
  }

  mutating func rest() { failures = 0 }
}
