// Follows paths such as `$.items[0]."unit price"` through JSON text.
import Wire

enum JSONPath {
  /// Returns the value at `path`, or nil if there is none. Of repeated names, the last one counts.
  static func locate(_ path: RawBytes, in json: RawBytes?) throws(SQLError) -> RawBytes? {
    guard path.first == UInt8(ascii: "$"), let found = follow(path, from: 1, in: json) else {
      throw SQLError(.failed, explainInvalid(path.string))
    }
    return found
  }

  /// Resolves the right operand of `->` and `->>`: a path, a member's name, or a path without its leading `$.`.
  static func locate(abbreviated path: RawBytes, in json: RawBytes) throws(SQLError) -> RawBytes? {
    let second = path.count > 1 ? Unicode.Scalar(path[1]) : "."
    if path.first == UInt8(ascii: "$"), second == "." || second == "[" {
      return try locate(path, in: json)
    }
    if let value = JSONMembers.value(named: path, in: json) { return value }
    if JSONMembers(json)?.isObject == false, let index = Int(path.string) {
      return element(index, of: json)
    }
    return follow(path, from: 0, in: json) ?? nil
  }

  /// Returns a name that the document has in place of the first one of the path that it lacks.
  static func similarName(to path: RawBytes, in json: RawBytes) -> String? {
    var object = json
    for part in path.split(separator: UInt8(ascii: ".")) where !part.elementsEqual("$".utf8) {
      let name = RawBytes(rebasing: part)
      guard let value = JSONMembers.value(named: name, in: object) else {
        return JSONMembers.name(similarTo: name, in: object)
      }
      object = value
    }
    return nil
  }

  static func isValid(_ path: RawBytes) -> Bool { follow(path, from: 1, in: nil) != nil }

  static func explainInvalid(_ path: String) -> String {
    "Invalid JSON path '\(path.prefix(100))'. A path looks like '$.items[0].price'."
  }

  /// A negative index counts from the end.
  static func element(_ index: Int, of json: RawBytes) -> RawBytes? {
    guard var elements = JSONMembers(json), !elements.isObject else { return nil }
    var remaining = index < 0 ? elements.count + index : index
    while remaining >= 0, let element = elements.next() {
      if remaining == 0 { return element.value }
      remaining -= 1
    }
    return nil
  }

  /// Returns nil if the path is invalid, whatever the document contains, and `.some(nil)` if there is no value.
  private static func follow(_ path: RawBytes, from start: Int, in json: RawBytes?) -> RawBytes?? {
    var (position, current) = (start, json)
    guard !path.isEmpty else { return nil }
    while position < path.count {
      if path[position] == UInt8(ascii: "[") {
        guard let close = path[position...].firstIndex(of: UInt8(ascii: "]")),
          let index = index(path.part(from: position + 1, to: close))
        else { return nil }
        current = current.flatMap { element(index, of: $0) }
        position = close + 1
        continue
      }
      if position > 0 {
        guard path[position] == UInt8(ascii: "."), position + 1 < path.count else { return nil }
        position += 1
      }
      let name: RawBytes
      if path[position] == UInt8(ascii: "\"") {
        guard let close = path[(position + 1)...].firstIndex(of: UInt8(ascii: "\"")) else {
          return nil
        }
        name = path.part(from: position + 1, to: close)
        position = close + 1
      } else {
        let end = path[position...].firstIndex {
          $0 == UInt8(ascii: ".") || $0 == UInt8(ascii: "[")
        }
        name = path.part(from: position, to: end ?? path.count)
        guard !name.isEmpty else { return nil }
        position += name.count
      }
      current = current.flatMap { JSONMembers.value(named: name, in: $0) }
    }
    return .some(current)
  }

  /// Parses `3`, or `#-1` for the last element.
  private static func index(_ text: RawBytes) -> Int? {
    let isFromEnd = text.starts(with: "#-".utf8)
    let digits = text.dropFirst(isFromEnd ? 2 : 0)
    if text.elementsEqual("#".utf8) { return .max }
    guard (1...18).contains(digits.count), digits.allSatisfy({ $0 &- 0x30 <= 9 }) else {
      return nil
    }
    let number = digits.reduce(0) { $0 * 10 + Int($1 - 0x30) }
    return isFromEnd ? (number == 0 ? .max : -number) : number
  }
}
