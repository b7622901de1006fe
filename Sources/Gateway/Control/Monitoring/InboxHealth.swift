// Finds the inboxes that cannot store events that reject every request, or that have rejected a genuine event.
import IO
import Synchronization
import Wire

/// Any node can receive an inbox's requests, so the node that responds to the client combines what all have seen.
enum InboxHealth {
  /// How long rejections are reported after the last one.
  private static let reportingTime = Duration.seconds(86_400)

  /// This node's current streaks of rejections, for the response to `NodeQuestion.problems`.
  static func localRejections(visibleTo scopes: Scopes, _ gateway: Gateway) -> JSONValue {
    let now = gateway.clock.now
    let streaks = gateway.engine.inboxes(prefix: "", after: nil).compactMap { inbox -> JSONValue? in
      guard inbox.isVisible(to: scopes) else { return .none }
      if let event = inbox.localActivity.lastRefused, now - event.time < reportingTime {
        return [
          "name": .string(inbox.name), "reason": .string(event.reason.rawValue),
          "refused_at": .integer(event.time.milliseconds),
        ]
      }
      if let time = inbox.localActivity.dividedAt, now - time < reportingTime {
        return ["name": .string(inbox.name), "divided_at": .integer(time.milliseconds)]
      }
      guard let streak = inbox.localActivity.streak, let last = streak.times.last,
        now - last < reportingTime
      else { return .none }
      return [
        "name": .string(inbox.name), "reason": .string(streak.reason.rawValue),
        "times": .array(streak.times.map { .integer($0.milliseconds) }),
      ]
    }
    return .array(streaks)
  }

  /// This node's answer to `NodeQuestion.inboxesAccepted`: when each inbox last accepted an event.
  static func localAcceptances(of names: [String], _ engine: Engine) -> JSONValue {
    .array(
      names.map {
        engine.inbox(named: $0)?.localActivity.acceptedAt.map { .integer($0.milliseconds) } ?? .null
      })
  }

  /// - Parameter answers: Every node's answer to `NodeQuestion.problems`.
  nonisolated(nonsending) static func problems(from answers: [JSONValue], _ request: Request) async
    -> [HealthProblem]
  {
    let (engine, scopes, now) = (
      request.engine, request.access.scopes, request.loop.gateway.clock.now
    )
    let monitor = request.loop.gateway.monitor
    let unusable = try? await request.compute { () throws(Problem) -> [HealthProblem] in
      // The start times are shared by all clients, so they must cover the inboxes that this one cannot see.
      let all = engine.inboxes(prefix: "", after: nil).compactMap {
        unusableStream(of: $0, engine, now)
      }
      return monitor.inboxOnsets.withLock { $0.update(all) }.filter {
        engine.inbox(named: $0.resource.name)?.isVisible(to: scopes) == true
      }
    }
    var problems = unusable ?? []
    var listed = Set(problems.map(\.resource.name))
    let reports = answers.flatMap { $0["rejecting_inboxes"]?.asArray ?? [] }
    for report in reports {
      guard let time = report["refused_at"]?.asInteger,
        let inbox = report["name"]?.asString.flatMap(engine.inbox(named:)),
        listed.insert(inbox.name).inserted
      else { continue }
      problems.append(
        rejecting(
          inbox, since: Timestamp(milliseconds: time), reason: report["reason"]?.asString ?? "",
          isGenuine: true))
    }
    for report in reports {
      guard let time = report["divided_at"]?.asInteger,
        let inbox = report["name"]?.asString.flatMap(engine.inbox(named:)),
        listed.insert(inbox.name).inserted
      else { continue }
      problems.append(divided(inbox, at: Timestamp(milliseconds: time)))
    }
    var rejections: [String: [(time: Int64, reason: String)]] = [:]
    for streak in reports {
      guard let name = streak["name"]?.asString, !listed.contains(name) else { continue }
      let times = streak["times"]?.asArray?.compactMap(\.asInteger) ?? []
      rejections[name, default: []] += times.map { ($0, streak["reason"]?.asString ?? "") }
    }
    let suspects = rejections.filter { $0.value.count >= RejectionStreak.length }.keys.sorted()
    guard !suspects.isEmpty else { return problems }
    let acceptances = await request.askNodes(.inboxesAccepted(suspects)).answers.map(\.answer)
    for (index, name) in suspects.enumerated() {
      let accepted = acceptances.compactMap { $0[index]?.asInteger }.max() ?? .min
      let later = (rejections[name] ?? []).filter { $0.time > accepted }.sorted {
        $0.time < $1.time
      }
      guard later.count >= RejectionStreak.length, let inbox = engine.inbox(named: name) else {
        continue
      }
      problems.append(
        rejecting(
          inbox, since: Timestamp(milliseconds: later[0].time),
          reason: later[later.count - 1].reason))
    }
    return problems
  }

