// Who did what: each administrative call is a record of the stream `_audit`.
import Engine
import Logging
import NIOCore
import Synchronization
import Wire

/// What is written down of one call. Neither its query nor its body, where secrets are.
private struct AuditEntry: Sendable {
  var time: Timestamp
  /// The name of the token; nil: of whoever asked it was not known who they are.
  var token: String?
  var address: String?
  /// That was asked.
  var node: String
  var operation: String
  var method: String
  var path: String
  /// What a ticket opens.
  var target: String?
  /// nil: the client was gone before there was an answer.
  var status: Int?
  /// The problem's.
  var code: String?
  var requestID: String

  /// - Parameters:
  ///   - refusalsOmitted: since the entry before.
  ///   - entriesLost: the same.
  func text(refusalsOmitted: Int, entriesLost: Int) -> ByteBuffer {
    func text(_ text: String?) -> JSONValue { text.map { .string($0) } ?? .null }
    var document: JSONObject = [
      "time": .string(RFC3339.text(time)), "token": text(token), "address": text(address),
      "node": .string(node), "operation": .string(operation), "method": .string(method),
      "path": .string(path),
      "status": status.map { .integer(Int64($0)) } ?? .null, "code": text(code),
      "request_id": .string(requestID),
    ]
    if let target { document["target"] = .string(target) }
    if refusalsOmitted > 0 { document["refusals_omitted"] = .integer(Int64(refusalsOmitted)) }
    if entriesLost > 0 { document["entries_lost"] = .integer(Int64(entriesLost)) }
    var buffer = ByteBufferAllocator().buffer(capacity: 384)
    JSONValue.object(document).write(into: &buffer)
    return buffer
  }
}

/// An administrative call, from its arrival until it is written down: once, whatever becomes of it. Lives with its
/// request.
final class AuditedCall {
  private let trail: AuditTrail
  private var entry: AuditEntry
  private(set) var isOver = false
  /// What a ticket opens.
  var target: String? {
    get { entry.target }
    set { entry.target = newValue }
  }

  private static let pathBytesMax = 1024

  /// What is to be written down of a call; nil if its route is not administrative: most are not, and make no object.
  static func begin(
    _ head: RequestHead, _ origin: @autoclosure () -> RequestOrigin, _ route: Route?,
    of gateway: Gateway
  ) -> AuditedCall? {
    guard let route, route.isAdministrative else { return nil }
    // Asked now: whoever hangs up at once leaves no address behind.
    return AuditedCall(head, origin(), route, of: gateway)
  }

  private init(
    _ head: RequestHead, _ origin: RequestOrigin, _ route: Route, of gateway: Gateway
  ) {
    trail = gateway.audit
    entry = AuditEntry(
      time: gateway.clock.now, address: origin.address.flatMap(Self.shown),
      node: gateway.configuration.nodeName, operation: route.operation, method: head.method,
      path: Self.shown(head.path), requestID: origin.requestID)
  }

  /// One of IPv4 as such, also where the server listens on IPv6.
  private static func shown(_ address: SocketAddress) -> String? {
    let mapped = "::ffff:"
    return address.ipAddress.map {
      $0.hasPrefix(mapped) && $0.contains(".") ? String($0.dropFirst(mapped.count)) : $0
    }
  }

  /// Without what somebody took for the name of a token: its secret.
  private static func shown(_ path: String) -> String {
    let path = path.utf8.count > pathBytesMax ? path.prefix(pathBytesMax) + "…" : path[...]
    return path.split(separator: "/", omittingEmptySubsequences: false).map { segment in
      // A signed one begins with `{"` in base64.
      TokenSecret.isWellFormed(String(segment.prefix(TokenSecret.characterCount)))
        || segment.hasPrefix("eyJ") && SignedText.isOne(String(segment))
        ? "****" : String(segment)
    }.joined(separator: "/")
  }

