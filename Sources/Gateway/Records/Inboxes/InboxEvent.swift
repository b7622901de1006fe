// Converts a verified request into records: their values, keys, headers and deduplication metadata.
import GatewayCore
import NIOCore
import Wire

/// The parts of a verified request. It can be converted on any thread.
package struct InboxEvent: Sendable {
  package static let idHeader = "delivery-id"
  package static let typeHeader = "event-type"
  private static let queryHeader = "query-string"
  private static let envelopeHeader = "event-envelope"
  private static let repairsHeader = "replaced-surrogates"
  /// Each record of an array repeats the request's headers. Together, the records can be this many times as large as
  /// the largest body.
  private static let growthMax = 8

  /// A response of nil stands for the usual response to an append.
  enum Outcome: Sendable {
    case record(AppendBatch, InboxResponse?)
    case records([SplitAppend.Record], Stream, InboxResponse?)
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

  func convert() throws(Problem) -> Outcome {
    let content = try message.content()
    var repairs = 0
    var json: ByteBuffer?
    do throws(Problem) {
      if content.readableBytes > 0 {
        let type = message.head.sharedHeaders["content-type"]
        json = try InboxBody.json(in: content, type: type, &repairs)
      }
    } catch {
      guard verifier.settings.isRaw else { throw error }
    }
    let fields = RequestFields(message.head, json: json)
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
    var shared = Shared(headers: try headers(of: fields, repairs: repairs))
    json = json.map { InboxBody.removing(verifier.settings.omitted, from: $0) }
    // Providers send events of many shapes to one URL, so a body without the array is one event.
    guard let split = verifier.settings.split, let json,
      let elements = try InboxBody.elements(at: split, in: json, target.limits)
    else {
      let value = verifier.settings.isRaw ? message.body : json ?? content
      return .record(try record(value, json: json, index: nil, shared).batch, response)
    }
    if let envelope = InboxBody.envelope(around: split, in: json) {
      shared.headers.append((Self.envelopeHeader, String(buffer: envelope)))
      shared.envelopeDigests = verifier.settings.identities.map { identity in
        let digest = Digest.bodyDigest(of: InboxBody.removing(identity.ignored, from: envelope))
        return "\n\(digest.high)\n\(digest.low)"
      }
      shared.type =
        RequestFields(message.head, json: envelope).first(of: verifier.settings.eventType)?.text
    }
    return .records(try records(of: elements, shared), target.stream, response)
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

  private func records(
    of elements: [ByteBuffer], _ shared: Shared
  ) throws(Problem) -> [SplitAppend.Record] {
    let bytesMax = Self.growthMax * target.limits.bodyBytesMax
    var bytes = 0
    return try elements.enumerated().map { index, element throws(Problem) in
      let value = InboxBody.removing(verifier.settings.omitted, from: element)
      let (batch, key) = try record(value, json: value, index: index, shared)
      let (shard, draft) = batch.drafts[0]
      bytes += draft.byteCount
      guard bytes <= bytesMax else {
        throw Problem(
          .bodyTooLarge,
          "With their headers, the \(elements.count) events exceed \(bytesMax) bytes. Send fewer "
            + "events per request, or raise --body-bytes-max.")
      }
      return SplitAppend.Record(shard: shard, draft: draft, key: key)
    }
  }

  /// - Parameter index: The event's position in its array.
  private func record(
    _ value: ByteBuffer, json: ByteBuffer?, index: Int?, _ shared: Shared
  ) throws(Problem) -> (batch: AppendBatch, key: String?) {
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
    let batch = try target.batch(
      key: key, extras: extras(fields, id: id, type: type, index: index, shared),
      bytesHint: value.readableBytes + parts.byteCount
    ) { partitioner throws(Problem) in
      try value.withUnsafeReadableBytes { bytes throws(Problem) in try partitioner.add(bytes, parts)
      }
    }
    // A retry has the same record key and so reaches the same shard. No claim across shards is needed.
    let unclaimed = AppendBatch(
      drafts: batch.drafts, condition: batch.condition, keyToClaim: nil, producerToOrder: nil)
    return (unclaimed, key)
  }

  /// The hashed text is stored, so a change to it would make the retries of earlier events look new.
  private func extras(
    _ fields: RequestFields, id: (source: FieldSource, text: String)?, type: String?, index: Int?,
    _ shared: Shared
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
        let digest = Digest.bodyDigest(of: part ?? message.body)
        text += "\n\(type ?? "")\n\(digest.high)\n\(digest.low)"
        text += shared.envelopeDigests.dropFirst(position).first ?? ""
      }
      return text.withUTF8 { DeliveryKey.extras(for: UnsafeRawBufferPointer($0)) }
    }
    return .none
  }
}
