// Tells readers when a stream whose name starts with a given prefix is created or deleted.
import Synchronization

/// A notification costs one lookup per distinct prefix length, regardless of the number of watchers.
final class StreamWatchers: Sendable {
  typealias Notify = @Sendable (_ name: String) -> Void

  private struct State {
    /// The watchers by the length of their prefix, by prefix and by ID. No dictionary is empty.
    var watchers: [Int: [Substring: [UInt64: Notify]]] = [:]
    var lastID: UInt64 = 0
  }

  private let state = Mutex(State())
  fileprivate let tierChanges = Atomic(0)

  fileprivate func add(_ prefixes: [String], _ notify: @escaping Notify) -> UInt64 {
    state.withLock { state in
      state.lastID += 1
      let id = state.lastID
      for prefix in prefixes {
        state.watchers[prefix.utf8.count, default: [:]][prefix[...], default: [:]][id] = notify
      }
      return id
    }
  }

  fileprivate func remove(_ prefixes: [String], _ id: UInt64) {
    state.withLock { state in
      for prefix in prefixes {
        let (length, key) = (prefix.utf8.count, prefix[...])
        state.watchers[length]?[key]?[id] = nil
        if state.watchers[length]?[key]?.isEmpty == true { state.watchers[length]?[key] = nil }
        if state.watchers[length]?.isEmpty == true { state.watchers[length] = nil }
      }
    }
  }

  func replace(_ before: Stream?, with now: Stream?) {
    if (now ?? before)?.spec.tier != nil,
      before?.spec != now?.spec || before?.erasures?.revision != now?.erasures?.revision
    {
      tierChanges.wrappingAdd(1, ordering: .relaxed)
    }
    guard before?.incarnation != now?.incarnation, let name = (now ?? before)?.name else { return }
    let matching = state.withLock { state in
      state.watchers.flatMap { length, prefixes in prefixes[name.prefix(length)] ?? [:] }
    }
    for (_, notify) in matching { notify(name) }
  }
}

/// A registration from `Engine.watchStreams`, which ends when this object is released.
package final class StreamWatch: Sendable {
  private let watchers: StreamWatchers
  private let prefixes: [String]
  private let id: UInt64

  fileprivate init(
    _ watchers: StreamWatchers, _ prefixes: [String], _ notify: @escaping StreamWatchers.Notify
  ) {
    self.watchers = watchers
    self.prefixes = prefixes
    id = watchers.add(prefixes, notify)
  }

  deinit { watchers.remove(prefixes, id) }
}

extension Engine {
  /// Rises whenever a tiered stream is created, reconfigured or deleted, or one of its keys is erased.
  package var tierChanges: Int { catalog.streamWatchers.tierChanges.load(ordering: .relaxed) }

  /// On a single server, every stream that watchers have not been told about yet will have a greater incarnation.
  package var announcedIncarnation: UInt64 { catalog.streams.announcedIncarnation }

  /// Calls `notify` on any thread after a stream that starts with one of `prefixes` is created or deleted, for as long
  /// as the caller retains the result.
  package func watchStreams(
    prefixes: [String], _ notify: @escaping @Sendable (_ name: String) -> Void
  )
    -> StreamWatch
  {
    StreamWatch(catalog.streamWatchers, prefixes, notify)
  }
}
