// `millrace status`: a summary of a server's health and contents.
import ArgumentParser
import Wire

struct StatusCommand: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "status", abstract: "Summarize a server's health, streams and subscriptions.",
    discussion: """
      The totals cover the resources that your token can access. The command exits with 1 if the \
      server cannot accept appends. Failing subscriptions and connectors are listed, but do not \
      change the exit code. For the nodes of a cluster, see `millrace cluster status`.

      \(ExitCodes.help)
      """, aliases: ["info"])

  @Flag(help: "Print the summary as JSON.") var json = false
  @OptionGroup(title: "Server") var serverOptions: ServerOptions

  func execute() throws(CommandError) {
    let client = Client(try serverOptions.server())
    var (isReady, problems) = try readiness(client)
    func list(_ path: String) throws(CommandError) -> [JSONValue]? {
      do throws(CommandError) {
        return try client.list("/v1/" + path)
      } catch {
        // The token lacks the scope for this list, or the server has already explained that it is not ready.
        guard error.problem?.status == 403 || (!isReady && error.signal == nil) else { throw error }
        return nil
      }
    }
    var statistics = Statistics(client)
    let streams = try list("streams").map { items throws(CommandError) in
      try statistics.addSizes(to: items)
    }
    let subscriptions = try list("subscriptions").map { items throws(CommandError) in
      try statistics.addHealth(to: items)
    }
    let (connectors, nodes) = (try list("connectors"), try list("cluster/nodes"))
    func report(_ kind: String, _ item: JSONValue, _ text: String?) {
      problems.append("\(kind) \((item["name"] ?? item["id"])?.displayText ?? ""): \(text ?? "")")
    }
    for item in subscriptions ?? [] where item["problem"] == true {
      report("subscription", item, item["health"]?.displayText)
    }
    for item in connectors ?? [] where item["state"] == "failed" || item["state"] == "backoff" {
      report("connector", item, (item.at("last_error.message") ?? item["state"])?.displayText)
    }
    for item in nodes ?? [] where item["status"] == "dead" || item["status"] == "suspect" {
      report("node", item, item["status"]?.displayText)
    }
    if problems.isEmpty, let listed = listedProblems(client) { problems.append(listed) }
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
    }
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

  /// Summarizes the server's own list, which has more kinds of problems. Older servers have no such list.
  private func listedProblems(_ client: Client) -> String? {
    let request = ClientRequest("GET", ClientRequest.path("problems"))
    guard let listing = try? client.json(request, retryPolicy: RetryPolicy(.zero)),
      let total = listing["total"]?.asInteger, total > 0
    else { return nil }
    return "the server lists \(Readable.count(Int(total), "problem")); run: millrace problems"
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
