// Parses `application/vnd.millrace.records+json`: a list of records, each with a key, headers and a value.
import GatewayCore
import NIOCore
import Wire

struct EnvelopeParser {
  private let bytes: UnsafeRawBufferPointer
  private let hasLineBreaks: Bool
  private let limits: RequestLimits
  private var parts: RecordParts
  /// A reusable buffer for values whose line breaks must be removed.
  private var scratch = ByteBuffer()

  /// - Throws: `bad_json`.
  init(_ bytes: UnsafeRawBufferPointer, _ limits: RequestLimits, contentType: String?)
    throws(Problem)
  {
    // A copy must accept every record that the Durable Streams protocol can store.
    let surrogates = contentType.flatMap { MediaType.parameter("surrogates", in: $0) }
    let body = try JSONBody(bytes, allowsUnpairedSurrogates: surrogates == "keep")
    self.bytes = body.value
    hasLineBreaks = body.hasLineBreaks
    self.limits = limits
    parts = RecordParts(limits)
  }

  mutating func read(into partitioner: inout RecordPartitioner) throws(Problem) {
    var records: Range<Int>?
    let isObject = try JSONScanner.forEachMember(in: bytes) { name, range throws(Problem) in
      guard name == "records" else {
        throw JSONFields.unknown(JSONFields.pointer("", name), known: ["records"])
      }
      guard records == nil else { throw JSONFields.duplicate("/records") }
      records = range
      return true
    }
    guard isObject else { throw JSONFields.wrongType("", "an object") }
    guard let records else {
      throw Problem(
        .missingField, "The body must have the form {\"records\":[…]}.",
        facts: [("pointer", .text("/records"))])
    }
    let list = UnsafeRawBufferPointer(rebasing: bytes[records])
    var index = 0
    let isArray = try JSONScanner.forEachElement(in: list) { range throws(Problem) in
      try readRecord(
        UnsafeRawBufferPointer(rebasing: list[range]), index, into: &partitioner)
      index += 1
      return true
    }
    guard isArray else { throw JSONFields.wrongType("/records", "an array") }
  }

  private static let known = ["key", "headers", "value", "value_base64", "content_type"]

  private mutating func readRecord(
    _ record: UnsafeRawBufferPointer, _ index: Int, into partitioner: inout RecordPartitioner
  ) throws(Problem) {
    parts.removeAll()
    var members: [Range<Int>?] = Array(repeating: nil, count: Self.known.count)
    let isObject = try JSONScanner.forEachMember(in: record) { name, range throws(Problem) in
      guard let field = Self.known.firstIndex(of: name) else {
        throw JSONFields.unknown(
          JSONFields.pointer("/records/\(index)", name), known: Self.known)
      }
      guard members[field] == nil else { throw JSONFields.duplicate("/records/\(index)/\(name)") }
      members[field] = range
      return true
    }
    guard isObject else { throw JSONFields.wrongType("/records/\(index)", "an object") }
    func member(_ field: Int) -> UnsafeRawBufferPointer? {
      members[field].map { UnsafeRawBufferPointer(rebasing: record[$0]) }
    }
    if let key = member(0), key[0] != UInt8(ascii: "n") {
      parts.setKey(try Self.string(key, index, "key"))
    }
    if let headers = member(1) { try readHeaders(headers, index) }
    try readValue(
      json: member(2), base64: member(3), contentType: member(4), index, into: &partitioner)
  }

  private mutating func readHeaders(
    _ headers: UnsafeRawBufferPointer, _ index: Int
  ) throws(Problem) {
    var parts = RecordParts(limits)
    swap(&parts, &self.parts)
    defer { swap(&parts, &self.parts) }
    let isObject = try JSONScanner.forEachMember(in: headers) { name, range throws(Problem) in
      let value = UnsafeRawBufferPointer(rebasing: headers[range])
      let text = try Self.string(value, index, "headers" + JSONFields.pointer("", name))
      try parts.addHeader(
        name.utf8, text, record: index,
        repeated: JSONFields.duplicate("/records/\(index)/headers" + JSONFields.pointer("", name)))
      return true
    }
    guard isObject else {
      throw JSONFields.wrongType("/records/\(index)/headers", "an object of strings")
    }
  }

  private mutating func readValue(
    json: UnsafeRawBufferPointer?, base64: UnsafeRawBufferPointer?,
    contentType: UnsafeRawBufferPointer?, _ index: Int, into partitioner: inout RecordPartitioner
  ) throws(Problem) {
    let pointer = "/records/\(index)"
    if let json {
      guard base64 == nil, contentType == nil else {
        throw JSONFields.badValue(
          pointer, "value cannot be combined with value_base64 or content_type.")
      }
      if !hasLineBreaks {
        return parts.isEmpty ? try partitioner.addPlain(json) : try partitioner.add(json, parts)
      }
      scratch.clear()
      JSONScanner.writeFlattened(json, into: &scratch)
      return try scratch.withUnsafeReadableBytes { value throws(Problem) in
        try partitioner.add(value, parts)
      }
    }
    guard let base64 else {
      throw Problem(
        .missingField, "\(pointer) requires value or value_base64.",
        facts: [("pointer", .text(pointer + "/value"))])
    }
    let text = try Self.string(base64, index, "value_base64")
    guard let value = text.withUnsafeBytes({ Base64.decode($0) }) else {
      throw JSONFields.badValue(
        pointer + "/value_base64", "the value must be base64 (RFC 4648 §4), padded with =.")
    }
    var type = Array(AppendBody.unknownType.utf8)
    if let contentType { type = try Self.string(contentType, index, "content_type") }
    // The content type is later sent as a header value, so it must be printable ASCII.
    guard !type.isEmpty, type.allSatisfy({ (0x20...0x7e).contains($0) }) else {
      throw JSONFields.badValue(pointer + "/content_type", "the value must be a media type.")
    }
    parts.setContentType(type)
    try value.withUnsafeBufferPointer { value throws(Problem) in
      try partitioner.add(UnsafeRawBufferPointer(value), parts)
    }
  }

  private static func string(
    _ value: UnsafeRawBufferPointer, _ index: Int, _ name: String
  ) throws(Problem) -> [UInt8] {
    guard value[0] == UInt8(ascii: "\"") else {
      throw JSONFields.wrongType("/records/\(index)/\(name)", "a string")
    }
    return JSONScanner.unescaped(value)
  }

}
