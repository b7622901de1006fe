// Appends: from a request to durable records and back to its answer.
import Engine
import NIOCore
import Wire

enum AppendHandlers {
  /// Reading more may take over a millisecond: 4 MiB of records with keys took 50.
  static let longBodyBytes = 128 << 10

  /// `POST /v1/streams/{stream}/records`: each record's key chooses its shard.
  static func appendToStream(_ request: Request) throws(Problem) {
    try appendOrTell(request, to: try request.stream(), shard: nil)
  }

  /// `POST /v1/streams/{stream}/shards/{shard}/records`.
  static func appendToShard(_ request: Request) throws(Problem) {
    let stream = try request.stream()
    try appendOrTell(request, to: stream, shard: try request.shard(of: stream))
  }

  /// Reads the request and sends its records off; a long one is read beside the event loop, which others wait for.
  private static func appendOrTell(
    _ request: Request, to stream: Stream, shard: Shard?
  ) throws(Problem) {
    try request.countAppend(to: stream)
    if sendPlain(request, to: stream, shard: shard) { return }
    if request.head.method == "PUT" || StreamingUpload.isRequested(by: request.head.query) {
      return try StreamingUpload.begin(request, to: stream, shard: shard)
    }
    let plan = try AppendPlan(request, to: stream, shard: shard)
    guard plan.isLong else {
      do throws(Problem) {
        return send(try fit(try read(plan), into: stream, for: request), for: request)
      } catch {
        reportRefusal(error, of: plan, to: request.engine)
        throw error
      }
    }
    request.offload { () throws(Problem) in
      try read(plan)
    } then: { request, batch in
      do throws(Problem) {
        send(try fit(try batch.get(), into: stream, for: request), for: request)
      } catch {
        reportRefusal(error, of: plan, to: request.engine)
        request.fail(error)
      }
    }
  }

  /// Sends off the commonest request of all, without a plan: one short JSON value, and nothing said about it.
  /// - Returns: false if it is any other, or to be refused; nothing was done then.
  private static func sendPlain(_ request: Request, to stream: Stream, shard: Shard?) -> Bool {
    let loop = request.loop
    guard request.headInfo.isPlainJSON, request.quotas.isEmpty,
      case let body = request.exchange.body,
      body.readableBytes <= min(longBodyBytes, loop.limits.bodyBytesMax),
      let draft = try? plainDraft(body, .none, loop.limits, pool: loop.frames)
    else { return false }
    loop.shardRotation &+= 1
    let home = shard ?? stream.shard(inTurn: loop.shardRotation)
    let confined = request.confined
    loop.engine.append(
      draft, to: home, if: AppendCondition(deadline: request.deadline), on: loop.executor
    ) { answer(confined.value, $0, by: home, opaqueType: nil) }
    return true
  }

  /// Keeps room for it, if there is a limit. What may have been stored before is sent off even without room, only to
  /// learn that: its client would send it again until it is forgotten.
  private static func fit(
    _ batch: AppendBatch, into stream: Stream, for request: Request
  ) throws(Problem) -> AppendBatch {
    do throws(Problem) {
      try request.holdRoom(for: batch.bytes, in: stream)
      return batch
    } catch {
      guard batch.drafts.allSatisfy({ $0.draft.extras.digest != nil }) else { throw error }
      request.fullness = error
      var batch = batch
      // No tail is there: repeats are told apart before it is looked at.
      let isBegun = batch.drafts.allSatisfy { $0.shard.tail > .zero }
      batch.condition.expectedTail = isBegun ? .zero : Offset(UInt64(Int64.max))
      return batch
    }
  }

  /// A producer may go on after a request that was wrong: the next one does not wait for it.
  private static func reportRefusal(_ problem: Problem, of plan: AppendPlan, to engine: Engine) {
    guard !problem.retryable, let stamp = try? plan.headers.producer(plan.limits) else { return }
    engine.refused(stamp, by: nil, of: plan.stream, to: plan.shard)
  }

