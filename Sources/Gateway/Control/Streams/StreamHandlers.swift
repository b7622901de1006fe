// Handles the routes that create, list, change and delete streams, and that list their shards.
import IO
import NIOCore
import Wire

enum StreamHandlers {
  // MARK: One stream

  nonisolated(nonsending) static func ensure(_ request: Request) async throws(Problem) {
    _ = try request.query([])
    let name = try request.name()
    if ResourceName.isSystemStream(name) { throw Problem.readOnly(systemStream: name) }
    try LifecycleDocument.rejectProtocolHeaders(of: request, use: "field")
    let createOnly = try request.createsOnly()
    let (limits, now) = (request.limits, request.loop.gateway.clock.now)
    var fields = try await request.document(bytesMax: limits.documentBytesMax) {
      body throws(Problem) in
      let fields = try StreamDocument.fields(of: body, patching: nil, now: now)
      if case .set(let labels) = fields.labels { try checkCount(labels.count, limits) }
      return fields
    }
    try TierHandler.checkBucket(for: fields, request.engine)
    try ColumnChanges.check(new: fields.spec, request.engine)
    fields.createdBy = request.access.holder
    try request.holdStream(name)
    let outcome = try await request.change(.stream) {
      request.engine.ensureStream(
        name, fields, createOnly: createOnly, on: request.executor, reply: $0)
    }
    switch outcome {
    case .created(let stream): show(stream, isCreated: true, request)
    case .exists(let stream): show(stream, request)
    }
  }

  private static func checkCount(_ labels: Int, _ limits: RequestLimits) throws(Problem) {
    guard labels <= limits.labelsMax else {
      throw JSONFields.badValue("/labels", "a stream can have at most \(limits.labelsMax) labels.")
    }
  }

  nonisolated(nonsending) static func get(_ request: Request) async throws(Problem) {
    let includesStats = try request.query(["stats"]).flag("stats") ?? false
    let stream = try request.stream()
    await refreshIfClosed(stream, request)
    if includesStats { return await StatsHandlers.show(stream, request) }
    let tag = StreamDocument.entityTag(of: stream)
    // Neither closing nor `captured_by` changes the ETag, which identifies the settings.
    if !stream.isClosed, stream.spec.columns == nil,
      let known = request.head.headers["if-none-match"],
      EntityTags(known).matchesWeakly(tag)
    {
      return request.respond(304, Headers([("etag", tag), ("cache-control", "no-cache")]), nil)
    }
    show(stream, request)
  }

  /// In a cluster, only the owners of the shards know whether they are closed. The settings remain available while an
  /// owner is not.
  nonisolated(nonsending) private static func refreshIfClosed(_ stream: Stream, _ request: Request)
    async
  {
    guard request.engine.isClustered,
      let unknown = stream.shards.first(where: { $0.finalTail == nil })
    else { return }
    // Asking the owner would create a log in NATS for a shard that has none.
    let isUnused = await request.wait {
      request.engine.isUnused(unknown, within: .milliseconds(500), reply: $0)
    }
    guard !isUnused else { return }
    try? await request.refreshShards([unknown], within: .seconds(2))
    guard unknown.finalTail != nil, !stream.isClosed else { return }
    try? await request.refreshShards(stream.shards, within: .seconds(2))
  }

  private static func show(_ stream: Stream, isCreated: Bool = false, _ request: Request) {
    request.show(
      StreamDocument.value(stream, in: request.engine), of: .stream, stream.name, stream.version,
      isCreated: isCreated,
      caching: Request.noCache)
  }

  nonisolated(nonsending) static func change(_ request: Request) async throws(Problem) {
    _ = try request.query([])
    let stream = try request.stream()
    try LifecycleDocument.rejectProtocolHeaders(of: request, use: "field")
    let (limits, now) = (request.limits, request.loop.gateway.clock.now)
    let fields = try await request.document(
      types: Request.patchTypes, bytesMax: limits.documentBytesMax
    ) { body throws(Problem) in
      let fields = try StreamDocument.fields(of: body, patching: stream, now: now)
      switch (fields.lifecycle.expiresAt, fields.lifecycle.idleTTL) {
      case (.set(.some), _), (_, .set(.some)):
        if stream.view != nil { throw Problem(endingView: stream.name, action: "expire") }
      default: break
      }
      if case .set(let changes) = fields.labels {
        let merged = stream.spec.labels.keys.filter { changes[$0] == nil }.count
        try checkCount(merged + changes.values.count { $0 != nil }, limits)
      }
      return fields
    }
    try TierHandler.checkBucket(for: fields, request.engine)
    if case .set(let age?) = fields.retentionAge, age != stream.chosenAge {
      try checkReadersWait(lessThan: age, for: stream, request.engine)
    }
    if fields.columns != .absent { try await ColumnChanges.check(fields, of: stream, request) }
    if fields.isTable == .set(true) { try await request.refreshShards(stream.shards) }
    let revision = try request.expectedRevision(of: stream.version, .stream)
    let changed = try await request.change(.stream) {
      request.engine.changeStream(
        stream.name, fields, ifRevision: revision, on: request.executor, reply: $0)
    }
    show(changed, request)
  }

