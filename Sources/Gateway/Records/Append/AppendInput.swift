// Converts the body, headers and query of an append into frames, on any thread.
import GatewayCore
import NIOCore
import Wire

struct ParsedAppend: Sendable {
  /// Nil if every record is a dead letter.
  var batch: AppendBatch?
  /// The batches that follow `batch`, if the records exceed the log's frame size.
  var laterParts: [AppendBatch] = []
  /// Set if the request names a dead-letter stream, even if it has no invalid record.
  var deadLetters: DeadLetters?
  /// The content type of a value that is stored as bytes, which the response points out.
  var opaqueType: String?
  /// Advice for a sender that probably expected another result.
  var hint: String?
  var memory: BatchMemory.Reservation?
}

/// The parts of a request that parsing needs, which can be passed to another thread.
final class AppendInput: Sendable {
  private let body: ByteBuffer
  private let query: String?
  let headers: AppendHeaders
  let target: AppendTarget
  private let gateway: Gateway

  init(_ request: Request, _ appender: Appender) throws(Problem) {
    body = request.exchange.body
    query = request.head.query
    headers = try AppendHeaders(request.head.sharedHeaders)
    target = appender.target(advancesRotation: headers.key == nil && !headers.isDeduplicated)
    gateway = request.loop.gateway
  }

  /// - Parameter pool: The event loop's pool, if this is called on that loop.
  func parse(pool: FramePool? = nil) throws(Problem) -> ParsedAppend {
    let stream = target.stream
    var headers = headers
    let closes = try headers.closesStream()
    let sequence = try headers.streamSequenceBytes(
      isSingleShard: target.shard != nil || stream.shards.count == 1)
    let options = try AppendOptions(query, isForShard: target.shard != nil)
    try options.apply(to: &headers)
    // A body of another type is reported as such, not by the errors that parsing it would give.
    if !stream.acceptsJSON { try stream.checkContentType(headers.contentType) }
    var parsed = try parseRecords(options, &headers, pool)
    try stream.checkContentType(
      headers.contentType,
      isJSON: parsed.batch?.drafts.allSatisfy { !$0.draft.flags.contains(.opaque) } ?? true)
    parsed.batch?.mark(closes: closes, streamSequence: sequence)
    let deadLetterBytes = parsed.deadLetters?.frames.reduce(0) { $0 + $1.byteCount }
    let bytes = (parsed.batch?.byteCount ?? 0) + (deadLetterBytes ?? 0)
    guard bytes > TransportLimits.longBodyBytes else { return parsed }
    parsed.memory = try BatchMemory.reserve(bytes, in: gateway)
    if let parts = parsed.batch?.parts(frameBytesMax: gateway.engine.frameBytesMax) {
      (parsed.batch, parsed.laterParts) = (parts[0], Array(parts.dropFirst()))
    }
    return parsed
  }