  private static func read(_ plan: AppendPlan) throws(Problem) -> AppendBatch {
    let query = try plan.query.map { raw throws(Problem) in
      try Query(raw, known: ["key_pointer", "split", "stream"])
    }
    if try query?.flag("stream") == true {
      throw Query.invalid("stream", "Write stream=true literally, without percent-encoding.")
    }
    var headers = plan.headers
    let (stream, shard, limits) = (plan.stream, plan.shard, plan.limits)
    var body = try limits.inflated(
      plan.body, encoding: headers.contentEncoding, bytesMax: limits.bodyBytesMax)
    let format = try AppendFormat(headers, body)
    if format.isText { try body.skipByteOrderMark() }
    guard body.readableBytes > 0 || format == .binaryEvent else { throw AppendBody.empty }
    let isSplit = try isSplit(query, format)
    if !format.isSingle || isSplit {
      try headers.rejectSingleRecordHeaders(isSplit ? "an array with split=true" : format.name)
    }
    let keyPointer = try keyPointer(query, format, headers)
    var condition = try condition(headers, shard, until: plan.deadline)
    let spread = stream.shards.count > 1
    let extras = try headers.extras(
      for: body, keyPointer: keyPointer, shard: spread ? shard?.index : nil, limits)
    if format.isSingle, !isSplit { headers.propagateTrace(limits) }
    if format == .json, !isSplit { headers.recordJSONType(limits) }
    let turn =
      spread && shard == nil ? extras.producer.map { Turn(stamp: $0, stream: stream) } : nil
    if extras.producer != nil, turn == nil { condition.order = shard == nil ? .near : .next }
    let home = shard ?? home(for: headers, extras, of: stream, next: plan.next)
    var batch = AppendBatch(
      condition: condition, wanted: spread ? extras.key(in: stream) : nil, turn: turn)
    if format == .opaque { batch.opaqueType = headers.contentType ?? AppendBody.unknownType }
    if format == .json, !isSplit, keyPointer == nil, headers.key == nil,
      headers.recordHeaders.isEmpty
    {
      batch.drafts = [(home, try plainDraft(body, extras, limits))]
      return batch
    }
    let reader = AppendBody(
      format: format, headers: headers, keyPointer: keyPointer, isSplit: isSplit, limits: limits)
    var partitioner = RecordPartitioner(
      stream, defaultShard: home, isFixed: shard != nil, extras: extras, limits: limits,
      bytesHint: body.readableBytes)
    try body.withUnsafeReadableBytes { bytes throws(Problem) in
      try reader.read(bytes, into: &partitioner)
    }
    batch.drafts = partitioner.finish()
    return batch
  }

  /// One JSON value without key or headers, by the shortest way.
  static func plainDraft(
    _ body: ByteBuffer, _ extras: FrameExtras, _ limits: RequestLimits, pool: FramePool? = nil
  ) throws(Problem) -> FrameDraft {
    try body.withUnsafeReadableBytes { bytes throws(Problem) in
      let extent: JSONExtent
      do throws(JSONFault) { extent = try JSONScanner.extent(bytes) } catch {
        throw Problem(parseError: error, hint: JSONBody.hint(error, bytes))
      }
      guard extent.range.count <= limits.recordBytesMax else {
        throw Problem(
          recordOver: limits, bytes: extent.range.count, facts: [("record", .number(0))])
      }
      let value = UnsafeRawBufferPointer(rebasing: bytes[extent.range])
      if extras.digest == nil, !extent.hasLineBreaks { return FrameDraft(plain: value, pool: pool) }
      var builder = FrameBuilder(extras: extras, valuesBytesHint: value.count)
      if extent.hasLineBreaks {
        JSONScanner.flattened(value).withUnsafeReadableBytes { builder.appendPlain($0) }
      } else {
        builder.appendPlain(value)
      }
      return builder.finish()
    }
  }

  private static func isSplit(_ query: Query?, _ format: AppendFormat) throws(Problem) -> Bool {
    guard let isSplit = try query?.flag("split") else { return false }
    guard format == .json || !isSplit else {
      throw Query.invalid(
        "split", "This parameter applies only to a JSON array, not to \(format.name).")
    }
    return isSplit
  }

