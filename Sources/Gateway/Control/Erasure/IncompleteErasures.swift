// Records, reports and dismisses the copies that keep an erasure from being done.
import Engine
import Wire

enum IncompleteErasures {
  /// Returns the stream's new revision.
  nonisolated(nonsending) static func record(
    _ copies: Set<String>, of id: UInt64, keys: [[UInt8]], in stream: Stream, _ request: Request
  ) async throws(Problem) -> Stream {
    let current =
      request.engine.catalog.stream(named: stream.name, incarnation: stream.incarnation) ?? stream
    guard !copies.isEmpty || current.erasures?.copies.isEmpty == false else { return current }
    let changed = try await request.change(.stream) { reply in
      request.engine.changeCopies(of: stream, on: request.executor, reply: reply) {
        $0.set(copies, of: id, keys: keys)
      }
    }
    try await request.change(.stream) {
      request.engine.listCopies(of: id, in: changed, on: request.executor, reply: $0)
    }
    return changed
  }

  /// Adds `copies` to the document of an erasure, which is then `incomplete` instead of `done`.
  static func addCopies(
    of id: UInt64, in stream: Stream?, to document: inout JSONObject, _ request: Request
  ) {
    let copies = stream.map { existing(of: id, in: $0, request.engine) } ?? []
    guard !copies.isEmpty else { return }
    document["copies"] = .array(
      copies.map { copy in
        guard let kind = copy.kind else { return ["type": .string(RemainingCopies.other)] }
        let (type, scopes) = (JSONValue.string(kind.rawValue), request.access.scopes)
        let isVisible =
          request.engine.catalog.user(kind, named: copy.name)?.isVisible(to: scopes)
          ?? scopes.maySee(stream: copy.name)
        return isVisible ? ["type": type, "name": .string(copy.name)] : ["type": type]
      })
    if document["state"] == "done" { document["state"] = "incomplete" }
  }

  /// Omits the resources that have been deleted since. The ID of an erasure is the time of its request.
  private static func existing(of id: UInt64, in stream: Stream, _ engine: Engine)
    -> [(kind: ResourceKind?, name: String)]
  {
    (stream.erasures?.copies.labels(of: id) ?? []).compactMap { label in
      let parts = label.split(separator: " ", maxSplits: 1).map(String.init)
      guard parts.count == 2, let kind = ResourceKind(rawValue: parts[0]) else { return (nil, "") }
      let createdAt: Timestamp? =
        switch kind {
        case .query: engine.query(.query, named: parts[1])?.createdAt
        case .connector: engine.connector(named: parts[1])?.createdAt
        default: engine.stream(named: parts[1])?.createdAt
        }
      // The margin allows for the clocks of other nodes.
      let margin: UInt64 = engine.isClustered ? 1000 : 0
      guard let createdAt, createdAt.milliseconds <= id + margin else { return nil }
      return (kind, parts[1])
    }
  }

  /// `POST /v1/streams/{stream}/erasures:dismiss`, for one erasure with `?erasure=ID`, or else for all.
  nonisolated(nonsending) static func dismiss(_ request: Request) async throws(Problem) {
    let given = try request.query(["erasure"])["erasure"]
    let (stream, id) = (try request.stream(), given.flatMap { UInt64(decimal: $0) })
    try request.requireNoFields()
    guard given == nil || id != nil else {
      throw Query.invalid("erasure", "The value must be the ID of an erasure.")
    }
    if stream.erasures?.copies.isEmpty == false {
      _ = try await request.change(.stream) { reply in
        request.engine.changeCopies(of: stream, on: request.executor, reply: reply) {
          $0.dismiss(id)
        }
      }
    }
    request.respond(204, Headers(), nil)
  }

  /// Each problem is reported by the node that owns the stream's first shard.
  static func problems(in engine: Engine) -> [HealthProblem] {
    engine.catalog.erasures.withCopies.compactMap { stream in
      guard engine.home(of: stream.shards[0]) == .here,
        let first = stream.erasures?.copies.ids.first(where: {
          !existing(of: $0, in: stream, engine).isEmpty
        })
      else { return nil }
      return HealthProblem(
        kind: .erasureIncomplete, severity: .warning,
        resource: .init(kind: .stream, name: stream.name),
        since: Timestamp(milliseconds: Int64(clamping: first)),
        message: "Other resources can still have data of the keys of erasure \(first).",
        nextStep: "The erasure names them in copies, and a dry run with its keys gives the step "
          + "for each. When you have dealt with them, run "
          + "`millrace streams erasures \(stream.name) --dismiss \(first)`.",
        action: .dismissCopies(of: first, in: stream.name))
    }
  }
}
