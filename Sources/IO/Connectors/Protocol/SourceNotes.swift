// What Millrace itself stores in a source's position: the progress of mirrored streams, and known differences.
import EngineCore
import Wire

/// Stored as the state of a stream that no source has.
package struct SourceNotes: Equatable, Sendable {
  package struct Mirror: Equatable, Sendable {
    /// Every existing key has a record at or after these offsets.
    var start: [Offset]
    /// The tails at which the current refresh began, or nil if none is in progress. It is empty until they are known,
    /// and the source appends nothing meanwhile.
    var refresh: [Offset]?
    /// Whether the source marks the end of the refresh. Otherwise the refresh ends with the run.
    var isMarked = false
    /// Whether the source has marked the end, so that only the deletes remain.
    var isEnding = false
  }

  static let stream = StreamName(namespace: nil, name: "_millrace")

  /// By the incarnation of the stream.
  var mirrors: [UInt64: Mirror] = [:]
  package var differences: [CopyDifference] = []
  /// Whether the streams have records from after the source's state, which it will send again.
  package var isAheadOfState = false

  /// By incarnation, the tails at which the source last started from the beginning. Its records are not compared with
  /// earlier ones, because the source may have been replaced or restored.
  private var restarts: [UInt64: [Offset]] = [:]

  var isEmpty: Bool {
    mirrors.isEmpty && differences.isEmpty && !isAheadOfState && restarts.isEmpty
  }

  var state: JSONValue {
    func encode(_ offsets: [Offset]) -> JSONValue { .texts(offsets.map(\.description)) }
    var streams = JSONObject()
    for (incarnation, mirror) in mirrors.ordered(by: { $0.key < $1.key }) {
      var members: JSONObject = [
        "start": encode(mirror.start), "refresh": mirror.refresh.map(encode) ?? .null,
      ]
      if mirror.isMarked {
        (members["marked_refresh"], members["refresh"]) = (members["refresh"], .some(.null))
      }
      if mirror.isEnding { members["ending"] = true }
      streams[String(incarnation)] = .object(members)
    }
    var notes: JSONObject = [
      "mirrors": .object(streams), "differences": .array(differences.map(\.document)),
    ]
    if isAheadOfState { notes["ahead"] = true }
    if !restarts.isEmpty {
      notes["restarts"] = .object(
        JSONObject(restarts.ordered { $0.key < $1.key }.map { (String($0.key), encode($0.value)) }))
    }
    return [
      "type": "STREAM",
      "stream": [
        "stream_descriptor": ["name": .string(Self.stream.name)], "stream_state": .object(notes),
      ],
    ]
  }
}

extension SourceNotes {
  init(state: JSONValue) {
    func decode(_ value: JSONValue?) -> [Offset]? {
      value?.asTexts?.map { Offset(UInt64($0) ?? 0) }
    }
    let notes = state["stream"]?["stream_state"]
    for (name, mirror) in notes?["mirrors"]?.asObject ?? [:] {
      let marked = decode(mirror["marked_refresh"])
      mirrors[UInt64(name) ?? 0] = Mirror(
        start: decode(mirror["start"]) ?? [], refresh: marked ?? decode(mirror["refresh"]),
        isMarked: marked != nil, isEnding: mirror["ending"] == true)
    }
    isAheadOfState = notes?["ahead"] == true
    for (name, offsets) in notes?["restarts"]?.asObject ?? [:] {
      restarts[UInt64(name) ?? 0] = decode(offsets)
    }
    differences = notes?["differences"]?.asArray?.compactMap { CopyDifference($0) } ?? []
  }
}

extension SourceNotes {
  package func isRefreshing(_ stream: Stream) -> Bool {
    mirrors[stream.incarnation]?.refresh != nil
  }

  package func isMarked(_ stream: Stream) -> Bool { mirrors[stream.incarnation]?.isMarked == true }

  /// Records that the source starts from the beginning. The stream's tails must be current.
  package mutating func restartVersions(in stream: Stream) {
    let tails = stream.shards.map(\.tail)
    if tails.contains(where: { $0 > .zero }) { restarts[stream.incarnation] = tails }
  }

  /// The offsets from which a stream's records can make a later record unnecessary. A refresh needs a record of every
  /// row after its own start.
  func firstVersions(in stream: Stream) -> [Offset] {
    let starts = [restarts[stream.incarnation], mirrors[stream.incarnation]?.refresh]
    return starts.compactMap { $0 }.filter { $0.count == stream.shards.count }
      .reduce(stream.shards.map(\.earliest)) { zip($0, $1).map(max) }
  }

  /// Begins a refresh that ends with the run. The stream's tails must be current.
  package mutating func beginRefresh(of stream: Stream) {
    mirrors[stream.incarnation] = Mirror(
      start: start(of: stream), refresh: stream.shards.map(\.tail))
  }

  /// Keeps a marked refresh open across a reset, until the source marks the start of its next snapshot. The stream's
  /// tails must be current.
  package mutating func reopenMarkedRefresh(of stream: Stream) {
    beginRefresh(of: stream)
    mirrors[stream.incarnation]?.isMarked = true
  }

  /// Applies the mark of a snapshot's start or end.
  mutating func mark(_ stream: Stream, isEnd: Bool) {
    guard isEnd else {
      return mirrors[stream.incarnation] = Mirror(
        start: start(of: stream), refresh: [], isMarked: true)
    }
    if isRefreshing(stream) { mirrors[stream.incarnation]?.isEnding = true }
  }

  private func start(of stream: Stream) -> [Offset] {
    mirrors[stream.incarnation]?.start ?? stream.shards.map { _ in .zero }
  }

  package mutating func keepMirrors(of streams: [Stream]) {
    let kept = Set(streams.map(\.incarnation))
    mirrors = mirrors.filter { kept.contains($0.key) }
  }

  /// A table needs no entry afterwards, because its rows say which keys exist.
  mutating func finishRefresh(of stream: Stream) {
    let refresh = mirrors[stream.incarnation]?.refresh
    mirrors[stream.incarnation] = stream.table == nil ? refresh.map { Mirror(start: $0) } : nil
  }
}