  static func keyPointer(
    _ query: Query?, _ format: AppendFormat, _ headers: AppendHeaders
  ) throws(Problem) -> JSONPointer? {
    guard let text = query?["key_pointer"] else { return nil }
    guard format == .json || format == .ndjson else {
      throw Query.invalid(
        "key_pointer", "This parameter applies only to JSON and NDJSON, not to \(format.name).")
    }
    guard headers.key == nil else {
      throw Query.invalid(
        "key_pointer", "This parameter cannot be combined with the Record-Key header.")
    }
    guard let pointer = JSONPointer(text) else {
      throw Query.invalid(
        "key_pointer", "The value must be a JSON pointer (RFC 6901) such as /user/id.")
    }
    return pointer
  }

  private static func condition(
    _ headers: AppendHeaders, _ shard: Shard?, until deadline: Duration?
  ) throws(Problem) -> AppendCondition {
    let tail = try headers.expectedTail()
    guard shard != nil || tail == nil else {
      throw AppendHeaders.invalid(
        "if-match",
        "A conditional append applies to one shard. Append to "
          + "/v1/streams/{stream}/shards/{shard}/records."
      )
    }
    return AppendCondition(
      expectedTail: tail, refusesGap: shard != nil && headers.producerID != nil,
      deadline: deadline)
  }

  /// The shard of the records without a key. Each request takes the next; one that may be repeated takes the same
  /// again, by a hash of what stays the same, so that the shard that remembers it is asked.
  private static func home(
    for headers: AppendHeaders, _ extras: FrameExtras, of stream: Stream, next: Int
  ) -> Shard {
    if stream.shards.count == 1 { return stream.shards[0] }
    if let key = headers.key { return stream.shard(forKeyHash: KeyHash.xxh64(key)) }
    if let producer = extras.producer {
      return stream.shard(forKeyHash: KeyHash.xxh64(producer.id, seed: producer.sequence))
    }
    if let key = extras.idempotencyKey { return stream.home(ofKey: key) }
    return stream.shard(inTurn: next)
  }

  private static func send(_ batch: AppendBatch, for request: Request) {
    guard let wanted = batch.wanted else { return send(batch, for: request, settle: nil) }
    let confined = request.confined
    let engine = request.engine
    engine.claim(
      wanted.key, wanted.digest, in: wanted.stream, until: batch.condition.deadline,
      on: request.executor
    ) { claimed in
      switch claimed {
      case .failure(let refusal):
        confined.value.fail(refusal, by: wanted.stream.home(ofKey: wanted.key))
      case .success(let claim): send(batch, for: confined.value) { engine.settle(claim, $0) }
      }
    }
  }

  /// - Parameter settle: hears what became of it before the client does.
  private static func send(
    _ batch: AppendBatch, for request: Request, settle: ((KeyOutcome) -> Void)?
  ) {
    guard let turn = batch.turn else {
      return send(
        batch, orders: nil, for: request,
        settle: settle.map { settle in { settle(KeyOutcome(of: $0)) } })
    }
    let confined = Confined((request, settle), to: request.executor)
    let engine = request.engine
    let shards = batch.drafts.map(\.shard.index)
    engine.takeTurn(
      turn.stamp, for: shards, of: turn.stream, until: batch.condition.deadline,
      on: request.executor
    ) { taken in
      let (request, settle) = confined.value
      switch taken {
      case .failure(let refusal):
        settle?(.nothing)
        request.fail(Problem(refusal))
      case .success(let orders):
        send(batch, orders: orders, for: request) { results in
          settle?(KeyOutcome(of: results))
          let refusing = zip(shards, results).compactMap { shard, result -> Int? in
            guard case .failure(let error) = result, !request.problem(error).retryable
            else { return nil }
            return shard
          }
          if !refusing.isEmpty { engine.refused(turn.stamp, by: refusing, of: turn.stream) }
        }
      }
    }
  }

