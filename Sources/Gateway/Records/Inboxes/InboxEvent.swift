// Converts a verified request into records: their values, keys, headers and deduplication metadata.
import GatewayCore
import NIOCore
import Wire

/// The parts of a verified request. It can be converted on any thread.
package struct InboxEvent: Sendable {
  package static let idHeader = "delivery-id"
  package static let typeHeader = "event-type"
  private static let queryHeader = "query-string"
  private static let partHeader = "part"
  /// The part of a frame that is reserved for everything but a record's value.
  private static let frameOverheadBytes = 128 << 10
  private static let repairsHeader = "replaced-surrogates"

  /// A response of nil stands for the usual response to an append.
  enum Outcome: Sendable {
    case record(AppendBatch, InboxResponse?)
    case frames([SplitAppend.Frame], Stream, InboxResponse?, areParts: Bool = false)
    /// The sender is testing the URL, and nothing is stored.
    case challenge(InboxResponse)
  }

  /// What all records of a request have in common.
  private struct Shared {
    var headers: [(name: String, value: String)] = []
    /// The type of an event that has none of its own.
    var type: String?
    /// For each identity, the digest of the body around the array. Equal events of two accounts differ only there.
    var envelopeDigests: [String] = []
  }

  let inbox: String
  let verifier: SenderVerifier
  /// The key that verified the request.
  let key: InboxKey
  let message: InboxMessage
  let target: AppendTarget
  /// The store's limit, above which an event is stored in parts.
  let frameBytesMax: Int

  func convert() throws(Problem) -> Outcome {
    let content = try message.content()
    var repairs = 0
    let documents = try documents(in: content, &repairs)
    let only = documents.count == 1 && documents[0].isJSON ? documents[0].bytes : nil
    let fields = RequestFields(message.head, json: only)
    for rule in verifier.settings.challenges
    where rule.method == .post && rule.isSigned && rule.matches(fields) {
      return .challenge(try rule.response(fields, key: key))
    }
    guard content.readableBytes > 0 else {
      var problem = AppendBody.empty
      problem.detail = "The body is empty. Configure the sender to put the event in the body."
      throw problem
    }
    let response = try verifier.settings.responses.first { $0.matches(fields) }?
      .response(fields, key: nil)
    let shared = Shared(headers: try headers(of: fields, repairs: repairs))
    // Providers send events of many shapes to one URL, so a body without the array is one event.
    if let split = verifier.settings.split,
      documents.count > 1 || only.map({ InboxBody.hasArray(at: split, in: $0) }) == true
    {
      var frames = SplitFrames(target, deduplicates: mayHaveIdentities(fields))
      for document in documents { try add(document, splitAt: split, shared, to: &frames) }
      return .frames(try frames.finish(), target.stream, response)
    }
    let json = only.map { InboxBody.removing(verifier.settings.omitted, from: $0) }
    let value = verifier.settings.isRaw ? message.body : json ?? content
    let record = try record(value, json: json, index: nil, shared)
    let partBytes = max(frameBytesMax - Self.frameOverheadBytes, frameBytesMax / 2)
    guard value.readableBytes > partBytes else {
      return .record(try target.batch(of: record), response)
    }
    return .frames(try parts(of: record, bytes: partBytes), target.stream, response, areParts: true)
  }

  /// Divides the value among records of one shard. Each is deduplicated, so a retry stores only the missing ones.
  private func parts(of record: InboxRecord, bytes: Int) throws(Problem) -> [SplitAppend.Frame] {
    let shard = target.stream.shard(forKey: record.key, record.extras, rotation: target.rotation)
    let fixed = AppendTarget(
      stream: target.stream, shard: shard, rotation: 0, limits: target.limits, deadline: nil)
    let count = (record.value.readableBytes + bytes - 1) / bytes
    var rest = record.value
    return try (1...count).map { number throws(Problem) in
      var parts = record.parts
      parts.setContentType(AppendBody.unknownType.utf8)
      try parts.addHeader(
        Self.partHeader.utf8, "\(number)/\(count)".utf8,
        repeated: Problem(.badHeader, "The header \(Self.partHeader) is reserved for large events.")
      )
      let extras = record.extras.digest.map { digest in
        Array("\(digest.high)\n\(digest.low)\n\(number)/\(count)".utf8)
          .withUnsafeBytes(DeliveryKey.extras(for:))
      }
      let part = InboxRecord(
        value: rest.readSlice(length: min(bytes, rest.readableBytes))!, parts: parts,
        key: record.key, extras: extras ?? .none)
      let draft = try fixed.batch(of: part).drafts[0].draft
      return SplitAppend.Frame(shard: shard, draft: draft, sequence: .shard(shard.index))
    }
  }

  /// Returns the JSON in the body. There are several documents only if the inbox splits NDJSON.
  private func documents(in content: ByteBuffer, _ repairs: inout Int) throws(Problem)
    -> [InboxBody.Document]
  {
    guard content.readableBytes > 0 else { return [] }
    let type = message.head.sharedHeaders["content-type"]
    if verifier.settings.split != nil {
      return try InboxBody.documents(in: content, type: type, target.limits, &repairs)
    }
    do throws(Problem) {
      return try InboxBody.json(in: content, type: type, &repairs).map { [($0, true)] } ?? []
    } catch {
      guard verifier.settings.isRaw else { throw error }
      return []
    }
  }

  private func headers(
    of fields: RequestFields, repairs: Int
  ) throws(Problem) -> [(name: String, value: String)] {
    var headers: [(name: String, value: String)] = []
    if repairs > 0, !verifier.settings.isRaw {
      headers.append((Self.repairsHeader, String(repairs)))
    }
    for name in verifier.settings.headers {
      let values = fields.headers.all(name)
      if values.isEmpty { continue }
      guard !values.contains(FieldText.undecodable) else {
        throw Problem.invalidHeader(name, "The value is not valid UTF-8.")
      }
      headers.append((name, values.joined(separator: ", ")))
    }
    if let query = StoredQueryString.text(of: fields, verifier, key: key) {
      headers.append((Self.queryHeader, query))
    }
    return headers
  }

  /// Whether any event of the request can be deduplicated.
  private func mayHaveIdentities(_ fields: RequestFields) -> Bool {
    verifier.settings.identities.contains { identity in
      guard let source = identity.source, !source.isInBody else { return true }
      return fields.first(of: CollectionOfOne(source)) != nil
    }
  }

  /// Adds the elements of the document's array, or the document itself if it has no array.
  private func add(
    _ document: InboxBody.Document, splitAt split: JSONPointer, _ shared: Shared,
    to frames: inout SplitFrames
  ) throws(Problem) {
    guard document.isJSON else {
      return try frames.add(record(document.bytes, json: nil, index: frames.eventCount, shared))
    }
    let json = InboxBody.removing(verifier.settings.omitted, from: document.bytes)
    guard let elements = try InboxBody.elements(at: split, in: json, target.limits) else {
      return try frames.add(record(json, json: json, index: frames.eventCount, shared))
    }
    var shared = shared
    if let envelope = InboxBody.envelope(around: split, in: json) {
      shared.headers.append((SplitDocument.envelopeHeader, String(buffer: envelope)))
      shared.envelopeDigests = verifier.settings.identities.map { identity in
        let digest = Digest.bodyDigest(of: InboxBody.removing(identity.ignored, from: envelope))
        return "\n\(digest.high)\n\(digest.low)"
      }
      shared.type =
        RequestFields(message.head, json: envelope).first(of: verifier.settings.eventType)?.text
    }
    for element in elements {
      let value = InboxBody.removing(verifier.settings.omitted, from: element)
      try frames.add(record(value, json: value, index: frames.eventCount, shared))
    }
  }

  /// - Parameter index: The event's position in a request that is split.
  private func record(
    _ value: ByteBuffer, json: ByteBuffer?, index: Int?, _ shared: Shared
  ) throws(Problem) -> InboxRecord {
    let fields = RequestFields(message.head, json: json)
    var parts = RecordParts(target.limits)
    let repeated = { Problem(.badHeader, "A record header appears more than once.") }
    let id = fields.first(of: verifier.settings.deliveryID)
    let type = fields.first(of: verifier.settings.eventType)?.text ?? shared.type
    if let id { try parts.addHeader(Self.idHeader.utf8, id.text.utf8, repeated: repeated()) }
    if let type { try parts.addHeader(Self.typeHeader.utf8, type.utf8, repeated: repeated()) }
    for (name, text) in shared.headers {
      try parts.addHeader(name.utf8, text.utf8, repeated: repeated())
    }
    let key = verifier.settings.keyPointer.flatMap(fields.scalar)
    if let key { parts.setKey(key.utf8) }
    if verifier.settings.isRaw || json == nil {
      let type = fields.headers["content-type"].flatMap { MediaType($0).isValid ? $0 : nil }
      parts.setContentType((type ?? AppendBody.unknownType).utf8)
    }
    return InboxRecord(
      value: value, parts: parts, key: key,
      extras: extras(of: value, fields, id: id, type: type, index: index, shared))
  }

  /// The hashed text is stored, so a change to it would make the retries of earlier events look new.
  private func extras(
    of value: ByteBuffer, _ fields: RequestFields, id: (source: FieldSource, text: String)?,
    type: String?, index: Int?, _ shared: Shared
  ) -> FrameExtras {
    for (position, identity) in verifier.settings.identities.enumerated() {
      var text = inbox + "\n"
      if let source = identity.source {
        guard let found = source == id?.source ? id : fields.first(of: CollectionOfOne(source))
        else { continue }
        text += found.text
        // An ID outside the body belongs to the whole request.
        if let index, !source.isInBody { text += "\n\(index)" }
      }
      if identity.includesContent {
        let isWhole = index == nil && identity.ignored.isEmpty && verifier.settings.omitted.isEmpty
        let part =
          isWhole ? nil : fields.json.map { InboxBody.removing(identity.ignored, from: $0) }
        let digest = Digest.bodyDigest(of: part ?? (index == nil ? message.body : value))
        text += "\n\(type ?? "")\n\(digest.high)\n\(digest.low)"
        text += shared.envelopeDigests.dropFirst(position).first ?? ""
      }
      return text.withUTF8 { DeliveryKey.extras(for: UnsafeRawBufferPointer($0)) }
    }
    return .none
  }
}
