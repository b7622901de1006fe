// `millrace cluster`: how the nodes are, and taking one out of service without anybody noticing.
import ArgumentParser
import Engine
import Gateway
import Glibc
import NIOCore
import Wire

struct ClusterCommand: ParsableCommand {
  static let configuration = CommandConfiguration(
    commandName: "cluster",
    abstract: "Show the status of a cluster, and drain or resume nodes.",
    discussion: """
      You can send these commands to any node of the cluster:

        millrace cluster status --url http://10.0.0.7:8420
        millrace cluster drain n2 --wait      # before you stop or upgrade n2
        millrace cluster resume n2

      If authentication is enabled, set MILLRACE_TOKEN to a token with the scope `cluster:admin`.

      Exit codes: 0 the cluster is healthy or the operation succeeded; 1 the cluster has a problem \
      or the operation failed; 2 the node could not be queried.
      """,
    subcommands: [ClusterStatus.self, ClusterDrain.self, ClusterResume.self])
}

/// How they end when not all is well.
private enum ClusterExit {
  static let wrong = ExitCode(1)
  static let notAsked = ExitCode(2)

  static func code(of fault: NodeFault) -> ExitCode { fault.isAnswer ? wrong : notAsked }
}

struct ClusterStatus: AsyncParsableCommand {
  static let configuration = CommandConfiguration(
    commandName: "status", abstract: "Show the nodes, their load, and any problems.")

  @OptionGroup var options: NodeOptions
  @Flag(help: "Print the full status as one JSON object.") var json = false

  func run() async throws {
    let diagnosis: ClusterDiagnosis
    do throws(NodeFault) {
      let client = try NodeClient(options)
      diagnosis = ClusterDiagnosis(
        cluster: try await client.send("GET", "/v1/cluster"),
        nodes: try await client.list("/v1/cluster/nodes"))
    } catch {
      Console.error("millrace: \(error)\n")
      throw ClusterExit.notAsked
    }
    Console.output(json ? diagnosis.json : diagnosis.text)
    if diagnosis.isWrong { throw ClusterExit.wrong }
  }
}

struct ClusterDrain: AsyncParsableCommand {
  static let configuration = CommandConfiguration(
    commandName: "drain",
    abstract:
      "Move all shards, subscriptions and connectors off a node, and assign it no new ones.",
    discussion:
      "A drained node still accepts requests. It is assigned work again after it is resumed or "
      + "restarted.")

  @OptionGroup var options: NodeOptions
  @Argument(help: "Node name, as shown by `millrace cluster status`.") var node: String
  @Flag(help: "Wait until the node is fully drained.") var wait = false

  func run() async throws {
    do throws(NodeFault) {
      let client = try NodeClient(options)
      try await client.order(node, "drain")
      Console.output("\(node) is draining\n")
      if wait { try await waitUntilEmpty(client) }
    } catch {
      Console.error("millrace: \(error)\n")
      throw ClusterExit.code(of: error)
    }
  }

  private func waitUntilEmpty(_ client: NodeClient) async throws(NodeFault) {
    while true {
      let nodes = try await client.list("/v1/cluster/nodes")
      guard let found = nodes.first(where: { $0["id"]?.asString == node }) else {
        throw NodeFault(description: "\(node) is no longer a member of the cluster", isAnswer: true)
      }
      let left = ["shards", "subscriptions", "connectors"].reduce(0) {
        $0 + (found[$1]?.asInteger ?? 0)
      }
      if left == 0 { break }
      usleep(500_000)
    }
    Console.output("\(node) is drained\n")
  }
}

struct ClusterResume: AsyncParsableCommand {
  static let configuration = CommandConfiguration(
    commandName: "resume", abstract: "Return a draining or drained node to service.")

  @OptionGroup var options: NodeOptions
  @Argument(help: "Node name, as shown by `millrace cluster status`.") var node: String

  func run() async throws {
    do throws(NodeFault) {
      let client = try NodeClient(options)
      try await client.order(node, "resume")
      Console.output("\(node) is back in service\n")
    } catch {
      Console.error("millrace: \(error)\n")
      throw ClusterExit.code(of: error)
    }
  }
}

// MARK: - Cluster diagnosis
//
// What `/v1/cluster` and its nodes say, as a person reads it: a table, what is wrong, and what to do next.

struct ClusterDiagnosis {
  struct Finding: Equatable {
    /// Else it is only worth knowing.
    var isWrong: Bool
    var text: String
  }

  let cluster: JSONValue
  let nodes: [JSONValue]

