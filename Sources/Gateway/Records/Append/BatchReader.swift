// Parses a batch one record at a time, so that an invalid record can be dead-lettered while the others are stored.
import Glibc
import GatewayCore
import NIOCore
import Wire

/// Also reads the formats that `AppendBody` has no faster path for. Each byte of the body, apart from whitespace and
/// separators, ends up in a record, an envelope or a dead letter, unless `read` throws.
struct BatchReader {
  private typealias Bytes = UnsafeRawBufferPointer

  /// Envelopes and the headers of dead letters can make the records this many times as large as the largest body.
  private static let growthMax = 4

  var partitioner: RecordPartitioner
  /// Nil if an invalid record fails the request.
  var deadLetters: DeadLetterFrames?
  private let keyPointer: JSONPointer?
  private let limits: RequestLimits
  private var parts: RecordParts
  private var recordBytes = 0

  init(
    _ partitioner: consuming RecordPartitioner, _ deadLetters: consuming DeadLetterFrames?,
    keyPointer: JSONPointer?, _ limits: RequestLimits
  ) {
    self.partitioner = partitioner
    self.deadLetters = deadLetters
    self.keyPointer = keyPointer
    self.limits = limits
    parts = RecordParts(limits)
  }

  /// - Parameter split: Required for the format `json`.
  mutating func read(
    _ body: UnsafeRawBufferPointer, as format: AppendFormat, split: JSONPointer?
  ) throws(Problem) {
    if let split {
      try readElements(body, at: split)
    } else if format == .concatenated {
      try readConcatenated(body)
    } else {
      try readLines(body, areText: format == .textLines)
    }
    guard count > 0 else { throw AppendBody.empty }
  }

  private var count: Int { partitioner.count + (deadLetters?.count ?? 0) }

  // MARK: Formats

  private mutating func readLines(_ body: Bytes, areText: Bool) throws(Problem) {
    let lineLimits = NDJSONLimits(
      recordsMax: limits.batchRecordsMax, recordBytesMax: limits.recordBytesMax)
    if !areText, keyPointer == nil, let lines = try? JSONScanner.lines(body, limits: lineLimits),
      partitioner.add(lines, of: body)
    {
      return
    }
    var (start, number) = (0, 0)
    while start < body.count {
      let end = Self.lineEnd(in: body, from: start)
      var line = body[start..<end]
      (start, number) = (end + 1, number + 1)
      if line.last == UInt8(ascii: "\r") { line = line.dropLast() }
      if areText {
        if !line.isEmpty { try addText(Bytes(rebasing: line), at: .line(number)) }
      } else {
        line = line.dropFirst(UTF8Check.markLength(line))
        try addUnchecked(Bytes(rebasing: line), at: .line(number))
      }
    }
  }

  /// An object or array ends at its closing bracket, and anything else at the end of its line.
  private mutating func readConcatenated(_ body: Bytes) throws(Problem) {
    var position = 0
    while let start = body[position...].firstIndex(where: { !Self.isSpace($0) }) {
      let isNested = body[start] == UInt8(ascii: "{") || body[start] == UInt8(ascii: "[")
      position =
        isNested
        ? min(Self.delimiter(in: body, from: start + 1, stopsAtComma: false) + 1, body.count)
        : Self.lineEnd(in: body, from: start)
      try addUnchecked(Bytes(rebasing: body[start..<position]), at: .record(count))
    }
  }

  private mutating func readElements(_ body: Bytes, at pointer: JSONPointer) throws(Problem) {
    let json: JSONBody
    do throws(Problem) { json = try JSONBody(body) } catch {
      guard deadLetters != nil, pointer.tokens.isEmpty, let array = Self.content(ofArray: body)
      else { return try reject(body, error, at: .onlyRecord, isJSON: false) }
      return try readInvalidArray(array)
    }
    guard json.hasLineBreaks else { return try readElements(of: json.value, at: pointer) }
    try JSONScanner.flattened(json.value).withUnsafeReadableBytes { value throws(Problem) in
      try readElements(of: value, at: pointer)
    }
  }

  private mutating func readElements(of json: Bytes, at pointer: JSONPointer) throws(Problem) {
    let document = SplitDocument(json: json, at: pointer)
    guard document.hasArray else {
      let problem = JSONFields.wrongType(pointer.description, "an array, because split names it")
      return try reject(json, problem, at: .onlyRecord, isJSON: true)
    }
    try document.forEach { element, envelope throws(Problem) in
      try add(element, envelope: envelope, at: .record(count))
    }
  }

  /// Salvages the valid elements, for example if one has a string that is not UTF-8.
  private mutating func readInvalidArray(_ content: Bytes) throws(Problem) {
    var start = 0
    while start < content.count {
      let end = Self.delimiter(in: content, from: start, stopsAtComma: true)
      try addUnchecked(Bytes(rebasing: content[start..<end]), at: .record(count))
      start = end + 1
    }
  }

  // MARK: Boundaries in text that may be invalid

  private static func isSpace(_ byte: UInt8) -> Bool {
    byte == 0x20 || byte == 0x0A || byte == 0x0D || byte == 0x09
  }

