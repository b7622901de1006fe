// Handles the routes that erase rows of a view by their own keys. No response or error contains a key.
import Engine
import IO
import NIOCore
import SQLErasure
import Wire

enum RowErasureHandlers {
  /// `POST /v1/views/{view}:erase {"key":"ann@example.com"}`.
  nonisolated(nonsending) static func erase(_ request: Request) async throws(Problem) {
    let isDryRun = try request.query(["dry_run"]).flag("dry_run") ?? false
    let (name, engine, queries) = (try request.name(), request.engine, try request.queries())
    guard let stream = engine.stream(named: name), let view = stream.view,
      let reader = try ViewReader(of: stream, request)
    else { throw request.missing(.view, name) }
    let sent = try await request.document { body throws(Problem) in
      try ErasureHandlers.parseKeys(body)
    }
    let (keys, rows) = try await resolve(sent, with: reader, request)
    if rows > 0 { try await requireIndependentRows(in: view, request) }
    var response: JSONObject = ["dry_run": .bool(isDryRun), "rows": "\(rows)"]
    let scopes = request.access.scopes
    let (copies, known) = try await request.compute { () throws(Problem) in
      let found = PossibleCopies(of: stream, visibleTo: scopes, engine)
      return (found.documents, found.known)
    }
    if !isDryRun {
      let id = try await request.change(.view) {
        queries.eraseRows(of: view, keys: keys, on: request.executor, reply: $0)
      }
      _ = try await IncompleteErasures.record(known, of: id, keys: keys, in: stream, request)
      response["erasure"] = .object(try document(of: id, request))
    }
    response["copies"] = .array(copies)
    request.respond(response)
  }

  /// Returns the stored keys that the sent ones mean, and how many of them have a row. Unless the view is stopped, it
  /// first takes in all earlier records, which would otherwise create the rows again.
  nonisolated(nonsending) private static func resolve(
    _ sent: [[UInt8]], with reader: ViewReader, _ request: Request
  ) async throws(Problem) -> (keys: [[UInt8]], rows: Int) {
    do throws(Problem) {
      _ = try await request.call {
        reader.readCurrent(RowsRequest(.page(after: nil, rowsMax: 1, bytesMax: 1)), then: $0)
      }
    } catch {
      guard error.status == 409 else { throw error }
    }
    var (keys, withRows) = ([[UInt8]](), Set<ByteBuffer>())
    for key in sent {
      var meanings =
        String(validating: key, as: UTF8.self).map {
          RowHandlers.storedKeys(for: $0, isTable: false)
        } ?? [ByteBuffer(bytes: key)]
      for meaning in meanings {
        let found = try await request.call {
          reader.read(RowsRequest(.key(meaning)), fresh: false, then: $0)
        }
        guard !found.rows.isEmpty else { continue }
        meanings = [meaning]
        withRows.insert(meaning)
        break
      }
      keys += meanings.map { Array(buffer: $0) }
    }
    return (keys, withRows.count)
  }

  nonisolated(nonsending) private static func requireIndependentRows(
    in view: ContinuousQuery, _ request: Request
  ) async throws(Problem) {
    let queries = try request.queries()
    let result: Result<StatementTrace, SQLError> = await request.wait {
      queries.trace(view, on: request.executor, reply: $0)
    }
    guard case .success(let trace) = result else {
      throw Problem(
        .ownerUnavailable, "The statement cannot be analyzed. \(result.failure?.message ?? "")")
    }
    guard trace.recomputesRows else { return }
    let inputs = Set(view.spec.inputs.map(\.stream.name)).ordered().filter {
      request.may([.anyOfStreams, .eraseStreams], $0)
    }
    let place = inputs.isEmpty ? "its inputs" : inputs.map { "\"\($0)\"" }.joined(separator: " or ")
    throw Problem(
      .rowRecomputed,
      "The view \"\(view.name)\" stores records of its inputs, and would compute the row from them "
        + "again. Erase the keys of those records in \(place), with cascade. If that removes the "
        + "row, repeat this request to erase its earlier versions.",
      facts: [("view", .text(view.name)), ("streams", .list(inputs))])
  }

  /// `GET /v1/views/{view}/erasures/{erasure}`.
  nonisolated(nonsending) static func get(_ request: Request) async throws(Problem) {
    _ = try request.query([])
    let id = UInt64(decimal: String(request.rawSecondParameter))
    let deleted = try await ErasureReports.deletedHistories(request).flatMap(\.rowErasures)
    guard let erasure = deleted.first(where: { $0.id == id }) else {
      return request.respond(try document(of: id, request))
    }
    var result = ErasureHandlers.document(erasure, waitingFor: nil)
    result["stream_deleted"] = true
    result["warning"] = StateWarnings.absentNodes(request).map(JSONValue.string)
    if erasure.completedAt == nil {
      result["state"] = "incomplete"
      result["warning"] = .string(ErasureReports.deletionWarning([.view], request.engine))
    }
    request.respond(result)
  }

  private static func document(of id: UInt64?, _ request: Request) throws(Problem) -> JSONObject {
    let (name, queries) = (try request.name(), try request.queries())
    guard let view = request.engine.query(.view, named: name) else {
      throw request.missing(.view, name)
    }
    let erasures = view.spec.erasures
    if let entry = (erasures.recent + erasures.pending).first(where: { $0.id == id }) {
      var result = ErasureHandlers.document(
        entry.summary, waitingFor: queries.waitingFor(entry, in: view))
      result["warning"] = StateWarnings.absentNodes(request).map(JSONValue.string)
      IncompleteErasures.addCopies(
        of: entry.id, in: request.engine.stream(named: name), to: &result, request)
      return result
    }
    if let id, erasures.hasForgotten(id), let stream = request.engine.stream(named: name),
      ErasureReports.isPossible(id, inStreamCreatedAt: stream.createdAt)
    {
      return [
        "id": "\(id)", "state": "done", "waiting_for": [],
        "warning": .string(ErasureReports.unlistedWarning),
      ]
    }
    throw Problem(
      .erasureNotFound,
      "The view \"\(name)\" has no erasure with this ID. Use the ID that "
        + "POST /v1/views/\(name):erase has returned.")
  }
}
