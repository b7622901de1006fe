// Fetches the figures that the API's lists omit: the size of each stream, and the lag and health of each subscription.
import Wire

struct SubscriptionCondition {
  /// The number of unsettled records, if it is known.
  let lag: Int?
  /// Why records are not being delivered, or nil if nothing is wrong.
  let problem: String?
  let summary: String

  var fields: JSONObject {
    ["lag": lag.map { .string(String($0)) } ?? .null, "health": .string(summary)]
  }

  init(_ subscription: JSONValue) {
    lag = subscription.at("status.backlog.records")?.asCount
    let state = subscription["state"]?.asString
    let failures = Int(subscription.at("webhook.consecutive_failures")?.asInteger ?? 0)
    if state == "disabled" {
      problem = "disabled (\(subscription.at("disabled.reason")?.displayText ?? "no reason given"))"
    } else if state == "stream_replaced" {
      problem = "stream deleted"
    } else if let reason = subscription.at("status.blocked_by.reason")?.asString {
      problem = "blocked (\(reason))"
    } else if failures > 0, state != "paused" {
      problem = "failing (\(Readable.count(failures, "consecutive failure")))"
    } else {
      problem = nil
    }
    let isIdle =
      subscription.at("delivery.type") == "pull" && subscription.at("status.consumers") == 0
      && lag != 0
    summary = problem ?? (state == "paused" ? "paused" : isIdle ? "no consumers" : "ok")
  }
}

/// Adds details to the items of a list, with one request for each item. An item whose request fails stays as it is.
struct Statistics {
  private static let concurrency = 8

  private let client: Client
  private var missing = 0
  private var firstError: CommandError?

  init(_ client: Client) { self.client = client }

  /// Adds `records` and `bytes` to each stream.
  mutating func addSizes(to streams: [JSONValue]) throws(CommandError) -> [JSONValue] {
    try fetch(streams, path: { ClientRequest.path("streams", $0, "shards") }) {
      [client] stream, page throws(CommandError) in
      var shards = (page["items"]?.asArray ?? []).compactMap(ShardInfo.init)
      guard !shards.isEmpty else { return nil }
      if shards.count < stream["shards"]?.asInteger ?? 0 {
        shards = try client.shards(of: stream["name"]?.displayText ?? "")
      }
      return stream.merging(adding: [
        "records": .string(String(shards.reduce(0) { $0 + $1.records })),
        "bytes": .string(String(shards.reduce(0) { $0 + $1.bytes })),
      ])
    }
  }

  /// Adds `lag`, `health` and, if something is wrong, `problem` to each subscription.
  mutating func addHealth(to subscriptions: [JSONValue]) throws(CommandError) -> [JSONValue] {
    try fetch(subscriptions, path: { ClientRequest.path("subscriptions", $0) }) {
      subscription, details in
      guard details["state"] != nil else { return nil }
      let health = SubscriptionCondition(details)
      return subscription.merging(adding: health.fields)
        .merging(adding: ["problem": .bool(health.problem != nil)])
    }
  }

  /// Describes the details that could not be fetched, if there are any.
  var warning: String? {
    firstError.map {
      "the statistics of \(Readable.count(missing, "item")) are missing: \($0.reason)"
    }
  }

  /// - Parameter merge: combines an item with its response. Returns nil if the response has the wrong form.
  private mutating func fetch(
    _ items: [JSONValue], path: (String) -> String,
    merge: (JSONValue, JSONValue) throws(CommandError) -> JSONValue?
  ) throws(CommandError) -> [JSONValue] {
    var items = items
    for start in stride(from: 0, to: items.count, by: Self.concurrency) {
      let indices = start..<min(start + Self.concurrency, items.count)
      let requests = indices.map {
        ClientRequest("GET", path(items[$0]["name"]?.displayText ?? ""))
      }
      for (index, response) in zip(indices, try client.sendConcurrently(requests)) {
        do throws(CommandError) {
          // A request that failed is repeated alone, with the usual retries and error handling.
          let response =
            if let response { response } else { try client.send(requests[index - start]) }
          guard let merged = try merge(items[index], try client.parsed(response)) else {
            throw CommandError(
              "the response is not from a Millrace server", code: ExitCodes.unreachable)
          }
          items[index] = merged
        } catch {
          if error.signal != nil { throw error }
          firstError = firstError ?? error
          // Every later request would wait for an unavailable server again.
          let isFinal = error.code == ExitCodes.unreachable
          missing += isFinal ? items.count - index : 1
          if isFinal { return items }
        }
      }
    }
    return items
  }
}
