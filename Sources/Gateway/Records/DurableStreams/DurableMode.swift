// Converts between the protocol's bodies and records, in JSON mode and in byte mode.
import GatewayCore
import NIOCore
import Wire

/// How a stream's content type makes the protocol treat its data.
package enum DurableMode: Hashable, Sendable {
  /// Each record is one message, and a read returns an array.
  case json
  /// Reads concatenate the values. The two cases differ in where large bodies are cut and in their encoding in events.
  case text, binary

  init(contentType: String) {
    self = contentType == ReadFormat.json ? .json : contentType.hasPrefix("text/") ? .text : .binary
  }

  /// Writes one record of a response. In JSON mode, the caller adds the brackets.
  func write(_ record: RecordView, isFirst: Bool, into buffer: inout ByteBuffer) {
    guard self == .json else {
      buffer.writeBytes(record.value)
      // The native API stores the lines of NDJSON as JSON records, without their line feeds.
      if record.contentType == nil { buffer.writeStaticString("\n") }
      return
    }
    if !isFirst { buffer.writeStaticString(",") }
    guard let contentType = record.contentType else {
      buffer.writeBytes(record.value)
      return
    }
    buffer.writeStaticString("{\"content_type\":")
    JSONText.writeEscapedString(contentType, into: &buffer)
    buffer.writeStaticString(",\"value_base64\":\"")
    Base64.encode(record.value, into: &buffer)
    buffer.writeStaticString("\"}")
  }
}

extension Stream {
  /// A native stream without a fixed content type is served as JSON.
  package var durableContentType: String { spec.lifecycle.contentType ?? ReadFormat.json }

  /// Events are UTF-8, so they carry text in any other charset as Base64.
  package var durableMode: DurableMode {
    spec.lifecycle.hasForeignCharset ? .binary : DurableMode(contentType: durableContentType)
  }

  /// The content type with the charset, if the stream has one.
  package var fullContentType: String {
    spec.lifecycle.charset.map { "\(durableContentType); charset=\($0)" } ?? durableContentType
  }
}

/// The body of a request that creates or appends. It can be parsed on any thread.
package struct DurableBody: Sendable {
  package let bytes: ByteBuffer
  package let headers: AppendHeaders
  package let target: AppendTarget

  package init(bytes: ByteBuffer, headers: AppendHeaders, target: AppendTarget) {
    self.bytes = bytes
    self.headers = headers
    var target = target
    // The protocol's producers limit a batch only by its size, and cannot split one that is rejected.
    target.limits.batchRecordsMax = .max
    self.target = target
  }

  /// Returns the body as one frame, or nil if it contains no data, like the JSON body `[]`.
  /// - Parameter isDeduplicated: Whether the frame carries the producer in `headers`.
  package func batch(isDeduplicated: Bool) throws(Problem) -> AppendBatch? {
    guard bytes.readableBytes > 0 else { return nil }
    let (limits, mode) = (target.limits, target.stream.durableMode)
    var body = try limits.inflated(
      bytes, encoding: headers.contentEncoding, bytesMax: limits.bodyBytesMax)
    guard body.readableBytes > 0 else { return nil }
    if mode == .json { try body.skipByteOrderMark() }
    let extras =
      isDeduplicated ? try headers.extras(for: body, keyPointer: nil, shard: nil, limits) : .none
    let isArray = mode == .json && Self.isArray(body)
    if isArray, body.readableBytesView.lazy.filter({ !Self.isSpace($0) }).elementsEqual("[]".utf8) {
      return nil
    }
    return try target.batch(extras: extras, bytesHint: body.readableBytes) {
      partitioner throws(Problem) in
      try body.withUnsafeReadableBytes { bytes throws(Problem) in
        guard mode == .json else {
          return try cut(bytes, isText: mode == .text, into: &partitioner)
        }
        try AppendBody(
          format: .json, headers: headers, keyPointer: nil, isSplit: isArray, limits: limits,
          allowsUnpairedSurrogates: true
        ).read(bytes, into: &partitioner)
      }
    }
  }

  /// Whether the body contains only ASCII after decompression.
  package func isASCII() throws(Problem) -> Bool {
    guard bytes.readableBytes > 0 else { return true }
    let body = try target.limits.inflated(
      bytes, encoding: headers.contentEncoding, bytesMax: target.limits.bodyBytesMax)
    return body.readableBytesView.allSatisfy { $0 < 0x80 }
  }

  static func isArray(_ body: ByteBuffer) -> Bool {
    body.withUnsafeReadableBytes { $0.first { !isSpace($0) } == UInt8(ascii: "[") }
  }

  private static func isSpace(_ byte: UInt8) -> Bool {
    byte == 0x20 || byte == 0x0a || byte == 0x0d || byte == 0x09
  }

  /// Adds `bytes` as records of at most the record limit. Text is cut between UTF-8 characters.
  private func cut(
    _ bytes: UnsafeRawBufferPointer, isText: Bool, into partitioner: inout RecordPartitioner
  ) throws(Problem) {
    let characterBytesMax = 4
    var parts = RecordParts(target.limits)
    let stream = target.stream
    let type =
      stream.spec.lifecycle.hasForeignCharset ? stream.fullContentType : stream.durableContentType
    parts.setContentType(type.utf8)
    let bytesMax = max(characterBytesMax, target.limits.recordBytesMax - parts.byteCount)
    var start = 0
    while start < bytes.count {
      var end = min(bytes.count, start + bytesMax)
      if isText, end < bytes.count {
        end = (end - characterBytesMax + 1...end).last { bytes[$0] & 0xc0 != 0x80 } ?? end
      }
      try partitioner.add(UnsafeRawBufferPointer(rebasing: bytes[start..<end]), parts)
      start = end
    }
  }
}
