// Handles POST in the Durable Streams protocol, which appends to a stream, closes it, or does both.
import GatewayCore
import NIOCore
import Wire

package enum DurableAppend {
  /// The protocol limits epochs and sequence numbers to the integers that JavaScript represents exactly.
  private static let producerNumberMax: UInt64 = 1 << 53 - 1

  package static func handle(_ request: Request) throws(Problem) {
    let stream = try request.durableStream()
    let appender = try Appender(request, to: stream, shard: stream.shards[0])
    let bytes = request.exchange.body
    if request.headInfo.isSimpleJSONAppend,
      bytes.readableBytes <= TransportLimits.longBodyBytes,
      !DurableBody.isArray(bytes),
      appender.tryAppend(json: bytes, then: { respond($0, $1, stream, producer: nil) })
    {
      return
    }
    let headers = try AppendHeaders(request.head.sharedHeaders)
    let producer = try producer(in: headers, request.limits)
    let mismatch = bytes.readableBytes > 0 ? try typeMismatch(headers, stream) : nil
    if let mismatch, !mismatch.allowsASCII {
      return reject(request, with: mismatch.problem, stream, producer)
    }
    let body = DurableBody(
      bytes: bytes, headers: headers, target: appender.target(advancesRotation: false))
    try request.withBody(longFrom: TransportLimits.longBodyBytes) {
      () throws(Problem) -> Result<AppendBatch, Problem> in
      if let mismatch, try !body.isASCII() { return .failure(mismatch.problem) }
      return .success(try batch(of: body, by: producer))
    } then: { request, parsed throws(Problem) in
      switch parsed {
      case .success(let batch):
        try appender.append(batch) { respond($0, $1, stream, producer: producer) }
      case .failure(let mismatch): reject(request, with: mismatch, stream, producer)
      }
    }
  }

  /// The protocol reports a closed stream in preference to a mismatch of the content type.
  private static func reject(
    _ request: Request, with mismatch: Problem, _ stream: Stream, _ producer: ProducerStamp?
  ) {
    request.refresh(stream) { _ throws(Problem) in
      guard let tail = stream.shards[0].finalTail else { throw mismatch }
      throw withHeaders(Problem(AppendError.closed(tail: tail)), stream, producer)
    }
  }

  private static func producer(in headers: AppendHeaders, _ limits: RequestLimits) throws(Problem)
    -> ProducerStamp?
  {
    guard headers.isDeduplicated, let producer = try headers.producer(limits) else { return nil }
    guard max(producer.epoch, producer.sequence) <= producerNumberMax else {
      throw Problem.invalidHeader(
        producer.epoch > producerNumberMax ? "producer-epoch" : "producer-seq",
        "The value must be at most \(producerNumberMax).")
    }
    return producer
  }

  /// Returns the problem if the request's content type differs from the stream's, and whether an ASCII body is exempt.
  /// - Throws: `bad_header` if the content type is missing or malformed.
  private static func typeMismatch(_ headers: AppendHeaders, _ stream: Stream) throws(Problem)
    -> (problem: Problem, allowsASCII: Bool)?
  {
    let expected = stream.durableContentType
    if headers.contentType == expected { return nil }
    guard let text = headers.contentType, case let type = MediaType(text), type.isValid else {
      throw Problem.invalidHeader(
        "content-type", "The header is missing or malformed. This stream accepts \(expected).")
    }
    guard type.essence == expected else {
      return (Problem(contentType: type.essence, differingFrom: stream), false)
    }
    let overlap = stream.overlap(withCharset: MediaType.parameter("charset", in: text))
    if overlap == .everything { return nil }
    return (Problem(contentType: text, differingFrom: stream), overlap == .ascii)
  }

  private static func batch(of body: DurableBody, by producer: ProducerStamp?) throws(Problem)
    -> AppendBatch
  {
    let closes = body.headers.closesDurableStream
    let sequence = try body.headers.streamSequenceBytes(isSingleShard: true)
    var batch: AppendBatch
    if let records = try body.batch(isDeduplicated: true) {
      batch = records
      batch.mark(closes: closes, streamSequence: sequence)
    } else if closes, body.bytes.readableBytes == 0 {
      batch = body.target.closingBatch(by: producer)
      if sequence != nil { batch.mark(closes: true, streamSequence: sequence) }
    } else {
      throw Problem(
        .emptyBody,
        "The body contains no data. To close the stream without appending, send no body and the "
          + "header Stream-Closed: true.")
    }
    batch.makeProducerStrict()
    return batch
  }

  private static func respond(
    _ request: Request, _ result: Result<AppendReceipt, Problem>, _ stream: Stream,
    producer: ProducerStamp?
  ) {
    switch result {
    case .failure(let problem): request.fail(withHeaders(problem, stream, producer))
    case .success(.shards): preconditionFailure("the stream \(stream.name) has one shard")
    case .success(.shard(_, let appended)):
      var fields: [(name: String, value: String)] = []
      // This leaves room for the headers that `Request` adds.
      fields.reserveCapacity(8)
      let end = appended.finalTail ?? appended.offsets.upperBound
      fields.append((DurableHeader.nextOffset, stream.durableOffset(end)))
      if appended.finalTail != nil { fields.append((DurableHeader.closed, "true")) }
      guard let producer else { return request.respond(204, Headers(fields), nil) }
      fields.append(("producer-epoch", String(producer.epoch)))
      fields.append(("producer-seq", String(appended.highestSequence ?? producer.sequence)))
      let hasNewData = !appended.isDuplicate && !appended.offsets.isEmpty
      request.respond(hasNewData ? 200 : 204, Headers(fields), nil)
    }
  }

  /// Repeats the details of a rejection in headers, because the protocol's clients do not read the body.
  private static func withHeaders(_ problem: Problem, _ stream: Stream, _ producer: ProducerStamp?)
    -> Problem
  {
    var problem = problem
    for case (let name, .text(let value)) in problem.facts {
      switch (problem.errorCode, name) {
      case (.streamClosed, "tail"):
        problem.headers.append((DurableHeader.closed, "true"))
        if let tail = UInt64(value) {
          problem.headers.append((DurableHeader.nextOffset, stream.durableOffset(Offset(tail))))
        }
      case (.staleProducer, "current_epoch"): problem.headers.append(("producer-epoch", value))
      case (.sequenceGap, "expected_seq"):
        problem.headers.append(("producer-expected-seq", value))
        if let producer {
          problem.headers.append(("producer-received-seq", String(producer.sequence)))
        }
      default: break
      }
    }
    return problem
  }
}

extension AppendHeaders {
  /// Unlike the native API, the protocol ignores every value of `Stream-Closed` other than `true`.
  package var closesDurableStream: Bool { streamClosed?.lowercased() == "true" }
}

extension Problem {
  package init(contentType: String, differingFrom stream: Stream) {
    self.init(
      .contentTypeMismatch,
      "The stream \"\(stream.name)\" has the content type \(stream.fullContentType), but the "
        + "request has \(contentType). Send \(stream.fullContentType).",
      facts: [("content_type", .text(stream.durableContentType))])
  }
}
