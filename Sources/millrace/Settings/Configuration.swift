// Declares the server's settings and validates their combinations.
import Glibc
import Logging
import NIOCore

/// The value of every setting, in the order in which `--help` lists them. `init()` returns the defaults.
struct Configuration: Sendable, Equatable {
  var data = "./data"
  var storePlace = StorePlace.file(nil)
  var listen = ListenAddress(host: "127.0.0.1", port: 8420)
  /// Files in PEM; a certificate and its key come together.
  var tlsCert: String?
  var tlsKey: String?
  /// Only clients with a certificate signed by one of these are let in.
  var tlsClientCA: String?
  /// A client's certificate stands for the token that has its name.
  var tlsClientTokens = false
  /// The file with tokens that may do everything.
  var adminTokenFile: String?
  var openMetrics = false
  /// Administrative calls are written down without tokens, too.
  var audit = false
  /// Listens beyond this machine though nobody is asked who they are.
  var insecure = false
  /// Cuts damaged logs at start instead of refusing.
  var truncateDamaged = false

  /// nil: one for each core this process may use.
  var loops: Int?
  var connectionsMax = 20_000
  var recordBytesMax = 1 << 20
  var bodyBytesMax = 4 << 20
  var batchRecordsMax = 10_000
  var headerBytesMax = 32 << 10
  var streamsMax = 100_000
  var shardsMax = 200_000
  var subscriptionsMax = 100_000
  /// Of each shard.
  var idempotencyKeysMax = 1_000_000
  var producersMax = 100_000
  var corsOrigins: [String] = []
  /// Ranges (CIDR) that webhooks may reach beside public addresses.
  var webhookAllow: [String] = []
  /// Whose certificates webhooks trust beside the system's authorities; a file in PEM.
  var webhookCA: String?
  /// The directory of connector types; without one no connector runs.
  var connectors: String?
  /// The file with the key of connectors' configurations; nil: one in the data directory.
  var connectorKey: String?

  var heartbeat = Duration.seconds(15)
  var headTimeout = Duration.seconds(10)
  var bodyTimeout = Duration.seconds(30)
  var writeTimeout = Duration.seconds(30)
  var idleTimeout = Duration.seconds(75)
  var stopTimeout = Duration.seconds(25)
  var logLevel = Logger.Level.info
  var logFormat = LogFormat.human
  var signed = SignedTokenSettings()
  var cluster = ClusterSettings()
}

enum LogFormat: String, Sendable, CaseIterable { case human, json }

/// A host name or IP address with a port. Port 0 lets the system choose a free port.
struct ListenAddress: Sendable, Equatable, CustomStringConvertible {
  var host: String
  var port: Int

  init(host: String, port: Int) {
    self.host = host
    self.port = port
  }

  /// Parses "127.0.0.1:8420", "localhost:8420" or "[::1]:8420". Returns nil for any other format.
  init?(_ text: String) {
    guard let colon = text.lastIndex(of: ":"),
      let port = UInt16(text[text.index(after: colon)...])
    else { return nil }
    var host = text[..<colon]
    if host.hasPrefix("["), host.hasSuffix("]") {
      host = host.dropFirst().dropLast()
      guard host.contains(":") else { return nil }
    } else if host.contains(":") {
      return nil
    }
    guard !host.isEmpty, !host.contains(where: { $0.isWhitespace || $0 == "/" }) else {
      return nil
    }
    self.init(host: String(host), port: Int(port))
  }

  var description: String { host.contains(":") ? "[\(host)]:\(port)" : "\(host):\(port)" }

  /// Resolves the host name. This call blocks.
  func resolved() throws -> SocketAddress {
    try SocketAddress.makeAddressResolvingHost(host, port: port)
  }
}

extension SocketAddress {
  /// Whether the address is in 127.0.0.0/8, is ::1, or is an IPv4-mapped loopback address.
  var isLoopback: Bool {
    switch self {
    case .v4(let address):
      return address.address.sin_addr.s_addr.bigEndian >> 24 == 127
    case .v6(let address):
      let bytes = withUnsafeBytes(of: address.address.sin6_addr) { Array($0) }
      let isMapped = bytes[..<10].allSatisfy { $0 == 0 } && bytes[10] == 255 && bytes[11] == 255
      return bytes == Array(repeating: 0, count: 15) + [1] || isMapped && bytes[12] == 127
    case .unixDomainSocket: return true
    }
  }
}

extension Configuration {
  /// Returns the conflicts between settings that are valid individually. `source` returns where a setting was
  /// specified.
  func faults(place: (String) -> String) -> [SettingFault] {
    var faults: [SettingFault] = []
    func refuse(_ setting: String, _ reason: String, _ remedy: String) {
      faults.append(SettingFault(place: place(setting), reason: reason, remedy: remedy))
    }
    if (tlsCert == nil) != (tlsKey == nil) {
      let (given, missing) = tlsCert == nil ? ("tls-key", "tls-cert") : ("tls-cert", "tls-key")
      refuse(
        given, "this setting also requires --\(missing)",
        "Set both to enable TLS, or neither to use plain HTTP.")
    }
    if tlsClientCA != nil, tlsCert == nil {
      refuse(
        "tls-client-ca", "client certificates require TLS, which is not enabled",
        "Also set --tls-cert and --tls-key.")
    }
    if tlsClientTokens, tlsClientCA == nil {
      refuse(
        "tls-client-tokens", "the server is not configured to request client certificates",
        "Set --tls-client-ca to the CA that signs them.")
    }
    for (setting, path) in [
      ("tls-cert", tlsCert), ("tls-key", tlsKey), ("tls-client-ca", tlsClientCA),
      ("webhook-ca", webhookCA), ("admin-token-file", adminTokenFile),
      ("jwt-keys", signed.keys), ("jwt-secret", signed.secret),
      ("store-credentials", cluster.storeCredentials),
      ("store-ca", cluster.storeCA), ("cluster-key", cluster.clusterKey),
    ] {
      guard let path, access(path, R_OK) != 0 else { continue }
      refuse(
        setting, "cannot read \(path): \(String(cString: strerror(errno)))",
        "Check the path and the file's permissions.")
    }
    if recordBytesMax > bodyBytesMax {
      refuse(
        "record-bytes-max", "the record size limit is larger than the request body size limit",
        "Increase --body-bytes-max, or decrease --record-bytes-max.")
    }
    if let fault = listenFault(place: place("listen")) { faults.append(fault) }
    return faults + signed.faults(place: place) + clusterFaults(place: place)
  }

  private func listenFault(place: String) -> SettingFault? {
    if (try? listen.resolved()) != nil { return nil }
    return SettingFault(
      place: place, reason: "cannot resolve host \(listen.host)",
      remedy: "Use an address of this machine, such as 127.0.0.1:\(listen.port).")
  }

  /// Whether authentication is mandatory, because other machines can reach the server and `--insecure` is not set.
  var needsTokens: Bool {
    guard !insecure, let address = try? listen.resolved() else { return false }
    return !address.isLoopback
  }
}
