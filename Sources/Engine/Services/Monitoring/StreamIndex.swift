// A flat snapshot of the streams in the catalog, which searches and sorts scan without holding the catalog's lock.
import EngineCore
import Synchronization
import Wire

struct StreamIndex: Sendable {
  /// Sorted by name.
  private(set) var streams: [Stream] = []
  /// The names in lower case, one after another. The name of stream `i` is at `nameBounds[i]..<nameBounds[i + 1]`.
  private var names: [UInt8] = []
  private var nameBounds = [0]

  mutating func append(_ stream: Stream) {
    streams.append(stream)
    for byte in stream.name.utf8 { names.append(Self.lowercased(byte)) }
    nameBounds.append(names.count)
  }

  /// Returns the ascending indexes of the streams that `scopes` allow, and whose names start with `prefix` and contain
  /// `text` in any case.
  func matches(_ scopes: Scopes, prefix: String, containing text: String) -> [Int] {
    let (prefixes, exactNames) = scopes.names(.anyOfStreams)
    let allowed = prefixes.map(range(ofPrefix:)) + exactNames.map(range(ofName:))
    let (wanted, needle) = (range(ofPrefix: prefix), text.utf8.map(Self.lowercased))
    // A wildcard does not cover the system streams, and a scope for one adds nothing to a wildcard's `names`.
    let system = range(ofPrefix: "_")
    var ranges = allowed.flatMap {
      [$0.clamped(to: 0..<system.lowerBound), $0.clamped(to: system.upperBound..<Int.max)]
    }
    ranges += ResourceName.systemStreams.filter { scopes.allow(.anyOfStreams, on: $0) }
      .map(range(ofName:))
    var found: [Int] = []
    for range in ranges.ordered(by: { $0.lowerBound < $1.lowerBound }) {
      let range = range.clamped(to: wanted)
      found += needle.isEmpty ? Array(range) : range.filter { name(at: $0, contains: needle) }
    }
    return found
  }

  private func range(ofPrefix prefix: String) -> Range<Int> {
    streams.partitionPoint {
      $0.name < prefix
    }..<streams.partitionPoint { $0.name < prefix || $0.name.hasPrefix(prefix) }
  }

  private func range(ofName name: String) -> Range<Int> {
    streams.partitionPoint { $0.name < name }..<streams.partitionPoint { $0.name <= name }
  }

  private func name(at index: Int, contains needle: [UInt8]) -> Bool {
    var start = nameBounds[index]
    let (last, count) = (nameBounds[index + 1] - needle.count, needle.count)
    while start <= last {
      var matched = 0
      while matched < count, names[start + matched] == needle[matched] { matched += 1 }
      if matched == count { return true }
      start += 1
    }
    return false
  }

  /// Resource names are ASCII.
  private static func lowercased(_ byte: UInt8) -> UInt8 {
    byte >= UInt8(ascii: "A") && byte <= UInt8(ascii: "Z") ? byte | 0x20 : byte
  }
}

/// Builds the index when it is first needed after a change of the catalog.
final class StreamIndexCache: Sendable {
  private let cached = Mutex<(version: Int, index: StreamIndex)?>(nil)

  /// May visit every stream, so do not call it on a lane.
  func current(in engine: Engine) -> StreamIndex {
    cached.withLock { cached in
      let version = engine.catalogVersion
      if let cached, cached.version == version { return cached.index }
      var index = StreamIndex()
      engine.forEachSliceOfStreams { for stream in $0 { index.append(stream) } }
      cached = (version, index)
      return index
    }
  }

  /// Releases the memory of deleted streams.
  func discardIfOutdated(in engine: Engine) {
    cached.withLock { if $0?.version != engine.catalogVersion { $0 = nil } }
  }
}

extension Engine {
  /// Visits all streams in order of name, without holding the catalog's lock for long.
  func forEachSliceOfStreams(_ body: ([Stream]) -> Void) {
    var after: String?
    repeat {
      let slice = streams(prefix: "", after: after, limit: 500)
      body(slice)
      after = slice.last?.name
    } while after != nil
  }

  var streamIndex: StreamIndexCache { attachments.value(StreamIndexCache.init) }
}
