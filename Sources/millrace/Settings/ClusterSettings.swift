// Declares and validates the settings of a cluster node.
import Engine
import Gateway
import Glibc
import Membership
import NIOCore
import Wire

struct ClusterSettings: Sendable, Equatable {
  @Declared(
    .path(
      "store-credentials", "NATS credentials file (.creds).",
      \.cluster.storeCredentials))
  var storeCredentials: String? = nil
  @Declared(
    .path(
      "store-ca", "CA certificates (PEM) for verifying the NATS servers. Enables TLS to NATS.",
      \.cluster.storeCA))
  var storeCA: String? = nil
  @Declared(
    .count(
      "store-replicas",
      """
      Replication factor: the number of NATS servers that store each record. With 3, one server \
      can fail.
      """,
      \.cluster.storeReplicas, in: 1...5))
  var storeReplicas: Int = 3
  @Declared(
    .toggle(
      "allow-unsynced",
      """
      Allow NATS servers that acknowledge writes before syncing them to disk. A power failure can \
      then lose acknowledged records.
      """,
      \.cluster.allowUnsynced))
  var allowUnsynced: Bool = false
  @Declared(
    .value(
      "node", "NAME", "Unique name of this node. Defaults to the host name.", \.cluster.node,
      read: { text throws(Setting.Rejection) in
        guard NodeName.isValid(text) else {
          throw Setting.Rejection(
            reason: "\"\(text)\" is not a valid node name", hint: NodeName.rule)
        }
        return text
      }, show: { $0.cluster.node.map(JSONValue.string) }))
  var node: String? = nil
  @Declared(
    .address(
      "gossip",
      """
      Address to listen on for gossip (cluster membership). Defaults to the --listen host and the \
      next higher port.
      """,
      \.cluster.gossip))
  var gossip: ListenAddress? = nil
  @Declared(
    .address(
      "advertise", "Address at which other nodes reach this node's HTTP API. Defaults to --listen.",
      \.cluster.advertise))
  var advertise: ListenAddress? = nil
  @Declared(
    .list(
      "join", "HOST:PORT,…",
      """
      Gossip addresses of one or more other nodes. A host name can resolve to several nodes. \
      Joining is retried until it succeeds.
      """,
      \.cluster.join
    ) { text throws(Setting.Rejection) in
      guard let address = ListenAddress(text), address.port > 0 else {
        throw Setting.Rejection(
          reason: "\"\(text)\" is not a valid HOST:PORT address",
          hint: "Use an address such as 10.0.0.7:8421 or millrace.default.svc:8421.")
      }
    }.repeatable)
  var join: [String] = []
  @Declared(
    .path(
      "cluster-key",
      "Key file shared by all nodes. Create it with `millrace member keys generate`.",
      \.cluster.clusterKey))
  var clusterKey: String? = nil
  @Declared(
    .value(
      "zone", "NAME", "Failure domain of this node, such as a rack or an availability zone.",
      \.cluster.zone,
      read: { text throws(Setting.Rejection) in
        guard ResourceName.isValid(text), text.utf8.count <= 64 else {
          throw Setting.Rejection(
            reason: "\"\(text)\" is not a valid zone name",
            hint: "Use 1 to 64 letters, digits, dots, underscores or hyphens.")
        }
        return text
      }, show: { $0.cluster.zone.map(JSONValue.string) }))
  var zone: String? = nil
}

/// A node name must be valid both as a member ID and as a URL path segment.
enum NodeName {
  static let rule =
    "Use 1 to 64 letters, digits, dots, underscores or hyphens, starting with a letter or digit."

  static func isValid(_ text: String) -> Bool {
    MemberID(text) != nil && ResourceName.isValid(text)
  }

  /// The host name, converted to a valid node name.
  static var ofHost: String {
    var bytes = [CChar](repeating: 0, count: 256)
    guard gethostname(&bytes, bytes.count - 1) == 0 else { return "node" }
    return make(of: String(decoding: bytes.prefix { $0 != 0 }.map(UInt8.init), as: UTF8.self))
  }

