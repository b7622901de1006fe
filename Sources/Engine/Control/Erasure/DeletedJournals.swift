// Makes a cascade wait for the journals that were deleted just before it, and that are still in a server's files.
import Synchronization
import Wire

/// Thread-safe. Stays empty unless `--erase-interval` is so short that a cascade could be done first.
package final class DeletedJournals: Sendable {
  /// A single server removes a deleted shard from all of its files within this time.
  fileprivate static let removalTime = Duration.seconds(60)

  /// The values are the monotonic times by which the journals are removed.
  private struct State {
    var streams: [String: Duration] = [:]
    var cascades: [ErasureOrigin: Duration] = [:]
    var prunedAt = Duration.zero
  }

  private let state = Mutex(State())
  private let time: any TimeSource

  fileprivate init(_ time: any TimeSource) { self.time = time }

  fileprivate func add(usedWith streams: [String]) {
    let now = time.monotonic
    state.withLock { state in
      for name in streams { state.streams[name] = now + Self.removalTime }
      guard now - state.prunedAt > Self.removalTime else { return }
      state = State(
        streams: state.streams.filter { $0.value > now },
        cascades: state.cascades.filter { $0.value > now }, prunedAt: now)
    }
  }

  package func include(in cascade: ErasureOrigin, streams: [String]) {
    state.withLock { state in
      let end = streams.compactMap { state.streams[$0] }.max()
      if let end, end > time.monotonic { state.cascades[cascade] = end }
    }
  }

  package var waitingCascades: [ErasureOrigin] {
    let now = time.monotonic
    return state.withLock { $0.cascades.filter { $0.value > now }.map(\.key) }
  }
}

extension Engine {
  package var deletedJournals: DeletedJournals {
    attachments.value { DeletedJournals(services.time) }
  }

  func noteDeletion(ofJournalOf owner: any JournaledReader) {
    guard !isClustered, settings.eraseInterval < DeletedJournals.removalTime else { return }
    deletedJournals.add(usedWith: owner.streamReferences.map(\.name))
  }
}