  var findings: [Finding] { placement + nodes.flatMap(findings) + versions }
  var isWrong: Bool { findings.contains(where: \.isWrong) }

  /// What another failure would mean, in order of what fails.
  struct NextLoss {
    /// `node` or `nats_server`.
    var of: String
    /// How many more may fail without anything stopping for long; nil if that is not known.
    var spare: Int?
    var text: String
  }

  /// Empty where nothing can be written as it is.
  var nextLosses: [NextLoss] {
    guard cluster["unready"]?.isNull ?? true else { return [] }
    return isAlone
      ? [
        NextLoss(
          of: "node", spare: 0,
          text: "There is no failover: the service is unavailable while this machine is down.")
      ] : [nextNode, nextServer].compactMap(\.self)
  }

  /// A node goes on while it sees more than half of those that took part before, without those that were draining.
  private var nextNode: NextLoss? {
    guard let view = cluster["view"]?["nodes"]?.asArray?.compactMap(\.asString), !view.isEmpty
    else { return nil }
    let present = nodes.filter { node in
      ["alive", "leaving"].contains(node["status"]?.asString)
        && node["id"]?.asString.map(view.contains) == true
    }
    let counted = view.count - present.count { $0["status"]?.asString == "leaving" }
    let serving = present.count {
      $0["status"]?.asString == "alive" && $0["reaches_store"]?.asBool != false
    }
    guard serving > 0 else { return nil }
    let spare = max(0, min(serving, present.count - counted / 2) - 1)
    let text =
      if spare > 0 {
        "\(Self.more(spare, "node")) can fail\(spare > 1 ? " at the same time" : ""); the "
          + "remaining nodes will take over."
      } else if serving == 1 {
        "Only one node is in service. If it fails, the cluster becomes unavailable."
      } else {
        "If one more node fails, the cluster loses quorum and becomes unavailable."
      }
    return NextLoss(of: "node", spare: spare, text: text)
  }

  /// A log takes appends while most of the servers that keep it are there.
  private var nextServer: NextLoss? {
    guard let servers = cluster["log_servers"], let copies = servers["copies"]?.asInteger,
      let absent = servers["absent"]?.asArray?.count
    else { return nil }
    let needed = Int(copies) / 2 + 1
    // Only then does each server keep every log.
    guard servers["total"]?.asInteger == copies else {
      return NextLoss(
        of: "nats_server", spare: nil,
        text:
          "Each log is replicated on \(copies) of the NATS servers and accepts appends while "
          + "\(needed) of them are available.")
    }
    let spare = max(0, Int(copies) - absent - needed)
    let text =
      if spare > 0 {
        "\(Self.more(spare, "NATS server")) can fail without stopping appends. A further failure "
          + "would stop them."
      } else {
        "Appends will stop if \(absent > 0 ? "one more" : copies == 1 ? "the only" : "any") NATS "
          + "server fails."
      }
    return NextLoss(of: "nats_server", spare: spare, text: text)
  }

  private static func more(_ count: Int, _ thing: String) -> String {
    count == 1 ? "One more \(thing)" : "\(count) more \(thing)s"
  }

  private var isAlone: Bool { cluster["store"]?.asString == "file" }

  private var placement: [Finding] {
    var findings: [Finding] = []
    func wrong(_ text: String) { findings.append(Finding(isWrong: true, text: text)) }
    let node = cluster["node"]?.asString ?? "the node"
    if cluster["view"]?.isNull ?? true {
      wrong(
        "\(node) has not found the other nodes yet. If this persists, check that --join points "
          + "to a running node, that its gossip port is reachable over UDP and TCP, and that all "
          + "nodes have the same --cluster-key.")
    }
    let nobody = Self.things(cluster["without_owner"])
    if !nobody.isEmpty {
      let reason = cluster["reason"]?.asString.map { ": \($0)" } ?? ""
      wrong(
        "No node owns \(nobody)\(reason). After a node fails, failover completes within 15 "
          + "seconds. If this persists, start the missing nodes.")
    }
    if let reason = cluster["unready"]?.asString {
      wrong(
        "\(node) cannot accept appends: \(reason). "
          + (isAlone
            ? "Check its log and its disk."
            : "Check its log, and check that a majority of the NATS servers are running."))
    }
    for case let warning? in (cluster["warnings"]?.asArray ?? []).map(\.asString) {
      wrong("\(node) reports: \(warning).")
    }
    for case let remark? in (cluster["remarks"]?.asArray ?? []).map(\.asString) {
      findings.append(Finding(isWrong: false, text: "\(node) reports: \(remark)."))
    }
    return findings
  }

