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
          + "data. Erase the key in the view's inputs, then delete the view and create it again. "
          + "It then loses every row whose records its inputs no longer retain.",
        facts: [("view", .text(stream.name))])
    }
    let keys = try await request.document { body throws(Problem) in try parseKeys(body) }
    try await TableHandler.requireNoRows(withKeys: keys, in: stream, request)
    var response: JSONObject = ["dry_run": .bool(isDryRun)]
    if isDryRun {
      let count = try await request.change(.stream) {
        engine.countRecords(withKeys: keys, in: stream, on: request.executor, reply: $0)
      }
      response["records"] = "\(count.records)"
      response["records_complete"] = .bool(count.isComplete)
    } else {
      let receipt = try await request.change(.stream) {
        engine.erase(keys: keys, in: stream, on: request.executor, reply: $0)
      }
      response["erasure"] = .object(try find(receipt.id, in: receipt.stream, engine))
    }
    let copies = try await request.compute { () throws(Problem) in
      PossibleCopies(of: stream, visibleTo: scopes, engine).documents
    }
    response["copies"] = .array(copies)
    request.respond(response)
  }

  static func parseKeys(_ body: JSONValue?) throws(Problem) -> [[UInt8]] {
    let names = ["key", "keys", "key_base64"]
    let fields = try JSONFields(body ?? [:], known: names)
    let given = names.filter { fields[$0] != nil }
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
  static func list(_ request: Request) throws(Problem) {
    let page = try Page(try request.query(["page_size", "page_token"]))
    guard let before = page.after.map({ UInt64(decimal: $0) }) ?? UInt64.max else {
      throw Page.invalidToken
    }
    let status = request.engine.erasureStatus(of: try request.stream())
    let all = status.map { $0.recent + $0.pending } ?? []
    let (shown, next) = page.cut(all.filter { $0.id < before }.reversed()) { String($0.id) }
    request.respond(page, shown, next: next) { document($0, waitingFor: status?.waitingFor) }
  }

  /// `GET /v1/streams/{stream}/erasures/{erasure}`.
  static func get(_ request: Request) throws(Problem) {
    _ = try request.query([])
    let id = UInt64(decimal: String(request.rawSecondParameter))
    request.respond(try find(id, in: try request.stream(), request.engine))
  }

  private static func find(_ id: UInt64?, in stream: Stream, _ engine: Engine) throws(Problem)
    -> JSONObject
  {
    if let id, let status = engine.erasureStatus(of: stream) {
      if let erasure = (status.recent + status.pending).first(where: { $0.id == id }) {
        return document(erasure, waitingFor: status.waitingFor)
      }
      // Erasures complete in order, so one that has left the history is done.
      let hasOlder = status.completedKeys > status.recent.reduce(0) { $0 + $1.keyCount }
      if hasOlder, let oldest = status.recent.first, id < oldest.id {
        return ["id": "\(id)", "state": "done", "waiting_for": []]
      }
    }
    throw Problem(
      .erasureNotFound,
      "The stream \"\(stream.name)\" has no erasure with this ID. List its erasures with "
        + "GET /v1/streams/\(stream.name)/erasures.")
  }

  static func document(_ erasure: ErasureStatus.Request, waitingFor: String?) -> JSONObject {
    let isDone = erasure.completedAt != nil
    let reasons: [String] = isDone ? [] : [waitingFor].compactMap { $0 }
    return [
      "id": "\(erasure.id)", "state": .string(isDone ? "done" : "removing"),
      "key_count": .int(erasure.keyCount), "requested_at": .time(erasure.requestedAt),
      "completed_at": erasure.completedAt.map(JSONValue.time) ?? .null,
      "waiting_for": .array(reasons.map(JSONValue.string)),
    ]
  }
}