  private static func checkReadersWait(lessThan age: Duration, for stream: Stream, _ engine: Engine)
    throws(Problem)
  {
    for reader in engine.catalog.readers(of: stream) {
      let delay = (reader as? Subscription)?.spec.delay
      let pause = (reader as? Connector).flatMap { ConnectorSettings($0.spec.settings) }?
        .longestWait
      guard let wait = delay ?? pause, wait >= age else { continue }
      let setting = delay == nil ? "schedule" : "delay"
      throw JSONFields.badValue(
        "/retention/age",
        "a \(reader.resourceKind.rawValue) of the stream has a \(setting) "
          + "that makes records wait for \(DurationText.format(wait)), so they would be deleted "
          + "first. Set a longer age, or shorten that time.")
    }
  }

  nonisolated(nonsending) static func delete(_ request: Request) async throws(Problem) {
    let force = try request.query(["force"]).flag("force") ?? false
    try await delete(try request.stream(), force: force, request)
  }

  /// `DELETE /v1/stream/{stream}`, in the Durable Streams protocol.
  nonisolated(nonsending) static func deleteDurable(_ request: Request) async throws(Problem) {
    let force = try request.query(ignoringAllBut: ["force"]).flag("force") ?? false
    try await delete(try request.durableStream(), force: force, request)
  }

  nonisolated(nonsending) private static func delete(
    _ stream: Stream, force: Bool, _ request: Request
  ) async throws(Problem) {
    try await request.delete(.stream, stream.version, with: stream) {
      request.engine.deleteStream(
        stream.name, ifRevision: $0, force: force, on: request.executor, reply: $1)
    }
  }

  // MARK: Lists

  nonisolated(nonsending) static func list(_ request: Request) async throws(Problem) {
    let query = try request.query([
      "page_size", "page_token", "prefix", "search", "stats", "sort", "order",
    ])
    let page = try Page(query)
    if try StatsHandlers.isSearch(query) {
      return try await StatsHandlers.searchStreams(request, query, page)
    }
    let after = page.after
    guard after.map(ResourceName.isStream) ?? true else { throw Page.invalidToken }
    let prefix = query["prefix"] ?? ""
    let streams = request.access.scopes.visible(
      .anyOfStreams, prefix: prefix, after: after, limit: page.size + 1, name: \.name,
      page: request.engine.streams)
    let (shown, next) = page.cut(streams) { $0.name }
    request.respond(
      page, shown, next: next, headers: Request.noCache
    ) { StreamDocument.value($0, in: request.engine) }
  }

  nonisolated(nonsending) static func shards(_ request: Request) async throws(Problem) {
    let query = try request.query(["page_size", "page_token"])
    let page = try Page(query)
    let stream = try request.stream()
    var first = 0
    if let after = page.after {
      guard let index = Int(decimal: after) else { throw Page.invalidToken }
      first = min(index, stream.shards.count - 1) + 1
    }
    let shown = stream.shards[first...].prefix(page.size)
    let engine = request.engine
    let nodeName = request.loop.configuration.nodeName
    // Fail instead of returning stale offsets that would look current.
    try await request.refreshShards(Array(shown), within: .seconds(5))
    let next = shown.endIndex < stream.shards.count ? String(shown.endIndex - 1) : nil
    request.respond(page, shown, next: next, headers: Request.noCache) {
      document(of: $0, owner: engine.home(of: $0).name(nodeName), engine.epoch(of: $0))
    }
  }

  private static func document(of shard: Shard, owner: String?, _ epoch: Epoch) -> JSONObject {
    let range = shard.keyRange
    // Read the tail after the earliest offset, so that concurrent appends and trims cannot make it the smaller one.
    let (earliest, isClosed) = (shard.earliest, shard.finalTail != nil)
    var document: JSONObject = [
      "shard": .int(shard.index),
      "key_range": [hexadecimal(range.lowerBound), hexadecimal(range.upperBound)],
      "earliest": "\(earliest)", "tail": "\(shard.tail)", "bytes": "\(shard.bytes)",
      "owner": owner.map(JSONValue.string) ?? .null, "epoch": "\(epoch)",
    ]
    if isClosed { document["closed"] = true }
    return document
  }

  private static func hexadecimal(_ value: UInt64) -> JSONValue {
    let digits = String(value, radix: 16)
    return .string(String(repeating: "0", count: 16 - digits.utf8.count) + digits)
  }
}

extension Request {
  /// Brings the offsets of `shards` up to date with their owners.
  nonisolated(nonsending) func refreshShards(_ shards: [Shard], within maxWait: Duration? = nil)
    async throws(Problem)
  {
    let error = await wait { engine.refresh(shards, within: maxWait, on: executor, then: $0) }
    if let error { throw Problem(error) }
  }
}
