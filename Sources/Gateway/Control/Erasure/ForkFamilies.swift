// Finds the streams that share records because they descend from the same stream.
import Engine

/// Two forks of one source share its records even after it is deleted.
struct ForkFamilies: Sendable {
  /// The streams of each family that has not been taken, by the incarnation of its first stream.
  private var families: [UInt64: [Stream]]?

  var isLoaded: Bool { families != nil }

  init() {}

  /// Visits the whole catalog, so do not call it on an event loop.
  init(loading engine: Engine) {
    families = Dictionary(grouping: NodeProblems.all(engine.streams, name: \.name), by: Self.origin)
  }

  static func hasRelatives(_ stream: Stream, _ engine: Engine) -> Bool {
    stream.spec.lifecycle.fork != nil || engine.hasForks(stream.name)
  }

  /// Returns each family only once, and loads the families if necessary.
  mutating func takeRelatives(of stream: Stream, _ engine: Engine)
    -> [(name: String, kind: PossibleCopies.Kind)]
  {
    guard Self.hasRelatives(stream, engine) else { return [] }
    if !isLoaded { self = ForkFamilies(loading: engine) }
    let family = families?.removeValue(forKey: Self.origin(of: stream)) ?? []
    return family.filter { $0.name != stream.name }.map { relative in
      let isSource =
        relative.name == stream.spec.lifecycle.fork?.source || relative.spec.lifecycle.fork == nil
      return (relative.name, isSource ? .forkSource : .fork)
    }
  }

  private static func origin(of stream: Stream) -> UInt64 {
    stream.spec.lifecycle.fork?.origin ?? stream.incarnation
  }
}
