// Parses the query parameters that say how the body of an append becomes records.
import GatewayCore
import NIOCore
import Wire

/// Most parameters replace a header, for senders whose only setting is the URL.
struct AppendOptions {
  static let names = [
    "key_pointer", "split", "stream", "format", "key", "dead_letter", "deduplicate",
  ]

  private let query: Query?
  /// Overrides the content type.
  private var declaredFormat: AppendFormat?
  /// The array whose elements become records.
  private(set) var split: JSONPointer?
  private(set) var deadLetterStream: String?

  /// - Parameter isForShard: Whether the URL names a shard, in which case the request cannot create its stream.
  init(_ text: String?, isForShard: Bool) throws(Problem) {
    query = try text.map { text throws(Problem) in
      try Query(text, known: isForShard ? Self.names : CreateOnAppend.known)
    }
    guard let query else { return }
    try CreateOnAppend.check(query)
    if try query.flag("stream") == true {
      throw Query.invalid("stream", "Write stream=true literally, without percent-encoding.")
    }
    declaredFormat = try Self.format(named: query["format"])
    split = try Self.split(query["split"])
    deadLetterStream = query["dead_letter"]
    if let deadLetterStream, !ResourceName.isValid(deadLetterStream) {
      throw Query.invalid("dead_letter", "The value must name a stream. \(ResourceName.rule)")
    }
  }

  private static func format(named name: String?) throws(Problem) -> AppendFormat? {
    switch name {
    case nil: nil
    case "json": .json
    case "ndjson": .ndjson
    case "concatenated": .concatenated
    case "text": .textLines
    default: throw Query.invalid("format", "The value must be json, ndjson, concatenated or text.")
    }
  }

  private static func split(_ text: String?) throws(Problem) -> JSONPointer? {
    guard let text, text != "false" else { return nil }
    if text == "true" { return JSONPointer() }
    guard !text.isEmpty, let pointer = JSONPointer(text) else {
      throw Query.invalid(
        "split", "The value must be true, false or a JSON pointer (RFC 6901) such as /events.")
    }
    return pointer
  }

  /// Replaces the headers that the parameters stand for.
  func apply(to headers: inout AppendHeaders) throws(Problem) {
    guard let query else { return }
    if let key = query["key"] {
      guard headers.key == nil else { throw Self.conflict("key", with: "Record-Key") }
      headers.key = key
    }
    if let mode = query["deduplicate"] {
      guard mode == "body" else { throw Query.invalid("deduplicate", "The value must be body.") }
      guard !headers.isDeduplicated else {
        throw Self.conflict("deduplicate", with: "Idempotency-Key or Producer-Id")
      }
      headers.deduplicatesBody = true
    }
    if let declaredFormat {
      if let attribute = headers.eventAttributes.first {
        throw Self.conflict("format", with: "ce-\(attribute.name)")
      }
      headers.contentType =
        declaredFormat == .textLines ? UploadOptions.textType : "application/json"
      headers.parsing = query["format"]
    }
    if let split, !split.tokens.isEmpty { headers.parsing = split.description }
    guard deadLetterStream != nil else { return }
    // These headers are about the records of the request as a whole.
    if headers.ifMatch != nil { throw Self.conflict("dead_letter", with: "If-Match") }
    if headers.streamSequence != nil { throw Self.conflict("dead_letter", with: "Stream-Seq") }
    if try headers.closesStream() { throw Self.conflict("dead_letter", with: "Stream-Closed") }
  }

  private static func conflict(_ name: String, with header: String) -> Problem {
    Query.invalid(name, "This parameter cannot be combined with the header \(header).")
  }

  /// Returns the format of `body`, and corrects a content type that contradicts it.
  func format(of body: ByteBuffer, _ headers: inout AppendHeaders, requiresJSON: Bool)
    throws(Problem)
    -> AppendFormat
  {
    var format = if let declaredFormat { declaredFormat } else { try AppendFormat(headers, body) }
    if format == .opaque, split != nil {
      // Browsers and log shippers label JSON as text or as a form.
      (format, headers.contentType) = (.json, "application/json")
    } else if format == .opaque, deadLetterStream != nil, headers.contentType == nil {
      // One invalid line is enough to keep NDJSON from being detected.
      format = .ndjson
    } else if format == .opaque,
      requiresJSON || deadLetterStream != nil || query?["key_pointer"] != nil,
      let detected = Self.jsonFormat(of: body)
    {
      // These requests could not store the body as bytes.
      (format, headers.contentType) = (detected, "application/json")
    }
    return format
  }

  /// Returns nil unless the body starts like a JSON object.
  private static func jsonFormat(of body: ByteBuffer) -> AppendFormat? {
    body.withUnsafeReadableBytes { bytes in
      guard bytes.first(where: { $0 > 32 }) == UInt8(ascii: "{") else { return nil }
      return (try? JSONScanner.extent(bytes)) == nil ? .ndjson : .json
    }
  }

  /// Rejects the parameters and headers that do not apply to `format`.
  func check(_ format: AppendFormat, _ headers: AppendHeaders) throws(Problem) {
    guard format == .json || split == nil else {
      throw Query.invalid(
        "split", "This parameter applies only to a JSON array, not to \(format.name).")
    }
    if deadLetterStream != nil, !format.hasJSONValues, format != .textLines {
      throw Query.invalid(
        "dead_letter",
        "This parameter does not apply to \(format.name). If the body is JSON or lines of text, "
          + "name its format in the parameter format.")
    }
    guard !format.isSingle || split != nil else { return }
    let body = split == nil ? format.name : "an array with split=\(query?["split"] ?? "")"
    guard query?["key"] == nil else {
      throw Query.invalid(
        "key", "This parameter applies only to a single record, not to \(body). Use key_pointer.")
    }
    try headers.rejectSingleRecordHeaders(body)
  }

  func keyPointer(_ format: AppendFormat, _ headers: AppendHeaders) throws(Problem) -> JSONPointer?
  {
    try Self.keyPointer(query, format, headers)
  }

  static func keyPointer(
    _ query: Query?, _ format: AppendFormat, _ headers: AppendHeaders
  ) throws(Problem) -> JSONPointer? {
    guard let text = query?["key_pointer"] else { return nil }
    guard format.hasJSONValues else {
      throw Query.invalid(
        "key_pointer",
        "This parameter applies only to JSON and NDJSON, not to \(format.name). If the body is "
          + "JSON, set its content type or the parameter format.")
    }
    guard headers.key == nil else {
      let other = query?["key"] == nil ? "the Record-Key header" : "the parameter key"
      throw Query.invalid("key_pointer", "This parameter cannot be combined with \(other).")
    }
    guard let pointer = JSONPointer(text) else {
      throw Query.invalid(
        "key_pointer", "The value must be a JSON pointer (RFC 6901) such as /user/id.")
    }
    return pointer
  }
}
