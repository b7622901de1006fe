// Handles trims, which delete the records before an offset or a time from one shard or all shards.
import Engine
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
  static func trimStream(_ request: Request) throws(Problem) {
    let isDryRun = try request.query(["dry_run"]).flag("dry_run") ?? false
    let stream = try request.stream()
    let position = try position(request, allowsOffset: false)
    let confined = request.confined
    let all = JoinAll<Result<JSONObject, Problem>>(stream.shards.count) {
      respond(confined.value, $0, isDryRun: isDryRun)
    }
    request.engine.refresh(stream.shards, on: request.executor) { error in
      if let error { return confined.value.fail(Problem(error)) }
      for shard in stream.shards {
        trim(shard, position, isDryRun: isDryRun, confined.value) { all.finish(shard.index, $0) }
      }
    }
  }

  private static func respond(
    _ request: Request, _ results: [Result<JSONObject, Problem>], isDryRun: Bool
  ) {
    var done: [JSONValue] = []
    var problem: Problem?
    for result in results {
      switch result {
      case .success(let document): done.append(.object(document))
      case .failure(let failure): problem = failure
      }
    }
    if var problem {
      if !done.isEmpty, !isDryRun {
        problem = Problem(
          .partlyApplied,
          "Only \(done.count) of \(results.count) shards were trimmed. Retry the request. "
            + problem.detail,
          applied: .maybe)
      }
      return request.fail(problem)
    }
    request.respond(["items": .array(done)], headers: Request.noCache)
  }

  /// `POST /v1/streams/{stream}/shards/{shard}:trim {"before":"500"}`.
  static func trimShard(_ request: Request) throws(Problem) {
    let isDryRun = try request.query(["dry_run"]).flag("dry_run") ?? false
    let stream = try request.stream()
    let shard = try request.shard(of: stream)
    let position = try position(request, allowsOffset: true)
    let confined = request.confined
    request.engine.refresh([shard], on: request.executor) { error in
      let request = confined.value
      if let error { return request.fail(Problem(error)) }
      if case .offset(let offset) = position, offset > shard.tail {
        return request.fail(
          Problem(
            .beyondTail, "The offset is beyond the tail of the shard, which is \(shard.tail).",
            facts: [("tail", .text(shard.tail.description))]))
      }
      trim(shard, position, isDryRun: isDryRun, request) {
        switch $0 {
        case .success(let document): confined.value.respond(document, headers: Request.noCache)
        case .failure(let problem): confined.value.fail(problem)
        }
      }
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
    _ shard: Shard, _ position: Position, isDryRun: Bool, _ request: Request,
    reply: @escaping @Sendable (Result<JSONObject, Problem>) -> Void
  ) {
    let executor = request.executor
    let engine = request.engine
    let deadline = request.deadline
    @Sendable func trim(before offset: Offset) {
      if isDryRun { return reply(.success(preview(of: shard, before: offset))) }
      engine.trim(shard, before: offset, until: deadline, on: executor) {
        reply($0.map { document(of: shard, $0) }.mapError { Problem($0) })
      }
    }
    switch position {
    case .offset(let offset): trim(before: offset)
    case .tail: trim(before: shard.tail)
    case .time(let time):
      engine.find(time, in: shard, on: executor) {
        switch $0 {
        case .success(let offset): trim(before: offset)
        case .failure(let error): reply(.failure(Problem(error)))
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
