// Converts the body of a webhook to JSON, and takes that JSON apart.
import GatewayCore
import NIOCore
import Wire

enum InboxBody {
  private static let formFieldsMax = 10_000

  /// Returns the body as one line of JSON, or nil if it is neither JSON nor a form.
  /// - Parameter repairs: Is set to the number of unpaired surrogate escapes that were replaced, if there were any.
  static func json(in content: ByteBuffer, type declared: String?, _ repairs: inout Int)
    throws(Problem) -> ByteBuffer?
  {
    let content = withoutByteOrderMark(content)
    if declared == "application/json" { return try repaired(content, &repairs) }
    let type = MediaType(declared ?? AppendBody.unknownType)
    if type.essence == "application/json" || type.isJSONAlias {
      return try repaired(content, &repairs)
    }
    // Senders such as Amazon SNS and `curl -d` send JSON with other content types.
    if let document = document(content, &repairs) { return document }
    return type.isURLEncodedForm ? try form(content, &repairs) : nil
  }

  /// A part of a body. It is JSON, or else an invalid line of NDJSON, which is stored as it came.
  typealias Document = (bytes: ByteBuffer, isJSON: Bool)

  /// Returns each line of NDJSON, or else the result of `json(in:type:_:)`. A body with another content type counts
  /// as NDJSON if every line is a JSON object, because many log drains send `text/plain` or `application/json`.
  /// - Throws: `batch_too_large` for too many lines.
  static func documents(
    in content: ByteBuffer, type declared: String?, _ limits: RequestLimits, _ repairs: inout Int
  ) throws(Problem) -> [Document] {
    let isDeclared = declared.map { MediaType($0).isLines } ?? false
    var text = withoutByteOrderMark(content)
    guard isDeclared || isObject(text) else {
      return try json(in: content, type: declared, &repairs).map { [($0, true)] } ?? []
    }
    var parsed = Result { () throws(NDJSONFault) in try lines(of: text, limits) }
    var replacementCount = 0
    if case .failure(.line) = parsed {
      let repair = SurrogateRepair(text)
      (text, replacementCount) = (repair.text, repair.replacementCount)
      if replacementCount > 0 {
        parsed = Result { () throws(NDJSONFault) in try lines(of: text, limits) }
      }
    }
    switch parsed {
    case .success(let lines) where lines.isEmpty: throw AppendBody.empty
    case .success(let lines) where isDeclared || lines.allSatisfy(isObject):
      repairs = replacementCount
      return lines.map { ($0, true) }
    case .failure(.tooManyRecords): throw Problem(batchOver: limits)
    case .failure where isDeclared:
      repairs = replacementCount
      // One document with line breaks is accepted with any content type.
      if let json = document(text, &repairs) { return [(json, true)] }
      return try salvagedLines(of: text, limits)
    default: return try json(in: content, type: declared, &repairs).map { [($0, true)] } ?? []
    }
  }

  /// An inbox has no dead-letter stream, and a sender would lose its whole batch if one line were rejected.
  private static func salvagedLines(of text: ByteBuffer, _ limits: RequestLimits) throws(Problem)
    -> [Document]
  {
    var (rest, found) = (text, [Document]())
    while rest.readableBytes > 0 {
      let end = rest.withUnsafeReadableBytes { $0.firstIndex(of: UInt8(ascii: "\n")) ?? $0.count }
      guard let line = rest.readSlice(length: end) else { break }
      rest.moveReaderIndex(forwardBy: min(1, rest.readableBytes))
      if line.readableBytesView.allSatisfy({ " \t\r".utf8.contains($0) }) { continue }
      guard found.count < limits.batchRecordsMax else { throw Problem(batchOver: limits) }
      found.append((try? singleLine(line)).map { ($0, true) } ?? (line, false))
    }
    return found
  }

  private static func lines(
    of text: ByteBuffer, _ limits: RequestLimits
  ) throws(NDJSONFault) -> [ByteBuffer] {
    try text.withUnsafeReadableBytes { bytes throws(NDJSONFault) in
      // A line can hold an array of events, so the size limit applies later, to each event.
      let found = try JSONScanner.lines(
        bytes, limits: NDJSONLimits(recordsMax: limits.batchRecordsMax, recordBytesMax: .max))
      var lines: [ByteBuffer] = []
      lines.reserveCapacity(found.count)
      found.forEachRange { range in
        lines.append(
          found.hasCarriageReturns
            ? JSONScanner.flattened(UnsafeRawBufferPointer(rebasing: bytes[range]))
            : text.getSlice(at: text.readerIndex + range.lowerBound, length: range.count)!)
      }
      return lines
    }
  }

  private static func isObject(_ json: ByteBuffer) -> Bool {
    json.withUnsafeReadableBytes { $0.first { $0 > UInt8(ascii: " ") } == UInt8(ascii: "{") }
  }

  private static func withoutByteOrderMark(_ content: ByteBuffer) -> ByteBuffer {
    var content = content
    content.moveReaderIndex(forwardBy: UTF8Check.markLength(content.readableBytesView))
    return content
  }

  private static func repaired(
    _ content: ByteBuffer, _ repairs: inout Int
  ) throws(Problem) -> ByteBuffer {
    do throws(Problem) {
      return try singleLine(content)
    } catch {
      let repair = SurrogateRepair(content)
      guard repair.replacementCount > 0 else { throw error }
      let json = try singleLine(repair.text)
      repairs = repair.replacementCount
      return json
    }
  }

