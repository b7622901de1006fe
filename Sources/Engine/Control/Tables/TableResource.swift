// Declares a stream as a table, and records what its source reports about it.
import Wire

extension ResourceChange {
  /// Replies with `document`, to which it adds a table if `fields` ask for one.
  /// - Parameter stream: Nil for a new stream. Its earliest offsets must be current.
  func declareTable(
    _ fields: StreamFields, in document: StoredStream, of stream: Stream?,
    reply: @escaping Reply<StoredStream>
  ) {
    guard case .set(let isTable) = fields.isTable, isTable != (document.table != nil) else {
      return reply(.success(document))
    }
    if let error = objection(toTable: isTable, in: document) { return reply(.failure(error)) }
    let spec = QuerySpec(
      tableOf: ConnectorSpec.Use(name: name, incarnation: document.incarnation),
      from: stream?.shards.map(\.earliest) ?? document.shards.map { _ in .zero },
      createdBy: document.spec.createdBy)
    allocateShards(1, reply: reply) { [name] ids, now in
      var document = document
      document.table = StoredQuery(name: name, spec: spec, createdAt: now, journal: ids[0])
      return document
    }
  }

  private func objection(toTable isTable: Bool, in document: StoredStream) -> CatalogError? {
    guard isTable else {
      return .invalid(
        field: "table",
        reason: "a table stays a table, because its history may no longer have all of its rows. "
          + "To discard the rows, delete the stream.")
    }
    guard document.view == nil, !ResourceName.isSystemStream(name) else {
      return .invalid(
        field: "table", reason: "a system stream or the stream of a view cannot become a table.")
    }
    guard document.spec.lifecycle.contentType == nil else {
      return .invalid(
        field: "table", reason: "a table needs keyed JSON records, so it has no content_type.")
    }
    let limit = catalog.limits.tablesMax
    guard catalog.ledger.names(of: .table, prefix: "", after: nil, limit: limit).count >= limit
    else { return nil }
    return .limit(
      "The limit of \(limit) tables has been reached. Delete one, or raise --tables-max.")
  }
}

extension Engine {
  /// Stores the properties of `schema` as the stream's columns, unless it has none.
  package func declareColumns(
    _ schema: JSONValue, of stream: Stream, on executor: any Executor,
    reply: @escaping CatalogReply<Stream>
  ) {
    ResourceChange(.stream, stream.name, self, on: executor).edit(
      in: catalog.streams, incarnation: stream.incarnation, ifRevision: nil, reply: reply
    ) { _, document in
      let earlier = document.spec.columns
      document.spec.columns = StreamColumns(schema: schema, following: earlier) ?? earlier
    }
  }

  /// Records that an empty table lacks rows until `setComplete`, even if its source is deleted meanwhile.
  package func beginFirstSnapshot(
    ofTable stream: Stream, on executor: any Executor, reply: @escaping CatalogReply<Stream>
  ) {
    ResourceChange(.stream, stream.name, self, on: executor).edit(
      in: catalog.streams, incarnation: stream.incarnation, ifRevision: nil, reply: reply
    ) { _, document in document.table?.spec.beginFirstSnapshot() }
  }

  /// Records that a source has sent all rows of the table, or that the table has missed records.
  package func setComplete(
    _ isComplete: Bool, ofTable stream: Stream, on executor: any Executor,
    reply: @escaping CatalogReply<Stream>
  ) {
    ResourceChange(.stream, stream.name, self, on: executor).edit(
      in: catalog.streams, incarnation: stream.incarnation, ifRevision: nil, reply: reply
    ) { _, document in document.table?.spec.isCompleteTable = isComplete }
  }
}
