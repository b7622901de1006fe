// Handles `/hooks/{inbox}`: applies limits, verifies the sender, and responds once the event is durable.
import GatewayCore
import NIOCore
import Wire

/// Takes one request through its steps, from the cheapest to the most expensive. Must be used only on the request's
/// event loop.
package struct InboxReceiver {
  /// Hashing a smaller body costs about as much as rejecting it, so such a request is always verified.
  private static let smallBodyBytes = 64 << 10

  private let request: Request
  private let inbox: Inbox
  private let verifier: SenderVerifier
  private let activity: InboxActivity

  package static func receive(_ request: Request) throws(Problem) {
    // Requests without credentials must not cause reads of the cluster's catalog.
    request.mayRetryAfterRefresh = false
    let inbox = try request.inboxForSender()
    let receiver = InboxReceiver(
      request: request, inbox: inbox, verifier: try inbox.verifier(), activity: inbox.localActivity)
    do throws(InboxRejection) { try receiver.verify() } catch { receiver.reject(error) }
  }

  /// `GET` and `HEAD`, with which senders such as Mailchimp and Trello test a URL before they accept it. Those requests
  /// are not signed, so only a secret in the URL is checked.
  package static func probe(_ request: Request) throws(Problem) {
    request.mayRetryAfterRefresh = false
    let inbox = try request.inboxForSender()
    let (verifier, now) = (try inbox.verifier(), request.loop.gateway.clock.now)
    do throws(InboxRejection) {
      if verifier.settings.scheme == .url {
        try verifier.verify(try verifier.proof(in: request.head, now: now), ByteBuffer(), now: now)
      }
      // A success would tell a sender that puts its events in the query that they were stored.
      let parameters = request.head.query?.split(whereSeparator: SenderVerifier.separatesParameters)
      guard request.exchange.body.readableBytes == 0,
        (parameters ?? []).allSatisfy({ $0.hasPrefix("secret=") })
      else {
        throw InboxRejection(
          Problem(
            .badParameter,
            "\(request.head.method) only tests the URL, and accepts no body and no parameter other "
              + "than secret. Send events with POST."))
      }
      request.respond(200, Headers(Request.noStore), ByteBuffer())
    } catch {
      reject(error, request, inbox.localActivity)
    }
  }

  /// Applies the checks that need no body to a request whose body has not been read yet.
  package static func admit(
    _ head: RequestHead, to name: String, contentLength: Int?, origin: () -> RequestOrigin,
    _ gateway: Gateway
  ) throws(Problem) {
    guard let inbox = gateway.engine.inbox(named: name) else { throw Problem(missingInbox: name) }
    let (verifier, activity) = (try inbox.verifier(), inbox.localActivity)
    do throws(InboxRejection) {
      _ = try precheck(head, bodyBytes: contentLength ?? 0, verifier, activity, gateway)
    } catch {
      activity.record(error, from: origin(), of: gateway)
      throw error.problem
    }
  }

  private static func bodyBytesMax(_ settings: InboxSettings, _ limits: RequestLimits) -> Int {
    min(settings.bodyBytesMax ?? limits.recordBytesMax, limits.bodyBytesMax)
  }

  private static func precheck(
    _ head: RequestHead, bodyBytes: Int, _ verifier: SenderVerifier, _ activity: InboxActivity,
    _ gateway: Gateway
  ) throws(InboxRejection) -> SenderVerifier.Proof {
    let bytesMax = bodyBytesMax(verifier.settings, gateway.configuration.limits)
    guard bodyBytes <= bytesMax else {
      let limits = gateway.configuration.limits
      let exceeded = [
        ("the inbox's limits.body_bytes", verifier.settings.bodyBytesMax ?? .max),
        ("--record-bytes-max", limits.recordBytesMax), ("--body-bytes-max", limits.bodyBytesMax),
      ].filter { $0.1 < bodyBytes }.map { $0.0 }.joined(separator: " and ")
      let size =
        bodyBytes > limits.bodyBytesMax ? "more than \(limits.bodyBytesMax)" : "\(bodyBytes)"
      throw InboxRejection(
        Problem(
          .bodyTooLarge,
          "The body has \(size) bytes, and the inbox accepts at most \(bytesMax). Send a "
            + "smaller body, or raise \(exceeded).",
          facts: Problem.limit("body_bytes", bytesMax)))
    }
    let proof = try verifier.proof(in: head, now: gateway.clock.now)
    try activity.admit(
      limit: verifier.settings.requestsPerSecond, isVerified: false, at: gateway.clock.monotonic)
    return proof
  }

  /// The sender's address without its port.
  private var address: SocketAddress? {
    var address = request.exchange.remoteAddress
    if address?.port != nil { address?.port = 0 }
    return address
  }

  private func verify() throws(InboxRejection) {
    let (gateway, body) = (request.loop.gateway, request.exchange.body)
    let proof = try Self.precheck(
      request.head, bodyBytes: body.readableBytes, verifier, activity, gateway)
    let now = gateway.clock.now
    guard verifier.hashesBody, body.readableBytes > Self.smallBodyBytes else {
      try verifier.verify(proof, body, now: now)
      return try store(body)
    }
    try activity.admitHashing(body.readableBytes, from: address, at: request.arrivalTime)
    request.offload { [verifier] in
      Result { () throws(InboxRejection) in try verifier.verify(proof, body, now: now) }
    } then: { _, result in
      do throws(InboxRejection) {
        try result.mapError { InboxRejection($0) }.get().get()
        try store(body)
      } catch {
        reject(error)
      }
    }
  }

  private func store(_ body: ByteBuffer) throws(InboxRejection) {
    activity.noteVerified(address)
    try activity.admit(
      limit: verifier.settings.requestsPerSecond, isVerified: true, at: request.arrivalTime)
    do throws(Problem) {
      let spec = inbox.spec
      guard let stream = request.engine.stream(named: spec.stream) else {
        throw Problem(missing: .stream, spec.stream)
      }
      // An inbox must not be a way around the limits of the token that created it.
      if let token = spec.createdBy.flatMap({ request.engine.token(named: $0) }), token.quota != nil
      {
        request.access = Access(chargedTo: token)
        try request.countUse(readsMuch: false)
      }
      let appender = try Appender(request, to: stream, shard: nil)
      let event = InboxEvent(
        inbox: inbox.name, verifier: verifier, headers: request.head.sharedHeaders, body: body,
        target: appender.target(advancesRotation: true),
        bodyBytesMax: Self.bodyBytesMax(verifier.settings, request.limits))
      guard request.exchange.hasBody(over: Self.smallBodyBytes) else {
        return try submit(try event.convert(), to: appender)
      }
      request.offload { () throws(Problem) in
        try event.convert()
      } then: { _, outcome in
        do throws(Problem) {
          try submit(try outcome.get(), to: appender)
        } catch {
          reject(InboxRejection(error))
        }
      }
    } catch {
      throw InboxRejection(error)
    }
  }

  private func submit(_ outcome: InboxEvent.Outcome, to appender: Appender) throws(Problem) {
    switch outcome {
    case .handshake(let response): request.respond(response)
    case .record(let batch):
      // Slack shows the body of a response to the user who ran a command.
      let isSilent = verifier.settings.scheme == .slack
      try appender.append(batch) { [activity] request, result in
        switch result {
        case .failure(let problem): Self.reject(InboxRejection(problem), request, activity)
        case .success(.shards): preconditionFailure("one record is stored in one shard")
        case .success(.shard(let index, let appended)):
          let loop = request.loop
          activity.count(isDuplicate: appended.isDuplicate, of: loop.gateway)
          if isSilent { return request.respond(200, Headers(), ByteBuffer()) }
          AppendResponse.write(
            count: 1, isDuplicate: appended.isDuplicate,
            CollectionOfOne((index, appended.offsets)), opaqueType: nil, over: &loop.appendResponse)
          request.respond(200, Request.json, loop.appendResponse)
        }
      }
    }
  }

  private func reject(_ rejection: InboxRejection) { Self.reject(rejection, request, activity) }

  private static func reject(
    _ rejection: InboxRejection, _ request: Request, _ activity: InboxActivity
  ) {
    activity.record(rejection, from: RequestOrigin(request.exchange), of: request.loop.gateway)
    request.fail(rejection.problem)
  }
}

extension Request {
  /// The inbox that the first path parameter names.
  package func inbox() throws(Problem) -> Inbox {
    let name = try name()
    guard let inbox = engine.inbox(named: name) else { throw Problem(missingInbox: name) }
    return inbox
  }

  /// Like `inbox()`, but fails while this node might accept a secret that another node has revoked.
  fileprivate func inboxForSender() throws(Problem) -> Inbox {
    let inbox = try inbox()
    guard !engine.mayBeOutdated(inbox) else {
      let reason = "this node cannot load the inbox's current secrets from the cluster store"
      throw Problem(inbox: .failed(reason, applied: .no))
    }
    return inbox
  }
}

extension Problem {
  package init(inbox error: CatalogError) {
    self.init(error, noun: "inbox", notFound: .inboxNotFound)
  }

  init(missingInbox name: String) {
    self.init(
      .inboxNotFound,
      "The inbox \"\(name)\" does not exist; create it with PUT /v1/inboxes/\(name).",
      facts: [("inbox", .text(name))])
  }
}