  private static func singleLine(_ content: ByteBuffer) throws(Problem) -> ByteBuffer {
    try content.withUnsafeReadableBytes { bytes throws(Problem) in
      let body = try JSONBody(bytes)
      let isUnchanged = !body.hasLineBreaks && body.value.count == bytes.count
      return isUnchanged ? content : JSONScanner.flattened(body.value)
    }
  }

  /// Returns nil unless `content` is a JSON object or array.
  private static func document(_ content: ByteBuffer, _ repairs: inout Int) -> ByteBuffer? {
    guard let first = content.readableBytesView.first(where: { !" \t\r\n".utf8.contains($0) }),
      "{[".utf8.contains(first)
    else { return nil }
    return try? repaired(content, &repairs)
  }

  /// Returns the decoded fields of a URL-encoded form, in order.
  static func formFields(_ content: ByteBuffer) throws(Problem) -> [(name: String, value: String)] {
    let pairs = content.readableBytesView.split(
      separator: UInt8(ascii: "&"), maxSplits: formFieldsMax)
    guard pairs.count <= formFieldsMax else {
      throw Problem(
        .bodyTooLarge, "A form can have at most \(formFieldsMax) fields.",
        facts: Problem.limit("form_fields_max", formFieldsMax))
    }
    func decoded(_ bytes: ByteBufferView) -> String? {
      String(validating: bytes, as: UTF8.self).flatMap {
        PercentCoding.decoded($0, plusIsSpace: true)
      }
    }
    return try pairs.enumerated().map { index, pair throws(Problem) in
      let sign = pair.firstIndex(of: UInt8(ascii: "=")) ?? pair.endIndex
      guard let name = decoded(pair[..<sign]), let value = decoded(pair[sign...].dropFirst()) else {
        throw Problem(
          .badEncoding,
          "Field \(index + 1) of the form is not percent-encoded UTF-8. To store such bodies, set "
            + "raw on the inbox.")
      }
      return (name, value)
    }
  }

  /// Converts a form to an object of strings, with an array for a repeated name. A form whose only field is `payload`
  /// with a JSON document, as GitHub and Slack send it, becomes that document.
  private static func form(_ content: ByteBuffer, _ repairs: inout Int) throws(Problem)
    -> ByteBuffer
  {
    let pairs = try formFields(content)
    var fields: [(name: String, values: [JSONValue])] = []
    // Keyed by bytes, because strings with different bytes can be equal.
    var positions: [[UInt8]: Int] = [:]
    for (name, value) in pairs {
      if pairs.count == 1, name == "payload",
        let json = document(ByteBuffer(string: value), &repairs)
      {
        return json
      }
      let position = positions[Array(name.utf8)] ?? fields.count
      if position == fields.count {
        positions[Array(name.utf8)] = position
        fields.append((name, []))
      }
      fields[position].values.append(.string(value))
    }
    // `JSONObject` checks each name against all others, which is too slow for this many fields.
    var json = ByteBuffer(string: "{")
    for (index, (name, values)) in fields.enumerated() {
      if index > 0 { json.writeStaticString(",") }
      JSONText.writeEscapedString(name, into: &json)
      json.writeStaticString(":")
      (values.count == 1 ? values[0] : .array(values)).write(into: &json)
    }
    json.writeStaticString("}")
    return json
  }

  // MARK: Parts of validated JSON

  static func hasArray(at pointer: JSONPointer, in json: ByteBuffer) -> Bool {
    json.withUnsafeReadableBytes { bytes in
      JSONScanner.locate(pointer, in: bytes).map { bytes[$0.lowerBound] } == UInt8(ascii: "[")
    }
  }

  /// Returns the elements of the array at `pointer`, or nil if there is no array.
  /// - Throws: If there are more elements than one append can have records.
  static func elements(
    at pointer: JSONPointer, in json: ByteBuffer, _ limits: RequestLimits
  ) throws(Problem) -> [ByteBuffer]? {
    try json.withUnsafeReadableBytes { bytes throws(Problem) in
      guard let array = JSONScanner.locate(pointer, in: bytes) else { return nil }
      var elements: [ByteBuffer] = []
      let isArray = JSONScanner.forEachElement(in: UnsafeRawBufferPointer(rebasing: bytes[array])) {
        let start = json.readerIndex + array.lowerBound + $0.lowerBound
        elements.append(json.getSlice(at: start, length: $0.count)!)
        return elements.count <= limits.batchRecordsMax
      }
      guard elements.count <= limits.batchRecordsMax else { throw Problem(batchOver: limits) }
      return isArray ? elements : nil
    }
  }

  /// Returns `json` with the array at `pointer` emptied, or nil if the array is all that it contains.
  static func envelope(around pointer: JSONPointer, in json: ByteBuffer) -> ByteBuffer? {
    json.withUnsafeReadableBytes { bytes in
      JSONScanner.locate(pointer, in: bytes).flatMap {
        SplitDocument.envelope([SplitDocument.sides(of: $0, in: bytes)])
      }
    }
  }

  /// Returns an object without the members `names`. Other values are returned unchanged.
  static func removing(_ names: [String], from json: ByteBuffer) -> ByteBuffer {
    if names.isEmpty { return json }
    return json.withUnsafeReadableBytes { bytes in
      var kept = ByteBuffer(string: "{")
      let isObject = JSONScanner.forEachMember(in: bytes) { name, range in
        if names.contains(name) { return true }
        if kept.readableBytes > 1 { kept.writeStaticString(",") }
        JSONText.writeEscapedString(name, into: &kept)
        kept.writeStaticString(":")
        kept.writeBytes(UnsafeRawBufferPointer(rebasing: bytes[range]))
        return true
      }
      kept.writeStaticString("}")
      return isObject ? kept : json
    }
  }
}
