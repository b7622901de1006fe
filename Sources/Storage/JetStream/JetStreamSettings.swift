// The address of the NATS servers, and the names of a cluster's streams and subjects on them.
import Wire

public struct JetStreamSettings: Sendable {
  public var address: NatsAddress
  public static let nameBytesMax = 64
  /// The cluster's; see `isName`. Clusters of different names share NATS without meeting.
  public var name: String
  /// How many servers hold each log, 1 to 5. What most of them have synced is acknowledged.
  public var replicas = 3
  /// Runs also with servers that acknowledge before they sync, or do not say: a loss of power may then cost
  /// acknowledged records.
  public var allowsUnsynced = false
  public init(address: NatsAddress, name: String) {
    self.address = address
    self.name = name
  }

  /// Whether a cluster may have this name, which is part of those of JetStream's streams and subjects: 1 to 64 of a-z,
  /// 0-9 and -.
  public static func isName(_ text: some StringProtocol) -> Bool {
    1...nameBytesMax ~= text.utf8.count
      && text.utf8.allSatisfy { byte in
        switch byte {
        case UInt8(ascii: "a")...UInt8(ascii: "z"), UInt8(ascii: "0")...UInt8(ascii: "9"): true
        default: byte == UInt8(ascii: "-")
        }
      }
  }
}

/// Names of ours as NATS knows them: everything of a cluster begins with its name.
struct JetStreamNames: Sendable {
  /// Of streams; a cluster's name holds no _, so that none is the beginning of another.
  let streamPrefix: String
  let subjectPrefix: String

  let cluster: String

  init?(cluster: String) {
    guard JetStreamSettings.isName(cluster) else { return nil }
    self.cluster = cluster
    streamPrefix = "millrace_\(cluster)_"
    subjectPrefix = "millrace.\(cluster)."
  }

  /// Whose a stream is; nil if it is no cluster's.
  static func cluster(ofStream stream: String) -> String? {
    let parts = stream.split(separator: "_", maxSplits: 2)
    guard parts.count == 3, parts[0] == "millrace", JetStreamSettings.isName(parts[1]) else {
      return nil
    }
    return String(parts[1])
  }

  func stream(_ log: ReplicatedLogName) -> String { streamPrefix + log.text }
  func subject(_ subject: String) -> String { subjectPrefix + subject }

  func log(ofStream stream: String) -> ReplicatedLogName? {
    stream.hasPrefix(streamPrefix)
      ? ReplicatedLogName(String(stream.dropFirst(streamPrefix.count))) : nil
  }

  func ownSubject(_ subject: String) -> String { String(subject.dropFirst(subjectPrefix.count)) }

  /// A stream's, for the servers.
  func configuration(
    of log: ReplicatedLogName, _ settings: ReplicatedLogSettings, replicas: Int
  ) -> JSONValue {
    .members([
      "name": .string(stream(log)),
      "subjects": .array(settings.subjects.map { .string(subject($0)) }),
      "storage": "file", "num_replicas": .integer(Int64(replicas)), "allow_direct": true,
      "max_msgs_per_subject": settings.keepsLastOnly ? 1 : -1,
    ])
  }
}

// MARK: - Where NATS is
//
// Where NATS is, and who we are there.

public struct NatsAddress: Sendable {
  /// URLs: `nats://host:4222`, or `tls://…`. One that answers is enough: it tells of the others.
  public var servers: [String]
  public var user: (name: String, password: String)?
  /// A file with a token and a key, as `nsc` makes it.
  public var credentialsFile: String?
  /// Certificates in PEM that are trusted in place of the system's.
  public var authorityFile: String?
  /// Our certificate and its key, in PEM.
  public var certificateFiles: (chain: String, key: String)?
  public init(servers: [String]) { self.servers = servers }

  /// TLS is used if anything here asks for it.
  var isSecure: Bool {
    authorityFile != nil || certificateFiles != nil || servers.contains { $0.hasPrefix("tls://") }
  }
}