  /// - Parameter orders: for each draft, what its shard has to have before it.
  private static func send(
    _ batch: AppendBatch, orders: [ProducerOrder?]?, for request: Request,
    settle: (([Result<Appended, AppendError>]) -> Void)?
  ) {
    let drafts = batch.drafts
    var condition = batch.condition
    guard drafts.count > 1 else {
      if let orders { condition.order = orders[0] }
      return send(
        drafts[0].draft, to: drafts[0].shard, if: condition, opaqueType: batch.opaqueType,
        for: request,
        settle: settle)
    }
    let joined = Confined(
      JoinedAppend(request: request, shards: drafts.map(\.shard), settle: settle),
      to: request.executor)
    let all = JoinAll<Result<Appended, AppendError>>(drafts.count) { joined.value.answer($0) }
    for (place, (shard, draft)) in drafts.enumerated() {
      if let orders { condition.order = orders[place] }
      request.engine.append(draft, to: shard, if: condition, on: request.executor) {
        all.finish(place, $0)
      }
    }
  }

  private static func send(
    _ draft: consuming FrameDraft, to shard: Shard, if condition: AppendCondition,
    opaqueType: String?, for request: Request, settle: (([Result<Appended, AppendError>]) -> Void)?
  ) {
    let confined = Confined((request, settle), to: request.executor)
    request.engine.append(draft, to: shard, if: condition, on: request.executor) {
      let (request, settle) = confined.value
      settle?([$0])
      answer(request, $0, by: shard, opaqueType: opaqueType)
    }
  }

  private static func answer(
    _ request: Request, _ result: Result<Appended, AppendError>, by shard: Shard,
    opaqueType: String?
  ) {
    let appended: Appended
    do { appended = try result.get() } catch { return request.fail(error, by: shard) }
    let count = appended.offsets.upperBound.distance(from: appended.offsets.lowerBound)
    request.countAppend()
    let loop = request.loop
    AppendResponse.write(
      count: count, isDuplicate: appended.isDuplicate,
      CollectionOfOne((shard.index, appended.offsets)), opaqueType: opaqueType,
      over: &loop.appendResponse)
    request.respond(200, Request.json, loop.appendResponse)
  }
}

/// An append as it came, and all that reading it needs.
private final class AppendPlan: Sendable {
  let body: ByteBuffer
  let query: String?
  let headers: AppendHeaders
  let limits: RequestLimits
  let deadline: Duration?
  let stream: Stream
  /// nil: keys choose it.
  let shard: Shard?
  /// Counts the requests whose records may go to any shard.
  let next: Int
  let isLong: Bool

  init(_ request: Request, to stream: Stream, shard: Shard?) throws(Problem) {
    query = request.head.query
    headers = try AppendHeaders(request.head.sharedHeaders)
    body = request.exchange.body
    isLong = request.exchange.hasLongBody
    (limits, deadline) = (request.limits, request.deadline)
    (self.stream, self.shard) = (stream, shard)
    if headers.key == nil, !headers.isDeduplicated { request.loop.shardRotation &+= 1 }
    next = request.loop.shardRotation
  }
}

/// An append as it was read: a frame for each shard.
private struct AppendBatch: Sendable {
  var drafts: [(shard: Shard, draft: FrameDraft)] = []
  var condition: AppendCondition
  var wanted: WantedKey?
  var turn: Turn?
  /// The type of a value that is not JSON.
  var opaqueType: String?
  /// As they will be stored.
  var bytes: Int { drafts.reduce(0) { $0 + $1.draft.byteCount } }
}

/// A producer's request on a stream of several shards.
private struct Turn: Sendable {
  let stamp: ProducerStamp
  let stream: Stream
}

extension Stream {
  fileprivate func shard(inTurn turn: Int) -> Shard {
    shards[Int(UInt(bitPattern: turn) % UInt(shards.count))]
  }
}

extension Request {
  fileprivate var now: Timestamp { loop.gateway.clock.now }

  fileprivate func fail(_ error: AppendError, by shard: Shard) { fail(problem(error, by: shard)) }

  func problem(_ error: AppendError, by shard: Shard? = nil) -> Problem {
    if let fullness, case .tailMoved = error { return fullness }
    return shard.map { Problem(error, by: $0, now: now) } ?? Problem(error)
  }
}

/// An idempotency key on a stream of several shards, to be claimed before anything is appended under it.
private struct WantedKey: Sendable {
  let key: String
  let digest: BodyDigest
  let stream: Stream
}

extension FrameExtras {
  fileprivate func key(in stream: Stream) -> WantedKey? {
    guard let idempotencyKey, let digest else { return nil }
    return WantedKey(key: idempotencyKey, digest: digest, stream: stream)
  }
}