  /// Writes down what came of it, unless that was done before.
  /// - Parameters:
  ///   - status: nil if nobody was told.
  ///   - answer: called once that is durable, or at once if it cannot be for now, or nothing was done.
  func end(
    _ access: Access, _ status: Int? = nil, code: String? = nil,
    answer: @escaping @Sendable () -> Void = {}
  ) {
    guard !isOver else { return answer() }
    isOver = true
    entry.token = access.holder
    entry.status = status
    entry.code = code
    // A token over its limits could fill the disk by what is refused.
    guard access === Access.none || [401, 403, 429].contains(status) else {
      return trail.add(entry, isRefusal: false, answer: answer)
    }
    trail.add(entry, isRefusal: true) {}
    answer()
  }
}

/// Writes the entries, a batch at a time. Nobody waits long for it: while it cannot write, calls are answered all the
/// same, and what it could not write is in the server's log and written later.
final class AuditTrail: Sendable {
  fileprivate typealias Answer = @Sendable () -> Void

  private struct Waiting {
    var text: ByteBuffer
    /// nil once it is given.
    var answer: Answer?
  }

  /// Kept until it is durable: sent again under its number, it is there once.
  private struct Batch {
    var sequence: UInt64
    var entries: [Waiting]
  }

  private struct State {
    /// Where it is written; nil until there is such a place.
    var executor: (any Executor)?
    var waiting: [Waiting] = []
    /// Of `waiting` and `batch`.
    var bytes = 0
    var batch: Batch?
    var sequence: UInt64 = 0
    var isWriting = false
    /// The last attempt failed, or takes too long.
    var isBehind = false
    /// By whose they are: whoever tries tokens or doors must not fill the disk.
    private var refusals: [String: TokenBucket] = [:]
    var refusalsOmitted = 0
    var entriesLost = 0
    var totals = Totals()

    /// Whether one more is written down.
    /// - Parameter sender: a token; all who have none share the empty one.
    mutating func takesRefusal(of sender: String, at now: Duration) -> Bool {
      if refusals.count >= AuditTrail.refusedSendersMax, refusals[sender] == nil { refusals = [:] }
      let rate = AuditTrail.refusalRate
      guard refusals[sender, default: TokenBucket()].wait(of: rate, at: now) == nil else {
        return false
      }
      refusals[sender]?.take(of: rate, at: now)
      return true
    }

    /// Whoever waits is to be answered now; with what their entries say.
    mutating func letGo() -> [Waiting] {
      var found: [Waiting] = []
      func take(_ entries: inout [Waiting]) {
        for place in entries.indices where entries[place].answer != nil {
          found.append(entries[place])
          entries[place].answer = nil
        }
      }
      if batch != nil { take(&batch!.entries) }
      take(&waiting)
      return found
    }
  }

  private struct Totals {
    var written = 0
    var refusalsOmitted = 0
    var entriesLost = 0
  }

  private static let bytesMax = 4 << 20
  private static let batchEntriesMax = 500
  private static let refusalRate = TokenBucket.Rate(perSecond: 0.1, burst: 1000)
  private static let refusedSendersMax = 10_000
  /// How long the first call waits whose entry is not written.
  private static let maxWait = Duration.seconds(1)
  private static let retryDelay = Duration.seconds(1)

  private let engine: Engine
  private let isAlwaysOn: Bool
  private let clock: any TimeSource
  private let logger: Logger
  private let producer: String
  private let state = Mutex(State())

  init(_ engine: Engine, isAlwaysOn: Bool, clock: any TimeSource, logger: Logger) {
    self.engine = engine
    self.isAlwaysOn = isAlwaysOn
    self.clock = clock
    self.logger = logger
    var name = ByteBuffer()
    SecretBytes.generate(count: 12).withUnsafeBytes { Base64.encode($0, .url, into: &name) }
    producer = "_audit." + String(buffer: name)
  }

  /// Writes on `executor`, unless another one was named before.
  func start(on executor: any Executor) {
    let isFirst = state.withLock { state in
      guard state.executor == nil else { return false }
      state.executor = executor
      state.isWriting = true
      return true
    }
    if isFirst { executor.execute { [self] in write(on: executor) } }
  }

