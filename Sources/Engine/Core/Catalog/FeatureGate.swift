// Keeps a marker in the catalog for each feature that is in use, so that releases without it refuse the store.
import Synchronization
import Wire

/// Thread-safe. A marker is written before the first entry that uses its feature, and deleted after the last one.
///
/// The store changes one key at a time, so one node can delete a marker while another adds an entry. The deletion is
/// therefore conditional on the revision that was read before the entries were counted, and a node in a cluster writes
/// the marker again after its entry. One of the two writes either fails the deletion or undoes it.
///
/// A feature that logs use is *pinned* once its marker is durable. Using it then costs no further reads or writes.
package final class FeatureGate: Sendable {
  /// Loads every catalog change that was committed before the call.
  package typealias CatchUp =
    @Sendable (any Executor, _ then: @escaping @Sendable (CatalogError?) -> Void) -> Void

  private struct State {
    /// The last known change of each marker, by feature name. Names of later releases are included.
    var markers: [String: (isPresent: Bool, revision: Revision)] = [:]
    /// The number of catalog entries that use each feature, plus the writes in flight that add one.
    var users: [Feature: Int] = [:]
    /// The features whose marker may be missing or no longer needed.
    var unchecked: Set<Feature> = []
    var pinned: Set<Feature> = []
    var catchUp: CatchUp?
  }

  private let state = Mutex(State())
  private let meta: any MetaStore
  /// Nil on a single server.
  private let cluster: Cluster?

  init(_ contents: CatalogContents, meta: any MetaStore, cluster: Cluster?) {
    self.meta = meta
    self.cluster = cluster
    for (feature, revision) in contents.features { note(feature.rawValue, true, at: revision) }
  }

  /// Follows the markers of other nodes, and repairs those that a crash left behind. Call it once, after `count` was
  /// called for the stored entries.
  /// - Parameter logsMayUseFeatures: False if the logs are known to be readable by earlier releases.
  package func start(
    on executor: any Executor, logsMayUseFeatures: Bool, catchUp: @escaping CatchUp
  ) {
    state.withLock { state in
      state.catchUp = catchUp
      for feature in Feature.allCases {
        let isMarked = state.markers[feature.rawValue] != nil
        let isUsed = state.users[feature, default: 0] > 0
        if feature.isInLogs, isMarked, isUsed || logsMayUseFeatures {
          state.pinned.insert(feature)
        } else if isMarked != isUsed {
          state.unchecked.insert(feature)
        }
      }
    }
    if cluster != nil {
      meta.watch(Feature.bucket) { [weak self] change in
        guard let name = Feature.name(ofKey: change.key) else { return }
        self?.note(name, change.value != nil, at: change.revision)
      }
    }
    updateMarkers(on: executor) {}
  }

  /// The names of the features in use, sorted.
  package var enabled: [String] {
    state.withLock { $0.markers.filter(\.value.isPresent).keys.ordered() }
  }

  package func isEnabled(_ feature: Feature) -> Bool {
    state.withLock { $0.markers[feature.rawValue]?.isPresent ?? false }
  }

  func isPinned(_ feature: Feature) -> Bool { state.withLock { $0.pinned.contains(feature) } }

  /// The reason that this node must not serve, if a newer node enabled a feature while this one was unreachable.
  package var refusal: String? {
    enabled.first { !Feature.names.contains($0) }.map(Feature.describeUnknown)
  }

  private func note(_ name: String, _ isPresent: Bool, at revision: Revision) {
    state.withLock { state in
      // A local deletion has no revision of its own, and is noted with the revision that it removed.
      if let known = state.markers[name]?.revision,
        known > revision || known == revision && isPresent
      {
        return
      }
      state.markers[name] = (isPresent, revision)
    }
  }

  /// Updates the number of users when an entry's features change from `before` to `now`.
  func count(from before: Set<Feature>, to now: Set<Feature>) {
    guard before != now else { return }
    state.withLock { state in
      for feature in now.subtracting(before) { state.users[feature, default: 0] += 1 }
      for feature in before.subtracting(now) {
        state.users[feature, default: 0] -= 1
        if !state.pinned.contains(feature) { state.unchecked.insert(feature) }
      }
    }
  }

  // MARK: Enabling

  /// Calls `write` once the markers of `features` are durable. Fails without calling it if a node lacks one of them.
  package func enable<Value: Sendable>(
    _ features: Set<Feature>, on executor: any Executor, reply: @escaping Catalog.Reply<Value>,
    write: @escaping @Sendable (_ reply: @escaping Catalog.Reply<Value>) -> Void
  ) {
    // A fixed order keeps simulations reproducible.
    let next = Feature.allCases.first { features.contains($0) && !isPinned($0) }
    guard let feature = next else { return write(reply) }
    count(from: [], to: [feature])
    let finish: Catalog.Reply<Value> = { [self] result in
      count(from: [feature], to: [])
      reply(result)
    }
    meta.get(Feature.bucket, feature.key, on: executor) { [self] marker in
      do throws(CatalogError) {
        if try marker.mapError(CatalogError.unreadable).get() == nil {
          try checkNodes(for: feature)
        }
      } catch {
        return finish(.failure(error))
      }
      putMarker(of: feature, on: executor) { [self] error in
        if let error { return finish(.failure(.failed("\(error)", applied: .no))) }
        if feature.isInLogs { state.withLock { _ = $0.pinned.insert(feature) } }
        let written: Catalog.Reply<Value> = { [self] result in
          guard cluster != nil, !feature.isInLogs, case .success = result else {
            return finish(result)
          }
          // If this write fails, `updateMarkers` checks the marker before the client gets its response.
          putMarker(of: feature, on: executor) { _ in finish(result) }
        }
        enable(features.subtracting([feature]), on: executor, reply: written, write: write)
      }
    }
  }

  private func checkNodes(for feature: Feature) throws(CatalogError) {
    guard let cluster else { return }
    let nodes = cluster.lastView?.nodes ?? []
    let lacking = nodes.filter { !$0.features.contains(feature.rawValue) }
    guard lacking.isEmpty else { throw .unsupported(feature, by: lacking.map(\.id)) }
    // Without a quorum, this node cannot know what the other nodes support.
    if let refusal = cluster.refusal { throw .failed(refusal, applied: .no) }
  }

  private func putMarker(
    of feature: Feature, on executor: any Executor, then: @escaping @Sendable (MetaError?) -> Void
  ) {
    meta.put(Feature.bucket, feature.key, Feature.markerValue, if: .always, on: executor) {
      [self] result in
      if case .success(let revision) = result { note(feature.rawValue, true, at: revision) }
      then(result.failure)
    }
  }

  // MARK: Releasing

  /// Deletes the markers of features that have lost their last user, and restores missing ones. After a failure, the
  /// next call tries again. The caller must not have exclusive access to a catalog entry.
  package func updateMarkers(on executor: any Executor, then: @escaping @Sendable () -> Void) {
    let next = state.withLock { state -> (Feature, CatchUp)? in
      guard let catchUp = state.catchUp,
        let feature = Feature.allCases.first(where: state.unchecked.contains)
      else { return nil }
      state.unchecked.remove(feature)
      return (feature, catchUp)
    }
    guard let (feature, catchUp) = next else { return then() }
    let finish: @Sendable (_ isUpdated: Bool) -> Void = { [self] isUpdated in
      if isUpdated { return updateMarkers(on: executor, then: then) }
      state.withLock { _ = $0.unchecked.insert(feature) }
      then()
    }
    meta.get(Feature.bucket, feature.key, on: executor) { [self] result in
      guard case .success(let marker) = result else { return finish(false) }
      catchUp(executor) { [self] error in
        guard error == nil else { return finish(false) }
        update(marker, of: feature, on: executor, then: finish)
      }
    }
  }

  private func update(
    _ marker: MetaRecord?, of feature: Feature, on executor: any Executor,
    then: @escaping @Sendable (_ isUpdated: Bool) -> Void
  ) {
    let isUsed = state.withLock { $0.users[feature, default: 0] > 0 || $0.pinned.contains(feature) }
    guard let marker else {
      return isUsed ? putMarker(of: feature, on: executor) { then($0 == nil) } : then(true)
    }
    // Another node may have pinned the feature.
    if isUsed || feature.isInLogs && cluster != nil { return then(true) }
    meta.delete(Feature.bucket, feature.key, if: .at(marker.revision), on: executor) {
      [self] result in
      if case .success = result { note(feature.rawValue, false, at: marker.revision) }
      then(result.failure == nil)
    }
  }
}

extension Engine {
  /// The names of the gated features that the store uses, sorted.
  package var features: [String] { catalog.features.enabled }
}