  private static func lineEnd(in body: Bytes, from start: Int) -> Int {
    let base = body.baseAddress!
    return memchr(base + start, 0x0A, body.count - start).map { UnsafeRawPointer($0) - base }
      ?? body.count
  }

  /// Returns the position of the first unmatched closing bracket or top-level comma outside strings, or the end.
  private static func delimiter(in text: Bytes, from start: Int, stopsAtComma: Bool) -> Int {
    var (position, depth, isInString) = (start, 0, false)
    while position < text.count {
      switch text[position] {
      case UInt8(ascii: "\""): isInString.toggle()
      case UInt8(ascii: "\\") where isInString: position += 1
      case _ where isInString: break
      case UInt8(ascii: "{"), UInt8(ascii: "["): depth += 1
      case UInt8(ascii: "}"), UInt8(ascii: "]"):
        if depth == 0 { return position }
        depth -= 1
      case UInt8(ascii: ",") where stopsAtComma && depth == 0: return position
      default: break
      }
      position += 1
    }
    return text.count
  }

  /// Returns the text between the brackets, if the body has the outline of one array.
  private static func content(ofArray body: Bytes) -> Bytes? {
    guard let first = body.firstIndex(where: { !isSpace($0) }), body[first] == UInt8(ascii: "["),
      let last = body.lastIndex(where: { !isSpace($0) }), body[last] == UInt8(ascii: "]"),
      delimiter(in: body, from: first + 1, stopsAtComma: false) == last
    else { return nil }
    return Bytes(rebasing: body[(first + 1)..<last])
  }

  // MARK: Records

  /// Validates and adds one JSON value. Ignores a text of only whitespace.
  private mutating func addUnchecked(_ text: Bytes, at place: AppendBody.Location) throws(Problem) {
    guard text.contains(where: { !Self.isSpace($0) }) else { return }
    let extent: JSONExtent
    do throws(JSONFault) { extent = try JSONScanner.extent(text) } catch {
      return try reject(text, place.locating(Problem(parseError: error)), at: place, isJSON: false)
    }
    let value = Bytes(rebasing: text[extent.range])
    guard extent.hasLineBreaks else { return try add(value, envelope: nil, at: place) }
    try JSONScanner.flattened(value).withUnsafeReadableBytes { value throws(Problem) in
      try add(value, envelope: nil, at: place)
    }
  }

  private mutating func add(
    _ value: Bytes, envelope: ByteBuffer?, at place: AppendBody.Location
  ) throws(Problem) {
    parts.removeAll()
    if let keyPointer {
      do throws(Problem) {
        try AppendBody.withKey(of: value, keyPointer, at: place) { parts.setKey($0) }
      } catch {
        return try reject(value, error, at: place, isJSON: true, envelope: envelope)
      }
    }
    try envelope?.withUnsafeReadableBytes { text throws(Problem) in
      try parts.addHeader(
        SplitDocument.envelopeHeader.utf8, text,
        repeated: Problem(.badHeader, "A record header appears more than once."))
    }
    try store(value, at: place, isJSON: true, envelope: envelope)
  }

  private mutating func addText(_ line: Bytes, at place: AppendBody.Location) throws(Problem) {
    parts.removeAll()
    parts.setContentType(UploadOptions.textType.utf8)
    try store(line, at: place, isJSON: false, envelope: nil)
  }

  /// Adds a record with `parts`.
  private mutating func store(
    _ value: Bytes, at place: AppendBody.Location, isJSON: Bool, envelope: ByteBuffer?
  ) throws(Problem) {
    let bytes = value.count + parts.byteCount
    guard bytes <= limits.recordBytesMax else {
      let problem = place.locating(Problem(recordOver: limits, bytes: bytes, facts: []))
      return try reject(
        value, problem, at: place, isJSON: isJSON, key: parts.keyBytes, envelope: envelope)
    }
    do {
      try parts.isEmpty ? partitioner.addPlain(value) : partitioner.add(value, parts)
    } catch {
      guard error.errorCode != .batchTooLarge else { throw error }
      return try reject(
        value, place.locating(error), at: place, isJSON: isJSON, key: parts.keyBytes,
        envelope: envelope)
    }
    recordBytes += bytes
    try checkTotals()
  }

  private mutating func reject(
    _ value: Bytes, _ problem: Problem, at place: AppendBody.Location, isJSON: Bool,
    key: [UInt8]? = nil, envelope: ByteBuffer? = nil
  ) throws(Problem) {
    guard deadLetters != nil else { throw problem }
    deadLetters!.add(value, problem, at: place, isJSON: isJSON, key: key, envelope: envelope)
    try checkTotals()
  }

  private func checkTotals() throws(Problem) {
    guard count <= limits.batchRecordsMax else { throw Problem(batchOver: limits) }
    let bytesMax = Self.growthMax * max(limits.bodyBytesMax, 1 << 20)
    guard recordBytes + (deadLetters?.byteCount ?? 0) > bytesMax else { return }
    throw Problem(
      .batchTooLarge,
      "With their headers, the records of this request exceed \(bytesMax) bytes. Send fewer "
        + "records per request, or raise --body-bytes-max.",
      facts: Problem.limit("batch_bytes_max", bytesMax))
  }
}
