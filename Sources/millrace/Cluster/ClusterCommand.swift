// `millrace cluster`: shows the status of a cluster, drains and resumes nodes, enables pools and finishes upgrades.
import ArgumentParser
import CLI
import Engine
import Wire

struct ClusterCommand: ParsableCommand {
  static let configuration = CommandConfiguration(
    commandName: "cluster",
    abstract: "Show the status of a cluster, or manage its nodes, pools and upgrades.",
    discussion: """
      You can send these commands to any node of the cluster:

        millrace cluster status --url http://10.0.0.7:8420
        millrace cluster drain n2 --wait      # before you stop or upgrade n2
        millrace cluster resume n2

      If authentication is enabled, they require a token with the scope `cluster:admin`.

      Exit codes: 0 the cluster is healthy or the operation succeeded; 1 the cluster has a problem \
      or the operation failed; 2 the node could not be queried; 64 invalid arguments.
      """,
    subcommands: [
      ClusterStatus.self, ClusterDrain.self, ClusterResume.self, ClusterEnablePools.self,
      ClusterFinishUpgrade.self,
    ])
}

struct ClusterStatus: ParsableCommand {
  static let configuration = CommandConfiguration(
    commandName: "status", abstract: "Show the nodes, their load, and any problems.")

  @OptionGroup var options: ClusterClientOptions
  @Flag(help: "Print the full status as one JSON object.") var json = false

  func run() throws {
    let client = try ClusterClient(options, isOperation: false)
    let diagnosis = ClusterDiagnosis(cluster: try client.cluster(), nodes: try client.nodes())
    Console.output(json ? diagnosis.json : diagnosis.text)
    if diagnosis.isWrong { throw ExitCode.failure }
  }
}

struct ClusterDrain: ParsableCommand {
  static let configuration = CommandConfiguration(
    commandName: "drain",
    abstract:
      "Move all shards, subscriptions, connectors and queries off a node, and assign it no new "
      + "ones.",
    discussion:
      "A drained node still accepts requests. It is assigned work again after it is resumed or "
      + "restarted.")

  @OptionGroup var options: ClusterClientOptions
  @Argument(help: "Node name, as shown by `millrace cluster status`.") var node: String
  @Flag(help: "Wait until the node is fully drained, and its views are served again.") var wait =
    false
  @Flag(help: "Print the result as one JSON object.") var json = false

  func run() throws {
    let client = try send("drain", to: node, options)
    if !json || !wait { report(node, "draining", json: json) }
    guard wait else { return }
    for attempt in 1... {
      let nodes = try client.nodes()
      guard let status = nodes.first(where: { $0["id"]?.asString == node }) else {
        throw failure("\(node) is no longer a member of the cluster")
      }
      let owned = ["shards", "subscriptions", "connectors", "queries"].reduce(0) {
        $0 + (status[$1]?.asInteger ?? 0)
      }
      let loading = nodes.reduce(0) { $0 + ($1["queries_loading"]?.asInteger ?? 0) }
      if owned + loading == 0 { break }
      if attempt.isMultiple(of: 25) {
        Console.error(
          "waiting until the other nodes have loaded the state of "
            + "\((status["queries"]?.asInteger ?? 0) + loading) queries and views\n"
        )
      }
      try client.wait(.milliseconds(200))
    }
    report(node, "drained", json: json)
  }
}

struct ClusterResume: ParsableCommand {
  static let configuration = CommandConfiguration(
    commandName: "resume", abstract: "Return a draining or drained node to service.")

  @OptionGroup var options: ClusterClientOptions
  @Argument(help: "Node name, as shown by `millrace cluster status`.") var node: String
  @Flag(help: "Print the result as one JSON object.") var json = false

  func run() throws {
    _ = try send("resume", to: node, options)
    report(node, "resumed", text: "back in service", json: json)
  }
}

struct ClusterEnablePools: ParsableCommand {
  static let configuration = CommandConfiguration(
    commandName: "enable-pools",
    abstract: "Let a cluster store small shards in shared NATS streams.",
    discussion: """
      Pools raise a cluster's capacity from a few thousand streams to 100,000. Existing records \
      stay where they are. This cannot be undone. The command fails during an upgrade, and on NATS \
      2.12.0 and 2.12.1, which pools can deadlock.
      """)

  @OptionGroup var options: ClusterClientOptions

  func run() throws {
    try ClusterClient(options, isOperation: true).perform("enable-pools")
    Console.output("Pools are enabled.\n")
  }
}

struct ClusterFinishUpgrade: ParsableCommand {
  static let configuration = CommandConfiguration(
    commandName: "finish-upgrade",
    abstract: "Finish an upgrade without the old nodes that were removed.",
    discussion: """
      A cluster migrates its store when its last node is upgraded. Run this command only if an old \
      node will not return, and send it to an upgraded node. The cluster cannot be rolled back \
      afterwards. The command fails while an old node is running.
      """)

  @OptionGroup var options: ClusterClientOptions

  func run() throws {
    try ClusterClient(options, isOperation: true).perform("finish-upgrade")
    Console.output("The upgrade is finished, and the store has the latest format.\n")
  }
}

private func send(_ action: String, to node: String, _ options: ClusterClientOptions) throws
  -> ClusterClient
{
  guard NodeName.isValid(node) else {
    throw failure("\"\(node)\" is not a valid node name. \(NodeName.rule)")
  }
  let client = try ClusterClient(options, isOperation: true)
  try client.send(action, to: node)
  return client
}

private func report(_ node: String, _ state: String, text: String? = nil, json: Bool) {
  let document: JSONValue = ["node": .string(node), "state": .string(state)]
  Console.output((json ? document.text() : "\(node) is \(text ?? state)") + "\n")
}

private func failure(_ reason: String) -> ExitCode {
  Console.error("millrace: \(reason)\n")
  return .failure
}
