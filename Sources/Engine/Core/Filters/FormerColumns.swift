// Keeps a filter from reading a renamed or dropped column as NULL, which would discard records or values unnoticed.
import Wire

/// The columns that a stream's source has renamed or dropped.
package struct FormerColumns: Equatable {
  private let names: [String]

  package init(of stream: Stream, in engine: Engine) {
    names = engine.stream(of: stream.use)?.spec.columns?.former ?? []
  }

  package func contains(_ field: IndexedField) -> Bool {
    if case .member(let path) = field { names.contains(path[0]) } else { false }
  }

  /// Ends `result` before the first record that lacks such a column, if the filter has read it.
  /// Fails with `.invalid` if that record is the one at `start`.
  func limit(_ result: FilterResult, of chunk: FrameChunk, from start: Offset)
    -> Result<FilterResult, SQLError>
  {
    let used = names.filter { result.fields.fields[$0] != nil }.map { JSONPointer(tokens: [$0]) }
    guard !used.isEmpty else { return .success(result) }
    var (result, missing) = (result, String?.none)
    chunk.forEachRecord(from: start) { record in
      guard record.offset < result.end else { return false }
      guard record.contentType == nil, !record.isTombstone,
        let column = used.first(where: { JSONScanner.locate($0, in: record.value) == nil })
      else { return true }
      (result.end, missing) = (record.offset, column.tokens[0])
      return false
    }
    if let missing, result.end == start {
      let message =
        "The source has renamed or dropped the column \(missing), so the filter waits at offset "
        + "\(start). Change the filter. To read that column in older records too, write "
        + "_value->>'\(missing)'."
      return .failure(SQLError(.invalid, message))
    }
    result.matches.removeAll { [end = result.end] in $0.offset >= end }
    result.failures.removeAll { [end = result.end] in $0.offset >= end }
    return .success(result)
  }
}