  static func make(of host: String) -> String {
    let kept = host.map { MemberID(String($0)) == nil ? "-" : $0 }
    let name = String(kept.drop { !ResourceName.isValid(String($0)) }.prefix(MemberID.bytesMax))
    return isValid(name) ? name : "node"
  }
}

extension Configuration {
  var nodeName: String { cluster.node ?? NodeName.ofHost }

  /// The address that gossip listens on. If the HTTP port is 0 (any free port), so is the default gossip port.
  var gossipAddress: ListenAddress {
    cluster.gossip
      ?? ListenAddress(host: listen.host, port: listen.port == 0 ? 0 : listen.port % 65535 + 1)
  }

  var joinTargets: [JoinTarget] {
    cluster.join.compactMap { text in
      ListenAddress(text).flatMap { JoinTarget(host: $0.host, port: $0.port) }
    }
  }

  /// Returns the conflicts between cluster settings. On a single server, any cluster setting is an error.
  func clusterErrors(source: (String) -> String) -> [SettingError] {
    guard case .nats(let nats) = storeLocation else { return singleServerErrors(source: source) }
    var errors: [SettingError] = []
    func reject(_ setting: String, _ reason: String, _ hint: String) {
      errors.append(SettingError(source: source(setting), reason: reason, hint: hint))
    }
    if nats.user != nil, cluster.storeCredentials != nil {
      reject(
        "store-credentials", "the store URL already contains a user name",
        "Use either a credentials file or a user and password in the URL, not both.")
    }
    if connectors != nil, connectorKey == nil {
      reject(
        "connectors", "a cluster requires --connector-key, because a connector can run on any node",
        "Set --connector-key to a copy of the same key file on every node.")
    }
    if truncateDamaged {
      reject(
        "truncate-damaged",
        "this setting does not apply to a cluster, whose logs are stored in NATS",
        "Remove the setting. If a NATS server has lost its disk, see docs/cluster.md.")
    }
    checkAddresses(reject)
    return errors
  }

  private func checkAddresses(_ reject: (String, String, String) -> Void) {
    let listening = try? listen.resolved()
    if listening?.isAnyAddress == true, cluster.advertise == nil {
      reject(
        "listen", "\(listen.host) is a wildcard address, which other nodes cannot connect to",
        "Specify the address to announce, such as --advertise 10.0.0.7:\(listen.port).")
    }
    if let advertise = cluster.advertise, advertise.port == 0 {
      reject(
        "advertise", "\(advertise) must have a port other than 0",
        "Specify the port at which this node's HTTP API is reachable.")
    }
    guard let gossip = try? gossipAddress.resolved() else {
      return reject(
        "gossip", "cannot resolve host \(gossipAddress.host)",
        "Use an address of this machine. Run `ip address` to list them.")
    }
    if gossip.isLoopback { return }
    let http = cluster.advertise ?? listen
    if (try? http.resolved())?.isLoopback == true {
      reject(
        cluster.advertise == nil ? "listen" : "advertise",
        "this node would announce the loopback address \(http), which other machines cannot reach",
        "Specify an address that they can reach, such as --advertise 10.0.0.7:\(http.port).")
    }
    // `--insecure` applies only to clients. Nodes trust each other completely, so they always need a key.
    if cluster.clusterKey == nil {
      reject(
        "cluster-key",
        """
        a cluster key is required, because any host that can reach \(gossipAddress) could \
        otherwise impersonate a node
        """,
        """
        Create a key with `millrace member keys generate --key-file PATH` and copy it to all nodes.
        """)
    }
  }

  /// Rejects cluster settings on a single server, because nodes cannot form a cluster without a shared store.
  private func singleServerErrors(source: (String) -> String) -> [SettingError] {
    let given = Setting.cluster.filter {
      !["store", "node"].contains($0.name) && $0.show(self) != $0.show(.defaults)
    }
    return given.map { setting in
      SettingError(
        source: source(setting.name),
        reason: "this setting applies only to a cluster, but the store is a local directory",
        hint: "Set the same --store nats://HOST:PORT,…/NAME on all nodes, or remove this setting."
      )
    }
  }
}
