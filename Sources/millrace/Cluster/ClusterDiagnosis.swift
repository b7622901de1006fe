// Turns `/v1/cluster` and its nodes into a table, a list of problems and the effect of one more failure.
import Wire

struct ClusterDiagnosis {
  struct Finding: Equatable {
    /// False for a notice that needs no action.
    var isWrong: Bool
    var text: String
  }

  let cluster: JSONValue
  let nodes: [JSONValue]

  var findings: [Finding] { placement + unreadable + nodes.flatMap(findings) + versions }
  var isWrong: Bool { findings.contains(where: \.isWrong) }

  /// The effect of one more failure of a node or a NATS server.
  struct NextLoss {
    /// What fails: `node` or `nats_server`.
    var of: String
    /// How many more can fail without an outage, or nil if that is not known.
    var spare: Int?
    var text: String
  }

  /// Empty if the cluster already cannot accept appends.
  var nextLosses: [NextLoss] {
    guard cluster["unready"]?.isNull ?? true else { return [] }
    return isStandalone
      ? [
        NextLoss(
          of: "node", spare: 0,
          text: "There is no failover: the service is unavailable while this machine is down.")
      ] : [nextNode, nextServer].compactMap(\.self)
  }

  /// A node keeps quorum while it sees more than half of the last stable view, not counting draining nodes.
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

  /// A log accepts appends while a majority of its replicas are available.
  private var nextServer: NextLoss? {
    guard let servers = cluster["log_servers"], let copies = servers["copies"]?.asInteger,
      let absent = servers["absent"]?.asArray?.count
    else { return nil }
    let needed = Int(copies) / 2 + 1
    // The number of tolerable failures is known only if every server stores every log.
    guard servers["total"]?.asInteger == copies else {
      return NextLoss(
        of: "nats_server", spare: nil,
        text:
          "Each log is replicated on \(copies) of the NATS servers and accepts appends while "
          + "\(needed) of them are available.")
    }
    let behind = servers["catching_up"]?.asArray?.count ?? 0
    let spare = max(0, Int(copies) - absent - behind - needed)
    let text =
      if spare > 0 {
        "\(Self.more(spare, "NATS server")) can fail without stopping appends. A further failure "
          + "would stop them."
      } else if behind > 0 {
        "Appends can stop if another NATS server fails before all replicas have caught up."
      } else {
        "Appends will stop if \(absent > 0 ? "one more" : copies == 1 ? "the only" : "any") NATS "
          + "server fails."
      }
    return NextLoss(of: "nats_server", spare: spare, text: text)
  }

  private static func more(_ count: Int, _ noun: String) -> String {
    count == 1 ? "One more \(noun)" : "\(count) more \(noun)s"
  }

  private var isStandalone: Bool { cluster["store"]?.asString == "file" }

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
    let withoutOwner = Self.resourceCounts(cluster["without_owner"])
    if !withoutOwner.isEmpty {
      let reason = cluster["reason"]?.asString.map { ": \($0)" } ?? ""
      wrong(
        "No node owns \(withoutOwner)\(reason). After a node fails, failover completes within 15 "
          + "seconds. If this persists, start the missing nodes.")
    }
    if let reason = cluster["unready"]?.asString {
      wrong(
        "\(node) cannot accept appends: \(reason). "
          + (isStandalone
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

  private var unreadable: [Finding] {
    guard let list = cluster["unreadable"], let items = list["items"]?.asArray else { return [] }
    var texts = items.map { item in
      // The message of a bucket's problem does not name the stream.
      let stream = item["kind"] == "tier_failing" ? item["resource"]?["name"]?.asString : nil
      return [
        stream.map { "Stream \($0):" }, item["message"]?.asString, item["next_step"]?.asString,
      ]
      .compactMap(\.self).joined(separator: " ")
    }
    if let total = list["total"]?.asInteger, total > items.count {
      texts.append("\(total) resources have unreadable shards. `millrace problems` lists them.")
    }
    for missing in list["missing_nodes"]?.asArray ?? [] where missing["reason"] == "unreachable" {
      guard let id = missing["node"]?.asString,
        nodes.contains(where: { $0["id"]?.asString == id && $0["status"] == "alive" })
      else { continue }
      texts.append("\(id) did not respond, so the state of its shards is unknown.")
    }
    return texts.map { Finding(isWrong: true, text: $0) }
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
      let remaining = Self.resourceCounts(node)
      return [
        Finding(
          isWrong: false,
          text: remaining.isEmpty
            ? "\(id) is drained and can be stopped. To return it to service, run `millrace "
              + "cluster resume \(id)`."
            : "\(id) is draining and still owns \(remaining).")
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

  /// Returns text such as "3 shards and 1 subscription", or an empty string if all counts are zero.
  private static func resourceCounts(_ counts: JSONValue?) -> String {
    let parts = ["shards", "subscriptions", "connectors"].compactMap { name -> String? in
      guard let count = counts?[name]?.asInteger, count > 0 else { return nil }
      return "\(count) \(count == 1 ? String(name.dropLast()) : name)"
    }
    guard let last = parts.last, parts.count > 1 else { return parts.first ?? "" }
    return parts.dropLast().joined(separator: ", ") + " and " + last
  }

  /// Text to follow a sentence, or nothing if the node reports no format.
  private var formatSummary: String {
    guard let format = cluster["format"], let version = format["version"]?.asInteger else {
      return ""
    }
    let waiting = format["waiting_for"]?.asTexts ?? []
    guard !waiting.isEmpty else { return " The store has format \(version)." }
    return "\nUpgrade in progress: the store keeps format \(version), and a rollback is possible, "
      + "until these nodes are upgraded: \(waiting.joined(separator: ", ")). If one of them was "
      + "removed, see `millrace cluster finish-upgrade --help`."
  }

  /// A line that starts with a newline, or nothing for a single server.
  private var poolSummary: String {
    guard let pools = cluster["pools"], let isEnabled = pools["enabled"]?.asBool else { return "" }
    guard isEnabled else {
      return "\nPools are not enabled, so the cluster holds only a few thousand streams. See "
        + "`millrace cluster enable-pools --help`."
    }
    func count(_ name: String) -> Int64 { pools[name]?.asInteger ?? 0 }
    return "\nPools: \(count("count")), with \(count("shards")) of at most \(count("shards_max")) "
      + "shards. Dedicated logs: \(count("dedicated_logs"))."
  }

  var text: String {
    let node = cluster["node"]?.asString ?? "?"
    let name = cluster["id"]?.asString.map { "Cluster \($0)" } ?? "Single server"
    let store = isStandalone ? "on the local disk" : "in NATS JetStream"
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
      \(name), with streams stored \(store), as reported by \(node).\(formatSummary)\(poolSummary)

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
