// Handles the routes that move a subscription to another position or replay its records.
import Engine
import NIOCore
import Wire

enum SeekHandlers {
  /// `POST /v1/subscriptions/{subscription}:seek {"to":"earliest"|"tail"|"@TIME"|{"0":"120"}}`.
  nonisolated(nonsending) static func seek(_ request: Request) async throws(Problem) {
    let isDryRun = try request.query(["dry_run"]).flag("dry_run") ?? false
    let subscription = try request.subscription()
    guard let body = try request.jsonBody(),
      let target = try target("to", try JSONFields(body, known: ["to"]))
    else { throw missing("/to") }
    if isDryRun { return try await preview(subscription, target, request) }
    let offsets = try await request.call {
      request.engine.seek(subscription, to: target, on: request.executor, reply: $0)
    }
    let items = offsets.enumerated().map { shard, offset -> JSONValue in
      ["shard": .int(shard), "offset": "\(offset)"]
    }
    request.respond(["items": .array(items)], headers: Request.noCache)
  }

  nonisolated(nonsending) private static func preview(
    _ subscription: Subscription, _ target: SeekTarget, _ request: Request
  ) async throws(Problem) {
    let previews = try await request.call {
      request.engine.previewSeek(subscription, to: target, on: request.executor, reply: $0)
    }
    let items = previews.enumerated().map { shard, preview -> JSONValue in
      [
        "shard": .int(shard), "offset": "\(preview.offset)", "skipped": "\(preview.skipped)",
        "redelivered": "\(preview.redelivered)", "backlog": "\(preview.backlog)",
        "exact": .bool(preview.isExact),
      ]
    }
    request.respond(["items": .array(items)])
  }

  // MARK: Replay

  /// `POST /v1/subscriptions/{subscription}:replay {"from":…,"to":…,"only":"failed|all"}`.
  nonisolated(nonsending) static func replay(_ request: Request) async throws(Problem) {
    _ = try request.query([])
    let subscription = try request.subscription()
    guard let body = try request.jsonBody() else { throw missing("/from") }
    let fields = try JSONFields(body, known: ["from", "to", "only"])
    guard let from = try target("from", fields) else { throw missing("/from") }
    var only = ReplayRequest.Only.all
    if let text = try fields.text("only") {
      guard let known = ReplayRequest.Only(rawValue: text) else {
        throw JSONFields.badValue("/only", "the value must be all or failed.")
      }
      only = known
    }
    let to = try target("to", fields) ?? .tail
    try await begin(ReplayRequest(from: from, to: to, only: only), of: subscription, request)
  }

  /// `POST /v1/subscriptions/{subscription}/dead_letters:replay`: replays all dead letters, or those in a range.
  nonisolated(nonsending) static func replayDeadLetters(_ request: Request) async throws(Problem) {
    _ = try request.query([])
    let subscription = try request.subscription()
    var replay = ReplayRequest(from: .earliest, to: .tail, only: .failed)
    if let body = try request.jsonBody() {
      let fields = try JSONFields(body, known: ["from", "to"])
      replay.from = try target("from", fields) ?? replay.from
      replay.to = try target("to", fields) ?? replay.to
    }
    try await begin(replay, of: subscription, request)
  }

  nonisolated(nonsending) private static func begin(
    _ replay: ReplayRequest, of subscription: Subscription, _ request: Request
  ) async throws(Problem) {
    let replays = try await request.call {
      request.engine.replay(subscription, replay, on: request.executor, reply: $0)
    }
    request.respond(
      ["items": .array(replays.map(SubscriptionStatusDocument.replay))], status: 202,
      headers: [("location", "/v1/subscriptions/\(subscription.name)")] + Request.noCache)
  }

  // MARK: Positions

  /// Parses a position in the stream. Returns nil if the field is absent.
  private static func target(
    _ name: String, _ fields: JSONFields
  ) throws(Problem) -> SeekTarget? {
    switch fields[name] {
    case nil: return nil
    case .object:
      guard let object = try fields.object(name, known: nil) else { return nil }
      return .offsets(try offsets(object))
    case .string(let text):
      switch text {
      case "earliest": return .earliest
      case "tail": return .tail
      default:
        guard text.hasPrefix("@"), let time = RFC3339.parse(String(text.dropFirst())) else {
          throw JSONFields.badValue("/\(name)", forms + TimeZoneHint.text(text))
        }
        return .time(time)
      }
    case .some(let other):
      throw JSONFields.wrongType(
        "/\(name)", "a string or an object of offsets", isNull: other == .null)
    }
  }

  private static let forms =
    "the value must be earliest, tail, a time such as \"@2026-01-01T00:00:00Z\", or offsets by "
    + "shard such as {\"0\":\"120\"}."

  private static func offsets(_ object: JSONFields) throws(Problem) -> [Int: Offset] {
    var offsets: [Int: Offset] = [:]
    try object.forEach { name, value, pointer throws(Problem) in
      guard let shard = Int(decimal: name) else {
        throw JSONFields.badValue(pointer, "each key must be a shard number such as \"0\".")
      }
      guard case .string(let text) = value else {
        throw JSONFields.wrongType(pointer, "an offset as a string, such as \"120\"")
      }
      guard let offset = UInt64(decimal: text) else {
        throw JSONFields.badValue(
          pointer, "an offset must be an integer in a string, such as \"120\".")
      }
      offsets[shard] = Offset(offset)
    }
    guard !offsets.isEmpty else {
      throw JSONFields.badValue(object.pointer, "the object must contain at least one shard.")
    }
    return offsets
  }

  private static func missing(_ pointer: String) -> Problem {
    Problem(.missingField, "\(pointer) is required: \(forms)", facts: [("pointer", .text(pointer))])
  }
}
