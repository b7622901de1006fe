// Names, creates and deletes the stream that a benchmark writes to.
import Wire

package final class TemporaryStream {
  /// How long the records of a killed run outlast the planned phases.
  private static let leftoverTime = Duration.seconds(3600)

  package let name: String
  private let client: Client
  /// Empty if the server is too old to report them.
  private let scopes: [String]
  /// Whether a request to create the stream may have succeeded.
  private var mayExist = false

  /// Chooses a name that the token can use. Creates nothing yet.
  package init(_ client: Client, prefix: String?) throws(CommandError) {
    self.client = client
    do throws(CommandError) {
      let caller = try client.json(ClientRequest("GET", ClientRequest.path("whoami")))
      scopes = caller["scopes"]?.asArray?.compactMap(\.asString) ?? []
    } catch {
      guard let status = error.problem?.status, status == 403 || status == 404 else { throw error }
      scopes = []
    }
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

  /// Keeps an append that arrives after the deletion from recreating the stream. Older servers have neither the scope
  /// nor the parameter.
  var appendQuery: [(name: String, value: String)] {
    scopes.contains { $0.hasPrefix("streams:create:") } ? [("create", "false")] : []
  }

  package func create(for workload: Workload) throws(CommandError) {
    let lifetime = JSONValue.string(DurationText.format(workload.duration * 2 + Self.leftoverTime))
    var settings: JSONObject = [
      "shards": .integer(Int64(workload.shards)), "retention": ["age": lifetime],
      "labels": ["created-by": "millrace-bench"],
    ]
    if try serverUsesLifecycle() { settings["idle_ttl"] = lifetime }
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

  /// Expiry enables the gated feature `lifecycle`, which prevents a rollback and is permanent in a cluster. A benchmark
  /// must not cause that, so it sets an expiry only if it can see that the feature is already in use.
  private func serverUsesLifecycle() throws(CommandError) -> Bool {
    guard scopes.contains("admin") || scopes.contains("cluster:admin") else { return false }
    let cluster = try client.json(ClientRequest("GET", ClientRequest.path("cluster")))
    return cluster["features"]?.asArray?.contains("lifecycle") ?? false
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