  private func parseRecords(
    _ options: AppendOptions, _ headers: inout AppendHeaders, _ pool: FramePool?
  ) throws(Problem) -> ParsedAppend {
    let limits = target.limits
    var body = try limits.inflated(
      body, encoding: headers.contentEncoding, bytesMax: limits.bodyBytesMax)
    let hasRules = target.stream.spec.columns?.rules != nil
    let format = try options.format(
      of: body, &headers, requiresJSON: hasRules || target.stream.table != nil)
    if format.isText { try body.skipByteOrderMark() }
    guard body.readableBytes > 0 || format == .binaryEvent else {
      throw try headers.closesStream() ? AppendBody.emptyClose : AppendBody.empty
    }
    try options.check(format, headers)
    let keyPointer = try options.keyPointer(format, headers)
    let expectedTail = try expectedTail()
    let extras = try headers.extras(
      for: body, keyPointer: keyPointer,
      shard: target.stream.shards.count > 1 ? target.shard?.index : nil, limits)
    let isSingle = format.isSingle && options.split == nil
    if isSingle { headers.propagateTrace(limits) }
    if isSingle, format == .json { headers.recordJSONType(limits) }
    let needsReader =
      options.deadLetterStream != nil || options.split?.tokens.isEmpty == false
      || format == .concatenated || format == .textLines || hasRules && format.hasJSONValues
    if needsReader, !isSingle {
      return try readEach(body, as: format, options, keyPointer, extras, expectedTail)
    }
    var parsed = ParsedAppend()
    if let stream = options.deadLetterStream { parsed.deadLetters = DeadLetters(stream: stream) }
    do throws(Problem) {
      if isSingle, format == .json, keyPointer == nil, headers.recordHeaders.isEmpty, !hasRules {
        parsed.batch = try target.batch(
          json: body, key: headers.key, extras: extras, expectedTail: expectedTail, pool: pool)
        return parsed
      }
      let parser = AppendBody(
        format: format, headers: headers, keyPointer: keyPointer, isSplit: options.split != nil,
        limits: limits)
      parsed.batch = try target.batch(
        key: headers.key, extras: extras, expectedTail: expectedTail, bytesHint: body.readableBytes
      ) { partitioner throws(Problem) in
        try body.withUnsafeReadableBytes { bytes throws(Problem) in
          try parser.read(bytes, into: &partitioner)
        }
      }
    } catch {
      guard let stream = options.deadLetterStream,
        [.badJSON, .recordTooLarge, .keyNotFound, .columnMismatch].contains(error.errorCode)
      else { throw error }
      parsed.deadLetters = deadLetter(body, error, headers, extras, for: stream)
      return parsed
    }
    if format == .opaque { parsed.opaqueType = headers.contentType ?? AppendBody.unknownType }
    if isSingle, headers.contentType?.hasPrefix("application/vnd.kafka.") == true {
      parsed.hint = Self.kafkaHint
    }
    return parsed
  }

  private static let kafkaHint =
    "This Kafka REST Proxy batch was stored as one record. To store each record with its key, send "
    + "it as application/vnd.millrace.records+json. To store each element of the list, add "
    + "split=/records to the URL."

  private func readEach(
    _ body: ByteBuffer, as format: AppendFormat, _ options: AppendOptions,
    _ keyPointer: JSONPointer?, _ extras: FrameExtras, _ expectedTail: Offset?
  ) throws(Problem) -> ParsedAppend {
    var reader = BatchReader(
      target.partitioner(key: nil, extras: extras, bytesHint: body.readableBytes),
      options.deadLetterStream == nil ? nil : deadLetterFrames(extras), keyPointer: keyPointer,
      target.limits)
    try body.withUnsafeReadableBytes { bytes throws(Problem) in
      try reader.read(bytes, as: format, split: options.split)
    }
    var parsed = ParsedAppend()
    if reader.partitioner.count > 0 {
      parsed.batch = target.batch(of: reader.partitioner.finish(), extras, expectedTail)
    }
    if let stream = options.deadLetterStream, var letters = reader.deadLetters.take() {
      parsed.deadLetters = letters.finish(for: stream)
    }
    return parsed
  }

  private func deadLetterFrames(_ extras: FrameExtras) -> DeadLetterFrames {
    DeadLetterFrames(
      source: target.stream.name, extras, target.limits,
      frameBytesMax: gateway.engine.frameBytesMax)
  }

  /// Encodes a body that is one rejected record.
  private func deadLetter(
    _ body: ByteBuffer, _ problem: Problem, _ headers: AppendHeaders, _ extras: FrameExtras,
    for stream: String
  ) -> DeadLetters {
    var letters = deadLetterFrames(extras)
    let json = body.withUnsafeReadableBytes { bytes in
      (try? JSONBody(bytes)).map { JSONScanner.flattened($0.value) }
    }
    let own = headers.recordHeaders + (headers.key.map { [("millrace-key", $0)] } ?? [])
    (json ?? body).withUnsafeReadableBytes {
      letters.add(
        $0, problem, at: .onlyRecord, isJSON: json != nil, key: headers.key.map { Array($0.utf8) },
        keeping: own)
    }
    return letters.finish(for: stream)
  }

  private func expectedTail() throws(Problem) -> Offset? {
    let tail = try headers.expectedTail()
    guard target.shard != nil || tail == nil else {
      throw Problem.invalidHeader(
        "if-match",
        "A conditional append applies to one shard. Append to "
          + "/v1/streams/{stream}/shards/{shard}/records.")
    }
    return tail
  }
}
