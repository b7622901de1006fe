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
  @OptionGroup(title: "Server") var place: ServerOptions

  func act() throws(Fault) {
    let client = Client(try place.server())
    var (isReady, problems) = try readiness(client)
    func list(_ path: String) throws(Fault) -> [JSONValue]? {
      do throws(Fault) {
        return try client.list("/v1/" + path)
      } catch {
        // The token lacks the scope for this list, or the server has already explained that it is not ready.
        guard error.problem?.status == 403 || (!isReady && error.signal == nil) else { throw error }
        return nil
      }
    }
    var statistics = Statistics(client)
    let streams = try list("streams").map { items throws(Fault) in
      try statistics.addSizes(to: items)
    }
    let subscriptions = try list("subscriptions").map { items throws(Fault) in
      try statistics.addHealth(to: items)
    }
    let (connectors, nodes) = (try list("connectors"), try list("cluster/nodes"))
    func report(_ kind: String, _ item: JSONValue, _ text: String?) {
      problems.append("\(kind) \((item["name"] ?? item["id"])?.words ?? ""): \(text ?? "")")
    }
    for item in subscriptions ?? [] where item["problem"] == true {
      report("subscription", item, item["health"]?.words)
    }
    for item in connectors ?? [] where item["state"] == "failed" || item["state"] == "backoff" {
      report("connector", item, (item.at("last_error.message") ?? item["state"])?.words)
    }
    for item in nodes ?? [] where item["status"] == "dead" || item["status"] == "suspect" {
      report("node", item, item["status"]?.words)
    }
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
    if !isReady { throw Fault("the server is not ready") }
  }

  private func readiness(_ client: Client) throws(Fault) -> (Bool, [String]) {
    do throws(Fault) {
      let status = try client.json(Request("GET", "/readyz"), patience: Patience(.zero))
      return (true, status["warnings"]?.asArray?.map(\.words) ?? [])
    } catch {
      guard error.problem?.code == "not_ready" else { throw error }
      return (false, [error.reason])
    }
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
        name == "bytes" ? ("size", value.asCount.map(Words.bytes) ?? "") : (name, value.words)
      })
    let lines = problems.map { "! " + output.harmless($0, breakable: false) + "\n" }
    output.write("\n" + (lines.isEmpty ? "No problems found.\n" : lines.joined()))
  }
}
