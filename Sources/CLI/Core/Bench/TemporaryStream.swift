// Names, creates and deletes the stream that a benchmark writes to.
import Wire

package final class TemporaryStream {
  /// How long the stream and records of a killed run outlast the planned phases.
  private static let leftoverTime = Duration.seconds(3600)

  package let name: String
  private let client: Client
  /// Whether a request to create the stream may have succeeded.
  private var mayExist = false

  /// Chooses a name that the token can use. Creates nothing yet.
  package init(_ client: Client, prefix: String?) throws(CommandError) {
    self.client = client
    let caller = try client.json(ClientRequest("GET", ClientRequest.path("whoami")))
    let scopes = caller["scopes"]?.asArray?.compactMap(\.asString) ?? []
    name = Self.randomName(prefix: prefix ?? Self.permittedPrefix(scopes))
  }

  package static func randomName(prefix: String) -> String {
    var random = SystemRandomNumberGenerator()
    // The top bit gives every name the same length.
    return prefix + String(random.next() | 1 << 63, radix: 16)
  }

  /// A prefix for which `scopes` permit all of the benchmark's requests, or the default if there is none.
  private static func permittedPrefix(_ scopes: [String]) -> String {
    let base = "bench-"
    let permitted = ["streams:manage:", "streams:append:", "streams:read:"].map { action in
      scopes.filter { $0.hasPrefix(action) && $0.hasSuffix("*") }
        .map { String($0.dropFirst(action.count).dropLast()) }
    }
    let candidates = [base] + permitted.joined().map { $0 + base }
    return candidates.first { candidate in
      permitted.allSatisfy { prefixes in prefixes.contains { candidate.hasPrefix($0) } }
    } ?? base
  }

  /// Keeps an append that arrives after the deletion from recreating the stream.
  var appendQuery: [(name: String, value: String)] { [("create", "false")] }

  package func create(for workload: Workload) throws(CommandError) {
    let lifetime = JSONValue.string(DurationText.format(workload.duration * 2 + Self.leftoverTime))
    let settings: JSONObject = [
      "shards": .integer(Int64(workload.shards)), "retention": ["age": lifetime],
      "idle_ttl": lifetime, "labels": ["created-by": "millrace-bench"],
    ]
    // Signals wait for the response, so that the deletion cannot overtake this request.
    client.isShuttingDown = true
    defer { client.isShuttingDown = false }
    mayExist = true
    do throws(CommandError) {
      _ = try client.send(
        ClientRequest("PUT", ClientRequest.path("streams", name), json: .object(settings)))
    } catch {
      if let problem = error.problem, problem.status < 500 { mayExist = false }
      throw error
    }
  }

  /// Reads the empty stream, so that a missing scope is reported before the append phase has loaded the server.
  package func checkReadAccess() throws(CommandError) {
    _ = try client.send(
      ClientRequest("GET", ClientRequest.path("streams", name, "shards", "0", "records")))
  }

  /// Deletes the stream, even after a signal. Returns an error if the stream may remain.
  package func delete() -> CommandError? {
    guard mayExist else { return nil }
    client.isShuttingDown = true
    do throws(CommandError) {
      _ = try client.send(
        ClientRequest("DELETE", ClientRequest.path("streams", name)),
        retryPolicy: RetryPolicy(.seconds(3)))
    } catch {
      guard error.problem?.code != "stream_not_found" else { return nil }
      return CommandError(
        "could not delete the temporary stream: \(error.reason)",
        hint: "Run `millrace streams delete \(name) --url \(client.server.url)`.", code: error.code)
    }
    return nil
  }
}
