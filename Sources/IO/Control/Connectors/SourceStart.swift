// Matches a source's settings with the streams that it offers, and prepares the refresh of mirrored streams.
import Engine
import Wire

struct SourceStart {
  private(set) var catalog = ConfiguredCatalog()
  private(set) var routes: [SourceRoute] = []
  let matcher: StreamMatcher

  /// - Parameter streams: The Millrace stream for each element of `wanted`.
  init(
    _ wanted: [SourceStream], into streams: [Stream], from offer: ConfiguredCatalog.Offer,
    _ engine: Engine
  ) throws(CatalogMismatch) {
    for (wanted, stream) in zip(wanted, streams) {
      let (name, key) = try catalog.add(wanted, from: offer)
      routes.append(SourceRoute(name: name, stream: stream, key: key))
      guard wanted.isMirrored else { continue }
      routes[routes.count - 1].isMirrored = true
      guard !key.isEmpty || !catalog.fullRefreshStreams.contains(name) else {
        throw CatalogMismatch(
          description: "The stream \(name) has no primary key. Set primary_key, or remove mirror.")
      }
      guard engine.writerCount(of: stream) == 1,
        streams.count(where: { $0.name == stream.name }) == 1
      else {
        throw CatalogMismatch(
          description: "The stream \(stream.name) has other writers, whose rows a mirror would "
            + "delete. Give \(name) its own stream, or remove mirror.")
      }
    }
    matcher = StreamMatcher(requested: routes.map(\.name), offered: offer.names)
  }

  var targets: [Shard] {
    var seen: Set<ShardID> = []
    return routes.flatMap(\.stream.shards).filter { seen.insert($0.id).inserted }
  }

  /// The streams whose states must be discarded for the source to read them again. Nil stands for all states.
  var repeatedStreams: Set<StreamName>? {
    catalog.fullRefreshStreams.count == routes.count
      ? nil : matcher.withAliases(catalog.fullRefreshStreams)
  }

  /// A snapshot does not report the rows that were deleted before it.
  func differenceAfterReset(at time: Timestamp) -> CopyDifference? {
    routes.first { !$0.isMirrored && !$0.key.isEmpty && catalog.changeStreams.contains($0.name) }
      .map {
        let message =
          "\($0.name) was reset without mirror, so deleted rows can remain in its copies."
        return CopyDifference(.sourceGap, message, at: time)
      }
  }

  /// Marks the start of each mirrored stream that this run reads from the beginning.
  mutating func beginRefreshes(in states: inout SourceStates) {
    let isFirstRun = states.isEmpty
    states.notes.keepMirrors(of: routes.filter(\.isMirrored).map(\.stream))
    for (index, route) in routes.enumerated() where route.isMirrored {
      if !states.notes.isRefreshing(route.stream) {
        guard isFirstRun || catalog.fullRefreshStreams.contains(route.name) else { continue }
        // A source that resumed an earlier refresh would not send all keys.
        states.forget(repeatedStreams)
        states.notes.beginRefresh(of: route.stream)
      }
      if !catalog.fullRefreshStreams.contains(route.name) {
        catalog.extend(index, with: ["refresh": true])
      }
    }
  }
}
