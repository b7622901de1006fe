// Handles the routes that create, list, change and delete streams, and that list their shards.
import Engine
import NIOCore
import Wire

enum StreamHandlers {
  // MARK: One stream

  static func ensure(_ request: Request) throws(Problem) {
    _ = try request.query([])
    let name = try request.name()
    if ResourceName.isSystemStream(name) { throw Problem.readOnly(systemStream: name) }
    try LifecycleDocument.rejectProtocolHeaders(of: request, use: "field")
    let createOnly = try request.createsOnly()
    let (limits, now) = (request.limits, request.loop.gateway.clock.now)
    try request.withDocument(bytesMax: limits.documentBytesMax) { body throws(Problem) in
      let fields = try StreamDocument.fields(of: body, isPatch: false, now: now)
      if case .set(let labels) = fields.labels { try checkCount(labels.count, limits) }
      return fields
    } then: { request, fields throws(Problem) in
      try request.holdStream(name)
      let confined = request.confined
      request.engine.ensureStream(name, fields, createOnly: createOnly, on: request.executor) {
        let request = confined.value
        switch $0 {
        case .success(.created(let stream)):
          show(stream, status: 201, headers: [("location", "/v1/streams/\(name)")], request)
        case .success(.exists(let stream)): show(stream, request)
        case .failure(let error): request.fail(Problem(error, of: .stream))
        }
      }
    }
  }

  private static func checkCount(_ labels: Int, _ limits: RequestLimits) throws(Problem) {
    guard labels <= limits.labelsMax else {
      throw JSONFields.badValue("/labels", "a stream can have at most \(limits.labelsMax) labels.")
    }
  }

  static func get(_ request: Request) throws(Problem) {
    let includesStats = try request.query(["stats"]).flag("stats") ?? false
    let stream = try request.stream()
    let confined = request.confined
    learnIfClosed(stream, request) {
      includesStats
        ? StatsHandlers.show(stream, confined.value) : revalidate(stream, confined.value)
    }
  }

  /// In a cluster, only the owners of the shards know whether they are closed. The settings remain available while an
  /// owner is not.
  private static func learnIfClosed(
    _ stream: Stream, _ request: Request, then: @escaping @Sendable () -> Void
  ) {
    let (engine, executor) = (request.engine, request.executor)
    guard engine.isOneOfSeveral, engine.mayHaveClosedStreams,
      let unknown = stream.shards.first(where: { $0.finalTail == nil })
    else { return then() }
    engine.refresh([unknown], within: .seconds(2), on: executor) { _ in
      guard unknown.finalTail != nil, !stream.isClosed else { return then() }
      engine.refresh(stream.shards, within: .seconds(2), on: executor) { _ in then() }
    }
  }

  private static func revalidate(_ stream: Stream, _ request: Request) {
    let tag = StreamDocument.entityTag(of: stream)
    // Closing does not change the ETag, which identifies the settings.
    if !stream.isClosed, let known = request.head.headers["if-none-match"],
      EntityTags(known).matchesWeakly(tag)
    {
      return request.respond(304, Headers([("etag", tag), ("cache-control", "no-cache")]), nil)
    }
    show(stream, request)
  }

  private static func show(
    _ stream: Stream, status: Int = 200, headers: [(name: String, value: String)] = [],
    _ request: Request
  ) {
    let tag = StreamDocument.entityTag(of: stream)
    request.respond(
      StreamDocument.value(stream), status: status,
      headers: headers + [("etag", tag)] + Request.noCache)
  }

  static func change(_ request: Request) throws(Problem) {
    _ = try request.query([])
    let stream = try request.stream()
    try LifecycleDocument.rejectProtocolHeaders(of: request, use: "field")
    let (limits, now) = (request.limits, request.loop.gateway.clock.now)
    try request.withDocument(
      types: Request.patchTypes, bytesMax: limits.documentBytesMax
    ) { body throws(Problem) in
      let fields = try StreamDocument.fields(of: body, isPatch: true, now: now)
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
    } then: { request, fields throws(Problem) in
      let revision = try request.expectedRevision(of: stream.version, .stream)
      let confined = request.confined
      request.engine.changeStream(stream.name, fields, ifRevision: revision, on: request.executor) {
        switch $0 {
        case .success(let stream): show(stream, confined.value)
        case .failure(let error): confined.value.fail(Problem(error, of: .stream))
        }
      }
    }
  }

  static func delete(_ request: Request) throws(Problem) {
    let force = try request.query(["force"]).flag("force") ?? false
    try delete(try request.stream(), force: force, request)
  }

  static func delete(_ stream: Stream, force: Bool, _ request: Request) throws(Problem) {
    let revision = try request.expectedRevision(of: stream.version, .stream)
    let confined = request.confined
    request.engine.deleteStream(
      stream.name, ifRevision: revision, force: force, on: request.executor
    ) {
      let request = confined.value
      switch $0 {
      case .success: request.respond(204, Headers(), nil)
      case .failure(let error): request.fail(Problem(error, deleting: stream, for: request))
      }
    }
  }

  // MARK: Lists

  static func list(_ request: Request) throws(Problem) {
    let query = try request.query([
      "page_size", "page_token", "prefix", "search", "stats", "sort", "order",
    ])
    let page = try Page(query)
    if try StatsHandlers.isSearch(query) {
      return try StatsHandlers.searchStreams(request, query, page)
    }
    let after = page.after
    guard after.map(ResourceName.isStream) ?? true else { throw Page.invalidToken }
    let prefix = query["prefix"] ?? ""
    let streams = request.access.scopes.visible(
      .anyOfStreams, prefix: prefix, after: after, limit: page.size + 1, name: \.name,
      page: request.engine.streams)
    let shown = streams.prefix(page.size)
    let next = streams.count > page.size ? shown.last?.name : nil
    request.respond(
      page, shown, next: next, headers: Request.noCache, document: StreamDocument.value)
  }

  static func shards(_ request: Request) throws(Problem) {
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
    let confined = request.confined
    engine.refresh(Array(shown), within: .seconds(5), on: request.executor) { error in
      // Fail instead of returning stale offsets that would look current.
      if let error { return confined.value.fail(Problem(error)) }
      let next = shown.endIndex < stream.shards.count ? String(shown.endIndex - 1) : nil
      confined.value.respond(page, shown, next: next, headers: Request.noCache) {
        document(of: $0, owner: engine.home(of: $0).name(nodeName), engine.epoch(of: $0))
      }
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
