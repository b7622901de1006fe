// The audit log: records each administrative request in the stream `_audit`.
import Logging
import NIOCore
import Synchronization
import Wire

/// One audit record. It omits the query and the body, which may contain secrets.
private struct AuditEntry: Sendable {
  var time: Timestamp
  /// The token's name, or nil if the client was not authenticated.
  var token: String?
  var address: String?
  /// The node that received the request.
  var node: String
  var operation: String
  var method: String
  var path: String
  /// The path for which a ticket was requested.
  var target: String?
  /// Nil if the client disconnected before the response.
  var status: Int?
  /// The error code of a failed request.
  var code: String?
  var requestID: String
  var isDryRun = false

  /// Encodes the entry as JSON. Both counts are since the previous entry.
  func text(rejectionsOmitted: Int, entriesLost: Int) -> ByteBuffer {
    func text(_ text: String?) -> JSONValue { text.map { .string($0) } ?? .null }
    var document: JSONObject = [
      "time": .string(RFC3339.text(time)), "token": text(token), "address": text(address),
      "node": .string(node), "operation": .string(operation), "method": .string(method),
      "path": .string(path),
      "status": status.map { .integer(Int64($0)) } ?? .null, "code": text(code),
      "request_id": .string(requestID),
    ]
    if let target { document["target"] = .string(target) }
    if isDryRun { document["dry_run"] = true }
    if rejectionsOmitted > 0 { document["refusals_omitted"] = .integer(Int64(rejectionsOmitted)) }
    if entriesLost > 0 { document["entries_lost"] = .integer(Int64(entriesLost)) }
    var buffer = ByteBufferAllocator().buffer(capacity: 384)
    JSONValue.object(document).write(into: &buffer)
    return buffer
  }
}

/// Tracks an administrative request and records it exactly once, whatever its outcome. Owned by the request.
package final class AuditedCall {
  private let trail: AuditTrail
  private var entry: AuditEntry
  private(set) var isOver = false
  /// The path for which a ticket was requested.
  package var target: String? {
    get { entry.target }
    set { entry.target = newValue }
  }

  private static let pathBytesMax = 1024

  /// Returns nil, without allocating, unless the route is administrative.
  static func begin(
    _ head: RequestHead, _ origin: @autoclosure () -> RequestOrigin, _ route: Route?,
    of gateway: Gateway
  ) -> AuditedCall? {
    guard let route, route.isAdministrative else { return nil }
    // Read the address now, because it is unavailable after the client disconnects.
    return AuditedCall(head, origin(), route, of: gateway)
  }

  private init(
    _ head: RequestHead, _ origin: RequestOrigin, _ route: Route, of gateway: Gateway
  ) {
    trail = gateway.audit
    entry = AuditEntry(
      time: gateway.clock.now, address: origin.address.flatMap(Self.formatted),
      node: gateway.configuration.nodeName, operation: route.operation, method: head.method,
      path: Self.formatted(head.path), requestID: origin.requestID)
    entry.isDryRun =
      head.query.flatMap { try? Query($0, known: ["dry_run"]) }?["dry_run"] == "true"
      && route.traits.contains(.hasDryRun)
  }

  /// Formats an address, showing IPv4-mapped IPv6 addresses as IPv4.
  private static func formatted(_ address: SocketAddress) -> String? {
    let mapped = "::ffff:"
    return address.ipAddress.map {
      $0.hasPrefix(mapped) && $0.contains(".") ? String($0.dropFirst(mapped.count)) : $0
    }
  }

  /// Truncates a path, and masks any secret that the client sent in place of a token's name.
  private static func formatted(_ path: String) -> String {
    let path = path.utf8.count > pathBytesMax ? path.prefix(pathBytesMax) + "…" : path[...]
    return path.split(separator: "/", omittingEmptySubsequences: false).map { segment in
      // A JWT begins with `{"` in base64.
      TokenSecret.isWellFormed(String(segment.prefix(TokenSecret.characterCount)))
        || segment.hasPrefix("eyJ") && UnverifiedJWT.isOne(String(segment))
        ? "****" : String(segment)
    }.joined(separator: "/")
  }

  /// Records the outcome, unless it has been recorded already.
  /// - Parameters:
  ///   - status: nil if no response was sent.
  ///   - answer: called once the entry is durable. Called at once for a rejection, or while the log is unwritable.
  func end(
    _ access: Access, _ status: Int? = nil, code: String? = nil,
    respond: @escaping @Sendable () -> Void = {}
  ) {
    guard !isOver else { return respond() }
    isOver = true
    entry.token = access.holder
    entry.status = status
    entry.code = code
    // Rejections are rate-limited, because a client could otherwise fill the disk with them.
    guard access === Access.none || [401, 403, 429].contains(status) else {
      return trail.add(entry, isRejection: false, respond: respond)
    }
    trail.add(entry, isRejection: true) {}
    respond()
  }
}