  private func findings(_ node: JSONValue) -> [Finding] {
    let id = node["id"]?.asString ?? "?"
    let since = node["since"]?.asString ?? "?"
    switch node["status"]?.asString {
    case "dead":
      return [
        Finding(
          isWrong: true,
          text:
            "\(id) has been dead since \(since). Restart it. If it was removed permanently, no "
            + "data is lost, and it is dropped from the member list after three days.")
      ]
    case "suspect":
      return [
        Finding(
          isWrong: true,
          text:
            "\(id) has stopped responding. It will be marked alive or dead within a few seconds.")
      ]
    case "leaving":
      let left = Self.things(node)
      return [
        Finding(
          isWrong: false,
          text: left.isEmpty
            ? "\(id) is drained and can be stopped. To return it to service, run `millrace "
              + "cluster resume \(id)`."
            : "\(id) is draining and still owns \(left).")
      ]
    case "alive" where node["reaches_store"]?.asBool == false:
      return [
        Finding(
          isWrong: true,
          text:
            "\(id) cannot write to NATS, so other nodes have taken over its work. Check the "
            + "network between this node and NATS.")
      ]
    default: return []
    }
  }

  private var versions: [Finding] {
    let present = nodes.filter { ["alive", "leaving"].contains($0["status"]?.asString) }
    let versions = Set(present.compactMap { $0["version"]?.asString }).sorted()
    guard versions.count > 1 else { return [] }
    return [
      Finding(
        isWrong: false,
        text:
          "The nodes run different versions (\(versions.joined(separator: ", "))). Complete the "
          + "upgrade.")
    ]
  }

  /// "3 shards and 1 subscription"; empty for nothing.
  private static func things(_ counts: JSONValue?) -> String {
    let parts = ["shards", "subscriptions", "connectors"].compactMap { name -> String? in
      guard let count = counts?[name]?.asInteger, count > 0 else { return nil }
      return "\(count) \(count == 1 ? String(name.dropLast()) : name)"
    }
    guard let last = parts.last, parts.count > 1 else { return parts.first ?? "" }
    return parts.dropLast().joined(separator: ", ") + " and " + last
  }

  var text: String {
    let node = cluster["node"]?.asString ?? "?"
    let name = cluster["id"]?.asString.map { "Cluster \($0)" } ?? "Single server"
    let store = isAlone ? "on the local disk" : "in NATS JetStream"
    var table = TextTable([
      "NODE", "STATUS", "SHARDS", "SUBSCRIPTIONS", "CONNECTORS", "ZONE", "VERSION", "SINCE",
      "ADDRESS",
    ])
    for node in nodes {
      table.add(
        [
          "id", "status", "shards", "subscriptions", "connectors", "zone", "version", "since",
          "address",
        ]
        .map { name in
          switch node[name] {
          case .string(let text)?: text
          case .integer(let number)?: String(number)
          default: "-"
          }
        })
    }
    let findings = findings.map { ($0.isWrong ? "! " : "  ") + $0.text + "\n" }.joined()
    return """
      \(name), with streams stored \(store), as reported by \(node).

      \(table.text)
      \(findings.isEmpty ? "No problems found.\n" : findings)\
      \(nextLosses.map { $0.text + "\n" }.joined())
      """
  }

  var json: String {
    let findings = findings.map {
      ["wrong": .bool($0.isWrong), "text": .string($0.text)] as JSONValue
    }
    let losses = nextLosses.map {
      [
        "of": .string($0.of), "spare": $0.spare.map { .integer(Int64($0)) } ?? .null,
        "text": .string($0.text),
      ] as JSONValue
    }
    let document: JSONValue = [
      "cluster": cluster, "nodes": .array(nodes), "findings": .array(findings),
      "next_loss": .array(losses),
    ]
    return document.text() + "\n"
  }
}

// MARK: - Node client
//
// Asks a running server, as `curl` would: for the commands that look at a cluster.

/// Which node a command asks.
struct NodeOptions: ParsableArguments {
  @Option(
    help: ArgumentHelp(
      "URL of any node in the cluster. Defaults to MILLRACE_URL, then http://127.0.0.1:8420.",
      valueName: "URL"))
  var url: String?

  @Option(
    help: ArgumentHelp(
      "CA certificates (PEM) to trust when verifying the server.", valueName: "PATH"))
  var cacert: String?

  @Option(
    help: ArgumentHelp(
      "Client certificate chain (PEM), for nodes that require mutual TLS.",
      valueName: "PATH"))
  var cert: String?

