// Finds the queries and views that feed a stream or follow it.
import EngineCore
import Wire

/// The catalog rejects cycles, but two nodes can each add a part of one, so every walk is bounded.
package struct Pipeline {
  private static let depthMax = 32

  private let engine: Engine

  package init(engine: Engine) { self.engine = engine }

  private func writers(of use: ConnectorSpec.Use) -> [ContinuousQuery] {
    guard let stream = engine.stream(of: use) else { return [] }
    return stream.view.map { [$0] } ?? engine.queries(writing: stream)
  }

  /// The queries and views whose results reach `streams`, each after those that feed it.
  package func upstream(of streams: [ConnectorSpec.Use?]) -> [ContinuousQuery] {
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

  /// Whether ordered input reaches `stream` in the order of `time`. Merged shards and streams, joins and overlapping
  /// windows can produce earlier results after later ones.
  func keepsOrder(upTo stream: ConnectorSpec.Use, of time: String, depth: Int = 0) -> Bool {
    let writers = writers(of: stream)
    guard writers.count == 1, depth < Self.depthMax else { return writers.isEmpty }
    let (settings, source) = (writers[0].spec.settings, writers[0].spec.inputs[0])
    guard writers[0].usesEventTime else {
      return source.start.count == 1 && keepsOrder(upTo: source.stream, of: time, depth: depth + 1)
    }
    guard let window = settings["window"] else { return false }
    if window["size"] != nil, window["every"] == nil { return true }
    // Windows are written in the order of their ends.
    func words(_ text: String) -> [Substring] {
      text.lowercased().split { !$0.isLetter && !$0.isNumber && !":_".contains($0) }
    }
    return words(settings["sql"]?.asString ?? "").firstRange(of: words(":end AS \(time)")) != nil
  }

  /// Warns about incomplete tables, and about aggregates and lookups that take the changes of a table for events.
  func warnings(about inputs: [ContinuousPlan.Input], of query: ContinuousQuery) -> [String] {
    let mixed = mixedCommitsWarning(about: query).map { [$0] } ?? []
    let readsRecords = inputs.contains { $0.role == .source && !$0.isTable }
    return mixed
      + zip(inputs, query.spec.inputs).compactMap { input, bound in
        if bound.isTable {
          // A statement that also reads records more likely means their column.
          let sql =
            input.role == .source && !readsRecords ? query.spec.settings["sql"]?.asString : nil
          return RecordOnlyColumns.warning(in: sql ?? "", table: input.table)
        }
        guard engine.stream(of: bound.stream)?.view == nil, query.kind != .table,
          !input.table.hasSuffix(HistoryName.suffix)
        else { return nil }
        guard input.isTable else {
          return (query.kind == .view || input.role == .latest) && carriesChanges(bound.stream)
            ? input.undeclaredTableWarning("has the changes of a view or table") : nil
        }
        guard bound.start.contains(where: { $0 > .zero }) else { return nil }
        return "The first records of the table \(input.table) were trimmed or precede `start`, so "
          + "rows that have not changed since then are missing, unless its source sends them again."
      }
  }

  /// Outside a `CommitGraph`, each view publishes the commits of a source at its own pace.
  private func mixedCommitsWarning(about query: ContinuousQuery) -> String? {
    guard query.publishesCommits else { return nil }
    let streams = query.currentInputs.compactMap { engine.stream(of: $0.stream) }
    func sources(of stream: Stream) -> [String] {
      ([stream.use] + upstream(of: [stream.use]).flatMap { $0.currentInputs.map(\.stream) })
        .compactMap(engine.stream(of:)).flatMap { engine.connectors(that: .write, $0) }
        .filter(\.isSource).map(\.name)
    }
    let graph = CommitGraph(of: streams, engine)
    let view = streams.first { view in
      view.view != nil
        && streams.contains {
          $0.name != view.name && !Set(sources(of: $0)).isDisjoint(with: sources(of: view))
            && (graph?.contains($0) != true || graph?.contains(view) != true)
        }
    }
    return view.map {
      "The view \($0.name) and another input come from the same source, and can be at different "
        + "commits. To see only whole transactions, read the tables in one statement."
    }
  }

  /// Whether queries fill `stream` with the changes of a view or table.
  private func carriesChanges(_ stream: ConnectorSpec.Use) -> Bool {
    if engine.stream(of: stream)?.table != nil { return true }
    return upstream(of: [stream]).contains { query in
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
