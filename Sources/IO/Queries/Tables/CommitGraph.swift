// Finds the tables and views through which the commits of one source reach the inputs of a statement.
import EngineCore
import Wire

struct CommitGraph {
  let source: Connector
  /// The streams that the source writes.
  let tables: [ConnectorSpec.Use]
  /// The views between them and the statement, each after those that it reads.
  let views: [(stream: Stream, view: ContinuousQuery)]
  /// Whether the statement's inputs include a view and another member, which advance independently.
  let hasSeveralPaths: Bool

  /// Returns nil unless exactly one source feeds the inputs. The search ends at a query, and at a view that publishes
  /// later than it reads or looks up rows at its own pace.
  init?(of inputs: [Stream], _ engine: Engine) {
    var (sources, tables) = ([Connector](), [ConnectorSpec.Use]())
    var (views, isFed) = ([(stream: Stream, view: ContinuousQuery)](), [UInt64: Bool]())
    func visit(_ use: ConnectorSpec.Use) -> Bool {
      if let known = isFed.updateValue(isFed[use.incarnation] ?? false, forKey: use.incarnation) {
        return known
      }
      // A deleted stream may have come from the source, so the views over it must hold their readers back.
      guard let stream = engine.stream(of: use) else {
        isFed[use.incarnation] = true
        return true
      }
      if let view = stream.view {
        let settings = view.spec.settings
        guard view.publishesCommits, settings["refresh"] == nil, settings["join"] == nil,
          view.currentInputs.map({ visit($0.stream) }).contains(true)
        else { return false }
        views.append((stream, view))
      } else {
        let writers = engine.sources(of: stream)
        guard !writers.isEmpty else { return false }
        sources += writers
        tables.append(use)
      }
      isFed[use.incarnation] = true
      return true
    }
    let fed = inputs.filter { visit($0.use) }
    guard Set(sources.map(\.incarnation)).count == 1 else { return nil }
    (source, self.tables, self.views) = (sources[0], tables, views)
    hasSeveralPaths = Set(fed.map(\.incarnation)).count > 1 && fed.contains { $0.view != nil }
  }

  func contains(_ stream: Stream) -> Bool {
    tables.contains(stream.use) || views.contains { $0.stream.use == stream.use }
  }
}

extension Engine {
  /// Whether the view publishes nothing while a view that it reads, directly or not, is stopped.
  func waitsForMarks(_ view: ContinuousQuery) -> Bool {
    let inputs = view.currentInputs.compactMap { stream(of: $0.stream) }
    return view.publishesCommits && CommitGraph(of: inputs, self)?.hasSeveralPaths == true
  }

  /// The source connectors that write the stream.
  func sources(of stream: Stream) -> [Connector] {
    connectors(that: .write, stream).filter { $0.isSource && $0.spec.streams.contains(stream.use) }
  }
}
