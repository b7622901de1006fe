// Parses and builds the JSON representation of a continuous query or view.
import IO
import Wire

enum QueryDocument {
  /// A member of the status that only nodes exchange.
  private static let redactedError = "redacted_error"

  /// - Parameter status: The result of `fields(of:node:)` on the node that runs the query.
  static func value(_ query: ContinuousQuery, status: JSONObject, for request: Request)
    -> JSONObject
  {
    var document: JSONObject = [
      "name": .string(query.name), "incarnation": .string(String(query.incarnation)),
    ]
    for (name, value) in StoredSettings.shown(query.spec.settings) { document[name] = value }
    var seen: Set<String> = []
    let inputs = query.spec.inputs.map(\.stream.name).filter { seen.insert($0).inserted }
    document["inputs"] = .array(inputs.map(JSONValue.string))
    if query.kind == .view {
      document["incremental"] = .bool(query.spec.settings["refresh"] == nil)
    }
    if let name = query.spec.rejectedStream?.name { document["rejected_stream"] = .string(name) }
    document["desired_state"] = query.spec.isPaused ? "paused" : "running"
    var status = status
    let redacted = status[redactedError]
    status[redactedError] = nil
    // Warnings and errors can quote input records.
    if !inputs.allSatisfy({ request.may(.readStreams, $0) }) {
      status["warnings"] = nil
      if var error = status["last_error"]?.asObject {
        error["message"] = redacted ?? .string(HealthProblem.hiddenDetail)
        status["last_error"] = .object(error)
      }
    }
    for (name, value) in status { document[name] = value }
    document.storeCreator(query.createdBy)
    document["created_at"] = .time(query.createdAt)
    return document
  }

  static func fields(of status: QueryStatus, node: String?) -> JSONObject {
    func count(_ number: Int) -> JSONValue { .string(String(number)) }
    let rejections = RejectedRecord.Reason.allCases.map { status.counts.rejected(as: $0) }
    var fields: JSONObject = [
      "state": .string(status.state.rawValue), "lag": status.lag.map(count) ?? .null,
      "watermark": status.watermark.map(JSONValue.time) ?? .null,
      "state_bytes": count(status.size.bytes), "state_rows": count(status.size.rows),
      "records_in": count(status.counts.recordsIn), "records_out": count(status.counts.recordsOut),
      "records_rejected": count(rejections.reduce(0, +)),
      "records_late": count(status.counts.rejected(as: .late)),
      "last_error": status.lastError.map { ["message": .string($0.message), "at": .time($0.at)] }
        ?? .null,
      "warnings": .array(status.warnings.map(JSONValue.string)),
    ]
    if !status.stages.isEmpty {
      fields["stages"] = .array(
        status.stages.enumerated().map { index, sql in
          ["sql": .string(sql), "rows": .int(status.size.stageRows.dropFirst(index).first ?? 0)]
        })
    }
    if let error = status.lastError { fields[redactedError] = .string(error.redactedMessage) }
    if let node { fields["node"] = .string(node) }
    return fields
  }

  /// The response to `NodeQuestion.queries`: the status of each one that runs on this node, by incarnation.
  static func localStatuses(of incarnations: Set<UInt64>, _ gateway: Gateway) -> JSONValue {
    let statuses = gateway.engine.allQueries.compactMap { query -> (String, JSONValue)? in
      guard incarnations.contains(query.incarnation),
        let status = gateway.attachedQueries?.localStatus(of: query)
      else { return nil }
      let fields = fields(of: status, node: gateway.configuration.nodeName)
      return (String(query.incarnation), .object(fields))
    }
    return .object(JSONObject(statuses))
  }
}

extension QuerySettings {
  init(parsing body: JSONValue, kind: ContinuousQuery.Kind?) throws(Problem) {
    do throws(Fault) {
      try self.init(body, kind: kind)
    } catch {
      let code: ErrorCode =
        switch error.kind {
        case .missing: .missingField
        case .unknown: .unknownField
        case .invalid: .badValue
        }
      throw Problem(
        code, error.reason + (Self.advice(on: error).map { " " + $0 } ?? ""),
        facts: [("pointer", .text(error.pointer))])
    }
  }

  /// Explains a field that belongs to the other kind.
  private static func advice(on fault: Fault) -> String? {
    switch (fault.kind, fault.pointer) {
    case (.unknown, "/window"), (.unknown, "/time"), (.unknown, "/lateness"), (.unknown, "/idle"):
      "A view gets windows from a term such as GROUP BY tumble(ts, '1m'). For windows that close, "
        + "create a query under /v1/queries."
    case (.unknown, "/into"), (.unknown, "/key"):
      "A view writes to its own stream. To write to another one, create a query under /v1/queries."
    case (.unknown, "/keep"), (.unknown, "/per"), (.unknown, "/refresh"), (.missing, "/into"):
      "A query appends its results to a stream. To keep rows, create a view under /v1/views."
    case (.unknown, "/params"):
      "A stored statement has no parameters. Write their values into the statement."
    default: nil
    }
  }
}

extension QuerySettings {
  /// No default suits every producer, and one that is too short leaves records out of their windows.
  func requireLateness(in body: JSONValue) throws(Problem) {
    guard definition.time != nil, definition.usesEventTime, (body["lateness"] ?? .null).isNull
    else { return }
    throw Problem(
      .missingField,
      "A query with `time` requires the field \"lateness\", such as \"1m\". Results wait that long "
        + "for records that arrive out of order, and later records become dead letters.",
      facts: [("pointer", .text("/lateness"))])
  }
}
