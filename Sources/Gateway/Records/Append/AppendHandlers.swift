// Handles the append routes: parses a request into a batch for `Appender`, and sends the response.
import GatewayCore
import NIOCore
import Wire

package enum AppendHandlers {
  /// `POST /v1/streams/{stream}/records`: each record's key selects its shard.
  package static func appendToStream(_ request: Request) throws(Problem) {
    let stream: Stream
    do throws(Problem) {
      stream = try request.stream()
    } catch {
      guard error.errorCode == .streamNotFound, let creation = try CreateOnAppend(request) else {
        throw error
      }
      return try append(request, after: creation)
    }
    try append(request, to: stream, shard: nil)
  }

  /// Validates the request first, so that an invalid one creates nothing.
  private static func append(_ request: Request, after creation: CreateOnAppend) throws(Problem) {
    let placeholder = creation.placeholder(for: request)
    func create(_ request: Request) throws(Problem) {
      try creation.create(for: request) { request, stream throws(Problem) in
        try append(request, to: stream, shard: nil)
      }
    }
    if isUpload(request) {
      _ = try UploadOptions(request, to: placeholder, nil)
      return try create(request)
    }
    let input = try Input(request, Appender(request, to: placeholder, shard: nil))
    try request.withBody(longFrom: TransportLimits.longBodyBytes) { () throws(Problem) in
      _ = try parse(input)
    } then: { request, _ throws(Problem) in
      try create(request)
    }
  }

  private static func isUpload(_ request: Request) -> Bool {
    request.head.method == "PUT" || AppendField.requestsStreaming(request.head.query)
  }

  /// `POST /v1/streams/{stream}/shards/{shard}/records`.
  package static func appendToShard(_ request: Request) throws(Problem) {
    let stream = try request.stream()
    try append(request, to: stream, shard: try request.shard(of: stream))
  }

  private static func append(_ request: Request, to stream: Stream, shard: Shard?) throws(Problem) {
    let appender = try Appender(request, to: stream, shard: shard)
    if request.headInfo.isSimpleJSONAppend,
      appender.tryAppend(json: request.exchange.body, then: { respond($0, $1) })
    {
      return
    }
    if isUpload(request) {
      return try StreamingUpload.begin(request, to: stream, shard: shard)
    }
    let input = try Input(request, appender)
    guard request.exchange.hasLongBody else {
      let parsed = Result { () throws(Problem) in try parse(input, pool: request.loop.frames) }
      return try submit(parsed, input, to: appender)
    }
    request.offload { () throws(Problem) in
      try parse(input)
    } then: { request, parsed in
      do throws(Problem) { try submit(parsed, input, to: appender) } catch { request.fail(error) }
    }
  }

  /// The parts of a request that parsing needs, which can be passed to another thread.
  private final class Input: Sendable {
    let body: ByteBuffer
    let query: String?
    let headers: AppendHeaders
    let target: AppendTarget

    init(_ request: Request, _ appender: Appender) throws(Problem) {
      body = request.exchange.body
      query = request.head.query
      headers = try AppendHeaders(request.head.sharedHeaders)
      target = appender.target(advancesRotation: headers.key == nil && !headers.isDeduplicated)
    }
  }

  /// `opaqueType` is the content type of a value that is stored as bytes, which the response points out.
  private typealias Parsed = (batch: AppendBatch, opaqueType: String?)

  private static func submit(
    _ parsed: Result<Parsed, Problem>, _ input: Input, to appender: Appender
  ) throws(Problem) {
    do throws(Problem) {
      let (batch, opaqueType) = try parsed.get()
      if batch.closesStream {
        return try appender.append(batch) {
          respond($0, $1, opaqueType: opaqueType, isClosed: true)
        }
      }
      // A closure that captures nothing needs no allocation.
      guard let opaqueType else { return try appender.append(batch) { respond($0, $1) } }
      try appender.append(batch) { respond($0, $1, opaqueType: opaqueType) }
    } catch {
      if !error.retryable, let producer = try? input.headers.producer(input.target.limits) {
        appender.skip(producer)
      }
      throw error
    }
  }

  private static func respond(
    _ request: Request, _ result: Result<AppendReceipt, Problem>, opaqueType: String? = nil,
    isClosed: Bool = false
  ) {
    let loop = request.loop
    switch result {
    case .failure(let problem): request.fail(problem)
    case .success(.shard(let index, let appended)):
      AppendResponse.write(
        count: appended.recordCount, isDuplicate: appended.isDuplicate,
        CollectionOfOne((index, appended.offsets)), opaqueType: opaqueType,
        isClosed: isClosed, over: &loop.appendResponse)
      request.respond(200, Request.json, loop.appendResponse)
    case .success(.shards(let shards)):
      let text = AppendResponse.text(
        count: shards.reduce(0) { $0 + $1.appended.recordCount },
        isDuplicate: shards.allSatisfy(\.appended.isDuplicate),
        shards.map { ($0.shard, $0.appended.offsets) }, isClosed: isClosed, loop.allocator)
      request.respond(200, Request.json, text)
    }
  }

  // MARK: Parsing

  /// - Parameter pool: The event loop's pool, if this is called on that loop.
  private static func parse(_ input: Input, pool: FramePool? = nil) throws(Problem) -> Parsed {
    let stream = input.target.stream
    let closes = try input.headers.closesStream()
    let sequence = try input.headers.streamSequenceBytes(
      isSingleShard: input.target.shard != nil || stream.shards.count == 1)
    // A body of another type is reported as such, not by the errors that parsing it would give.
    if !stream.acceptsJSON { try stream.checkContentType(input.headers.contentType) }
    var parsed = try parseRecords(input, pool)
    try stream.checkContentType(
      input.headers.contentType,
      isJSON: parsed.batch.drafts.allSatisfy { !$0.draft.flags.contains(.opaque) })
    parsed.batch.mark(closes: closes, streamSequence: sequence)
    return parsed
  }

  private static func parseRecords(_ input: Input, _ pool: FramePool?) throws(Problem) -> Parsed {
    let query = try input.query.map { raw throws(Problem) in
      try Query(
        raw,
        known: input.target.shard == nil
          ? CreateOnAppend.known : ["key_pointer", "split", "stream"])
    }
    try CreateOnAppend.check(query)
    if try query?.flag("stream") == true {
      throw Query.invalid("stream", "Write stream=true literally, without percent-encoding.")
    }
    var headers = input.headers
    let (target, limits) = (input.target, input.target.limits)
    var body = try limits.inflated(
      input.body, encoding: headers.contentEncoding, bytesMax: limits.bodyBytesMax)
    let format = try AppendFormat(headers, body)
    if format.isText { try body.skipByteOrderMark() }
    guard body.readableBytes > 0 || format == .binaryEvent else {
      throw try headers.closesStream() ? AppendBody.emptyClose : AppendBody.empty
    }
    let isSplit = try isSplit(query, format)
    if !format.isSingle || isSplit {
      try headers.rejectSingleRecordHeaders(isSplit ? "an array with split=true" : format.name)
    }
    let keyPointer = try keyPointer(query, format, headers)
    let expectedTail = try expectedTail(headers, target.shard)
    let extras = try headers.extras(
      for: body, keyPointer: keyPointer,
      shard: target.stream.shards.count > 1 ? target.shard?.index : nil, limits)
    if format.isSingle, !isSplit { headers.propagateTrace(limits) }
    if format == .json, !isSplit {
      headers.recordJSONType(limits)
      if keyPointer == nil, headers.recordHeaders.isEmpty {
        let batch = try target.batch(
          json: body, key: headers.key, extras: extras, expectedTail: expectedTail, pool: pool)
        return (batch, nil)
      }
    }
    let parser = AppendBody(
      format: format, headers: headers, keyPointer: keyPointer, isSplit: isSplit, limits: limits)
    let batch = try target.batch(
      key: headers.key, extras: extras, expectedTail: expectedTail, bytesHint: body.readableBytes
    ) { partitioner throws(Problem) in
      try body.withUnsafeReadableBytes { bytes throws(Problem) in
        try parser.read(bytes, into: &partitioner)
      }
    }
    return (batch, format == .opaque ? headers.contentType ?? AppendBody.unknownType : nil)
  }

  private static func isSplit(_ query: Query?, _ format: AppendFormat) throws(Problem) -> Bool {
    guard let isSplit = try query?.flag("split") else { return false }
    guard format == .json || !isSplit else {
      throw Query.invalid(
        "split", "This parameter applies only to a JSON array, not to \(format.name).")
    }
    return isSplit
  }

  static func keyPointer(
    _ query: Query?, _ format: AppendFormat, _ headers: AppendHeaders
  ) throws(Problem) -> JSONPointer? {
    guard let text = query?["key_pointer"] else { return nil }
    guard format == .json || format == .ndjson else {
      throw Query.invalid(
        "key_pointer", "This parameter applies only to JSON and NDJSON, not to \(format.name).")
    }
    guard headers.key == nil else {
      throw Query.invalid(
        "key_pointer", "This parameter cannot be combined with the Record-Key header.")
    }
    guard let pointer = JSONPointer(text) else {
      throw Query.invalid(
        "key_pointer", "The value must be a JSON pointer (RFC 6901) such as /user/id.")
    }
    return pointer
  }

  private static func expectedTail(
    _ headers: AppendHeaders, _ shard: Shard?
  ) throws(Problem) -> Offset? {
    let tail = try headers.expectedTail()
    guard shard != nil || tail == nil else {
      throw Problem.invalidHeader(
        "if-match",
        "A conditional append applies to one shard. Append to "
          + "/v1/streams/{stream}/shards/{shard}/records.")
    }
    return tail
  }
}

extension Appended {
  var recordCount: Int { offsets.upperBound.distance(from: offsets.lowerBound) }
}
