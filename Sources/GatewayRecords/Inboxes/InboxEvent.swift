// Converts a verified request into a record: its value, key, headers and deduplication metadata.
import GatewayCore
import NIOCore
import Wire

/// The parts of a verified request. It can be converted on any thread.
struct InboxEvent: Sendable {
  static let idHeader = "delivery-id"
  static let typeHeader = "event-type"
  private static let repairsHeader = "replaced-surrogates"
  private static let formFieldsMax = 10_000

  enum Outcome: Sendable {
    case record(AppendBatch)
    /// Slack is testing the URL. The value is the response, and nothing is stored.
    case handshake(JSONObject)
  }

  let inbox: String
  let verifier: SenderVerifier
  let headers: Headers
  let body: ByteBuffer
  let target: AppendTarget
  let bodyBytesMax: Int

  private var settings: InboxSettings { verifier.settings }

  func convert() throws(Problem) -> Outcome {
    let content = try target.limits.inflated(
      body, encoding: headers["content-encoding"], bytesMax: bodyBytesMax)
    guard content.readableBytes > 0 else {
      var problem = AppendBody.empty
      problem.detail = "The body is empty. Configure the sender to put the event in the body."
      throw problem
    }
    var repairs = 0
    let json: ByteBuffer?
    do throws(Problem) {
      json = try self.json(in: content, &repairs)
    } catch {
      guard settings.isRaw else { throw error }
      json = nil
    }
    if settings.scheme == .slack, let json, let response = slackHandshake(json) {
      return .handshake(response)
    }
    var parts = RecordParts(target.limits)
    let repeated = { Problem(.badHeader, "A record header appears more than once.") }
    let (id, type) = (find(settings.deliveryID, json), find(settings.eventType, json))
    if let id { try parts.addHeader(Self.idHeader.utf8, id.utf8, repeated: repeated()) }
    if let type { try parts.addHeader(Self.typeHeader.utf8, type.utf8, repeated: repeated()) }
    if repairs > 0, !settings.isRaw {
      try parts.addHeader(Self.repairsHeader.utf8, String(repairs).utf8, repeated: repeated())
    }
    for name in verifier.storedHeaders {
      let values = headers.all(name)
      if values.isEmpty { continue }
      guard !values.contains(FieldText.undecodable) else {
        throw Problem.invalidHeader(name, "The value is not valid UTF-8.")
      }
      try parts.addHeader(name.utf8, values.joined(separator: ", ").utf8, repeated: repeated())
    }
    // Providers send events of many shapes to one URL, so an event without the key is stored without one.
    let key = settings.keyPointer.flatMap { Self.scalar(at: $0, in: json) }
    if let key { parts.setKey(key.utf8) }
    let value = settings.isRaw ? body : json ?? content
    if settings.isRaw || json == nil {
      let type = headers["content-type"].flatMap { MediaType($0).isValid ? $0 : nil }
      parts.setContentType((type ?? AppendBody.unknownType).utf8)
    }
    let batch = try target.batch(
      key: key, extras: id.map { extras(id: $0, type: type) } ?? .none,
      bytesHint: value.readableBytes + parts.byteCount
    ) { partitioner throws(Problem) in
      try value.withUnsafeReadableBytes { bytes throws(Problem) in try partitioner.add(bytes, parts)
      }
    }
    // A retry has the same record key and so reaches the same shard. No claim across shards is needed.
    return .record(
      AppendBatch(
        drafts: batch.drafts, condition: batch.condition, keyToClaim: nil, producerToOrder: nil))
  }

  private func extras(id: String, type: String?) -> FrameExtras {
    var identity = inbox + "\n" + id
    if let shared = sharedEventID {
      let digest = Digest.bodyDigest(of: body)
      identity = "\(inbox)\n\(shared)\n\(type ?? "")\n\(digest.high)\n\(digest.low)"
    }
    return identity.withUTF8 { DeliveryKey.extras(for: UnsafeRawBufferPointer($0)) }
  }

