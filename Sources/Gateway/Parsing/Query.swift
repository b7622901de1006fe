// Parses and validates a query string. Unknown and repeated parameters are rejected.
import Engine
import NIOCore
import Wire

struct Query {
  private var items: [(name: String, value: String)] = []

  init() {}

  init(_ raw: String, known: [String]) throws(Problem) {
    for part in raw.utf8.split(separator: UInt8(ascii: "&")) {
      let equals = part.firstIndex(of: UInt8(ascii: "=")) ?? part.endIndex
      let rawName = Substring(part[..<equals])
      let rawValue = equals == part.endIndex ? "" : Substring(part[part.index(after: equals)...])
      guard let name = PercentCoding.decoded(rawName, plusIsSpace: true),
        let value = PercentCoding.decoded(rawValue, plusIsSpace: true)
      else {
        throw Problem(
          .badParameter, "The query string has invalid percent-encoding or is not valid UTF-8.",
          facts: [("parameter", .text(String(rawName)))])
      }
      guard known.contains(name) else {
        let hint =
          known.isEmpty
          ? "This endpoint has no query parameters."
          : "Valid parameters: \(known.joined(separator: ", "))."
        throw Problem(
          .unknownField, "Unknown query parameter \(name). \(hint)",
          facts: [("parameter", .text(name))])
      }
      guard self[name] == nil else {
        throw Self.invalid(name, "The parameter appears more than once.")
      }
      items.append((name, value))
    }
  }

  /// The decoded value of a parameter. It is empty if the parameter has no value, and nil if it is absent.
  subscript(name: String) -> String? { items.first { $0.name == name }?.value }

  static func invalid(_ name: String, _ reason: String) -> Problem {
    Problem(.badParameter, "\(name): \(reason)", facts: [("parameter", .text(name))])
  }

  func integer(_ name: String, in range: ClosedRange<Int>) throws(Problem) -> Int? {
    guard let text = self[name] else { return nil }
    guard let value = Int(decimal: text), range.contains(value) else {
      throw Self.invalid(
        name, "The value must be an integer from \(range.lowerBound) to \(range.upperBound).")
    }
    return value
  }

  func flag(_ name: String) throws(Problem) -> Bool? {
    switch self[name] {
    case nil: nil
    case "true": true
    case "false": false
    default: throw Self.invalid(name, "The value must be true or false.")
    }
  }

  /// Parses a duration such as `30s`, from zero to `max`.
  func duration(_ name: String, max: Duration) throws(Problem) -> Duration? {
    guard let text = self[name] else { return nil }
    guard let value = DurationText.parse(text), value >= .zero, value <= max else {
      throw Self.invalid(
        name, "The value must be a duration such as 30s, up to \(DurationText.format(max)).")
    }
    return value
  }
}

/// Percent-encoding, RFC 3986 §2.1.
enum PercentCoding {
  /// Returns the decoded text, or nil if an escape is invalid or the result is not UTF-8.
  static func decoded(_ raw: some StringProtocol, plusIsSpace: Bool) -> String? {
    let bytes = raw.utf8
    let plus = UInt8(ascii: "+")
    if !bytes.contains(where: { $0 == UInt8(ascii: "%") || (plusIsSpace && $0 == plus) }) {
      return String(raw)
    }
    var decoded: [UInt8] = []
    decoded.reserveCapacity(bytes.count)
    var iterator = bytes.makeIterator()
    while let byte = iterator.next() {
      if byte == UInt8(ascii: "%") {
        guard let high = iterator.next().flatMap(nibble), let low = iterator.next().flatMap(nibble)
        else { return nil }
        decoded.append(high << 4 | low)
      } else {
        decoded.append(plusIsSpace && byte == plus ? UInt8(ascii: " ") : byte)
      }
    }
    return String(validating: decoded, as: UTF8.self)
  }