  private static func unusableStream(of inbox: Inbox, _ engine: Engine, _ now: Timestamp)
    -> HealthProblem?
  {
    let name = inbox.spec.stream
    var problem = HealthProblem(
      kind: .inboxStreamUnusable, severity: .critical,
      resource: .init(kind: .inbox, name: inbox.name),
      since: now,
      message: "The stream \(name) was deleted or has expired, so the inbox rejects every event.",
      nextStep: "Create the stream with `millrace streams create \(name)`, or delete the inbox.",
      action: .create(stream: name), stream: name)
    guard let stream = engine.stream(named: name), !engine.hasExpired(stream) else {
      return problem
    }
    guard stream.isClosed || stream.view != nil else { return nil }
    problem.message =
      "The stream \(name) \(stream.isClosed ? "is closed" : "belongs to a view"), so the inbox "
      + "rejects every event."
    problem.nextStep =
      "Delete the inbox with `millrace inboxes delete \(inbox.name)`, and create it again with "
      + "another stream."
    problem.action = .delete(.inbox, inbox.name)
    return problem
  }

  private static func divided(_ inbox: Inbox, at time: Timestamp) -> HealthProblem {
    HealthProblem(
      kind: .storageWarning, severity: .warning, resource: .init(kind: .inbox, name: inbox.name),
      since: time,
      message: "An event exceeded the max_payload of NATS, and is stored as several records of "
        + "bytes with the header `part`. SQL cannot read its fields.",
      nextStep: "Join the parts to get the event. To store such events whole, set max_payload: "
        + "32MB on every NATS server. The problem ends after a day.", stream: inbox.spec.stream)
  }

  private static func rejecting(
    _ inbox: Inbox, since: Timestamp, reason: String, isGenuine: Bool = false
  ) -> HealthProblem {
    let remedy =
      switch InboxRejection.Reason(rawValue: reason) {
      case .missingSignature, .invalidSignature, .invalidTimestamp:
        "check that the sender uses the inbox's scheme and its current secret"
      case .quotaFull: "trim the stream or raise the quota"
      case .tooLarge, .rateLimited, .deduplicationFull: "raise the reported limit"
      case .invalidBody, .streamNotFound, .unavailable, nil: "fix the reported cause"
      }
    return HealthProblem(
      kind: .inboxRejecting, severity: .warning, resource: .init(kind: .inbox, name: inbox.name),
      since: since,
      message: (isGenuine
        ? "The inbox has rejected a correctly signed event."
        : "The inbox has rejected its last \(RejectionStreak.length) requests or more.")
        + " The latest reason is \(reason).",
      nextStep:
        "See the details with `millrace inboxes rejections \(inbox.name)`, and \(remedy). "
        + (isGenuine
          ? "Then have the sender deliver the event again. The problem ends with that, or after "
            + "a day."
          : "The problem ends with the next accepted event."),
      stream: inbox.spec.stream)
  }
}
