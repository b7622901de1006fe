// `millrace verify --url URL`: has a running cluster verify its shards page by page, and reports the result.
import CLI
import Wire

struct ClusterVerification {
  private var shards = 0
  private var records = 0
  private var bytes = 0
  private var findings: [JSONValue] = []
  private var isComplete = false

  /// - Throws: the exit code, unless every shard is readable.
  static func run(_ client: ClusterClient, includesBucket: Bool, json: Bool, isQuiet: Bool) throws {
    var result = ClusterVerification()
    do {
      try result.collect(client, includesBucket: includesBucket, isQuiet: isQuiet)
    } catch {
      if result.findings.isEmpty { throw error }
    }
    Console.output(json ? result.json : result.text)
    if !includesBucket, !json { Console.output("The bucket was NOT checked.\n") }
    if !result.findings.isEmpty { throw InspectionExit.damaged }
  }

  private mutating func collect(_ client: ClusterClient, includesBucket: Bool, isQuiet: Bool) throws
  {
    var progress = Progress(isQuiet: isQuiet)
    defer { progress.end() }
    var token = ""
    repeat {
      let page = try client.verification(pageToken: token, includesBucket: includesBucket)
      shards += Int(page["shards"]?.asInteger ?? 0)
      records += page["records"]?.asString.flatMap { Int($0) } ?? 0
      bytes += page["bytes"]?.asString.flatMap { Int($0) } ?? 0
      findings += page["items"]?.asArray ?? []
      token = page["next_page_token"]?.asString ?? ""
      let total = shards + Int(page["shards_remaining"]?.asInteger ?? 0)
      progress.show("\(shards) of \(total) shards and journals, \(ByteCount.readable(bytes))")
    } while !token.isEmpty
    isComplete = true
  }

  private var text: String {
    var lines = [
      "Verified \(records) records (\(ByteCount.readable(bytes))) in \(shards) shards and journals."
    ]
    lines += findings.map { "! " + ($0["message"]?.asString ?? "") }
    if !isComplete { lines.append("The verification is incomplete. Run it again.") }
    lines.append(
      findings.isEmpty
        ? "No corruption found." : "See \"Repair a cluster's shard\" in docs/troubleshooting.md.")
    return lines.joined(separator: "\n") + "\n"
  }

  private var json: String {
    let document: JSONValue = [
      "damaged": .bool(!findings.isEmpty), "complete": .bool(isComplete), "shards": .int(shards),
      "records": .string(String(records)), "bytes": .string(String(bytes)),
      "findings": .array(findings),
    ]
    return document.text() + "\n"
  }
}
