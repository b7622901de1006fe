// The results of inspecting or verifying a data directory.
import Glibc
import NIOCore
import Wire

/// A problem or notice about a data directory, for the operator.
package struct StoreFinding: Sendable, Equatable {
  package enum Severity: String, Sendable {
    /// Stored data is corrupt or missing.
    case damage
    /// No data is lost.
    case note
  }
  package var severity: Severity
  /// The path relative to the data directory.
  package var file: String
  /// The byte position in the file, if the finding has one.
  package var position: Int?
  package var what: String
  /// The records that are lost, if they are known.
  package var losses: [RecordLoss] = []
  /// Whether `file` names an object or the bucket.
  package var isInBucket = false

  static func damage(
    _ file: String, at position: Int? = nil, _ what: String, _ losses: [RecordLoss] = []
  ) -> StoreFinding {
    StoreFinding(severity: .damage, file: file, position: position, what: what, losses: losses)
  }

  static func note(_ file: String, _ what: String) -> StoreFinding {
    StoreFinding(severity: .note, file: file, position: nil, what: what)
  }
}

package struct StoreInspection: Sendable {
  package struct Shard: Sendable {
    package var id: ShardID
    package var earliest: Offset
    package var tail: Offset
    /// The size of the retained frames in segments and in the write-ahead log.
    package var bytes: Int
    package var segments: Int
    /// Nil if nothing has been appended to the shard.
    package var lastTimestamp: Timestamp?
    package var records: Int { tail.distance(from: earliest) }
  }
  package struct Stream: Sendable {
    package var name: String
    package var spec: StreamSpec
    package var shards: [Shard]
  }
  package struct Subscription: Sendable {
    package var name: String
    package var stream: String
    package var journal: Shard
  }
  package struct Connector: Sendable {
    package var name: String
    /// The shard that stores the connector's checkpoints.
    package var journal: Shard
    package var log: Shard
  }
  package struct Query: Sendable {
    package var kind: ContinuousQuery.Kind
    package var name: String
    package var journal: Shard
  }
  package struct Lane: Sendable {
    package var number: Int
    package var shards: Int
    package var logFiles: Int
    /// The size of the log files on disk.
    package var logBytes: Int
    /// The frames that are not yet checkpointed, or nil if the log was not read.
    package var waiting: (frames: Int, bytes: Int)?
  }

  /// The server that was running during the inspection. If it is set, the numbers are as of the last checkpoint.
  package var server: PosixDisk.Holder?
  package var streams: [Stream] = []
  package var subscriptions: [Subscription] = []
  package var connectors: [Connector] = []
  /// The continuous queries and views.
  package var queries: [Query] = []
  /// The shards of deleted streams, subscriptions and connectors. The server removes them at its next start.
  package var strays: [Shard] = []
  package var lanes: [Lane] = []
  /// The version of the store's format, or nil if the catalog cannot be read.
  package var format: Int?
  /// The records in the bucket. All other numbers cover only the local records.
  package var tiers: [ShardID: TierEntry] = [:]
  package var findings: [StoreFinding] = []
  package var shardNames: [ShardID: ShardName] = [:]

  package var isDamaged: Bool { findings.contains { $0.severity == .damage } }
}

/// The amount of data that `verify` read, and its findings.
package struct StoreVerification: Sendable {
  package var server: PosixDisk.Holder?
  package var segments = 0
  package var frames = 0
  package var records = 0
  package var bytes = 0
  /// The number of frames that are not yet checkpointed.
  package var logFrames = 0
  package var tiers: [ShardID: TierEntry] = [:]
  /// The intact objects. Nil if the bucket was not checked.
  package var bucket: (objects: Int, bytes: Int)?
  package var tieredRecords: Int {
    tiers.values.reduce(0) { $0 + $1.end.distance(from: $1.earliest) }
  }
  package var findings: [StoreFinding] = []
  package var shardNames: [ShardID: ShardName] = [:]

  package var isDamaged: Bool { findings.contains { $0.severity == .damage } }
}

/// The reason that a directory could not be inspected.
package struct InspectionFailure: Error, CustomStringConvertible {
  package var description: String
}
