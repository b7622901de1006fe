// Parses the options of a streaming upload, and derives its deduplication metadata.
import GatewayCore
import NIOCore
import Wire

struct UploadOptions: Sendable {
  enum Kind { case json, text, either }
  static let textType = "text/plain"

  let kind: Kind
  let isCompressed: Bool
  let keyPointer: JSONPointer?
  /// The key and headers of every JSON record. `textParts` adds the content type for lines of plain text.
  let parts: RecordParts
  let textParts: RecordParts
  let recordKey: String?
  let key: UploadKey?
  /// Whether the stream is closed after the whole body has been stored.
  let closesStream: Bool

  init(_ request: Request, to stream: Stream, _ shard: Shard?) throws(Problem) {
    let headers = try AppendHeaders(request.head.headers)
    let query = try request.query(
      ["stream", "key_pointer"] + (shard == nil ? CreateOnAppend.parameters : []))
    try CreateOnAppend.check(query)
    closesStream = try headers.closesStream()
    guard try query.flag("stream") != false else {
      throw Query.invalid(
        "stream", "PUT always streams the upload. Use POST to append without streaming.")
    }
    try Self.rejectUnsupported(headers)
    let declared = try Self.kind(of: headers.contentType)
    try stream.checkContentType(headers.contentType, isJSON: declared != .text)
    // A stream of JSON must not get the lines that would otherwise be stored as text.
    kind = declared == .either && stream.spec.lifecycle.contentType != nil ? .json : declared
    let coding = try RequestLimits.coding(headers.contentEncoding)
    guard coding != .zstd else { throw Problem(unsupportedEncoding: "zstd", supported: "gzip") }
    isCompressed = coding == .gzip
    keyPointer = try AppendOptions.keyPointer(
      query, kind == .text ? .opaque : .ndjson, headers)
    var parts = RecordParts(request.limits)
    try parts.set(headers)
    self.parts = parts
    parts.setContentType(Self.textType.utf8)
    textParts = parts
    recordKey = headers.key
    guard let name = headers.idempotencyKey else {
      key = nil
      return
    }
    try AppendHeaders.check(name, "idempotency-key", request.limits)
    key = UploadKey(
      name, shard: shard?.index,
      seed: "\(kind) \(keyPointer?.description ?? "") \(headers.key ?? "") \(shard?.index ?? -1)")
  }

  private static func rejectUnsupported(_ headers: AppendHeaders) throws(Problem) {
    for (name, value) in [
      ("producer-id", headers.producerID), ("producer-epoch", headers.producerEpoch),
      ("producer-seq", headers.producerSequence),
    ] where value != nil {
      throw Problem.invalidHeader(
        name,
        "Producer headers are not supported on a streaming upload, which is appended in several "
          + "batches. Use Idempotency-Key instead.")
    }
    if headers.streamSequence != nil {
      throw Problem.invalidHeader(
        "stream-seq", "This header is not supported on a streaming upload.")
    }
    if headers.ifMatch != nil {
      throw Problem.invalidHeader("if-match", "This header is not supported on a streaming upload.")
    }
    if let attribute = headers.eventAttributes.first {
      throw Problem.invalidHeader(
        "ce-\(attribute.name)",
        "This header applies only to a single event, not to a streaming upload.")
    }
  }

  private static func kind(of type: String?) throws(Problem) -> Kind {
    guard let type else { return .either }
    let media = MediaType(type)
    // This is curl's default content type for --data-binary.
    if media.essence == "application/x-www-form-urlencoded" { return .either }
    if media.isLines { return .json }
    if media.essence == textType { return .text }
    let hint =
      media.essence == "application/json" || media.isJSONAlias
      ? " To convert to NDJSON, use jq -c '.[]' for an array or jq -c . for other JSON." : ""
    throw Problem(
      .unsupportedMediaType,
      "\(type) is not supported for a streaming upload. Use application/x-ndjson for lines of JSON "
        + "or text/plain for lines of text.\(hint)",
      facts: [("content_type", .text(type))])
  }

  /// Returns the shard for records without their own key. It is fixed for the whole upload, and for all retries with
  /// the same idempotency key.
  func defaultShard(in stream: Stream, next: Int) -> Shard {
    if let recordKey { return stream.shard(forKeyHash: KeyHash.xxh64(recordKey)) }
    if let key { return stream.home(ofKey: key.producer) }
    return stream.shard(forRotation: next)
  }
}

/// Maps an upload's idempotency key to an internal producer. Each batch's sequence number encodes its last line, so
/// every shard knows how much of the body it has stored, even if a retry is batched differently.
struct UploadKey: Sendable {
  /// The producer ID. It starts with a control character, so it cannot collide with an ID from a request header.
  let producer: String
  let shard: Int?
  /// The initial value of the line digest. It covers the parsing options, so changing them makes a retry a mismatch.
  let seed: UInt64

  init(_ name: String, shard: Int?, seed: String) {
    producer = Digest.bodyDigest(of: ByteBuffer(string: name)).internalKey
    self.shard = shard
    self.seed = KeyHash.xxh64(seed)
  }

  /// Returns the time followed by 20 random bits. Two uploads that start in the same millisecond thus get different
  /// epochs, and one fences the other. With equal epochs, both would append.
  static func epoch(at milliseconds: UInt64) -> UInt64 {
    let random = SecretBytes.generate(count: 4).withUnsafeBytes {
      $0.loadUnaligned(as: UInt32.self)
    }
    return milliseconds << 20 | UInt64(random >> 12)
  }
  static func epoch(after other: UInt64) -> UInt64 { epoch(at: other >> 20 + 1) }

  /// Returns the batch's last line number, followed by 24 bits of the digest of all lines up to it.
  static func sequence(line: Int, digest: UInt64) -> UInt64 {
    UInt64(line) << 24 | digest & 0xFF_FFFF
  }
  static func line(of sequence: UInt64) -> Int { Int(sequence >> 24) }
}
