// `millrace problems`: lists what needs attention on a server or cluster.
import ArgumentParser
import Wire

struct ProblemsCommand: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "problems", abstract: "List current problems, and exit with 5 if there are any.",
    discussion: """
        millrace problems
        millrace problems --critical --json
        millrace problems --dismiss billing

      The list covers all nodes, and the resources that your token can access. The command exits \
      with 5 if it lists a problem, and with 6 if it lists none but some node's data is missing.

      \(ExitCodes.help)
      """)

  private static let problemsFound: Int32 = 5
  private static let incomplete: Int32 = 6

  @Flag(help: "Ignore warnings, and list only critical problems.") var critical = false
  @Option(
    help: ArgumentHelp(
      "Accept the listed losses of the resources with this name. Nothing is repaired.",
      valueName: "name"))
  var dismiss: String?
  @OptionGroup var response: ResponseOptions

  func execute() throws(CommandError) {
    let document = try response.client().json(ClientRequest("GET", ClientRequest.path("problems")))
    let all = document["items"]?.asArray ?? []
    let items = critical ? all.filter { $0["severity"] == "critical" } : all
    if let dismiss {
      let isTruncated = all.count < document["total"]?.asInteger ?? 0
      return try dismissLosses(of: dismiss, among: items, isTruncated: isTruncated)
    }
    // Critical problems come first, so none is omitted if the list reaches the warnings.
    let total = items.count < all.count ? items.count : Int(document["total"]?.asInteger ?? 0)
    let missing = MissingNodesWarning.warning(document)
    if response.json {
      let shown = document.merging(adding: [
        "items": .array(items), "total": .integer(Int64(total)),
      ])
      Terminal.output.write(json: Array(shown.text().utf8))
    } else if !items.isEmpty {
      Terminal.output.write(items.map(Self.text).joined(separator: "\n"))
    } else if missing == nil {
      Terminal.output.write(critical ? "No critical problems found.\n" : "No problems found.\n")
    }
    if items.isEmpty {
      if let missing { throw CommandError(missing, code: Self.incomplete) }
      return
    }
    if let missing { Messages.warning(missing) }
    let omitted = total > items.count ? "; only the first \(items.count) are listed" : ""
    throw CommandError(
      "found \(Readable.count(total, "problem"))\(omitted)", code: Self.problemsFound)
  }

  private func dismissLosses(of name: String, among problems: [JSONValue], isTruncated: Bool)
    throws(CommandError)
  {
    let client = try response.client()
    var paths = problems.filter {
      $0.at("resource.name")?.asString == name && $0.at("action.name") == "dismiss"
    }
    .flatMap { $0.at("action.requests")?.asArray ?? [] }.compactMap { $0["path"]?.asString }
    if isTruncated {
      paths += dismissals(ofSubscription: name, client).filter { !paths.contains($0) }
    }
    guard !paths.isEmpty else {
      throw CommandError(
        "no listed resource named \(name) has a loss that can be dismissed",
        hint: "To see the problems and their next steps, run: millrace problems")
    }
    for path in paths where path.hasPrefix("/v1/") {
      _ = try client.send(ClientRequest("POST", path, isIdempotent: true))
    }
    guard response.json else {
      return Terminal.output.write("Dismissed \(Readable.count(paths.count, "problem")).\n")
    }
    let document: JSONValue = ["dismissed": .integer(Int64(paths.count))]
    Terminal.output.write(json: Array(document.text().utf8))
  }

  /// Derives the requests from the subscription's own counts, because the list omits problems beyond its limit.
  private func dismissals(ofSubscription name: String, _ client: Client) -> [String] {
    let document = try? client.json(ClientRequest("GET", ClientRequest.path("subscriptions", name)))
    func count(_ field: String) -> Int { document?.at("status.counts.\(field)")?.asCount ?? 0 }
    let totals = [
      ("missed", count("missed")), ("failed", count("dead_letters") + count("dropped")),
    ]
    return totals.filter { $0.1 > 0 }.map {
      "/v1/problems:dismiss?type=subscription&name=\(ClientRequest.escaped(name))&\($0.0)=\($0.1)"
    }
  }

  private static func text(_ problem: JSONValue) -> String {
    let output = Terminal.output
    func field(_ path: String) -> String {
      output.escaped(problem.at(path)?.displayText ?? "", keepingLineBreaks: false)
    }
    let title =
      "\(field("severity").uppercased())  \(field("resource.type")) \(field("resource.name"))"
    return output.coloured(title, .bold) + "  \(field("kind")) since \(field("since"))\n"
      + "  \(field("message"))\n  Next: \(field("next_step"))\n"
  }
}

enum MissingNodesWarning {
  /// Describes the `missing_nodes` of a response, or returns nil if there are none.
  static func warning(_ document: JSONValue) -> String? {
    let nodes = (document["missing_nodes"]?.asArray ?? []).map { entry in
      let state = entry["reason"] == "not_ready" ? "is not ready" : "is unreachable"
      return (entry["node"]?.asString.map { "node \($0)" } ?? "a node") + " " + state
    }
    return nodes.isEmpty ? nil : "the result is partial: " + nodes.joined(separator: ", ")
  }
}
