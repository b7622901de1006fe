// The requests of `millrace cluster`, whose commands have their own exit codes.
import ArgumentParser
import Wire

package struct ClusterClientOptions: ParsableArguments {
  @OptionGroup(title: "Server (any node of the cluster)") var serverOptions: ServerOptions
  @Option(help: ArgumentHelp("Same as --client-cert.", valueName: "PATH")) var cert: String?
  @Option(help: ArgumentHelp("Same as --client-key.", valueName: "PATH")) var key: String?

  package init() {}

  /// Whether a flag selects a server.
  package var isGiven: Bool { serverOptions.isGiven }
}

/// Every method prints its error and throws an `ExitCode`: 1 if a node rejected an operation, and otherwise 2.
package struct ClusterClient {
  private let client: Client
  private let isOperation: Bool

  /// - Parameter isOperation: false for `cluster status`, whose exit code 1 means that the cluster has a problem.
  package init(_ options: ClusterClientOptions, isOperation: Bool) throws {
    var serverOptions = options.serverOptions
    serverOptions.tls.clientCert = serverOptions.tls.clientCert ?? options.cert
    serverOptions.tls.clientKey = serverOptions.tls.clientKey ?? options.key
    self.isOperation = isOperation
    client = Client(try Self.reporting(isOperation: false, serverOptions.server))
  }

  package func cluster() throws -> JSONValue {
    try reporting { () throws(CommandError) in
      try client.json(
        ClientRequest("GET", ClientRequest.path("cluster"), query: [("unreadable", "true")]))
    }
  }

  /// - Parameter pageToken: Empty for the first page.
  package func verification(pageToken: String, includesBucket: Bool) throws -> JSONValue {
    var request = ClientRequest(
      "GET", ClientRequest.path("cluster", "verification"),
      query: [("page_size", "1000"), ("page_token", pageToken), ("bucket", "\(includesBucket)")])
    request.timeout = .seconds(300)
    return try reporting { () throws(CommandError) in try client.json(request) }
  }

  package func nodes() throws -> [JSONValue] {
    try reporting { () throws(CommandError) in
      try client.list(ClientRequest.path("cluster", "nodes"))
    }
  }

  package func send(_ action: String, to node: String) throws {
    let path = ClientRequest.path("cluster", "nodes", "\(node):\(action)")
    _ = try reporting { () throws(CommandError) in
      try client.json(ClientRequest("POST", path, isIdempotent: true))
    }
  }

  /// Runs an action on the whole cluster, such as `enable-pools`.
  package func perform(_ action: String) throws {
    _ = try reporting { () throws(CommandError) in
      try client.json(
        ClientRequest("POST", ClientRequest.path("cluster:\(action)"), isIdempotent: true))
    }
  }

  package func wait(_ duration: Duration) throws {
    try reporting { () throws(CommandError) in try client.wait(duration) }
  }

  private func reporting<Value>(_ body: () throws(CommandError) -> Value) throws -> Value {
    try Self.reporting(isOperation: isOperation, body)
  }

  private static func reporting<Value>(
    isOperation: Bool, _ body: () throws(CommandError) -> Value
  ) throws -> Value {
    try CommandError.reportingErrors { () throws(CommandError) in
      do throws(CommandError) {
        return try body()
      } catch var error {
        let isRejected = isOperation && error.problem?.code.isEmpty == false
        error.code = isRejected ? ExitCodes.failed : ExitCodes.unreachable
        throw error
      }
    }
  }
}
