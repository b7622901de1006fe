// Holds a source's position, which is its latest state for each scope.
import NIOCore
import RunJournals
import Wire

/// Equal values make a source resume at the same position.
package struct SourceStates: Equatable, Sendable {
  /// In order of first arrival.
  private var entries: [(scope: StateLine.Scope, value: ByteBuffer)] = []
  package var notes = SourceNotes()

  package init() {}

  package var isEmpty: Bool { entries.isEmpty }

  /// The noted differences, and the gaps that the included sources keep in their states.
  package var differences: [CopyDifference] {
    let global = entries.first { $0.scope == .global }?.value.withUnsafeReadableBytes {
      try? JSONRepair.tree($0)
    }
    var found = notes.differences
    for state in global?["global"]?["stream_states"]?.asArray?.compactMap({ $0["stream_state"] })
      ?? []
    {
      guard let time = state["gap_at"]?.asInteger else { continue }
      for (kind, message) in state["gaps"]?.asObject ?? [:] {
        found.append(
          CopyDifference(
            ["row_skipped", "not_captured"].contains(kind) ? .lasting : .sourceGap,
            message.asString ?? "",
            at: Timestamp(milliseconds: state["gap_times"]?[kind]?.asInteger ?? time)))
      }
    }
    return found
  }

  /// Whether the source may have read this stream before. A state without a namespace can be that of any stream with
  /// its name, and a legacy state that of any stream. A stream that an included source has refused, or whose first
  /// snapshot is incomplete, does not count.
  package func mayCover(_ stream: SourceStream) -> Bool {
    entries.contains { scope, value in
      var names: [StreamName] = []
      switch scope {
      case .legacy: return true
      case .stream(let name): names = [name]
      case .global:
        let state = value.withUnsafeReadableBytes { try? JSONRepair.tree($0) }
        let streams = state?["global"]?["stream_states"]?.asArray ?? []
        names = streams.filter { $0["stream_state"]?["admission"]?.asObject == nil }.compactMap {
          StreamName($0["stream_descriptor"])
        }
      }
      return names.contains {
        $0.name == stream.name
          && ($0.namespace == nil || stream.namespace == nil || $0.namespace == stream.namespace)
      }
    }
  }

  /// Stores a state. Legacy and typed states replace each other, because no source reads both.
  mutating func apply(_ state: StateLine) {
    entries.removeAll { ($0.scope == .legacy) != (state.scope == .legacy) }
    let value = ByteBuffer(bytes: state.value)
    if let index = entries.firstIndex(where: { $0.scope == state.scope }) {
      entries[index].value = value
    } else {
      entries.append((state.scope, value))
    }
  }

  /// Removes the states of `streams`, or all states if it is nil.
  package mutating func forget(_ streams: Set<StreamName>?) {
    guard let streams else { return entries = [] }
    entries = entries.compactMap { scope, value in
      switch scope {
      case .stream(let name): streams.contains(name) ? nil : (scope, value)
      case .global: (scope, Self.global(value, without: streams))
      case .legacy: (scope, value)
      }
    }
  }

  /// Returns a serialized `array` without the states of `streams`, or nil if no state is left.
  package static func position(_ array: ByteBuffer, without streams: Set<StreamName>?)
    -> ByteBuffer?
  {
    guard streams?.isEmpty != true,
      var states = array.withUnsafeReadableBytes({ SourceStates(array: $0) })
    else { return array }
    states.forget(streams)
    return states.isEmpty && states.notes.isEmpty ? nil : states.array
  }

  private static func global(_ state: ByteBuffer, without streams: Set<StreamName>) -> ByteBuffer {
    state.withUnsafeReadableBytes { bytes in
      guard let list = JSONScanner.locate(Self.streamStates, in: bytes) else { return state }
      var kept: [Slice<UnsafeRawBufferPointer>] = []
      let inner = UnsafeRawBufferPointer(rebasing: bytes[list])
      JSONScanner.forEachElement(in: inner) { range in
        let entry = UnsafeRawBufferPointer(rebasing: inner[range])
        if let name = StateLine.stream(of: entry), streams.contains(name) { return true }
        kept.append(inner[range])
        return true
      }
      var buffer = ByteBuffer(bytes: bytes[..<list.lowerBound])
      buffer.writeStaticString("[")
      for (index, entry) in kept.enumerated() {
        if index > 0 { buffer.writeStaticString(",") }
        buffer.writeBytes(entry)
      }
      buffer.writeStaticString("]")
      buffer.writeBytes(bytes[list.upperBound...])
      return buffer
    }
  }

  private static let streamStates = JSONPointer(tokens: ["global", "stream_states"])

  /// Whether a checkpoint that contains `state` can be parsed again. The state is nested one level deeper there than in
  /// the source's output.
  static func canBeKept(_ state: StateLine) -> Bool {
    var states = SourceStates()
    states.apply(state)
    let note = RunCheckpoint(commit: 0, generation: 0, position: states.array)
    return RunCheckpoint(note.encoded) != nil
  }

  /// The contents of the `--state` file: an array of states, or the state itself for a legacy connector.
  package var document: ByteBuffer {
    if let legacy = entries.first(where: { $0.scope == .legacy }) { return legacy.value }
    var states = self
    states.notes = SourceNotes()
    return states.array
  }

  /// A JSON array that `init(array:)` parses. A legacy state is written as `{"data":…}`.
  var array: ByteBuffer {
    var buffer = ByteBuffer()
    buffer.writeStaticString("[")
    if !notes.isEmpty { notes.state.write(into: &buffer) }
    for (index, entry) in entries.enumerated() {
      if index > 0 || !notes.isEmpty { buffer.writeStaticString(",") }
      if entry.scope == .legacy { buffer.writeStaticString("{\"data\":") }
      buffer.writeImmutableBuffer(entry.value)
      if entry.scope == .legacy { buffer.writeStaticString("}") }
    }
    buffer.writeStaticString("]")
    return buffer
  }

  /// Parses a validated array of `state` objects. Returns nil if any element is not a state.
  package init?(array: UnsafeRawBufferPointer) {
    var isValid = true
    let isArray = JSONScanner.forEachElement(in: array) { range in
      guard let state = StateLine(UnsafeRawBufferPointer(rebasing: array[range])) else {
        isValid = false
        return false
      }
      if state.scope == .stream(SourceNotes.stream),
        let document = try? JSONValue.parse(state.value)
      {
        notes = SourceNotes(state: document)
      } else {
        apply(state)
      }
      return true
    }
    guard isArray, isValid else { return nil }
  }

  package static func == (left: Self, right: Self) -> Bool {
    left.notes == right.notes
      && left.entries.elementsEqual(right.entries) { $0.scope == $1.scope && $0.value == $1.value }
  }
}
