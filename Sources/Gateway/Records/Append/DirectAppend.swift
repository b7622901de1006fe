// Serves the most common append, one small JSON value, without the objects of the general path.
import GatewayCore
import NIOCore
import Wire

/// Must store the same records and send the same responses as `AppendHandlers`.
package enum DirectAppend {
  package static let handler: Route.DirectHandler = { request, loop in
    let (head, body) = (request.head, request.exchange.body)
    guard let stream = loop.engine.stream(named: head.streamName), stream.rows == nil,
      stream.spec.columns?.rules == nil,
      stream.quota == nil, stream.acceptsJSON, !loop.engine.hasExpired(stream),
      !loop.engine.mayBeOutdated(stream: head.streamName), !loop.isReadingBacklog,
      head.shardIndex ?? 0 < stream.shards.count,
      let record = SingleRecord(
        json: body, key: request.value(of: head.keyField),
        traceParent: request.value(of: head.traceField), loop.limits)
    else { return false }
    stream.markUsed()
    if let key = request.value(of: head.idempotencyKeyField) {
      return append(record, from: body, idempotencyKey: key, to: stream, request, loop)
    }
    if record.key == nil { loop.shardRotation &+= 1 }
    let shard =
      head.shardIndex.map { stream.shards[$0] }
      ?? stream.shard(forKey: record.key, .none, rotation: loop.shardRotation)
    loop.appendGroups.add(record, to: shard, for: .direct(request))
    return true
  }

  /// A frame stores at most one idempotency key, so the record does not join a group.
  private static func append(
    _ record: SingleRecord, from body: ByteBuffer, idempotencyKey key: String, to stream: Stream,
    _ request: DirectRequest, _ loop: GatewayLoop
  ) -> Bool {
    let (head, hasSeveralShards) = (request.head, stream.shards.count > 1)
    var headers = AppendHeaders()
    (headers.contentType, headers.key, headers.idempotencyKey) = (head.contentType, record.key, key)
    let extras = try? headers.extras(
      for: body, keyPointer: nil, shard: hasSeveralShards ? head.shardIndex : nil, loop.limits)
    guard let extras, let digest = extras.digest else { return false }
    let shard =
      head.shardIndex.map { stream.shards[$0] }
      ?? stream.shard(forKey: record.key, extras, rotation: 0)
    let draft = record.draft(extras, pool: loop.frames)
    let pending = KeyedAppend(request, to: shard, on: loop)
    loop.appendGroups.send(shard)
    if hasSeveralShards {
      pending.claim(key, digest, in: stream, thenSend: draft)
    } else {
      pending.send(draft)
    }
    return true
  }
}

/// Claims the idempotency key across shards, appends, and settles the claim before the client can retry.
private final class KeyedAppend {
  private let request: DirectRequest
  private let shard: Shard
  private let loop: GatewayLoop
  private let arrivalTime: Duration
  private var claim: KeyClaim?

  init(_ request: DirectRequest, to shard: Shard, on loop: GatewayLoop) {
    self.request = request
    self.shard = shard
    self.loop = loop
    arrivalTime = loop.gateway.clock.monotonic
  }

  func claim(_ key: String, _ digest: BodyDigest, in stream: Stream, thenSend draft: FrameDraft) {
    if case .success(let granted) = loop.engine.claimImmediately(key, digest, in: stream) {
      claim = granted
      return send(draft)
    }
    let confined = Confined(self, to: loop.executor)
    loop.engine.claim(key, digest, in: stream, until: nil, on: loop.executor) { result in
      let pending = confined.value
      switch result {
      case .failure(let error): pending.fail(error, by: stream.home(ofKey: key))
      case .success(let claim):
        pending.claim = claim
        pending.send(draft)
      }
    }
  }

  func send(_ draft: FrameDraft) {
    let confined = Confined(self, to: loop.executor)
    loop.engine.append(draft, to: shard, if: .none, on: loop.executor) { confined.value.finish($0) }
  }

  private func finish(_ result: Result<Appended, AppendError>) {
    if let claim { loop.engine.settle(claim, KeyOutcome(of: CollectionOfOne(result))) }
    switch result {
    case .failure(let error): fail(error, by: shard)
    case .success(let appended):
      let elapsed = loop.gateway.clock.monotonic - arrivalTime
      loop.metrics.countAppends(1, route: request.head.routeIndex, elapsed: elapsed)
      request.acknowledge(appended, in: shard, on: loop)
    }
  }

  private func fail(_ error: AppendError, by shard: Shard) {
    request.general(on: loop).fail(Problem(error, by: shard, now: loop.gateway.clock.now))
  }
}

extension DirectRequest {
  fileprivate func value(of field: Int?) -> String? {
    field.map { exchange.request.sharedHeaders.fields[$0].value }
  }

  /// Sends the response. The caller counts it.
  func acknowledge(_ appended: Appended, in shard: Shard, on loop: GatewayLoop) {
    AppendResponse.write(
      count: appended.recordCount, isDuplicate: appended.isDuplicate,
      CollectionOfOne((shard.index, appended.offsets)), over: &loop.appendResponse)
    exchange.respond(200, head.responseHeaders, loop.appendResponse)
  }
}
