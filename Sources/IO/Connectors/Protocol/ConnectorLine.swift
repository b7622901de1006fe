// Parses one line of a connector's output. Records and states stay slices, and other messages become JSON trees.
//
// Record data and states are passed on byte for byte, so that no number loses precision in a Double.
import Wire

/// The slices point into the line and are valid only as long as it is.
package enum ConnectorLine {
  case record(RecordLine)
  case state(StateLine)
  case message(type: String, JSONValue)
  /// The line is not a protocol message and is only logged.
  case other(JSONFault?)
}

package struct RecordLine {
  var stream: StreamName
  /// A validated JSON value.
  var data: UnsafeRawBufferPointer
  var emittedAt: UnsafeRawBufferPointer?
  /// Lists the fields that the source has nulled or truncated.
  var meta: UnsafeRawBufferPointer?
  /// Whether the data has carriage returns between its tokens, which must be removed.
  var hasLineBreaks: Bool
  /// True if the source wrote invalid JSON, which `JSONRepair` repaired.
  var isRepaired = false
}

package struct StateLine {
  enum Scope: Hashable, Sendable {
    case stream(StreamName)
    case global
    /// A state of the entire source, from a connector that predates state types.
    case legacy
  }
  var scope: Scope
  /// The value to give back to the source: the `state` object, or a legacy state's `data`.
  var value: UnsafeRawBufferPointer
}

extension ConnectorLine {
  /// Parses a line, which can contain arbitrary bytes.
  package static func read(_ line: UnsafeRawBufferPointer) -> ConnectorLine {
    let extent: JSONExtent
    do throws(JSONFault) {
      extent = try JSONScanner.extent(line)
    } catch {
      return .other(error)
    }
    var type: String?
    var record: UnsafeRawBufferPointer?
    var state: UnsafeRawBufferPointer?
    JSONScanner.forEachMember(in: line) { name, range in
      let value = UnsafeRawBufferPointer(rebasing: line[range])
      switch name {
      case "type": type = value.asText
      case "record": record = value
      case "state": state = value
      default: break
      }
      return true
    }
    switch type {
    case "RECORD":
      if let record, let read = RecordLine(record, hasLineBreaks: extent.hasLineBreaks) {
        return .record(read)
      }
    case "STATE":
      if let state, let read = StateLine(state) { return .state(read) }
    case let type?:
      do throws(JSONFault) {
        return .message(type: type, try JSONRepair.tree(line))
      } catch {
        return .other(error)
      }
    case nil: break
    }
    return .other(nil)
  }
}

extension RecordLine {
  fileprivate init?(_ record: UnsafeRawBufferPointer, hasLineBreaks: Bool) {
    var name: String?
    var namespace: String?
    var data: UnsafeRawBufferPointer?
    var emittedAt: UnsafeRawBufferPointer?
    var meta: UnsafeRawBufferPointer?
    JSONScanner.forEachMember(in: record) { member, range in
      let value = UnsafeRawBufferPointer(rebasing: record[range])
      switch member {
      case "stream": name = value.asText
      case "namespace": namespace = value.asText
      case "data": data = value
      case "emitted_at": emittedAt = value
      case "meta": meta = value
      default: break
      }
      return true
    }
    guard let name, let data else { return nil }
    self.init(
      stream: StreamName(namespace: namespace, name: name), data: data, emittedAt: emittedAt,
      meta: meta, hasLineBreaks: hasLineBreaks)
  }

  /// Describes each field whose value the source could not provide, without quoting the record.
  var changedFields: [String] {
    let changes = meta.flatMap { try? JSONRepair.tree($0) }?["changes"]?.asArray ?? []
    return changes.map {
      "The source has \($0["change"]?.asString?.lowercased() ?? "changed") the field "
        + "\($0["field"]?.asString ?? "(unnamed)") in records of \(stream), with the reason "
        + "\($0["reason"]?.asString ?? "(none)")."
    }
  }
}

extension StateLine {
  /// Parses a `state` object.
  init?(_ state: UnsafeRawBufferPointer) {
    var type: String?
    var descriptor: StreamName?
    var data: UnsafeRawBufferPointer?
    JSONScanner.forEachMember(in: state) { member, range in
      let value = UnsafeRawBufferPointer(rebasing: state[range])
      switch member {
      case "type", "state_type": type = value.asText
      case "data": data = value
      case "stream": descriptor = Self.stream(of: value)
      default: break
      }
      return true
    }
    switch type {
    case "STREAM":
      guard let descriptor else { return nil }
      self.init(scope: .stream(descriptor), value: state)
    case "GLOBAL": self.init(scope: .global, value: state)
    case nil, "LEGACY":
      guard let data else { return nil }
      self.init(scope: .legacy, value: data)
    default: return nil
    }
  }

  /// Returns the stream that a state's `stream_descriptor` names.
  static func stream(of state: UnsafeRawBufferPointer) -> StreamName? {
    guard let range = JSONScanner.locate(Self.descriptor, in: state),
      let tree = try? JSONValue.parse(UnsafeRawBufferPointer(rebasing: state[range]))
    else { return nil }
    return StreamName(tree)
  }

  private static let descriptor = JSONPointer(tokens: ["stream_descriptor"])
}

extension JSONValue {
  /// The configuration fields that a CONTROL message changes. Nil for other messages, and if they are not an object.
  package var renewedConfig: JSONValue? {
    let control = self["control"]
    guard let type = control?["type"]?.asString, type != "CONNECTOR_CONFIG" else {
      return control?["connectorConfig"]?["config"]?.asObject.map(JSONValue.object)
    }
    return nil
  }
}