  /// An ID that retries keep, but that different events with the same cause can share. It identifies a delivery only
  /// together with the event type and the body.
  private var sharedEventID: String? {
    if settings.hasCustomDeliveryID { return nil }
    switch settings.scheme {
    case .shopify: return headers["x-shopify-event-id"]
    case .gitlab where headers["idempotency-key"] == nil && headers["webhook-id"] == nil:
      return headers["x-gitlab-event-uuid"]
    default: return nil
    }
  }

  private func slackHandshake(_ json: ByteBuffer) -> JSONObject? {
    func member(_ name: String) -> String? {
      Self.scalar(at: JSONPointer(tokens: [name]), in: json)
    }
    if member("ssl_check") == "1" { return JSONObject() }
    guard member("type") == "url_verification", let challenge = member("challenge") else {
      return nil
    }
    return ["challenge": .string(challenge)]
  }

  private func find(_ sources: [FieldSource], _ json: ByteBuffer?) -> String? {
    for source in sources {
      let value =
        switch source {
        case .header(let name): headers[name]
        case .pointer(let pointer): Self.scalar(at: pointer, in: json)
        }
      if let value, !value.isEmpty, value != FieldText.undecodable { return value }
    }
    return nil
  }

  /// Returns the content of a string, or the literal text of a number or boolean.
  private static func scalar(at pointer: JSONPointer, in json: ByteBuffer?) -> String? {
    json?.withUnsafeReadableBytes { bytes -> String? in
      guard let range = JSONScanner.locate(pointer, in: bytes) else { return nil }
      let found = UnsafeRawBufferPointer(rebasing: bytes[range])
      switch found[0] {
      case UInt8(ascii: "\""): return JSONScanner.text(of: found)
      case UInt8(ascii: "{"), UInt8(ascii: "["), UInt8(ascii: "n"): return nil
      default: return String(decoding: found, as: UTF8.self)
      }
    }
  }

  // MARK: Bodies

  /// Returns the body as one line of JSON, or nil if it is neither JSON nor a form.
  /// - Parameter repairs: Is set to the number of unpaired surrogate escapes that were replaced, if there were any.
  private func json(in content: ByteBuffer, _ repairs: inout Int) throws(Problem) -> ByteBuffer? {
    var content = content
    content.moveReaderIndex(forwardBy: UTF8Check.markLength(content.readableBytesView))
    let declared = headers["content-type"]
    if declared == "application/json" { return try Self.repaired(content, &repairs) }
    let type = MediaType(declared ?? AppendBody.unknownType)
    if type.essence == "application/json" || type.isJSONAlias {
      return try Self.repaired(content, &repairs)
    }
    // Senders such as Amazon SNS and `curl -d` send JSON with other content types.
    if let document = Self.document(content, &repairs) { return document }
    return type.isURLEncodedForm ? try Self.form(content, &repairs) : nil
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

  /// Converts a form to an object of strings, with an array for a repeated name. A form whose only field is `payload`
  /// with a JSON document, as GitHub and Slack send it, becomes that document.
  private static func form(_ content: ByteBuffer, _ repairs: inout Int) throws(Problem)
    -> ByteBuffer
  {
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
    var fields: [(name: String, values: [JSONValue])] = []
    // Keyed by bytes, because strings with different bytes can be equal.
    var positions: [[UInt8]: Int] = [:]
    for (index, pair) in pairs.enumerated() {
      let sign = pair.firstIndex(of: UInt8(ascii: "=")) ?? pair.endIndex
      guard let name = decoded(pair[..<sign]), let value = decoded(pair[sign...].dropFirst()) else {
        throw Problem(
          .badEncoding,
          "Field \(index + 1) of the form is not percent-encoded UTF-8. To store such bodies, set "
            + "raw on the inbox.")
      }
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
}
