// Parses the request headers that affect an append, in a single pass.
import GatewayCore
import NIOCore
import Wire

package struct AppendHeaders {
  package var contentType: String?
  var contentEncoding: String?
  var key: String?
  /// The `Record-Header-NAME` headers in request order, with lower-case names and without the prefix.
  var recordHeaders: [(name: String, value: String)] = []
  /// The `ce-NAME` headers of a CloudEvent in binary mode, without the prefix.
  var eventAttributes: [(name: String, value: String)] = []
  var producerID: String?
  var producerEpoch: String?
  var producerSequence: String?
  var idempotencyKey: String?
  var ifMatch: String?
  var streamClosed: String?
  var streamSequence: String?
  /// Whether the digest of the request serves as its idempotency key.
  var deduplicatesBody = false
  /// The query parameters that change how the body is divided into records, for the digest.
  var parsing: String?
  /// The W3C Trace Context header.
  private var traceParent: String?

  init() {}

  /// - Throws: `bad_header` if a header is repeated.
  package init(_ headers: Headers) throws(Problem) {
    for (name, value) in headers.fields {
      switch AppendField(name) {
      case nil: break
      case .ifMatch: try Self.set(&ifMatch, name, value)
      case .key: try Self.set(&key, name, value)
      case .producerID: try Self.set(&producerID, name, value)
      case .traceParent: traceParent = value
      case .contentType: if !value.isEmpty { try Self.set(&contentType, name, value) }
      case .producerSequence: try Self.set(&producerSequence, name, value)
      case .producerEpoch: try Self.set(&producerEpoch, name, value)
      case .idempotencyKey: try Self.set(&idempotencyKey, name, value)
      case .contentEncoding: try Self.set(&contentEncoding, name, value)
      case .streamClosed: try Self.set(&streamClosed, name, value)
      case .streamSequence: try Self.set(&streamSequence, name, value)
      case .eventAttribute:
        let short = String(name.dropFirst(AppendField.eventPrefix.count))
        try Self.add(short, name, value, to: &eventAttributes)
      case .recordHeader:
        let short = String(name.dropFirst(AppendField.recordPrefix.count))
        guard !short.isEmpty else {
          throw Problem.invalidHeader(name, "A header name must follow the prefix record-header-.")
        }
        try Self.add(short, name, value, to: &recordHeaders)
      }
    }
  }

  private static func set(
    _ field: inout String?, _ name: String, _ value: String
  ) throws(Problem) {
    if let field {
      throw Problem.invalidHeader(
        name, "The header appears more than once, as \(field) and as \(value). Send it once.")
    }
    field = value
  }

  private static func add(
    _ short: String, _ name: String, _ value: String, to list: inout [(name: String, value: String)]
  ) throws(Problem) {
    guard !list.contains(where: { $0.name == short }) else {
      throw Problem.invalidHeader(name, "The header appears more than once.")
    }
    list.append((short, value))
  }

  /// Copies the request's `traceparent` to a single record that has none, so that webhooks can propagate it. Call this
  /// after computing the digest, because a retry may belong to a different span.
  mutating func propagateTrace(_ limits: RequestLimits) {
    guard let traceParent, Self.isTraceParent(traceParent),
      recordHeaders.count < limits.recordHeadersMax,
      !recordHeaders.contains(where: { $0.name == "traceparent" })
    else { return }
    recordHeaders.append(("traceparent", traceParent))
  }

  /// Preserves a specific JSON media type, such as application/ld+json, in the record header `content-type`.
  mutating func recordJSONType(_ limits: RequestLimits) {
    guard let contentType, contentType != "application/json" else { return }
    let type = MediaType(contentType)
    guard type.isJSONAlias, recordHeaders.count < limits.recordHeadersMax,
      !recordHeaders.contains(where: { $0.name == "content-type" })
    else { return }
    recordHeaders.append(("content-type", type.essence))
  }

  /// Whether `text` is a hexadecimal version, trace ID, span ID and flags (W3C Trace Context §3.2).
  static func isTraceParent(_ text: String) -> Bool {
    var text = text
    return text.withUTF8 { bytes in
      bytes.count == 55
        && bytes.enumerated().allSatisfy { index, byte in
          if index == 2 || index == 35 || index == 52 { return byte == UInt8(ascii: "-") }
          return byte &- UInt8(ascii: "0") < 10 || byte &- UInt8(ascii: "a") < 6
        }
    }
  }

  // MARK: Deduplication

  /// Whether the request has producer headers or an idempotency key.
  var isDeduplicated: Bool {
    producerID != nil || producerEpoch != nil || producerSequence != nil || idempotencyKey != nil
      || deduplicatesBody
  }

  /// Returns the deduplication metadata that every frame of the request carries.
  /// - Throws: `bad_header` if the producer headers are incomplete or invalid.
  func extras(
    for body: ByteBuffer, keyPointer: JSONPointer?, shard: Int?, _ limits: RequestLimits
  ) throws(Problem) -> FrameExtras {
    guard isDeduplicated else { return .none }
    if let idempotencyKey {
      try Self.check(idempotencyKey, "idempotency-key", limits)
    }
    let digest = digest(of: body, keyPointer: keyPointer, shard: shard)
    return FrameExtras(
      producer: try producer(limits),
      idempotencyKey: deduplicatesBody ? digest.internalKey : idempotencyKey, digest: digest)
  }

  /// Hashes the decompressed body and all other inputs of the records. The digest distinguishes a retry from a
  /// different request with the same sequence number or key. It is stored, so its input must never change.
  private func digest(of body: ByteBuffer, keyPointer: JSONPointer?, shard: Int?) -> BodyDigest {
    let digest = Digest.bodyDigest(of: body)
    var parts = ByteBufferAllocator().buffer(capacity: 256)
    parts.writeMultipleIntegers(digest.high, digest.low)
    // Each text is written as "LENGTH TEXT ". The lengths keep the encoding unambiguous.
    func add(_ name: String, _ value: String?) {
      guard let value else { return }
      let bytesMax = name.utf8.count + value.utf8.count + 2 * 22
      parts.writeWithUnsafeMutableBytes(minimumWritableBytes: bytesMax) { memory in
        var writer = RawWriter(memory)
        func write(_ text: String) {
          writer.write(decimal: text.utf8.count)
          writer.write(" ")
          writer.write(text: text)
          writer.write(" ")
        }
        write(name)
        write(value)
        return writer.count
      }
    }
    add("content-type", contentType)
    add("key_pointer", keyPointer?.description)
    add("parsing", parsing)
    add("shard", shard.map(String.init))
    add("record-key", key)
    add("stream-closed", streamClosed?.lowercased() == "true" ? "true" : nil)
    add("stream-seq", streamSequence)
    // Sort the headers, because a proxy may reorder them.
    for header in recordHeaders.sorted(by: { $0.name < $1.name }) {
      add("record-header-" + header.name, header.value)
    }
    for attribute in eventAttributes.sorted(by: { $0.name < $1.name }) {
      add("ce-" + attribute.name, attribute.value)
    }
    return Digest.bodyDigest(of: parts)
  }

  func producer(_ limits: RequestLimits) throws(Problem) -> ProducerStamp? {
    if producerID == nil, producerEpoch == nil, producerSequence == nil { return nil }
    let all = [
      ("producer-id", producerID), ("producer-epoch", producerEpoch),
      ("producer-seq", producerSequence),
    ]
    for (name, value) in all where value == nil {
      throw Problem.invalidHeader(
        name, "This header is missing. Send Producer-Id, Producer-Epoch and Producer-Seq together.")
    }
    try Self.check(producerID!, "producer-id", limits)
    return ProducerStamp(
      id: producerID!, epoch: try Self.number(producerEpoch!, "producer-epoch"),
      sequence: try Self.number(producerSequence!, "producer-seq"))
  }

  static func check(
    _ text: String, _ name: String, _ limits: RequestLimits
  ) throws(Problem) {
    guard (1...limits.stampBytesMax).contains(text.utf8.count) else {
      throw Problem.invalidHeader(
        name, "The value must be 1 to \(limits.stampBytesMax) bytes long.")
    }
  }

  private static func number(_ text: String, _ name: String) throws(Problem) -> UInt64 {
    guard let number = UInt64(decimal: text) else {
      throw Problem.invalidHeader(name, "The value must be an unsigned 64-bit integer.")
    }
    return number
  }

  /// Returns the tail offset that `If-Match` requires.
  /// - Throws: `bad_header` unless the value is one offset in quotes.
  func expectedTail() throws(Problem) -> Offset? {
    guard let ifMatch else { return nil }
    let text = ifMatch.trimmed()
    guard text.utf8.count > 2, text.hasPrefix("\""), text.hasSuffix("\""),
      let tail = UInt64(decimal: text.dropFirst().dropLast())
    else {
      throw Problem.invalidHeader(
        "if-match",
        "For an append, the value must be the expected tail offset in quotes, such as \"1044\".")
    }
    return Offset(tail)
  }

  /// Whether the append closes the stream.
  func closesStream() throws(Problem) -> Bool {
    guard let streamClosed else { return false }
    guard let closes = Bool(streamClosed.lowercased()) else {
      throw Problem.invalidHeader("stream-closed", "The value must be true or false.")
    }
    return closes
  }

  /// Returns the bytes of `Stream-Seq`.
  /// - Parameter isSingleShard: Whether all records of the request go to a known shard.
  func streamSequenceBytes(isSingleShard: Bool) throws(Problem) -> [UInt8]? {
    guard let streamSequence else { return nil }
    guard (1...WriteState.sequenceBytesMax).contains(streamSequence.utf8.count) else {
      throw Problem.invalidHeader(
        "stream-seq", "The value must be 1 to \(WriteState.sequenceBytesMax) bytes long.")
    }
    guard isSingleShard else {
      throw Problem.invalidHeader(
        "stream-seq",
        "This header applies to one shard. Append to /v1/streams/{stream}/shards/{shard}/records.")
    }
    return Array(streamSequence.utf8)
  }

  /// Rejects the headers that apply only to a single record. `body` describes the format for the error message.
  func rejectSingleRecordHeaders(_ body: String) throws(Problem) {
    if key != nil {
      throw Problem.invalidHeader(
        "record-key", "This header applies only to a single record, not to \(body).")
    }
    if let header = recordHeaders.first {
      throw Problem.invalidHeader(
        "record-header-\(header.name)",
        "This header applies only to a single record, not to \(body).")
    }
  }
}
