// The address of the NATS servers, and the names of a cluster's streams and subjects on them.
import Wire

package struct JetStreamSettings: Sendable {
  package var address: NatsAddress
  package static let nameBytesMax = 64
  /// The cluster's name; see `isName`. Clusters with different names can share the NATS servers.
  package var name: String
  /// The replication factor, from 1 to 5. A write is acknowledged once a majority of the replicas has synced it.
  package var replicas = 3
  /// Accepts servers that do not confirm that they sync each write. A power failure may then lose acknowledged records.
  package var allowsUnsynced = false
  package init(address: NatsAddress, name: String) {
    self.address = address
    self.name = name
  }

  /// Whether `text` is a valid cluster name: 1 to 64 characters from a-z, 0-9 and `-`.
  package static func isName(_ text: some StringProtocol) -> Bool {
    1...nameBytesMax ~= text.utf8.count
      && text.utf8.allSatisfy { byte in
        switch byte {
        case UInt8(ascii: "a")...UInt8(ascii: "z"), UInt8(ascii: "0")...UInt8(ascii: "9"): true
        default: byte == UInt8(ascii: "-")
        }
      }
  }
}

/// Maps log names and subjects to NATS names, which are prefixed with the cluster's name.
struct JetStreamNames: Sendable {
  /// A cluster name cannot contain `_`, so one cluster's prefix never matches another cluster's streams.
  let streamPrefix: String
  let subjectPrefix: String

  let cluster: String

  init?(cluster: String) {
    guard JetStreamSettings.isName(cluster) else { return nil }
    self.cluster = cluster
    streamPrefix = "millrace_\(cluster)_"
    subjectPrefix = "millrace.\(cluster)."
  }

  /// Returns the cluster that owns `stream`, or nil if it is not a Millrace stream.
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

  /// The JetStream stream configuration for `log`.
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

// The addresses of the NATS servers, and the credentials for them.

package struct NatsAddress: Sendable {
  /// URLs such as `nats://host:4222` or `tls://…`. One reachable server is enough to discover the others.
  package var servers: [String]
  package var user: (name: String, password: String)?
  /// A credentials file with a JWT and a key, as created by `nsc`.
  package var credentialsFile: String?
  /// A PEM file with CA certificates that replace the system's.
  package var authorityFile: String?
  /// The PEM files of the client certificate and its key.
  var certificateFiles: (chain: String, key: String)?
  package init(servers: [String]) { self.servers = servers }

  /// Whether any setting requires TLS.
  var isSecure: Bool {
    authorityFile != nil || certificateFiles != nil || servers.contains { $0.hasPrefix("tls://") }
  }
}
