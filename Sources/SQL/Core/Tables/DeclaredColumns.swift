// The columns that sources have declared for the streams of one statement.
import Wire

struct DeclaredColumns {
  /// By the stream's name in the statement, and by the column's name.
  private var streams: [String: [String: DeclaredColumn]] = [:]

  subscript(name: String, in stream: String) -> DeclaredColumn? { streams[stream]?[name] }

  mutating func add(_ columns: [DeclaredColumn], of stream: String) {
    streams[stream] = Dictionary(columns.map { ($0.name, $0) }) { $1 }
  }

  func contains(where predicate: (DeclaredColumn) -> Bool) -> Bool {
    streams.values.contains { $0.values.contains(where: predicate) }
  }

  /// Returns the column whose value an expression has unchanged.
  func column(at origin: NameResolver.Origin, _ names: NameResolver) -> DeclaredColumn? {
    guard case .column(let source, let name) = origin else { return nil }
    return names.stream(of: source).flatMap { self[name, in: $0] }
  }
}
