// Finds the streams whose appends keep being rejected, and the tokens that keep reaching a limit.
import Engine
import Wire

/// Any node can reject a request, so the node that responds to the client combines what all have seen.
enum RejectionHealth {
  /// This node's recent rejections, for the response to `NodeQuestion.problems`.
  static func localRejections(visibleTo scopes: Scopes, _ gateway: Gateway) -> JSONValue {
    let now = gateway.clock.now
    func summary(_ name: String, _ groups: [RejectionHistory.Group], _ generation: UInt64?)
      -> JSONValue?
    {
      // A problem's rejections span at most one window, and it lasts for at most one more.
      let recent = groups.filter {
        $0.cause.raisesProblem && $0.cause.generation == generation
          && $0.latest.time.isWithin(RejectionRule.window * 2, of: now)
      }
      guard let last = recent.max(by: { $0.latest.time < $1.latest.time }) else { return .none }
      let times = recent.flatMap(\.times).sorted().suffix(RejectionRule.count)
      let since = recent.map(\.since).min() ?? last.since
      return [
        "name": .string(name), "times": .array(times.map { .integer($0.milliseconds) }),
        "since": .integer(since.milliseconds), "latest": StreamRejections.document(of: last),
      ]
    }
    var groups: [String: [RejectionHistory.Group]] = [:]
    for (name, history) in gateway.rejections.streams.flatMap(\.all)
    where scopes.allow(.anyOfStreams, on: name) {
      groups[name, default: []] += history.groups
    }
    let streams = groups.compactMap { summary($0, $1, gateway.generation(ofStream: $0)) }
    let tokens = gateway.rejections.tokens.all.compactMap { name, history in
      summary(name, history.groups, gateway.engine.token(named: name)?.generation)
    }
    return ["streams": .array(streams), "tokens": .array(tokens)]
  }

  /// - Parameter answers: Every node's answer to `NodeQuestion.problems`.
  nonisolated(nonsending) static func problems(from answers: [JSONValue], _ request: Request) async
    -> [HealthProblem]
  {
    let (gateway, access) = (request.loop.gateway, request.access)
    let problems = try? await request.compute { () throws(Problem) -> [HealthProblem] in
      let now = gateway.clock.now
      let streams = incidents(of: "streams", in: answers, now: now).map {
        streamProblem($0, exists: gateway.generation(ofStream: $0.name) != nil, access)
      }
      let tokens = incidents(of: "tokens", in: answers, now: now).filter {
        access.scopes.isAdmin || access.holder == $0.name
      }
      return streams + tokens.map(tokenProblem)
    }
    return problems ?? []
  }

  /// The rejections of one stream or token that make a current problem.
  private struct Incident {
    let name: String
    let since: Timestamp
    let latest: JSONValue
  }

  private static func incidents(of list: String, in answers: [JSONValue], now: Timestamp)
    -> [Incident]
  {
    let summaries = answers.flatMap { $0["rejections"]?[list]?.asArray ?? [] }
    return Dictionary(grouping: summaries) { $0["name"]?.asString ?? "" }.compactMap {
      name, parts in
      let times = parts.flatMap { $0["times"]?.asArray ?? [] }.compactMap(\.asInteger)
      guard RejectionRule.isProblem(times.map(Timestamp.init(milliseconds:)), now: now),
        let since = parts.compactMap({ $0["since"]?.asInteger }).min(),
        let latest = parts.compactMap({ $0["latest"] }).min(by: StreamRejections.isNewer)
      else { return nil }
      return Incident(name: name, since: Timestamp(milliseconds: since), latest: latest)
    }
  }

  private static let ending = "The problem ends a few minutes after the last rejection."

  private static func streamProblem(_ incident: Incident, exists: Bool, _ access: Access)
    -> HealthProblem
  {
    let (name, latest) = (incident.name, incident.latest)
    let code = latest["code"]?.asString ?? ""
    var message =
      (exists
        ? "Appends to the stream keep being rejected."
        : "The stream does not exist, and appends to it keep being rejected.")
      + " The latest error was \(latest["status"]?.asInteger ?? 0) \(code)"
    let shown = StreamRejections.redacted(latest, of: name, for: access)
    if let token = shown?["token"]?.asString { message += " for the token \(token)" }
    if exists || code != ErrorCode.streamNotFound.rawValue, let detail = shown?["detail"]?.asString
    {
      message += ": \(detail)"
    } else {
      message += "."
    }
    return HealthProblem(
      kind: .streamRejecting, severity: .warning, resource: .init(kind: .stream, name: name),
      since: incident.since, message: message,
      nextStep: "Find the sender with `millrace streams rejections \(name)`, and "
        + "\(remedy(for: ErrorCode(rawValue: code), of: name, exists: exists)). \(ending)")
  }

  private static func remedy(for code: ErrorCode?, of name: String, exists: Bool) -> String {
    switch code {
    case .streamNotFound where exists:
      "correct its parameter dead_letter, or create the stream that the parameter names"
    case .streamNotFound:
      "correct its URL, or create the stream with `millrace streams create \(name)`"
    case .notFound, .methodNotAllowed: "make it post to /v1/streams/\(name)/records"
    case .unauthenticated: "give it a valid token"
    case .forbidden: "give its token the scope `streams:append:\(name)`"
    case .unsupportedMediaType, .contentTypeMismatch: "correct its Content-Type header"
    case .bodyTooLarge, .batchTooLarge, .recordTooLarge:
      "make it send less at a time, or raise the reported limit"
    case .rateLimited, .quotaFull, .overloaded: "make it send less, or raise the reported limit"
    case .streamClosed: "stop it, or make it append to another stream"
    default: "fix the reported cause"
    }
  }

  private static func tokenProblem(_ incident: Incident) -> HealthProblem {
    HealthProblem(
      kind: .tokenAtQuota, severity: .warning, resource: .init(kind: .token, name: incident.name),
      since: incident.since,
      message: "Requests keep being rejected, because the token has reached a limit. "
        + HealthProblem.sentence(incident.latest["detail"]?.asString ?? ""),
      nextStep: "Make its clients use less, or raise the limit with `millrace tokens change "
        + "\(incident.name)`. \(ending)")
  }
}

extension Rejections {
  var samples: [MetricSample] {
    // One code is always present, so that the metric exists before the first rejection.
    let counts = appendCounts.merging([ErrorCode.streamNotFound.rawValue: 0], uniquingKeysWith: +)
    return counts.sorted { $0.key < $1.key }.map { code, count in
      MetricSample(
        "millrace_append_rejections_total", .counter,
        "Rejected appends by error code, without failed conditions and unknown clients.",
        labels: [("code", code)], value: Double(count))
    } + [
      MetricSample(
        "millrace_token_limit_rejections_total", .counter,
        "Requests that were rejected because their token had reached a limit.",
        value: Double(tokenLimitCount))
    ]
  }
}