  /// - Parameter answer: called once it is durable, at once if that may take long.
  fileprivate func add(_ entry: AuditEntry, isRefusal: Bool, answer: @escaping Answer) {
    guard isAlwaysOn || engine.hasTokens || entry.token != nil else { return answer() }
    enum Outcome { case waits, isBehind(ByteBuffer), isOmitted }
    let (outcome, executor) = state.withLock { state -> (Outcome, (any Executor)?) in
      if isRefusal, !state.takesRefusal(of: entry.token ?? "", at: clock.monotonic) {
        state.refusalsOmitted += 1
        state.totals.refusalsOmitted += 1
        return (.isOmitted, nil)
      }
      let text = entry.text(
        refusalsOmitted: state.refusalsOmitted, entriesLost: state.entriesLost)
      guard state.bytes + text.readableBytes <= Self.bytesMax else {
        state.entriesLost += 1
        state.totals.entriesLost += 1
        return (.isBehind(text), nil)
      }
      (state.refusalsOmitted, state.entriesLost) = (0, 0)
      state.bytes += text.readableBytes
      state.waiting.append(Waiting(text: text, answer: state.isBehind ? nil : answer))
      let outcome = state.isBehind ? Outcome.isBehind(text) : .waits
      guard let executor = state.executor, !state.isWriting else { return (outcome, nil) }
      state.isWriting = true
      return (outcome, executor)
    }
    if let executor { executor.run { [self] in write(on: executor) } }
    switch outcome {
    case .waits: break
    case .isOmitted: answer()
    case .isBehind(let text):
      log(text)
      answer()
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
    findStream(on: executor) { [self] found in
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

  /// The stream, made if there is none: what is in it stays until somebody says otherwise.
  private func findStream(
    on executor: any Executor, reply: @escaping @Sendable (Result<Stream, CatalogError>) -> Void
  ) {
    if let stream = engine.stream(named: ResourceName.auditStream) {
      return reply(.success(stream))
    }
    var fields = StreamFields()
    fields.retentionAge = .set(nil)
    engine.ensureStream(ResourceName.auditStream, fields, createOnly: true, on: executor) {
      [engine] result in
      switch result {
      case .success(.created(let stream)), .success(.exists(let stream)): reply(.success(stream))
      case .failure(let error):
        // Another node may have been quicker.
        let made = engine.stream(named: ResourceName.auditStream)
        reply(made.map { .success($0) } ?? .failure(error))
      }
    }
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
    for entry in entries { entry.answer?() }
    write(on: executor)
  }

  /// - Parameter reason: nil if the server stops: then there is no other time.
  private func tryAgain(_ reason: String?, on executor: any Executor) {
    fallBehind(reason ?? "the server is shutting down")
    guard reason != nil else { return }
    executor.schedule(after: Self.retryDelay) { [weak self] in self?.write(on: executor) }
  }

  /// Answers whoever waits, and lets nobody wait from now on.
  private func fallBehind(_ reason: String) {
    let (entries, isNews) = state.withLock { state -> ([Waiting], Bool) in
      defer { state.isBehind = true }
      return (state.letGo(), !state.isBehind)
    }
    if isNews {
      logger.error(
        """
        cannot write to the audit log _audit; administrative requests are still served, and their \
        entries will be written later
        """,
        metadata: ["reason": "\(reason)"])
    }
    for entry in entries {
      log(entry.text)
      entry.answer?()
    }
  }

  // MARK: Figures

  var samples: [MetricSample] {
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
      missing("refused", totals.refusalsOmitted), missing("unwritten", totals.entriesLost),
    ]
  }
}

extension Gateway {
  /// Writes down that a token was made beside the server.
  public func noteToken(_ name: String) {
    let entry = AuditEntry(
      time: clock.now, node: configuration.nodeName, operation: "ensureToken", method: "PUT",
      path: "/v1/tokens/\(name)",
      status: 201, requestID: "tokens-create")
    audit.add(entry, isRefusal: false) {}
  }
}

extension Problem {
  static let auditIsOurs = Problem(
    .forbidden,
    "Only the server can create or write to \(ResourceName.auditStream). Use PATCH to change its "
      + "retention.")

  /// How there comes to be a stream of this name.
  static func advice(onMissing stream: String) -> String {
    stream == ResourceName.auditStream
      ? "the server creates it on the next administrative request, once a token exists"
      : "create it with PUT /v1/streams/\(stream)"
  }
}

extension ByteBuffer {
  /// That of a problem's document.
  var problemCode: String? { (try? JSONValue.parse(self))?["code"]?.asString }
}
