// Handles the route that shows the columns and the state of a table.
import Engine
import IO
import Wire

enum TableHandler {
  /// `GET /v1/streams/{stream}/table`.
  nonisolated(nonsending) static func get(_ request: Request) async throws(Problem) {
    _ = try request.query([])
    let stream = try request.stream()
    let columns = (stream.columns?.types ?? []).map { name, type -> JSONValue in
      ["name": .string(name), "type": type.map(JSONValue.string) ?? .null]
    }
    var document: JSONObject = [
      "table": .bool(stream.table != nil), "columns": .array(columns),
    ]
    guard let table = stream.table else {
      return request.respond(document, headers: Request.noCache)
    }
    let queries = try request.queries()
    let answers = await request.askNodes(.queries([table.incarnation])).answers
    let status = answers.lazy.compactMap { $0.answer[String(table.incarnation)] }.first
    document["state"] = status?["state"] ?? "unknown"
    document["complete"] = .bool(table.spec.isCompleteTable)
    document["loading"] = .bool(
      await request.wait { queries.findWhetherLoading(stream, on: request.executor, reply: $0) })
    document["rows"] = .some(status?["state_rows"] ?? .null)
    for name in ["state_bytes", "lag", "records_rejected", "last_error", "node"] {
      document[name] = .some(status?[name] ?? .null)
    }
    let warnings = await request.wait {
      queries.findWarnings(about: table, on: request.executor, reply: $0)
    }
    document["warnings"] = .texts(warnings + (status?["warnings"]?.asTexts ?? []))
    request.respond(document, headers: Request.noCache)
  }

  /// Rejects the erasure of keys that still have a row, which the table would keep serving.
  nonisolated(nonsending) static func requireNoRows(
    withKeys keys: [[UInt8]], in stream: Stream, _ request: Request
  ) async throws(Problem) {
    guard try await !keysWithRows(among: keys, in: stream, request).isEmpty else { return }
    throw Problem(
      .forbidden,
      "The table \"\(stream.name)\" has a row with one of these keys. Delete the row in its "
        + "source, or append null with its key. Then repeat the erasure to remove its history. "
        + "With cascade, the erasure deletes the row itself.",
      facts: [("stream", .text(stream.name))])
  }

  /// Returns no keys unless the stream is a table.
  nonisolated(nonsending) static func keysWithRows(
    among keys: [[UInt8]], in stream: Stream, _ request: Request
  ) async throws(Problem) -> [[UInt8]] {
    guard stream.table != nil, let reader = try ViewReader(of: stream, request) else { return [] }
    var result: [[UInt8]] = []
    for (index, key) in keys.enumerated() {
      let row = RowsRequest(.key(.init(bytes: key)))
      let found = try await request.call {
        index == 0 ? reader.readCurrent(row, then: $0) : reader.read(row, fresh: false, then: $0)
      }
      if !found.rows.isEmpty { result.append(key) }
    }
    return result
  }
}
