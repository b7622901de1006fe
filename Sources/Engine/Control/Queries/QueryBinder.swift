// Resolves the stream names of a query or view that is being created or reset, and checks how it connects them.
import Wire

/// Serves one request, and claims the streams that it binds.
///
/// Binding waits for exclusive access to each stream, so it must precede the change of the entry. A view's entry is a
/// stream's, and two views that name each other would otherwise wait for each other.
struct QueryBinder: Sendable {
  private let draft: QueryDraft
  private let change: ResourceChange

  private var engine: Engine { change.engine }
  private var kind: ResourceKind { change.kind }
  private var name: String { change.name }

  init(_ draft: QueryDraft, for change: ResourceChange) {
    precondition(change.kind == .query || change.kind == .view, "a \(change.kind) has no statement")
    self.draft = draft
    self.change = change
  }

  private var outputs: [StreamReference] {
    [(draft.into, "into"), (draft.deadLetter, "dead_letter.stream")].compactMap { stream, field in
      stream.map { StreamReference(.write, $0, field: field) }
    }
  }

  /// Replies with the spec of a new query or view, or with nil if its name is in use.
  func bindIfNew(reply: @escaping CatalogReply<QuerySpec?>) {
    change.catchUp(
      reply: onSuccess(else: reply) { _ throws(CatalogError) in
        let isTaken =
          kind == .view
          ? engine.stream(named: name) != nil : engine.query(.query, named: name) != nil
        if isTaken { return reply(.success(nil)) }
        let limit = engine.catalog.limits.queriesPerNodeMax
        let nodes = max(1, engine.services.cluster?.lastView?.nodes.count ?? 1)
        guard engine.allQueries.count(where: { $0.kind != .table }) < limit * nodes else {
          throw .limit(
            "The limit of \(limit) queries and views per node has been reached. Delete one, or "
              + "raise --queries-max.")
        }
        try bind { reply($0.map { $0 }) }
      })
  }

  /// Replies with a spec of the first generation for an existing query or view.
  func rebind(reply: @escaping CatalogReply<QuerySpec>) {
    change.catchUp(
      reply: onSuccess(else: reply) { _ throws(CatalogError) in try bind(reply: reply) })
  }

  private func bind(reply: @escaping CatalogReply<QuerySpec>) throws(CatalogError) {
    try checkConnections()
    let bindOutputs: CatalogReply<[QuerySpec.Input]> = onSuccess(else: reply) { inputs in
      let finish: CatalogReply<[Stream]> = onSuccess(else: reply) { streams in
        let uses = streams.map(\.use)
        let spec = QuerySpec(
          settings: draft.settings, inputs: inputs, into: draft.into == nil ? nil : uses.first,
          deadLetter: draft.deadLetter == nil ? nil : uses.last, createdBy: draft.client)
        reply(.success(spec))
      }
      change.forEach(outputs[...], reply: finish) { output, reply in
        var fields = StreamFields()
        fields.createdBy = draft.client
        engine.ensureStream(
          output.name, fields, createOnly: false, on: change.executor,
          reply: onSuccess(else: reply) { _ in change.claim(output, reply: reply) })
      }
    }
    change.forEach(draft.inputs[...], reply: bindOutputs) { input, reply in
      change.claim(
        StreamReference(.read, input.stream, field: "sql"),
        reply: onSuccess(else: reply) { stream in
          engine.findOffsets(of: input.start, in: stream, on: change.executor) { start in
            reply(
              start.map {
                QuerySpec.Input(
                  stream: stream.use, start: $0, isView: stream.view != nil,
                  isTable: input.readsRows && stream.table != nil)
              })
          }
        })
    }
  }

  /// Rejects outputs that are views, and outputs from which records would flow back into an input.
  private func checkConnections() throws(CatalogError) {
    let inputs = Set(draft.inputs.map(\.stream) + draft.keptInputs.map(\.stream.name))
    if kind == .view, inputs.contains(name) {
      throw .invalid(field: "sql", reason: "A view cannot read itself. Give the view another name.")
    }
    if kind == .view, let path = path(from: name, to: inputs) {
      throw .invalid(
        field: "sql",
        reason: "The view would read its own rows (\(path.joined(separator: " → ")) is one of "
          + "its inputs). Read another stream or view.")
    }
    for (field, output) in outputs.map({ ($0.field, $0.name) }) {
      if engine.query(.view, named: output) != nil || kind == .view && output == name {
        throw .appendsToView(output, field: field)
      }
      guard let path = path(from: output, to: inputs) else { continue }
      throw .invalid(
        field: field,
        reason: "The \(kind.rawValue) would read its own output (\(path.joined(separator: " → "))"
          + " is one of its inputs). Append to another stream.")
    }
  }

  /// Returns the streams through which other queries and views carry records from `start` to one of `ends`.
  private func path(from start: String, to ends: Set<String>) -> [String]? {
    var paths = [[start]]
    var seen: Set = [start]
    while let path = paths.popLast(), let last = path.last {
      if ends.contains(last) { return path }
      guard let stream = engine.stream(named: last) else { continue }
      for reader in engine.queries(using: stream)
      where reader.spec.inputs.contains(where: { $0.stream == stream.use }) {
        let outputs = reader.streamReferences.filter { $0.access == .write }
        let next = outputs.map(\.name) + (reader.kind == .view ? [reader.name] : [])
        paths += next.filter { seen.insert($0).inserted }.map { path + [$0] }
      }
    }
    return nil
  }
}