extension KeyOutcome {
  fileprivate init(of results: [Result<Appended, AppendError>]) {
    var outcome = KeyOutcome.nothing
    for result in results {
      switch result {
      case .success(let appended) where appended.isDuplicate:
        if outcome == .nothing { outcome = .known }
      case .success: outcome = .appended
      case .failure(.device(_, .maybe)), .failure(.unavailable(_, .maybe)): outcome = .appended
      case .failure: break
      }
    }
    self = outcome
  }
}

/// Answers a request for all the shards that its records went to.
struct JoinedAppend {
  let request: Request
  let shards: [Shard]
  let settle: (([Result<Appended, AppendError>]) -> Void)?

  func answer(_ results: [Result<Appended, AppendError>]) {
    settle?(results)
    let (appended, problems) = sorted(results)
    guard problems.isEmpty else { return request.fail(problem(appended, problems)) }
    var count = 0
    for (_, one) in appended {
      count += one.offsets.upperBound.distance(from: one.offsets.lowerBound)
    }
    request.countAppend()
    let text = AppendResponse.text(
      count: count, isDuplicate: appended.allSatisfy(\.appended.isDuplicate),
      appended.map { ($0.shard, $0.appended.offsets) }, request.loop.allocator)
    request.respond(200, Request.json, text)
  }

  /// nil if all went well.
  func problem(in results: [Result<Appended, AppendError>]) -> Problem? {
    let (appended, problems) = sorted(results)
    if problems.isEmpty { return nil }
    return shards.count == 1 ? problems[0].problem : problem(appended, problems)
  }

  private func sorted(
    _ results: [Result<Appended, AppendError>]
  ) -> (appended: [(shard: Int, appended: Appended)], problems: [(shard: Int, problem: Problem)]) {
    var appended: [(shard: Int, appended: Appended)] = []
    var problems: [(shard: Int, problem: Problem)] = []
    for (shard, result) in zip(shards, results) {
      switch result {
      case .success(let one): appended.append((shard.index, one))
      case .failure(let error):
        problems.append((shard.index, request.problem(error, by: shard)))
      }
    }
    return (appended, problems)
  }

  /// One problem for all: that of the shards if nothing was appended anywhere, else `partly_applied`.
  private func problem(
    _ appended: [(shard: Int, appended: Appended)], _ problems: [(shard: Int, problem: Problem)]
  ) -> Problem {
    let isUntouched = appended.isEmpty && problems.allSatisfy { $0.problem.applied == .no }
    var problem: Problem
    if isUntouched {
      // What the client must mend comes before what passes by itself.
      problem = (problems.first { !$0.problem.retryable } ?? problems[0]).problem
    } else {
      let final = problems.first { !$0.problem.retryable }
      problem = Problem(
        .partlyApplied,
        final.map {
          "Records were appended to \(appended.count) of \(shards.count) shards. Shard \($0.shard) "
            + "failed with an error that a retry cannot fix: \($0.problem.detail)"
        } ?? "Records were appended to \(appended.count) of \(shards.count) shards. Retry the same "
          + "request with the same producer headers or idempotency key.",
        applied: .maybe)
      problem.isFinal = final != nil
    }
    problem.facts.append(("shards", .json(Self.list(appended, problems))))
    return problem
  }

  private static func list(
    _ appended: [(shard: Int, appended: Appended)], _ problems: [(shard: Int, problem: Problem)]
  ) -> String {
    let texts =
      appended.map { shard, one in
        (
          shard,
          "{\"shard\":\(shard),\"applied\":\"yes\",\"start\":\"\(one.offsets.lowerBound)\","
            + "\"end\":\"\(one.offsets.upperBound)\"}"
        )
      }
      + problems.map { shard, problem in
        (
          shard,
          "{\"shard\":\(shard),\"applied\":\"\(problem.applied.rawValue)\","
            + "\"code\":\"\(problem.code.rawValue)\"}"
        )
      }
    return "[" + texts.sorted { $0.0 < $1.0 }.map(\.1).joined(separator: ",") + "]"
  }
}
