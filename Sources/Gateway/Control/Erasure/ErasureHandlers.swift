// Handles the routes that erase keys from a stream and show the progress. No response or error contains a key.
import Engine
import Wire

extension Rights {
  static let inspectErasures: Rights = [.manageStreams, .eraseStreams]
}

enum ErasureHandlers {
  /// `POST /v1/streams/{stream}:erase {"key":"user-7"}`.
  nonisolated(nonsending) static func erase(_ request: Request) async throws(Problem) {
    let isDryRun = try request.query(["dry_run"]).flag("dry_run") ?? false
    let (stream, engine, scopes) = (try request.stream(), request.engine, request.access.scopes)
    guard stream.view == nil else {
      throw Problem(
        .forbidden,
        "The stream \"\(stream.name)\" holds the changes of a view, whose state would keep the "
          + "data. Erase the key in the view's inputs, or erase a row by its own key "
          + "with POST /v1/views/\(stream.name):erase.",
        facts: [("view", .text(stream.name))])
    }
    let (keys, cascades) = try await request.document { body throws(Problem) in
      let fields = try JSONFields(body ?? [:], known: keyFields + ["cascade"])
      return (try Self.keys(in: fields), try fields.flag("cascade") ?? true)
    }
    var plan: CascadePlan?
    if cascades {
      plan = try await CascadePlan.make(from: stream, request)
    } else {
      try await TableHandler.requireNoRows(withKeys: keys, in: stream, request)
    }
    let coverage = plan?.coverage
    let (copies, known) = try await request.compute { () throws(Problem) in
      let found = PossibleCopies(of: stream, after: coverage, visibleTo: scopes, engine)
      return (found.documents, found.known)
    }
    var response: JSONObject = ["dry_run": .bool(isDryRun)]
    if isDryRun {
      let count = try await request.change(.stream) {
        engine.countRecords(withKeys: keys, in: stream, on: request.executor, reply: $0)
      }
      response["records"] = "\(count.records)"
      response["records_complete"] = .bool(count.isComplete)
    } else {
      let id: UInt64
      if let plan {
        id = try await CascadeRun.erase(keys, by: plan, request)
      } else {
        id = try await request.change(.stream) {
          engine.erase(keys: keys, in: stream, on: request.executor, reply: $0)
        }.id
      }
      let erased = try await IncompleteErasures.record(
        known, of: id, keys: keys, in: stream, request)
      response["erasure"] = .object(
        try await ErasureReports.load(of: erased, isCascade: cascades, request).find(id))
    }
    if let plan { response["plan"] = .array(plan.documents) }
    response["copies"] = .array(copies)
    request.respond(response)
  }

  private static let keyFields = ["key", "keys", "key_base64"]

  static func parseKeys(_ body: JSONValue?) throws(Problem) -> [[UInt8]] {
    try keys(in: JSONFields(body ?? [:], known: keyFields))
  }

  private static func keys(in fields: JSONFields) throws(Problem) -> [[UInt8]] {
    let keys = try decodeKeys(in: fields)
    guard keys.contains(ErasedKey.everyKey) else { return keys }
    throw JSONFields.badValue("/key", "this key is reserved for the server.")
  }

  private static func decodeKeys(in fields: JSONFields) throws(Problem) -> [[UInt8]] {
    let given = keyFields.filter { fields[$0] != nil }
    guard given.count <= 1 else {
      throw JSONFields.badValue("/\(given[1])", "send only one of key, keys and key_base64.")
    }
    if let key = try fields.text("key") { return [try bytes(of: key, at: "/key")] }
    if let text = try fields.text("key_base64") {
      guard let key = Base64.decode(text) else {
        throw JSONFields.badValue("/key_base64", "the value must be standard base64 with padding.")
      }
      return [key]
    }
    guard let list = fields["keys"] else {
      throw Problem(
        .missingField, "The field \"key\" is required. It is the key of the records to erase.",
        facts: [("pointer", .text("/key"))])
    }
    guard let keys = list.asArray?.compactMap(\.asString), keys.count == list.asArray?.count else {
      throw JSONFields.wrongType("/keys", "an array of strings")
    }
    let countMax = StreamErasures.keysPerRequestMax
    guard (1...countMax).contains(keys.count) else {
      throw JSONFields.badValue(
        "/keys", "the array has \(keys.count) keys. Send 1 to \(countMax) keys in each request.")
    }
    return try keys.map { key throws(Problem) in try bytes(of: key, at: "/keys") }
  }

  /// Rejects an empty key, which most likely comes from an unset variable.
  private static func bytes(of key: String, at pointer: String) throws(Problem) -> [UInt8] {
    guard key.isEmpty else { return Array(key.utf8) }
    throw JSONFields.badValue(
      pointer, "a key is empty. To erase the records with an empty key, send an empty key_base64.")
  }

  /// `GET /v1/streams/{stream}/erasures`.
  nonisolated(nonsending) static func list(_ request: Request) async throws(Problem) {
    let page = try Page(try request.query(["page_size", "page_token"]))
    guard let before = page.after.map({ UInt64(decimal: $0) }) ?? UInt64.max else {
      throw Page.invalidToken
    }
    let reports = try await ErasureReports.load(request)
    let (shown, next) = page.cut(reports.ids.filter { $0 < before }.sorted(by: >)) { String($0) }
    request.respond(page, shown, next: next) { reports.document($0) ?? [:] }
  }

  /// `GET /v1/streams/{stream}/erasures/{erasure}`.
  nonisolated(nonsending) static func get(_ request: Request) async throws(Problem) {
    _ = try request.query([])
    let id = UInt64(decimal: String(request.rawSecondParameter))
    request.respond(try await ErasureReports.load(request).find(id))
  }

  /// - Parameter parts: A sentence for each unfinished part of the erasure's cascade.
  static func document(_ erasure: ErasureStatus.Request, waitingFor: String?, parts: [String] = [])
    -> JSONObject
  {
    let reasons: [String] = erasure.completedAt != nil ? [] : [waitingFor].compactMap { $0 }
    let completedAt = parts.isEmpty ? erasure.completedAt : nil
    return [
      "id": "\(erasure.id)", "state": .string(completedAt != nil ? "done" : "removing"),
      "key_count": .int(erasure.keyCount), "requested_at": .time(erasure.requestedAt),
      "completed_at": completedAt.map(JSONValue.time) ?? .null,
      "waiting_for": .array((reasons + parts).map(JSONValue.string)),
    ]
  }
}
