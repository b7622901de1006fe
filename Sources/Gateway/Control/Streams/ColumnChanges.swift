// Refuses the changes of a stream's columns that would break its readers or that its writers could not honour.
import IO
import Wire

enum ColumnChanges {
  static func check(new spec: StreamSpec, _ engine: Engine) throws(Problem) {
    guard spec.columns == nil || engine.storeFormat == StoreFormat.latest else {
      throw JSONFields.badValue(
        "/columns", "nodes of the previous release cannot check columns. Finish the upgrade first.")
    }
    guard spec.columns != nil, let type = spec.lifecycle.contentType, type != "application/json"
    else { return }
    throw JSONFields.badValue(
      "/columns", "the stream's records are \(type), and so have no fields.")
  }

  nonisolated(nonsending) static func check(
    _ fields: StreamFields, of stream: Stream, _ request: Request
  ) async throws(Problem) {
    var spec = stream.spec
    fields.patch(&spec)
    guard spec.columns != stream.spec.columns else { return }
    try check(new: spec, request.engine)
    let catalog = request.engine.catalog
    let _: CatalogError? = await request.wait {
      request.engine.refreshCatalog(on: request.executor, then: $0)
    }
    let isWritten = ResourceKind.protectingStreams.flatMap { catalog.users(of: stream, $0) }
      .flatMap(\.streamReferences).contains { $0.access == .write && $0.refers(to: stream) }
    guard !isWritten, stream.view == nil, !ResourceName.isSystemStream(stream.name) else {
      throw JSONFields.badValue(
        "/columns",
        "a source, query, view or subscription writes to this stream, and only appends and inboxes "
          + "can check columns.")
    }
    let (old, new) = (stream.spec.columns?.declared ?? [], spec.columns?.declared ?? [])
    let changed = old.filter { column in
      !new.contains {
        $0.name == column.name && SQLType($0) == SQLType(column) && $0.scale == column.scale
      }
    }
    for reader in catalog.readers(of: stream) {
      guard let column = firstColumn(of: changed.map(\.name), usedBy: reader) else { continue }
      let kind = reader.resourceKind.rawValue
      throw Problem(
        .columnInUse,
        "The column \"\(column)\" cannot be removed or get another type, because "
          + "\(reader.phrase(visibleTo: request)) uses it. Change or delete that \(kind) first.",
        facts: [("field", .text(column))])
    }
    let keys = [old, new].map { $0.filter(\.isKey).flatMap { [$0.name, SQLType($0).name] } }
    guard !keys[0].isEmpty, !keys[1].isEmpty, keys[0] != keys[1] else { return }
    try await request.refreshShards(stream.shards)
    guard stream.shards.contains(where: { $0.tail > .zero }) else { return }
    throw JSONFields.badValue(
      "/columns",
      "the key cannot change, because the stored records keep theirs. Create another stream.")
  }

  /// A name counts wherever the reader's SQL has it, even if it refers to another input there.
  private static func firstColumn(of names: [String], usedBy reader: any JournaledReader) -> String?
  {
    func texts(in value: JSONValue) -> [String] {
      let parts = value.asArray ?? value.asObject?.map(\.value) ?? []
      return value.asString.map { [$0] } ?? parts.flatMap(texts)
    }
    var expressions: [String?] = []
    if let query = reader as? ContinuousQuery, query.kind != .table {
      expressions = texts(in: .object(StoredSettings.shown(query.spec.settings)))
    } else if let connector = reader as? Connector {
      let filter = connector.spec.settings["sink"].flatMap(FilterSpec.init(in:))
      expressions = [filter?.condition, filter?.projection ?? "*"]
    } else if let filter = (reader as? Subscription)?.spec.filter {
      expressions = [filter.condition, filter.projection]
    }
    return expressions.compactMap { $0.map(FilterText.init) }.lazy.compactMap {
      $0.firstColumn(of: names) ?? ($0.hasStar && !(reader is Subscription) ? names.first : nil)
    }.first
  }
}
