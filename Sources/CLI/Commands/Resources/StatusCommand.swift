// `millrace status`: a summary of a server's health and contents.
import ArgumentParser
import Wire

struct StatusCommand: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "status", abstract: "Summarize a server's health, streams and subscriptions.",
    discussion: """
      The totals cover the resources that your token can access. The command exits with 1 if the \
      server cannot accept appends. Other problems, such as failing subscriptions, are listed but \
      do not change the exit code. For the nodes of a cluster, see `millrace cluster status`.

      \(ExitCodes.help)
      """, aliases: ["info"])

  @Flag(help: "Print the summary as JSON.") var json = false
  @OptionGroup(title: "Server") var serverOptions: ServerOptions

  func execute() throws(CommandError) {
    let client = Client(try serverOptions.server())
    let (isReady, warnings) = try readiness(client)
    /// Returns nil if the token lacks the scope, or if the server has already explained that it is not ready.
    func ifAvailable<Value>(_ fetch: () throws(CommandError) -> Value) throws(CommandError)
      -> Value?
    {
      do throws(CommandError) {
        return try fetch()
      } catch {
        guard error.problem?.status == 403 || (!isReady && error.signal == nil) else { throw error }
        return nil
      }
    }
    func list(_ path: String) throws(CommandError) -> [JSONValue]? {
      try ifAvailable { () throws(CommandError) in try client.list("/v1/" + path) }
    }
    var statistics = Statistics(client)
    let streams = try list("streams").map { items throws(CommandError) in
      try statistics.addSizes(to: items)
    }
    let subscriptions = try list("subscriptions").map { items throws(CommandError) in
      try statistics.addHealth(to: items)
    }
    let (connectors, nodes) = (try list("connectors"), try list("cluster/nodes"))
    let listing =
      try ifAvailable { () throws(CommandError) in
        try client.json(ClientRequest("GET", ClientRequest.path("problems")))
      } ?? .null
    let problems = Self.problems(in: listing, readinessWarnings: warnings)
    let versions = Set((nodes ?? []).compactMap { $0["version"]?.asString }).sorted()
    let summary: JSONObject = [
      "url": .string(client.server.url), "ready": .bool(isReady),
      "version": versions.isEmpty ? .null : .string(versions.joined(separator: ", ")),
      "nodes": Self.count(nodes), "streams": Self.count(streams),
      "records": Self.sum("records", streams), "bytes": Self.sum("bytes", streams),
      "subscriptions": Self.count(subscriptions), "lag": Self.sum("lag", subscriptions),
      "connectors": Self.count(connectors), "problems": .array(problems.map { .string($0) }),
    ]
    if json {
      Terminal.output.write(json: Array(JSONValue.object(summary).text().utf8))
    } else {
      write(summary, problems)
      if listing["items"]?.asArray?.isEmpty == false {
        Terminal.output.write("For the next steps, run: millrace problems\n")
      }
    }
    if let warning = MissingNodesWarning.warning(listing) { Messages.warning(warning) }
    if let warning = statistics.warning { Messages.warning(warning) }
    if !isReady { throw CommandError("the server is not ready") }
  }

  private func readiness(_ client: Client) throws(CommandError) -> (Bool, [String]) {
    do throws(CommandError) {
      let status = try client.json(ClientRequest("GET", "/readyz"), retryPolicy: RetryPolicy(.zero))
      return (true, status["warnings"]?.asArray?.map(\.displayText) ?? [])
    } catch {
      guard error.problem?.code == "not_ready" else { throw error }
      return (false, [error.reason])
    }
  }

  /// One line for each problem of a `/v1/problems` response. The warnings of `/readyz` come first unless the response
  /// has them too, because it omits the problems of nodes for a token without a monitoring scope.
  private static func problems(in listing: JSONValue, readinessWarnings: [String]) -> [String] {
    let listed = (listing["items"]?.asArray ?? []).map { problem in
      func field(_ path: String) -> String { problem.at(path)?.displayText ?? "" }
      return "\(field("resource.type")) \(field("resource.name")): \(field("message"))"
    }
    let unlisted = readinessWarnings.filter { warning in
      !listed.contains { $0.lowercased().contains(warning.lowercased()) }
    }
    let omitted = Int(listing["total"]?.asInteger ?? 0) - listed.count
    return unlisted + listed
      + (omitted > 0 ? ["and \(Readable.count(omitted, "more problem"))"] : [])
  }

  private static func count(_ items: [JSONValue]?) -> JSONValue {
    items.map { .integer(Int64($0.count)) } ?? .null
  }

  private static func sum(_ field: String, _ items: [JSONValue]?) -> JSONValue {
    items.map { .string(String($0.reduce(0) { $0 + ($1[field]?.asCount ?? 0) })) } ?? .null
  }

  private func write(_ summary: JSONObject, _ problems: [String]) {
    let output = Terminal.output
    output.write(
      fields: summary.filter { $0.name != "problems" }.map { name, value in
        name == "bytes"
          ? ("size", value.asCount.map(Readable.bytes) ?? "") : (name, value.displayText)
      })
    let lines = problems.map { "! " + output.escaped($0, keepingLineBreaks: false) + "\n" }
    output.write("\n" + (lines.isEmpty ? "No problems found.\n" : lines.joined()))
  }
}
