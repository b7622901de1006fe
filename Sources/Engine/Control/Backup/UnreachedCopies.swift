// Finds the restored resources that can have received an erased key, but have no erasure of it in the list.
import Wire

/// The list lacks a resource if the erasure was no cascade, or if the resource had been deleted before it.
struct UnreachedCopies: Sendable {
  /// The hashes of the keys that such a view, query, dead-letter stream or fork can keep.
  private(set) var hashes: Set<UInt64> = []
  private(set) var deadLetters: Set<String> = []
  private(set) var forks: Set<String> = []

  init() {}

  /// - Parameter affected: The streams of `target` to which some of `listed` apply.
  init(
    of affected: [(StoredStream, [ListedErasure])], listed: [ListedErasure],
    in target: some ErasureTarget
  ) async throws {
    guard !affected.isEmpty else { return }
    var erased: [UInt64: Set<UInt64>] = [:]
    var erasedInFamily: [UInt64: Set<UInt64>] = [:]
    for (stream, erasures) in affected {
      let keys = Self.keyHashes(erasures)
      erased[stream.incarnation, default: []].formUnion(keys)
      erasedInFamily[Self.family(of: stream), default: []].formUnion(keys)
    }
    let sources = try await Self.deadLetterSources(in: target)
    for stream in try target.streams(prefix: "") {
      let own = erased[stream.incarnation] ?? []
      if add(erasedInFamily[Self.family(of: stream)], except: own) { forks.insert(stream.name) }
      for source in sources[stream.name] ?? [] where add(erased[source], except: own) {
        deadLetters.insert(stream.name)
      }
    }
    guard target.hasQueryState else { return }
    let inStates = Dictionary(grouping: listed.filter { $0.kind != .stream }, by: \.resource)
    // A replay always reaches a table.
    for reader in try target.readers() where reader.kind != .table {
      let erasures = inStates[ListedErasure.Identity(of: reader.document)] ?? []
      let own = Self.keyHashes(erasures)
      let corrected = erasures.filter { $0.keys[0].isEveryKey }.map(\.stream?.incarnation)
      for input in reader.document.spec.inputs where !corrected.contains(input.stream.incarnation) {
        _ = add(erased[input.stream.incarnation], except: own)
      }
    }
  }

  /// Returns whether `reached` lacks one of `received`.
  private mutating func add(_ received: Set<UInt64>?, except reached: Set<UInt64>) -> Bool {
    let lacking = received?.subtracting(reached) ?? []
    hashes.formUnion(lacking)
    return !lacking.isEmpty
  }

  private static func keyHashes(_ erasures: [ListedErasure]) -> Set<UInt64> {
    Set(erasures.flatMap(\.keys).map(\.hash))
  }

  private static func family(of stream: StoredStream) -> UInt64 {
    stream.spec.lifecycle.fork?.origin ?? stream.incarnation
  }

  /// Returns the incarnations of the streams whose records each dead-letter stream receives.
  private static func deadLetterSources(in target: some ErasureTarget) async throws
    -> [String?: Set<UInt64>]
  {
    var sources: [String?: Set<UInt64>] = [:]
    for record in try await target.records(in: StoredSubscription.bucket) {
      let spec = try StoredSubscription(name: record.key, decoding: record.value).spec
      sources[spec.deadLetter, default: []].insert(spec.streamIncarnation)
    }
    for record in try await target.records(in: StoredConnector.bucket) {
      let spec = try StoredConnector(name: record.key, decoding: record.value).spec
      sources[spec.deadLetter, default: []].formUnion(spec.streams.map(\.incarnation))
    }
    return sources
  }
}
