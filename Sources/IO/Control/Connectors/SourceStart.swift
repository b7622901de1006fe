// Matches a source's settings with the streams that it offers, and prepares the refresh of mirrored streams and tables.
import Engine
import Wire

struct SourceStart {
  private(set) var catalog = ConfiguredCatalog()
  private(set) var routes: [SourceRoute] = []
  let matcher: StreamMatcher
  /// Why some streams are left out. A stream that cannot be added must not stop those that the source already reads.
  private var omissions: [String] = []
  private static let omissionPrefix = "A stream is not read. "

  /// - Parameters:
  ///   - streams: The Millrace stream for each element of `wanted`.
  ///   - states: The position that the source has stored.
  init(
    _ wanted: [SourceStream], into streams: [Stream], from offer: ConfiguredCatalog.Offer,
    _ specification: Specification?, resuming states: SourceStates?, _ engine: Engine
  ) throws(CatalogMismatch) {
    let routeCounts = Dictionary(streams.map { ($0.name, 1) }, uniquingKeysWith: +)
    for (entry, stream) in zip(wanted, streams) {
      var (route, extended): (SourceRoute, ConfiguredCatalog)
      extended = catalog
      do throws(CatalogMismatch) {
        let (name, key, cursor) = try extended.add(entry, from: offer)
        route = SourceRoute(name: name, stream: stream, key: key)
        (route.isMirrored, route.cursor) = (entry.isMirrored, cursor)
        route.isOnlyWriter = engine.writerCount(of: stream) == 1 && routeCounts[stream.name] == 1
        try Self.check(route, in: extended)
      } catch {
        guard let states, !states.mayCover(entry), wanted.contains(where: states.mayCover) else {
          throw error
        }
        omissions.append(Self.omissionPrefix + error.description)
        continue
      }
      catalog = extended
      let (index, name, key) = (routes.count, route.name, route.key)
      if specification?.readsConfirmations == true {
        catalog.extend(index, with: ["confirms": true])
      }
      if specification?.marksSnapshots == true {
        catalog.extend(index, with: ["record_bytes_max": .integer(Int64(engine.frameBytesMax))])
      }
      if specification?.marksSnapshots == true, catalog.changeStreams.contains(name),
        route.isOnlyWriter, !key.isEmpty
      {
        route.snapshotEnd = .mark
        route.fillsUnchanged = specification?.omitsUnchanged == true && stream.table != nil
        var extensions: JSONObject = ["snapshots": true]
        if route.fillsUnchanged { extensions["fills_unchanged"] = true }
        catalog.extend(index, with: extensions)
      } else if entry.isMirrored || stream.table != nil && route.isOnlyWriter {
        route.snapshotEnd = .endOfRun
      }
      routes.append(route)
    }
    matcher = StreamMatcher(requested: routes.map(\.name), offered: offer.names)
  }

  private static func check(_ route: SourceRoute, in catalog: ConfiguredCatalog)
    throws(CatalogMismatch)
  {
    let (name, stream) = (route.name, route.stream)
    guard !route.key.isEmpty || stream.table == nil else {
      throw CatalogMismatch(
        description: "The stream \(name) has no primary key, but \(stream.name) is a table. Set "
          + "primary_key, or use a stream that is not a table.")
    }
    guard route.isMirrored else { return }
    guard !route.key.isEmpty || !catalog.fullRefreshStreams.contains(name) else {
      throw CatalogMismatch(
        description: "The stream \(name) has no primary key. Set primary_key, or remove mirror.")
    }
    guard route.isOnlyWriter else {
      throw CatalogMismatch(
        description: "The stream \(stream.name) has other writers, whose rows a mirror would "
          + "delete. Give \(name) its own stream, or remove mirror.")
    }
  }

  /// The tables whose columns come from the source's catalog, because the source does not declare them itself.
  var discoveredColumns: [(stream: Stream, schema: JSONValue)] {
    routes.enumerated().compactMap { index, route in
      guard route.snapshotEnd == .endOfRun, route.stream.table != nil else { return nil }
      return catalog.schema(at: index).map { (route.stream, $0) }
    }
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

  /// Lists the omitted streams, and no longer those that are read again.
  func noteOmissions(in differences: inout [CopyDifference], at time: Timestamp) {
    let current = omissions.map { CopyDifference(.lasting, $0, at: time) }
    differences.removeAll { known in
      known.message.hasPrefix(Self.omissionPrefix)
        && !current.contains { $0.message == known.message }
    }
    for omission in current where !differences.contains(where: { $0.message == omission.message }) {
      differences.note(omission)
    }
  }

  /// A snapshot does not report the rows that were deleted before it.
  func differenceAfterReset(at time: Timestamp) -> CopyDifference? {
    let route = routes.first {
      $0.snapshotEnd == nil && !$0.key.isEmpty && catalog.changeStreams.contains($0.name)
    }
    return route.map {
      let message = "\($0.name) was reset without mirror, so deleted rows can remain in its copies."
      return CopyDifference(.sourceGap, message, at: time)
    }
  }

  /// Begins a refresh of each stream that this run reads from the beginning, unless the source marks its snapshots.
  /// - Parameter hasPosition: Whether an earlier run has stored a checkpoint, even if it has no state.
  mutating func beginRefreshes(in states: inout SourceStates, hasPosition: Bool) {
    let hasNoState = states.isEmpty
    for route in routes where route.cursor != nil && !hasPosition {
      states.notes.restartVersions(in: route.stream)
    }
    for (index, route) in routes.enumerated()
    where route.fillsUnchanged && states.notes.isAheadOfState {
      catalog.extend(index, with: ["ahead": true])
    }
    // A source that no longer marks its snapshots would never end one that it had begun.
    let kept = routes.filter {
      $0.snapshotEnd == .mark || $0.snapshotEnd != nil && !states.notes.isMarked($0.stream)
    }
    states.notes.keepMirrors(of: kept.map(\.stream))
    for (index, route) in routes.enumerated()
    where route.snapshotEnd != nil && !states.notes.isMarked(route.stream) {
      if !states.notes.isRefreshing(route.stream) {
        // A source that keeps its position elsewhere never sends a state, and does not send all rows either.
        // An empty table has no rows to remove, and its views must not wait for a run that may never end.
        let hasRows = route.stream.shards.contains { $0.tail > .zero }
        let isFirstRun = hasNoState && (route.isMirrored || !hasPosition && hasRows)
        guard route.snapshotEnd == .endOfRun,
          isFirstRun || catalog.fullRefreshStreams.contains(route.name)
        else { continue }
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
