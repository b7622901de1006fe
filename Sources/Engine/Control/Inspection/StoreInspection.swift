// The results of inspecting or verifying a data directory.
import Glibc
import NIOCore
import Wire

/// A problem or notice about a data directory, for the operator.
public struct StoreFinding: Sendable, Equatable {
  public enum Severity: String, Sendable {
    /// Stored data is corrupt or missing.
    case damage
    /// No data is lost.
    case note
  }
  public var severity: Severity
  /// The path relative to the data directory.
  public var file: String
  /// The byte position in the file, if the finding has one.
  public var position: Int?
  public var what: String
  /// The records that are lost, if they are known.
  public var losses: [RecordLoss] = []
  /// Intact records that version 0.1.0 returned incorrectly.
  public var mended: [RecordLoss] = []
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

  /// Returns nil if no records were repaired.
  static func note(_ file: String, mended: [RecordLoss]) -> StoreFinding? {
    guard !mended.isEmpty else { return nil }
    return StoreFinding(
      severity: .note, file: file, position: nil,
      what: """
        version 0.1.0 stored incorrect lengths for some records. The records are intact and are \
        now returned as they were sent. Webhooks, connectors and clients that read them from \
        version 0.1.0 may have received corrupt values
        """, mended: mended)
  }
}

public struct StoreInspection: Sendable {
  public struct Shard: Sendable {
    public var id: ShardID
    public var earliest: Offset
    public var tail: Offset
    /// The size of the retained frames in segments and in the write-ahead log.
    public var bytes: Int
    public var segments: Int
    /// Nil if nothing has been appended to the shard.
    public var lastTimestamp: Timestamp?
    public var records: Int { tail.distance(from: earliest) }
  }
  public struct Stream: Sendable {
    public var name: String
    public var spec: StreamSpec
    public var shards: [Shard]
  }
  public struct Subscription: Sendable {
    public var name: String
    public var stream: String
    public var journal: Shard
  }
  public struct Connector: Sendable {
    public var name: String
    /// The shard that stores the connector's checkpoints.
    public var journal: Shard
    public var log: Shard
  }
  package struct Query: Sendable {
    package var kind: ContinuousQuery.Kind
    package var name: String
    package var journal: Shard
  }
  public struct Lane: Sendable {
    public var number: Int
    public var shards: Int
    public var logFiles: Int
    /// The size of the log files on disk.
    public var logBytes: Int
    /// The frames that are not yet checkpointed, or nil if the log was not read.
    public var waiting: (frames: Int, bytes: Int)?
  }

  /// The server that was running during the inspection. If it is set, the numbers are as of the last checkpoint.
  public var server: PosixDisk.Holder?
  public var streams: [Stream] = []
  public var subscriptions: [Subscription] = []
  public var connectors: [Connector] = []
  /// The continuous queries and views.
  package var queries: [Query] = []
  /// The shards of deleted streams, subscriptions and connectors. The server removes them at its next start.
  public var strays: [Shard] = []
  public var lanes: [Lane] = []
  /// The names of the gated features that the store uses, sorted.
  package var features: [String] = []
  /// The records in the bucket. All other numbers cover only the local records.
  package var tiers: [ShardID: TierEntry] = [:]
  public var findings: [StoreFinding] = []
  public var shardNames: [ShardID: ShardName] = [:]

  public var isDamaged: Bool { findings.contains { $0.severity == .damage } }
}

/// The amount of data that `verify` read, and its findings.
public struct StoreVerification: Sendable {
  public var server: PosixDisk.Holder?
  public var segments = 0
  public var frames = 0
  public var records = 0
  public var bytes = 0
  /// The number of frames that are not yet checkpointed.
  public var logFrames = 0
  package var tiers: [ShardID: TierEntry] = [:]
  /// The intact objects. Nil if the bucket was not checked.
  package var bucket: (objects: Int, bytes: Int)?
  package var tieredRecords: Int {
    tiers.values.reduce(0) { $0 + $1.end.distance(from: $1.earliest) }
  }
  public var findings: [StoreFinding] = []
  public var shardNames: [ShardID: ShardName] = [:]

  public var isDamaged: Bool { findings.contains { $0.severity == .damage } }
}

/// The reason that a directory could not be inspected.
public struct InspectionFailure: Error, CustomStringConvertible {
  public var description: String
}
