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
    let input = try AppendInput(request, Appender(request, to: placeholder, shard: nil))
    try request.withBody(longFrom: TransportLimits.longBodyBytes) { () throws(Problem) in
      try input.parse().deadLetters?.stream
    } then: { request, deadLetterStream throws(Problem) in
      if let deadLetterStream { try DeadLetterStream.authorize(deadLetterStream, for: request) }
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
    let input = try AppendInput(request, appender)
    guard request.exchange.hasLongBody else {
      let parsed = Result { () throws(Problem) in try input.parse(pool: request.loop.frames) }
      return try submit(parsed, input, to: appender, for: request)
    }
    request.offload { () throws(Problem) in
      try input.parse()
    } then: { request, parsed in
      do throws(Problem) {
        try submit(parsed, input, to: appender, for: request)
      } catch {
        request.fail(error)
      }
    }
  }

  private static func submit(
    _ parsed: Result<ParsedAppend, Problem>, _ input: AppendInput, to appender: Appender,
    for request: Request
  ) throws(Problem) {
    do throws(Problem) {
      let parsed = try parsed.get()
      guard let batch = parsed.batch, parsed.laterParts.isEmpty, parsed.deadLetters == nil else {
        return try submitSequence(parsed, input, to: appender, for: request)
      }
      let (opaqueType, hint, isClosed) = (parsed.opaqueType, parsed.hint, batch.closesStream)
      // A closure that captures nothing needs no allocation.
      guard opaqueType != nil || hint != nil || isClosed || parsed.memory != nil else {
        return try appender.append(batch) { respond($0, $1) }
      }
      try appender.append(batch) { [memory = parsed.memory] in
        respond($0, $1, opaqueType: opaqueType, hint: hint, isClosed: isClosed)
        withExtendedLifetime(memory) {}
      }
    } catch {
      if !error.retryable { skipProducer(of: input, appender) }
      throw error
    }
  }

  private static func submitSequence(
    _ parsed: ParsedAppend, _ input: AppendInput, to appender: Appender, for request: Request
  ) throws(Problem) {
    guard let name = parsed.deadLetters?.stream else {
      return try AppendSequence(parsed, to: appender, deadLetterStream: nil, for: request).start()
    }
    try DeadLetterStream.find(name, for: request) { request, stream throws(Problem) in
      let sequence = try AppendSequence(
        parsed, to: appender, deadLetterStream: stream, for: request)
      if parsed.batch == nil { skipProducer(of: input, appender) }
      sequence.start()
    }
  }

  /// Keeps the producer's next request from waiting for this one, which stores nothing in the stream.
  private static func skipProducer(of input: AppendInput, _ appender: Appender) {
    if let producer = try? input.headers.producer(input.target.limits) { appender.skip(producer) }
  }

  private static func respond(
    _ request: Request, _ result: Result<AppendReceipt, Problem>, opaqueType: String? = nil,
    hint: String? = nil, isClosed: Bool = false
  ) {
    let loop = request.loop
    switch result {
    case .failure(let problem): request.fail(problem)
    case .success(.shard(let index, let appended)):
      AppendResponse.write(
        count: appended.recordCount, isDuplicate: appended.isDuplicate,
        CollectionOfOne((index, appended.offsets)), opaqueType: opaqueType, hint: hint,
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
}

extension Appended {
  var recordCount: Int { offsets.upperBound.distance(from: offsets.lowerBound) }
}
