// Finds the queries and views that feed a stream or follow it.
import EngineCore
import Wire

/// The catalog rejects cycles, but two nodes can each add a part of one, so every walk is bounded.
struct Pipeline {
  private static let depthMax = 32

  let engine: Engine

  private func writers(of use: ConnectorSpec.Use) -> [ContinuousQuery] {
    guard let stream = engine.stream(of: use) else { return [] }
    return stream.view.map { [$0] } ?? engine.queries(using: stream).filter { $0.spec.into == use }
  }

  /// The queries and views whose results reach `streams`, each after those that feed it.
  func upstream(of streams: [ConnectorSpec.Use?]) -> [ContinuousQuery] {
    var (found, seen) = ([ContinuousQuery](), Set<UInt64>())
    func visit(_ streams: [ConnectorSpec.Use?]) {
      for writer in streams.compactMap({ $0 }).flatMap(writers)
      where seen.insert(writer.incarnation).inserted {
        visit(writer.drivingInputs)
        found.append(writer)
      }
    }
    visit(streams)
    return found
  }

  /// Whether no query merges shards or streams on the way to `stream`, unless a window or join sorts them again.
  func keepsOrder(upTo stream: ConnectorSpec.Use, depth: Int = 0) -> Bool {
    let writers = writers(of: stream)
    guard writers.count == 1, depth < Self.depthMax else { return writers.isEmpty }
    let source = writers[0].spec.inputs[0]
    return writers[0].usesEventTime
      || source.start.count == 1 && keepsOrder(upTo: source.stream, depth: depth + 1)
  }

  /// Whether queries fill `stream` with the changes of a view or table.
  func carriesChanges(_ stream: ConnectorSpec.Use) -> Bool {
    upstream(of: [stream]).contains { query in
      query.kind == .view
        || query.spec.settings["tables"]?.asTexts?.contains(query.spec.inputs[0].stream.name)
          == true
    }
  }

  /// The `time` of the nearest query that reads the results of `query` by event time.
  func downstreamTime(of query: ContinuousQuery) -> String? {
    var (pending, seen) = ([query][...], Set<UInt64>())
    while let writer = pending.popFirst() {
      guard let use = writer.spec.into, let stream = engine.stream(of: use) else { continue }
      for reader in engine.queries(using: stream)
      where reader.drivingInputs.contains(use) && seen.insert(reader.incarnation).inserted {
        let time = reader.spec.settings["time"]
        if let text = time?.asString ?? time?[use.name]?.asString { return text }
        if !reader.usesEventTime { pending.append(reader) }
      }
    }
    return nil
  }
}
