// Tracks the versions and the restarts of the NATS servers from their responses.
import Wire

struct NatsServerList: Sendable {
  private struct Server {
    var name: String
    /// Changes with every restart.
    var id: String?
    var version: String
  }

  /// The server that responded last comes last, so that a replaced one drops out.
  private var servers: [Server] = []
  /// The version of the health log's leader, for an account that may not ask all servers.
  private var leaderVersion: String?

  /// Reads a response to `JetStreamSync.subject`. Returns the server's name if it has restarted.
  @discardableResult
  mutating func add(_ response: JSONValue) -> String? {
    guard let count = response["data"].flatMap(JetStreamSync.count),
      let server = response["server"],
      let name = server["name"]?.asString, let version = server["ver"]?.asString
    else { return nil }
    let id = server["id"]?.asString
    let hasRestarted = servers.contains { $0.name == name && $0.id != id }
    servers.removeAll { $0.name == name }
    // A server that is starting may not know the size of its cluster yet.
    if !hasRestarted { servers = Array(servers.suffix(max(0, count - 1))) }
    servers.append(Server(name: name, id: id, version: version))
    return hasRestarted ? name : nil
  }

  /// Reads a response to `STREAM.INFO` or `STREAM.CREATE`.
  mutating func add(logStatus: JSONValue) {
    leaderVersion = logStatus["config"]?["metadata"]?["_nats.ver"]?.asString
  }

  /// Why pools are unsafe on these servers, or nil. The affected versions deadlock when a batched read meets a write
  /// to the same NATS stream, which happens constantly in a pool.
  var poolHazard: String? {
    let known =
      servers.isEmpty
      ? [leaderVersion].compactMap { $0 } : servers.map { "\($0.version) on \($0.name)" }
    let affected = known.filter { text in
      ["2.12.0", "2.12.1"].contains(String(text.prefix { $0 == "." || $0.isNumber }))
    }
    guard !affected.isEmpty else { return nil }
    return "this version of NATS (\(affected.ordered().joined(separator: ", "))) can deadlock when "
      + "a pool is read and written at the same time"
  }
}

extension JetStreamLogs {
  /// Why pools are unsafe on these servers, or nil. Thread-safe.
  package var poolHazard: String? { servers?.poolHazard }
  package static let poolHazardRemedy = "Upgrade every NATS server to 2.12.2 or later"
}
