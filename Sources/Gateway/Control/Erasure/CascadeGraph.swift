// Finds the streams in which a key stands for the same person or thing as in the stream where an erasure begins.
import Engine
import IO
import Wire

/// A key is followed through forks, dead letters, and the queries and views that keep it. It is not followed into a
/// stream that also has another writer, because the same key can mean something else in that writer's records.
struct CascadeGraph {
  struct Node {
    var stream: Stream
    var kind: PossibleCopies.Kind?
    var readers: [any StreamUser]
    /// By the incarnation of each query or view among the readers.
    var states: [UInt64: StateErasurePlan] = [:]
    var successors: [(name: String, kind: PossibleCopies.Kind)] = []

    func keepsKey(_ reader: any StreamUser) -> Bool {
      (reader as? ContinuousQuery).flatMap { states[$0.incarnation] }?.keepsKey ?? false
    }
  }

  static let resourcesMax = 1000

  /// Each stream follows those that feed it, except in a cycle.
  private(set) var ordered: [Node] = []
  /// The streams that were left out because of their other writers.
  private(set) var sharedStreams: [(name: String, kind: PossibleCopies.Kind)] = []
  private var nodes: [String: Node] = [:]

  nonisolated(nonsending) static func find(from root: Stream, _ request: Request)
    async throws(Problem) -> CascadeGraph
  {
    let engine = request.engine
    var (graph, forks, resources) = (CascadeGraph(), ForkFamilies(), 0)
    var unvisited: [(stream: Stream, kind: PossibleCopies.Kind?)] = [(root, nil)]
    while let (stream, kind) = unvisited.popLast() {
      guard graph.nodes[stream.name] == nil else { continue }
      var node = Node(stream: stream, kind: kind, readers: engine.users(that: .read, stream))
      resources += 1 + node.readers.count
      guard resources <= resourcesMax else { throw tooLarge }
      for case let query as ContinuousQuery in node.readers {
        node.states[query.incarnation] = try await StateErasureCalls.plan(
          in: query, of: stream, request)
      }
      for reader in node.readers {
        if reader.resourceKind == .view, node.keepsKey(reader) {
          node.successors.append((reader.name, .view))
        }
        for output in reader.streamReferences where output.access == .write {
          let isResult = output.field == "into"
          guard let target = engine.stream(named: output.name), output.refers(to: target),
            target.view == nil, !isResult || node.keepsKey(reader)
          else { continue }
          node.successors.append((output.name, isResult ? .queryOutput : .deadLetters))
        }
      }
      if ForkFamilies.hasRelatives(stream, engine) {
        if !forks.isLoaded {
          forks = try await request.compute { () throws(Problem) in ForkFamilies(loading: engine) }
        }
        node.successors += forks.takeRelatives(of: stream, engine)
      }
      graph.nodes[stream.name] = node
      for (name, kind) in node.successors {
        if let next = engine.stream(named: name) { unvisited.append((next, kind)) }
      }
    }
    graph.order(from: root.name, engine)
    return graph
  }

  static let tooLarge = Problem(
    .forbidden,
    "The pipeline has more than \(resourcesMax) resources, which is the limit of a cascade. Erase "
      + "the key with \"cascade\":false, and then in each of the streams in copies.")

  /// Leaves out the shared streams, and then those that have become shared because one of their sources was left out.
  private mutating func order(from root: String, _ engine: Engine) {
    while true {
      ordered = sorted(from: root)
      let reached = Dictionary(uniqueKeysWithValues: ordered.map { ($0.stream.name, $0) })
      let found = ordered.dropFirst().filter { Self.isShared($0, among: reached, engine) }
      guard !found.isEmpty else { return }
      for node in found {
        nodes[node.stream.name] = nil
        if let kind = node.kind, kind != .view { sharedStreams.append((node.stream.name, kind)) }
      }
    }
  }

  /// Returns the reverse postorder of a depth-first search.
  private func sorted(from root: String) -> [Node] {
    var (finished, seen) = ([Node](), Set([root]))
    var path = nodes[root].map { [(node: $0, rest: $0.successors[...])] } ?? []
    while let last = path.indices.last {
      guard let name = path[last].rest.popLast()?.name else {
        finished.append(path.removeLast().node)
        continue
      }
      if let next = nodes[name], seen.insert(name).inserted {
        path.append((next, next.successors[...]))
      }
    }
    return finished.reversed()
  }

  private static func isShared(_ node: Node, among reached: [String: Node], _ engine: Engine)
    -> Bool
  {
    // A fork has the records of its family, whatever has been appended to it since.
    guard node.kind != .fork, node.kind != .forkSource else { return false }
    func keepsKey(_ writer: any StreamUser) -> Bool {
      let inputs = writer.inputs.compactMap { reached[$0] }
      return !inputs.isEmpty && inputs.allSatisfy { $0.keepsKey(writer) }
    }
    if let view = node.stream.view { return !keepsKey(view) }
    return !engine.users(that: .write, node.stream).allSatisfy { writer in
      writer.streamReferences.allSatisfy { reference in
        guard reference.access == .write, reference.refers(to: node.stream) else { return true }
        if reference.field == "into" { return keepsKey(writer) }
        return !writer.inputs.isEmpty && writer.inputs.allSatisfy { reached[$0] != nil }
      }
    }
  }
}

extension Engine {
  /// The resources that have this access to this incarnation of the stream.
  func users(that access: StreamReference.Access, _ stream: Stream) -> [any StreamUser] {
    (ResourceKind.protectingStreams + [.inbox]).flatMap { catalog.users(of: stream, $0) }.filter {
      $0.streamReferences.contains { $0.access == access && $0.refers(to: stream) }
    }
  }
}
