// What Millrace itself stores in a source's position: the progress of mirrored streams, and known differences.
import Wire

/// Stored as the state of a stream that no source has, so that earlier versions can read the position.
package struct SourceNotes: Equatable, Sendable {
  package struct Mirror: Equatable, Sendable {
    /// Every existing key has a record at or after these offsets.
    var start: [Offset]
    /// The tails at which the current refresh began, or nil if none is in progress.
    var refresh: [Offset]?
  }

  static let stream = StreamName(namespace: nil, name: "_millrace")

  /// By the incarnation of the stream.
  var mirrors: [UInt64: Mirror] = [:]
  package var differences: [CopyDifference] = []

  var isEmpty: Bool { mirrors.isEmpty && differences.isEmpty }

  var state: JSONValue {
    func encode(_ offsets: [Offset]) -> JSONValue { .texts(offsets.map(\.description)) }
    var streams = JSONObject()
    for (incarnation, mirror) in mirrors.ordered(by: { $0.key < $1.key }) {
      streams[String(incarnation)] = [
        "start": encode(mirror.start), "refresh": mirror.refresh.map(encode) ?? .null,
      ]
    }
    let notes: JSONValue = [
      "mirrors": .object(streams), "differences": .array(differences.map(\.document)),
    ]
    return [
      "type": "STREAM",
      "stream": ["stream_descriptor": ["name": .string(Self.stream.name)], "stream_state": notes],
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
      mirrors[UInt64(name) ?? 0] = Mirror(
        start: decode(mirror["start"]) ?? [], refresh: decode(mirror["refresh"]))
    }
    differences = notes?["differences"]?.asArray?.compactMap { CopyDifference($0) } ?? []
  }
}
