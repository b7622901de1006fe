// Handles trims, which delete the records before an offset or a time from one shard or all shards.
import NIOCore
import Wire

enum TrimHandlers {
  /// The value of the field `before`.
  private enum Position {
    case offset(Offset)
    case time(Timestamp)
    case tail
  }

  /// `POST /v1/streams/{stream}:trim {"before":"@2026-01-01T00:00:00Z"}`.
  nonisolated(nonsending) static func trimStream(_ request: Request) async throws(Problem) {
    let query = try request.query(["dry_run", Consequences.parameter])
    let stream = try request.stream()
    let position = try position(request, allowsOffset: false)
    try await request.refreshShards(stream.shards)
    let results = try await trim(stream.shards, of: stream, position, query, request)
    var done: [JSONValue] = []
    var problem: Problem?
    for result in results {
      switch result {
      case .success(let document): done.append(.object(document))
      case .failure(let failure): problem = failure
      }
    }
    if var problem {
      if !done.isEmpty {
        problem = Problem(
          .partlyApplied,
          "Only \(done.count) of \(results.count) shards were trimmed. Retry the request. "
            + problem.detail,
          applied: .maybe)
      }
      throw problem
    }
    request.respond(["items": .array(done)], headers: Request.noCache)
  }

  /// `POST /v1/streams/{stream}/shards/{shard}:trim {"before":"500"}`.
  nonisolated(nonsending) static func trimShard(_ request: Request) async throws(Problem) {
    let query = try request.query(["dry_run", Consequences.parameter])
    let stream = try request.stream()
    let shard = try request.shard(of: stream)
    let position = try position(request, allowsOffset: true)
    try await request.refreshShards([shard])
    if case .offset(let offset) = position, offset > shard.tail {
      throw Problem(
        .beyondTail, "The offset is beyond the tail of the shard, which is \(shard.tail).",
        facts: [("tail", .text(shard.tail.description))])
    }
    let results = try await trim([shard], of: stream, position, query, request)
    request.respond(try results[0].get(), headers: Request.noCache)
  }

  /// Trims no shard unless the request accepts the consequences for all of them.
  nonisolated(nonsending) private static func trim(
    _ shards: [Shard], of stream: Stream, _ position: Position, _ query: Query, _ request: Request
  ) async throws(Problem) -> [Result<JSONObject, Problem>] {
    var consequences = try Consequences(query)
    var ends: [(shard: Shard, offset: Offset)] = []
    for shard in shards { ends.append((shard, try await offset(of: position, in: shard, request))) }
    guard try query.flag("dry_run") != true else {
      return ends.map { .success(preview(of: $0.shard, before: $0.offset)) }
    }
    await consequences.addTrim(of: stream, before: ends, request)
    try consequences.check()
    return await request.wait { reply in
      let all = JoinAll(ends.count, then: reply)
      for (index, end) in ends.enumerated() {
        trim(end.shard, of: stream, before: end.offset, request) { all.finish(index, $0) }
      }
    }
  }

  nonisolated(nonsending) private static func offset(
    of position: Position, in shard: Shard, _ request: Request
  ) async throws(Problem) -> Offset {
    switch position {
    case .offset(let offset): offset
    case .tail: shard.tail
    case .time(let time):
      try await request.wait {
        request.engine.find(time, in: shard, on: request.executor, reply: $0)
      }.mapError { Problem($0) }.get()
    }
  }

  private static func position(_ request: Request, allowsOffset: Bool) throws(Problem) -> Position {
    let forms = allowsOffset ? "an offset, a time or tail" : "a time or tail"
    guard let body = try request.jsonBody(),
      let text = try JSONFields(body, known: ["before"]).text("before")
    else {
      throw Problem(
        .missingField, "The field \"before\" is required. It must be \(forms).",
        facts: [("pointer", .text("/before"))])
    }
    if text == "tail" { return .tail }
    if text.hasPrefix("@"), let time = RFC3339.parse(String(text.dropFirst())) {
      return .time(time)
    }
    if allowsOffset, let offset = UInt64(decimal: text) { return .offset(Offset(offset)) }
    throw JSONFields.badValue(
      "/before",
      "the value must be \(forms), for example \"@2026-01-01T00:00:00Z\"." + TimeZoneHint.text(text)
    )
  }

  private static func trim(
    _ shard: Shard, of stream: Stream, before offset: Offset, _ request: Request,
    reply: @escaping @Sendable (Result<JSONObject, Problem>) -> Void
  ) {
    let executor = request.executor
    let engine = request.engine
    let deadline = request.deadline
    let queries = request.loop.gateway.attachedQueries
    @Sendable func delete(before offset: Offset) {
      engine.trim(shard, before: offset, until: deadline, on: executor) {
        reply($0.map { document(of: shard, $0) }.mapError { Problem($0) })
      }
    }
    guard let table = engine.stream(of: stream.use)?.table, let queries else {
      return delete(before: offset)
    }
    engine.findTrimLimit(of: shard, in: stream, on: executor) { limit in
      guard offset > limit else { return delete(before: offset) }
      let anyRow = RowsRequest(.page(after: nil, rowsMax: 1, bytesMax: 1))
      queries.rows(of: table, anyRow, fresh: true, on: executor) { result in
        if let failure = result.failure {
          let detail = "The table has not stored all rows of shard \(shard.index). "
          return reply(.failure(Problem(.ownerUnavailable, detail + failure.message)))
        }
        engine.findTrimLimit(of: shard, in: stream, on: executor) { limit in
          guard offset > limit else { return delete(before: offset) }
          let detail =
            "The table's source is in the middle of a snapshot or cannot be reached, and needs "
            + "these records to find deleted rows. Let it finish, or delete the source."
          reply(.failure(Problem(.ownerUnavailable, detail)))
        }
      }
    }
  }

  private static func preview(of shard: Shard, before offset: Offset) -> JSONObject {
    let current = shard.earliest
    let earliest = max(current, offset)
    var document = document(of: shard, earliest)
    document["deleted"] = "\(earliest.distance(from: current))"
    document["remaining"] = "\(max(earliest, shard.tail).distance(from: earliest))"
    return document
  }

  private static func document(of shard: Shard, _ earliest: Offset) -> JSONObject {
    ["shard": .int(shard.index), "earliest": "\(earliest)"]
  }
}
