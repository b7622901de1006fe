// Handles `/hooks/{inbox}`: applies limits, verifies the sender, and responds once the event is durable.
import GatewayCore
import NIOCore
import Wire

/// Takes one request through its steps, from the cheapest to the most expensive. Must be used only on the request's
/// event loop.
package struct InboxReceiver {
  /// Hashing a smaller body costs about as much as rejecting it, so such a request is always verified.
  private static let smallBodyBytes = 64 << 10

  /// The largest body that is parsed to find out whether an unverified request is a challenge.
  private static let challengeBytesMax = 4096

  /// Parses the settings and secrets of an inbox.
  package typealias Compiler = (InboxSpec) throws(Problem) -> SenderVerifier

  private let request: Request
  private let inbox: Inbox
  private let verifier: SenderVerifier
  private let activity: InboxActivity

  package init(_ request: Request, _ compile: Compiler) throws(Problem) {
    // Requests without credentials must not cause reads of the cluster's catalog.
    request.mayRetryAfterRefresh = false
    self.request = request
    inbox = try request.inboxForSender()
    verifier = try inbox.verifier(compiledBy: compile)
    activity = inbox.localActivity
  }

  /// Handles `POST`, which carries events or a challenge.
  package func receive() {
    do throws(InboxRejection) { try verify() } catch { handleUnverified(error) }
  }

  /// Handles `GET` and `HEAD`, which are challenges or tests of the URL. Senders such as Mailchimp and Trello do not
  /// sign their tests, so only a secret in the URL is checked.
  package func probe() {
    let fields = RequestFields(request.head)
    let challenge = verifier.settings.challenges.first { $0.method == .get && $0.matches(fields) }
    let parameter = verifier.settings.secretParameter
    do throws(InboxRejection) {
      if challenge?.isSigned ?? (parameter != nil) {
        _ = try verifier.verify(
          nil, message(ByteBuffer()), activity.nonces, now: request.loop.gateway.clock.now)
      }
      if let challenge { return try respond(to: challenge, fields) }
      // A success would tell a sender that puts its events in the query that they were stored.
      let allowed = parameter ?? "secret"
      guard request.exchange.body.readableBytes == 0,
        fields.parameters.allSatisfy({ $0.name == allowed })
      else {
        throw InboxRejection(
          Problem(
            .badParameter,
            "\(request.head.method) only tests the URL, and accepts no body and no parameter other "
              + "than \(allowed). Send events with POST."))
      }
      request.respond(200, Headers(Request.noStore), ByteBuffer())
    } catch {
      reject(error)
    }
  }

  /// Applies the checks that need no body to a request whose body has not been read yet.
  package static func admit(
    _ head: RequestHead, to name: String, contentLength: Int?, origin: () -> RequestOrigin,
    _ gateway: Gateway, _ compile: Compiler
  ) throws(Problem) {
    guard let inbox = gateway.engine.inbox(named: name) else { throw Problem(missingInbox: name) }
    let (verifier, activity) = (try inbox.verifier(compiledBy: compile), inbox.localActivity)
    do throws(InboxRejection) {
      _ = try precheck(head, bodyBytes: contentLength ?? 0, verifier, activity, gateway)
    } catch {
      if mayBeChallenge(error, bodyBytes: contentLength ?? 0, verifier) { return }
      activity.record(error, from: origin(), of: gateway)
      throw error.problem
    }
  }

  private static func mayBeChallenge(
    _ rejection: InboxRejection, bodyBytes: Int, _ verifier: SenderVerifier
  ) -> Bool {
    rejection.problem.errorCode == .invalidSignature && bodyBytes <= challengeBytesMax
      && verifier.settings.challenges.contains { $0.method == .post && !$0.isSigned }
  }

  /// Unsigned challenges are looked for only after verification has failed, so they never replace a genuine event.
  private func handleUnverified(_ rejection: InboxRejection) {
    var message = message(request.exchange.body)
    guard Self.mayBeChallenge(rejection, bodyBytes: message.body.readableBytes, verifier) else {
      return reject(rejection)
    }
    message.bytesMax = Self.challengeBytesMax
    let fields = RequestFields(request.head, json: try? message.json())
    let challenge = verifier.settings.challenges.first {
      $0.method == .post && !$0.isSigned && $0.matches(fields)
    }
    guard let challenge else { return reject(rejection) }
    do throws(InboxRejection) { try respond(to: challenge, fields) } catch { reject(error) }
  }

  private func respond(to challenge: ResponseRule, _ fields: RequestFields) throws(InboxRejection) {
    if let source = challenge.token { try verifier.checkVerifyToken(at: source, fields) }
    do throws(Problem) {
      try challenge.response(fields, key: nil).send(to: request)
    } catch {
      throw InboxRejection(error)
    }
  }

  private func message(_ body: ByteBuffer) -> InboxMessage {
    InboxMessage(
      head: request.head, body: body, limits: request.limits,
      bytesMax: Self.bodyBytesMax(verifier, request.limits))
  }

  /// An inbox accepts as much as an append, unless it would have to parse that for an unverified sender.
  private static func bodyBytesMax(_ verifier: SenderVerifier, _ limits: RequestLimits) -> Int {
    let usual = verifier.parsesBody ? limits.recordBytesMax : limits.bodyBytesMax
    return min(verifier.settings.bodyBytesMax ?? usual, limits.bodyBytesMax)
  }

  private static func precheck(
    _ head: RequestHead, bodyBytes: Int, _ verifier: SenderVerifier, _ activity: InboxActivity,
    _ gateway: Gateway
  ) throws(InboxRejection) -> SignatureCheck.Proof? {
    let bytesMax = bodyBytesMax(verifier, gateway.configuration.limits)
    guard bodyBytes <= bytesMax else {
      let limits = gateway.configuration.limits
      let inboxBytesMax =
        verifier.settings.bodyBytesMax ?? (verifier.parsesBody ? bytesMax : .max)
      let exceeded = [
        ("the inbox's limits.body_bytes", inboxBytesMax),
        ("--body-bytes-max", limits.bodyBytesMax),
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
    let (gateway, message) = (request.loop.gateway, message(request.exchange.body))
    let bytes = message.body.readableBytes
    let proof = try Self.precheck(request.head, bodyBytes: bytes, verifier, activity, gateway)
    let now = gateway.clock.now
    let isLarge =
      proof == nil
      ? request.exchange.hasBody(over: Self.smallBodyBytes)
      : verifier.keyKind != .token && bytes > Self.smallBodyBytes
    guard isLarge || verifier.keyKind == .publicKey else {
      return accept(message, key: try verifier.verify(proof, message, activity.nonces, now: now))
    }
    try activity.throttle.run(for: request, bytes: bytes, from: address) {
      [verifier, activity] () throws(InboxRejection) in
      try verifier.verify(proof, message, activity.nonces, now: now)
    } then: { result in
      do throws(InboxRejection) {
        accept(message, key: try result.get())
      } catch {
        handleUnverified(error)
      }
    }
  }

  private func accept(_ message: InboxMessage, key: InboxKey) {
    do throws(InboxRejection) { try store(message, key: key) } catch {
      reject(error, isVerified: true)
    }
  }

  private func store(_ message: InboxMessage, key: InboxKey) throws(InboxRejection) {
    activity.throttle.noteVerified(address)
    try activity.admit(
      limit: verifier.settings.requestsPerSecond, isVerified: true, at: request.arrivalTime)
    do throws(Problem) {
      let spec = inbox.spec
      guard let stream = request.engine.stream(named: spec.stream) else {
        throw Problem(missing: .stream, spec.stream)
      }
      guard !request.engine.mayBeOutdated(stream: spec.stream) else {
        let reason = "this node cannot load the stream's latest change from the cluster store"
        throw Problem(inbox: .failed(reason, applied: .no))
      }
      // An inbox must not be a way around the limits of the token that created it.
      if let token = spec.createdBy.flatMap({ request.engine.token(named: $0) }), token.quota != nil
      {
        request.access = Access(chargedTo: token)
        try request.countUse(readsMuch: false)
      }
      let appender = try Appender(request, to: stream, shard: nil)
      var target = appender.target(advancesRotation: true)
      // The sender chooses the size of its events, and may never retry one that is rejected.
      target.limits.recordBytesMax = 2 * target.limits.bodyBytesMax
      let event = InboxEvent(
        inbox: inbox.name, verifier: verifier, key: key, message: message, target: target,
        frameBytesMax: request.engine.frameBytesMax)
      // Even a small array can make thousands of records.
      guard request.exchange.hasBody(over: Self.smallBodyBytes) || verifier.settings.split != nil
      else {
        return try submit(try event.convert(), to: appender)
      }
      request.offload { () throws(Problem) in
        try event.convert()
      } then: { _, outcome in
        do throws(Problem) {
          try submit(try outcome.get(), to: appender)
        } catch {
          reject(InboxRejection(error), isVerified: true)
        }
      }
    } catch {
      throw InboxRejection(error)
    }
  }

  private func submit(_ outcome: InboxEvent.Outcome, to appender: Appender) throws(Problem) {
    switch outcome {
    case .challenge(let response): response.send(to: request)
    case .frames(let frames, let stream, let response, let areParts):
      try stream.checkRows(frames.lazy.map { ($0.shard, $0.draft) })
      try SplitAppend(frames, to: stream, for: request, activity) { result in
        switch result {
        case .failure(let problem): reject(InboxRejection(problem), isVerified: true)
        case .success(let receipt):
          activity.noteStored(request.exchange.body)
          if areParts { activity.dividedAt = request.loop.gateway.clock.now }
          (response ?? receipt).send(to: request)
        }
      }.start()
    case .record(let batch, let response):
      try appender.append(batch) { [activity] request, result in
        switch result {
        case .failure(let problem):
          Self.reject(InboxRejection(problem), isVerified: true, request, activity)
        case .success(.shards): preconditionFailure("one record is stored in one shard")
        case .success(.shard(let index, let appended)):
          let loop = request.loop
          activity.count(isDuplicate: appended.isDuplicate, of: loop.gateway)
          activity.noteStored(request.exchange.body)
          if let response { return response.send(to: request) }
          AppendResponse.write(
            count: 1, isDuplicate: appended.isDuplicate,
            CollectionOfOne((index, appended.offsets)), opaqueType: nil, over: &loop.appendResponse)
          request.respond(200, Request.json, loop.appendResponse)
        }
      }
    }
  }

  private func reject(_ rejection: InboxRejection, isVerified: Bool = false) {
    Self.reject(rejection, isVerified: isVerified, request, activity)
  }

  private static func reject(
    _ rejection: InboxRejection, isVerified: Bool, _ request: Request, _ activity: InboxActivity
  ) {
    if isVerified {
      let now = request.loop.gateway.clock.now
      activity.noteRefused(request.exchange.body, rejection.reason, at: now)
    }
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
