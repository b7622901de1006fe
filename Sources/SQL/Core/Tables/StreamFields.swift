// Finds out which of a statement's names occur as fields of a stream, by reading no further than necessary.
import Wire

final class StreamFields: FieldPresence {
  private struct Search {
    /// Nil at the end of the stream.
    var records: (any RowSupply)?
    var scanner: FieldScanner
  }

  private let names: [String]
  private let source: StreamSource
  private let open: (String) throws(SQLError) -> [DeclaredColumn]
  private var searches: [String: Search] = [:]

  /// - Parameter open: Authorizes a stream, and returns its declared columns.
  init(
    of tree: SyntaxTree, source: StreamSource,
    open: @escaping (String) throws(SQLError) -> [DeclaredColumn]
  ) {
    names = Array(
      Set(tree.columnTokens.map { tree.tokens[$0].text }).prefix(2 * SchemaDiscovery.fieldsMax))
    self.source = source
    self.open = open
  }

  func has(_ field: String, in stream: String) throws(SQLError) -> Bool? {
    guard let slot = names.firstIndex(of: field) else { return nil }
    // Compilation reports the error, with its position.
    guard searches[stream] != nil || searches.count < CompiledStatement.streamsMax,
      let declared = try? open(stream)
    else { return nil }
    if declared.contains(where: { $0.name == field }) { return true }
    if searches[stream] == nil {
      searches[stream] = Search(
        records: source.scanAll(stream), scanner: FieldScanner(names: names))
    }
    guard var search = searches[stream] else { return nil }
    defer { searches[stream] = search }
    while search.scanner.slots[slot].types.isEmpty, let rows = try search.records?.nextRows() {
      if rows.isEmpty { search.records = nil }
      for row in rows { search.scanner.scan(row) }
    }
    return search.scanner.records == 0 ? nil : !search.scanner.slots[slot].types.isEmpty
  }

  /// Ends the scans that have stopped early.
  func close() {
    for search in searches.values {
      search.records?.close(at: 0)
      search.scanner.free()
    }
    searches = [:]
  }
}