/// Writes audit entries in batches. While the stream is unwritable, requests are still served, and their entries go to
/// the server log and are written later.
package final class AuditTrail: Sendable {
  fileprivate typealias Respond = @Sendable () -> Void

  private struct Waiting {
    var text: ByteBuffer
    /// Sends the response. Nil once it has been called.
    var respond: Respond?
  }

  /// Kept until it is durable. Retries use the same sequence number and are deduplicated.
  private struct Batch {
    var sequence: UInt64
    var entries: [Waiting]
  }

  private struct State {
    /// The executor that writes. Nil until `start` is called.
    var executor: (any Executor)?
    var waiting: [Waiting] = []
    /// The total size of `waiting` and `batch`.
    var bytes = 0
    var batch: Batch?
    var sequence: UInt64 = 0
    var isWriting = false
    /// Whether the last write failed or is taking too long.
    var isBehind = false
    /// Limits the recorded rejections for each token, so that probing clients cannot fill the disk.
    private var rejections: [String: TokenBucket] = [:]
    var rejectionsOmitted = 0
    var entriesLost = 0
    var totals = Totals()

    /// Returns whether another rejection may be recorded.
    /// - Parameter sender: the token's name. All unauthenticated clients share the empty name.
    mutating func allowsRejection(of sender: String, at now: Duration) -> Bool {
      if rejections.count >= AuditTrail.rejectedSendersMax, rejections[sender] == nil {
        rejections = [:]
      }
      let rate = AuditTrail.rejectionRate
      guard rejections[sender, default: TokenBucket()].wait(of: rate, at: now) == nil else {
        return false
      }
      rejections[sender]?.take(of: rate, at: now)
      return true
    }

    /// Returns the entries whose responses are still waiting, and makes the caller responsible for sending those.
    mutating func takePendingResponses() -> [Waiting] {
      var found: [Waiting] = []
      func take(_ entries: inout [Waiting]) {
        for index in entries.indices where entries[index].respond != nil {
          found.append(entries[index])
          entries[index].respond = nil
        }
      }
      if batch != nil { take(&batch!.entries) }
      take(&waiting)
      return found
    }
  }

  private struct Totals {
    var written = 0
    var rejectionsOmitted = 0
    var entriesLost = 0
  }

  private static let bytesMax = 4 << 20
  private static let batchEntriesMax = 500
  private static let rejectionRate = TokenBucket.Rate(perSecond: 0.1, burst: 1000)
  private static let rejectedSendersMax = 10_000
  /// How long responses wait for a slow write. After that, none waits until a write succeeds.
  private static let maxWait = Duration.seconds(1)
  private static let retryDelay = Duration.seconds(1)

  private let engine: Engine
  private let isAlwaysOn: Bool
  private let clock: any TimeSource
  private let logger: Logger
  private let producer: String
  private let findStream: GatewayHandlers.StreamFinder
  private let state = Mutex(State())

  init(
    _ engine: Engine, isAlwaysOn: Bool, clock: any TimeSource, logger: Logger,
    findStream: @escaping GatewayHandlers.StreamFinder
  ) {
    self.findStream = findStream
    self.engine = engine
    self.isAlwaysOn = isAlwaysOn
    self.clock = clock
    self.logger = logger
    var name = ByteBuffer()
    SecretBytes.generate(count: 12).withUnsafeBytes { Base64.encode($0, .url, into: &name) }
    producer = "_audit." + String(buffer: name)
  }

  /// Starts writing on `executor`. Only the first call has an effect.
  func start(on executor: any Executor) {
    let isFirst = state.withLock { state in
      guard state.executor == nil else { return false }
      state.executor = executor
      state.isWriting = true
      return true
    }
    if isFirst { executor.execute { [self] in write(on: executor) } }
  }

  /// - Parameter answer: called once the entry is durable, or at once if writes are failing or slow.
  fileprivate func add(_ entry: AuditEntry, isRejection: Bool, respond: @escaping Respond) {
    guard isAlwaysOn || engine.requiresAuthentication || entry.token != nil else {
      return respond()
    }
    enum Outcome { case waits, isBehind(ByteBuffer), isOmitted }
    let (outcome, executor) = state.withLock { state -> (Outcome, (any Executor)?) in
      if isRejection, !state.allowsRejection(of: entry.token ?? "", at: clock.monotonic) {
        state.rejectionsOmitted += 1
        state.totals.rejectionsOmitted += 1
        return (.isOmitted, nil)
      }
      let text = entry.text(
        rejectionsOmitted: state.rejectionsOmitted, entriesLost: state.entriesLost)
      guard state.bytes + text.readableBytes <= Self.bytesMax else {
        state.entriesLost += 1
        state.totals.entriesLost += 1
        return (.isBehind(text), nil)
      }
      (state.rejectionsOmitted, state.entriesLost) = (0, 0)
      state.bytes += text.readableBytes
      state.waiting.append(Waiting(text: text, respond: state.isBehind ? nil : respond))
      let outcome = state.isBehind ? Outcome.isBehind(text) : .waits
      guard let executor = state.executor, !state.isWriting else { return (outcome, nil) }
      state.isWriting = true
      return (outcome, executor)
    }
    if let executor { executor.run { [self] in write(on: executor) } }
    switch outcome {
    case .waits: break
    case .isOmitted: respond()
    case .isBehind(let text):
      log(text)
      respond()
    }
  }

  private func log(_ text: ByteBuffer) {
    logger.warning(
      "an audit entry has not been written to _audit yet",
      metadata: ["entry": "\(String(buffer: text))"])
  }

  // MARK: Writing

  private func write(on executor: any Executor) {
    let batch = state.withLock { state -> Batch? in
      if state.batch == nil, !state.waiting.isEmpty {
        let entries = Array(state.waiting.prefix(Self.batchEntriesMax))
        state.waiting.removeFirst(entries.count)
        state.sequence += 1
        state.batch = Batch(sequence: state.sequence, entries: entries)
      }
      state.isWriting = state.batch != nil
      return state.batch
    }
    guard let batch else { return }
    let timer = executor.schedule(after: Self.maxWait) { [self] in
      fallBehind("the write is taking too long")
    }
    findStream(ResourceName.auditStream, StreamFields(), executor) { [self] found in
      switch found {
      case .failure(let error):
        timer.cancel()
        tryAgain(error == .stopping ? nil : "\(error)", on: executor)
      case .success(let stream):
        engine.append(frame(of: batch), to: stream.shards[0], if: .none, on: executor) {
          [self] result in
          timer.cancel()
          switch result {
          case .success: written(on: executor)
          case .failure(let error): tryAgain(error == .stopping ? nil : "\(error)", on: executor)
          }
        }
      }
    }
  }

  private func frame(of batch: Batch) -> FrameDraft {
    let stamp = ProducerStamp(id: producer, epoch: 0, sequence: batch.sequence)
    let digest = BodyDigest(high: batch.sequence, low: UInt64(batch.entries.count))
    var builder = FrameBuilder(
      extras: FrameExtras(producer: stamp, digest: digest),
      valuesBytesHint: batch.entries.reduce(0) { $0 + $1.text.readableBytes + 1 })
    for entry in batch.entries {
      entry.text.withUnsafeReadableBytes { builder.appendPlain($0) }
    }
    return builder.finish()
  }

  private func written(on executor: any Executor) {
    let (entries, wasBehind) = state.withLock { state -> ([Waiting], Bool) in
      let entries = state.batch?.entries ?? []
      state.batch = nil
      state.bytes -= entries.reduce(0) { $0 + $1.text.readableBytes }
      state.totals.written += entries.count
      defer { state.isBehind = false }
      return (entries, state.isBehind)
    }
    if wasBehind { logger.notice("writing to the audit log _audit has resumed") }
    for entry in entries { entry.respond?() }
    write(on: executor)
  }

  /// - Parameter reason: nil if the server is stopping, in which case there is no retry.
  private func tryAgain(_ reason: String?, on executor: any Executor) {
    fallBehind(reason ?? "the server is shutting down")
    guard reason != nil else { return }
    executor.schedule(after: Self.retryDelay) { [weak self] in self?.write(on: executor) }
  }

  /// Sends all waiting responses, and stops later ones from waiting.
  private func fallBehind(_ reason: String) {
    let (entries, isFirstFailure) = state.withLock { state -> ([Waiting], Bool) in
      defer { state.isBehind = true }
      return (state.takePendingResponses(), !state.isBehind)
    }
    if isFirstFailure {
      logger.error(
        """
        cannot write to the audit log _audit; administrative requests are still served, and their \
        entries will be written later
        """,
        metadata: ["reason": "\(reason)"])
    }
    for entry in entries {
      log(entry.text)
      entry.respond?()
    }
  }

  // MARK: Metrics

  package var samples: [MetricSample] {
    let (totals, waiting) = state.withLock { state in
      (state.totals, state.waiting.count + (state.batch?.entries.count ?? 0))
    }
    func missing(_ reason: String, _ count: Int) -> MetricSample {
      MetricSample(
        "millrace_audit_missing_total", .counter,
        "Administrative requests missing from _audit: rejected requests over the logging limit, or "
          + "entries dropped because the buffer was full.",
        labels: [("reason", reason)], value: Double(count))
    }
    return [
      MetricSample(
        "millrace_audit_entries_total", .counter, "Administrative requests written to _audit.",
        value: Double(totals.written)),
      MetricSample(
        "millrace_audit_waiting", .gauge, "Administrative requests not yet written to _audit.",
        value: Double(waiting)),
      missing("refused", totals.rejectionsOmitted), missing("unwritten", totals.entriesLost),
    ]
  }
}

extension Gateway {
  /// Records that a token was created from the command line instead of through the API.
  package func noteToken(_ name: String) {
    let entry = AuditEntry(
      time: clock.now, node: configuration.nodeName, operation: "ensureToken", method: "PUT",
      path: "/v1/tokens/\(name)",
      status: 201, requestID: "tokens-create")
    audit.add(entry, isRejection: false) {}
  }
}

extension Problem {
  package static func readOnly(systemStream name: String) -> Problem {
    Problem(
      .forbidden,
      "Only the server can create or write to \(name). Use PATCH to change its retention.")
  }

  /// Returns a hint on how to create a missing stream.
  static func advice(onMissing stream: String) -> String {
    switch stream {
    case ResourceName.auditStream:
      "the server creates it on the next administrative request, once a token exists"
    case ResourceName.webhookEventsStream:
      "the server creates it for the first event or the first subscription to it"
    default: "create it with PUT /v1/streams/\(stream)"
    }
  }
}

extension ByteBuffer {
  /// The `code` field, if the buffer holds a problem document.
  var problemCode: String? { (try? JSONValue.parse(self))?["code"]?.asString }
}