  private static func nibble(_ digit: UInt8) -> UInt8? {
    switch digit {
    case UInt8(ascii: "0")...UInt8(ascii: "9"): digit - UInt8(ascii: "0")
    case UInt8(ascii: "a")...UInt8(ascii: "f"): digit - UInt8(ascii: "a") + 10
    case UInt8(ascii: "A")...UInt8(ascii: "F"): digit - UInt8(ascii: "A") + 10
    default: nil
    }
  }
}

extension Request {
  /// Whether a PUT has `If-None-Match: *`, and so must not accept an existing resource.
  /// - Throws: `bad_header` for any other precondition.
  func createsOnly() throws(Problem) -> Bool {
    guard try header("if-match") == nil else {
      throw Problem(
        .badHeader,
        "If-Match is not supported on PUT, which never modifies an existing resource. Use it with "
          + "PATCH or DELETE.",
        facts: [("header", .text("if-match"))])
    }
    guard let condition = try header("if-none-match") else { return false }
    guard condition.trimmed() == "*" else {
      throw Problem(
        .badHeader, "On PUT, If-None-Match must be *, which means create only.",
        facts: [("header", .text("if-none-match"))])
    }
    return true
  }

  /// Returns the revision that `If-Match` requires, or nil if any revision is acceptable.
  /// - Throws: `revision_mismatch` if `version` does not match.
  func expectedRevision(
    of version: EntryVersion, _ kind: Engine.CatalogKind
  ) throws(Problem) -> Revision? {
    guard let condition = try header("if-match") else { return nil }
    let tags = EntityTags(condition)
    if tags.isAny { return nil }
    guard tags.matchesStrongly(EntityTags.tag(of: version)) else {
      throw Problem(.revisionMismatch(version), of: kind)
    }
    return version.revision
  }
}

/// The entity tags in a precondition header (RFC 9110 §8.8.3).
struct EntityTags {
  /// Returns the ETag of a catalog entry. ETags never repeat, even if the resource is deleted and recreated.
  static func tag(of version: EntryVersion) -> String {
    "\"\(version.incarnation)-\(version.revision)\""
  }

  let isAny: Bool
  private let tags: [String]

  init(_ text: String) {
    isAny = text.trimmed() == "*"
    tags = text.split(separator: ",").map { $0.trimmed() }
  }

  /// The comparison for If-Match, in which a weak tag never matches.
  func matchesStrongly(_ tag: String) -> Bool { isAny || tags.contains(tag) }
  /// The comparison for If-None-Match.
  func matchesWeakly(_ tag: String) -> Bool {
    isAny || tags.contains(tag) || tags.contains("W/" + tag)
  }
}

struct Page {
  let size: Int
  /// The key of the last item on the previous page.
  let after: String?

  static let sizeDefault = 100
  static let sizeMax = 1000
  /// The prefix that identifies the format of a page token.
  private static let version = "p1:"

  static let invalidToken = Problem(
    .badPageToken, "page_token must be the next_page_token of the previous page.",
    facts: [("parameter", .text("page_token"))])

  init(_ query: Query) throws(Problem) {
    size = try query.integer("page_size", in: 1...Self.sizeMax) ?? Self.sizeDefault
    guard let token = query["page_token"], !token.isEmpty else {
      after = nil
      return
    }
    guard let bytes = Base64.decode(token, .url),
      let text = String(validating: bytes, as: UTF8.self), text.hasPrefix(Self.version)
    else { throw Self.invalidToken }
    after = String(text.dropFirst(Self.version.count))
  }

  /// Writes a list response. `next` is the key of the last item if more items follow.
  func write<Items: Sequence>(
    _ items: Items, next: String?, into buffer: inout ByteBuffer,
    _ writeItem: (Items.Element, inout ByteBuffer) -> Void
  ) {
    buffer.writeString("{\"items\":[")
    var isFirst = true
    for item in items {
      if !isFirst { buffer.writeString(",") }
      writeItem(item, &buffer)
      isFirst = false
    }
    buffer.writeString("],\"next_page_token\":\"")
    if let next {
      ByteBuffer(string: Self.version + next).withUnsafeReadableBytes {
        Base64.encode($0, .url, into: &buffer)
      }
    }
    buffer.writeString("\"}")
  }
}
