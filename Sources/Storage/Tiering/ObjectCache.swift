// A bounded cache of parts of objects, which loads a missing part once for all of its readers.
import StorageCore
import Synchronization
import Wire

/// Values live in two generations. When the young one is full, it replaces the old one, which approximates LRU.
///
/// Invariant: a key is in at most one of `young`, `old` and `waiting`.
final class ObjectCache<Value: Sendable>: Sendable {
  typealias Loaded = @Sendable (Result<Value, LogError>) -> Void

  private struct Key: Hashable {
    var id: UInt64
    var generation: UInt64
    var part: Int
  }

  private struct State {
    var young: [Key: Value] = [:]
    var old: [Key: Value] = [:]
    var youngBytes = 0
    var waiting: [Key: [Loaded]] = [:]

    mutating func insert(_ value: Value, for key: Key, bytes: Int, bytesMax: Int) {
      let bytes = bytes + ObjectCache.overheadBytes
      if youngBytes + bytes > bytesMax / 2 { (old, young, youngBytes) = (young, [:], 0) }
      young[key] = value
      youngBytes += bytes
    }

    func checkInvariants(of key: Key) {
      let places = [young[key] != nil, old[key] != nil, waiting[key] != nil]
      precondition(places.count { $0 } <= 1, "a part of an object is cached or loaded twice")
    }
  }

  /// The memory for the key and the allocations of a value.
  static var overheadBytes: Int { 512 }

  private let state = Mutex(State())
  private let bytesMax: Int

  init(bytesMax: Int) { self.bytesMax = bytesMax }

  /// Returns a value without extending its life.
  func cached(_ part: Int, of object: TierObject) -> Value? {
    let key = Key(id: object.id, generation: object.generation, part: part)
    return state.withLock { $0.young[key] ?? $0.old[key] }
  }

  /// Whether a value is cached or being loaded.
  func has(_ part: Int, of object: TierObject) -> Bool {
    let key = Key(id: object.id, generation: object.generation, part: part)
    return state.withLock { $0.young[key] != nil || $0.old[key] != nil || $0.waiting[key] != nil }
  }

  /// Replies later on `executor`, which must be current. `load` may reply on any thread. Failures are not cached.
  func value(
    _ part: Int, of object: TierObject, bytes: Int, on executor: any Executor,
    reply: @escaping Reply<Value>, load: (@escaping Loaded) -> Void
  ) {
    let key = Key(id: object.id, generation: object.generation, part: part)
    let reply = executor.confine(reply)
    let deliver: Loaded = { result in executor.execute { reply(result) } }
    let (cached, isFirst) = state.withLock { state -> (Value?, Bool) in
      defer { if Invariants.isEnabled { state.checkInvariants(of: key) } }
      if let value = state.old.removeValue(forKey: key) {
        state.insert(value, for: key, bytes: bytes, bytesMax: bytesMax)
      }
      if let value = state.young[key] { return (value, false) }
      state.waiting[key, default: []].append(deliver)
      return (nil, state.waiting[key]?.count == 1)
    }
    if let cached { return deliver(.success(cached)) }
    guard isFirst else { return }
    load { [self] result in
      let waiting = state.withLock { state in
        if case .success(let value) = result {
          state.insert(value, for: key, bytes: bytes, bytesMax: bytesMax)
        }
        return state.waiting.removeValue(forKey: key) ?? []
      }
      for deliver in waiting { deliver(result) }
    }
  }
}