  @Option(help: ArgumentHelp("Private key (PEM) for --cert.", valueName: "PATH"))
  var key: String?

  func validate() throws {
    if (cert == nil) != (key == nil) {
      throw ValidationError("--cert and --key must be used together.")
    }
  }
}

/// Why a question has no answer, for a person.
struct NodeFault: Error, CustomStringConvertible {
  var description: String
  /// A node has answered, only not as it was wished.
  var isAnswer = false
}

/// One after another, each within some seconds.
final class NodeClient {
  private static let timeout = Duration.seconds(30)
  private let url: String
  private let client: OutboundClient
  /// Not a flag, which everybody on this machine could read.
  private let token = Environment.all[tokenName]
  static let tokenName = "MILLRACE_TOKEN"
  private let thread = ThreadExecutor(name: "answers")

  init(_ options: NodeOptions) throws(NodeFault) {
    var url = options.url ?? Environment.all["MILLRACE_URL"] ?? "http://127.0.0.1:8420"
    while url.hasSuffix("/") { url.removeLast() }
    self.url = url
    let trust: TrustStore
    do throws(TLSError) {
      trust = try TrustStore(adding: options.cacert)
    } catch {
      throw NodeFault(description: "--cacert: \(error)")
    }
    var settings = OutboundSettings(userAgent: "millrace/\(Version.number)")
    // Whoever types the command may reach what this machine reaches.
    settings.policy = EgressPolicy(
      allowing: ["0.0.0.0/0", "::/0"].compactMap { AddressRange($0) })
    settings.answerBytesMax = 16 << 20
    settings.connectTimeout = .seconds(5)
    if let cert = options.cert, let key = options.key {
      settings.certificate = (chainFile: cert, keyFile: key)
    }
    client = OutboundClient(settings, trust: trust)
  }

  /// The document behind a 200.
  /// - Throws: the reason, in the server's words if it gave one.
  func send(_ method: String, _ path: String) async throws(NodeFault) -> JSONValue {
    let target: OutboundTarget
    do throws(OutboundURLFault) {
      target = try OutboundTarget(url: url + path)
    } catch {
      throw NodeFault(description: "--url: \(error)")
    }
    var headers = OutboundHeaders()
    if let token { headers.add("authorization", "Bearer \(token)") }
    var request = OutboundRequest(
      to: target, headers: headers, body: ByteBuffer(), timeout: Self.timeout)
    request.method = method
    let result = await withCheckedContinuation { continuation in
      _ = client.send(request, on: thread) { continuation.resume(returning: $0) }
    }
    switch result {
    case .failure(let failure): throw NodeFault(description: "\(url): \(failure)")
    case .success(let answer):
      guard let document = try? JSONValue.parse(answer.body) else {
        throw NodeFault(
          description:
            "\(url) returned HTTP status \(answer.status), but the response is not from a "
            + "Millrace server")
      }
      guard answer.status == 200 else {
        throw NodeFault(
          description: Self.detail(of: document)
            ?? "\(url) returned HTTP status \(answer.status)",
          isAnswer: true)
      }
      return document
    }
  }

  /// The detail of a problem document, with command-line advice in place of advice for HTTP clients.
  private static func detail(of problem: JSONValue) -> String? {
    guard var text = problem["detail"]?.asString else { return nil }
    let endings: [(String, String)] = [
      ("Send the header Authorization", "Set MILLRACE_TOKEN."),
      ("GET /v1/cluster/nodes", "Run `millrace cluster status` to list the nodes."),
    ]
    for (start, replacement) in endings {
      guard let range = text.firstRange(of: start) else { continue }
      text.replaceSubrange(range.lowerBound..., with: replacement)
    }
    return text
  }

  func order(_ node: String, _ action: String) async throws(NodeFault) {
    guard NodeName.isValid(node) else {
      throw NodeFault(
        description: "\"\(node)\" is not a valid node name. \(NodeName.rule)", isAnswer: true)
    }
    _ = try await send("POST", "/v1/cluster/nodes/\(node):\(action)")
  }

  /// Everything of a list, page by page.
  func list(_ path: String) async throws(NodeFault) -> [JSONValue] {
    var items: [JSONValue] = []
    var token = ""
    repeat {
      let page = try await send("GET", "\(path)?page_size=1000&page_token=\(token)")
      items += page["items"]?.asArray ?? []
      token = page["next_page_token"]?.asString ?? ""
    } while !token.isEmpty
    return items
  }
}
