// Handles PUT in the Durable Streams protocol, which creates a stream or a fork, or confirms that it exists.
import NIOCore
import Wire

struct DurableCreation {
  private let request: Request
  private let name: String
  private let headers: AppendHeaders
  /// A fork inherits each of these three from its source if the request omits it.
  private let contentType: String?
  private let charset: String?
  private let expiry: StreamExpiry?
  private let closeAfter: Duration?
  private let fork: ForkRequest?

  static func handle(_ request: Request) throws(Problem) { try DurableCreation(request).start() }

  private init(_ request: Request) throws(Problem) {
    self.request = request
    name = try request.name()
    headers = try AppendHeaders(request.head.sharedHeaders)
    fork = try ForkRequest(request)
    contentType = try Self.contentType(headers) ?? (fork == nil ? AppendBody.unknownType : nil)
    // JSON is always UTF-8.
    charset = contentType == "application/json" ? nil : Self.charset(headers)
    expiry = try Self.expiry(request)
    closeAfter = try request.header(DurableHeader.closeAfter).map { text throws(Problem) in
      try Self.seconds(text, in: DurableHeader.closeAfter, from: 1)
    }
  }

  /// Ignores a value that cannot be the name of a charset, which has at most 40 characters (RFC 2978).
  private static func charset(_ headers: AppendHeaders) -> String? {
    let name = headers.contentType.flatMap { MediaType.parameter("charset", in: $0) } ?? ""
    return (1...40).contains(name.utf8.count) && name.utf8.allSatisfy(\.isHTTPToken) ? name : nil
  }

  private static func seconds(_ text: String, in header: String, from secondsMin: Int)
    throws(Problem) -> Duration
  {
    let secondsMax = StreamExpiry.idleMax.components.seconds
    guard let seconds = Int(decimal: text), seconds >= secondsMin, seconds <= secondsMax else {
      throw Problem.invalidHeader(
        header,
        "The value must be a number of seconds from \(secondsMin) to \(secondsMax), without a "
          + "sign or leading zeros.")
    }
    return .seconds(seconds)
  }

  private static func contentType(_ headers: AppendHeaders) throws(Problem) -> String? {
    guard let type = headers.contentType.map(MediaType.init) else { return nil }
    let bytesMax = LifecycleDocument.contentTypeBytesMax
    guard type.isValid, type.essence.utf8.count <= bytesMax else {
      throw Problem.invalidHeader(
        "content-type",
        "The value must be a media type of at most \(bytesMax) bytes, such as application/json.")
    }
    return type.essence
  }

  private static func expiry(_ request: Request) throws(Problem) -> StreamExpiry? {
    switch (try request.header(DurableHeader.ttl), try request.header(DurableHeader.expiresAt)) {
    case (nil, nil): return nil
    case (let text?, nil): return .idle(try seconds(text, in: DurableHeader.ttl, from: 0))
    case (nil, let text?):
      guard let time = RFC3339.parse(text) else {
        throw Problem.invalidHeader(
          DurableHeader.expiresAt, "The value must be a time such as 2030-01-01T00:00:00Z.")
      }
      return .at(time)
    case (_?, _?):
      throw Problem.invalidHeader(
        DurableHeader.ttl, "This header cannot be combined with Stream-Expires-At. Send only one.")
    }
  }

  private func start() throws(Problem) {
    if request.exchange.body.readableBytes > 0 || headers.closesDurableStream {
      try request.require(.appendToStreams, on: name)
    }
    if let fork { try request.require(.readStreams, on: fork.source) }
    if let existing = try request.durableStream(named: name) { return confirm(existing) }
    guard !request.engine.hasForks(name) else { throw Problem(.streamInUse, deletedSource: name) }
    var lifecycle = StreamLifecycle()
    (lifecycle.contentType, lifecycle.expiry) = (contentType, expiry)
    (lifecycle.charset, lifecycle.closeAfter) = (charset, closeAfter)
    guard let fork else {
      return try parseBody(lifecycle) { [lifecycle] content throws(Problem) in
        try create(lifecycle, content)
      }
    }
    let source = try fork.findSource(for: request, contentType: contentType)
    let overlap = source.overlap(withCharset: charset)
    let mismatch = Problem(contentType: headers.contentType ?? "", differingFrom: source)
    guard overlap != .nothing else { throw mismatch }
    lifecycle.charset = source.spec.lifecycle.charset ?? charset
    lifecycle.contentType = source.spec.lifecycle.contentType
    lifecycle.expiry = expiry ?? source.spec.lifecycle.expiry
    try parseBody(lifecycle, unlessASCII: overlap == .ascii ? mismatch : nil) {
      [lifecycle] content in
      ForkCopier.copy(fork, from: source, for: request) { copy throws(Problem) in
        var lifecycle = lifecycle
        lifecycle.fork = copy.fork
        try create(
          lifecycle, copy.frames + content, timestamps: copy.timestamps, retaining: copy.reservation
        )
      }
    }
  }

  /// Passes the frame for the request's body and `Stream-Closed` to `proceed`, or none if it has neither.
  /// - Parameter mismatch: The problem with which to reject a body that is not ASCII.
  private func parseBody(
    _ lifecycle: StreamLifecycle, unlessASCII mismatch: Problem? = nil,
    then proceed: @escaping ([FrameDraft]) throws(Problem) -> Void
  ) throws(Problem) {
    let placeholder = Stream.placeholder(name, lifecycle, on: request.executor)
    let body = DurableBody(
      bytes: request.exchange.body, headers: headers,
      target: try Appender(request, to: placeholder, shard: nil).target(advancesRotation: false))
    try request.withBody(longFrom: TransportLimits.longBodyBytes) {
      () throws(Problem) -> [FrameDraft] in
      if let mismatch, try !body.isASCII() { throw mismatch }
      let closes = body.headers.closesDurableStream
      guard var batch = try body.batch(isDeduplicated: false) else {
        return closes ? [.close()] : []
      }
      batch.mark(closes: closes, streamSequence: nil)
      return batch.drafts.map(\.draft)
    } then: { _, content throws(Problem) in
      try proceed(content)
    }
  }

  /// - Parameter reservation: Is released when the content has been written.
  private func create(
    _ lifecycle: StreamLifecycle, _ content: [FrameDraft], timestamps: [Timestamp] = [],
    retaining reservation: ForkCopier.Reservation? = nil
  ) throws(Problem) {
    let bytesMax = request.engine.frameBytesMax
    if let large = content.first(where: { $0.byteCount > bytesMax }) {
      throw Problem(AppendError.tooLarge(bytes: large.byteCount, bytesMax: bytesMax))
    }
    if content.contains(where: { $0.count > 0 }) {
      try request.holdRoom(
        for: content.reduce(0) { $0 + $1.byteCount }, in: .placeholder(name, on: request.executor))
    }
    try request.holdStream(name)
    var fields = StreamFields()
    fields.createdBy = request.access.holder
    fields.lifecycle.contentType = .set(lifecycle.contentType)
    fields.lifecycle.idleTTL = .set(lifecycle.idleTTL)
    fields.lifecycle.expiresAt = .set(lifecycle.expiresAt)
    fields.lifecycle.charset = .set(lifecycle.charset)
    fields.lifecycle.closeAfter = .set(lifecycle.closeAfter)
    fields.lifecycle.fork = .set(lifecycle.fork)
    let confined = Confined((self, reservation), to: request.executor)
    request.engine.ensureStream(
      name, fields, content: content, timestamps: timestamps, createOnly: true, on: request.executor
    ) { result in
      let (creation, reservation) = confined.value
      reservation?.release()
      do throws(Problem) { try creation.finish(result) } catch { creation.request.fail(error) }
    }
  }

  private func finish(_ result: Result<Engine.EnsureOutcome, CatalogError>) throws(Problem) {
    switch result {
    case .success(.created(let stream)):
      var headers = DurableMetadata.headers(of: stream)
      headers.fields.append(("location", location))
      request.respond(201, headers, nil)
    case .success(.exists), .failure(.alreadyExists):
      guard let existing = try request.durableStream(named: name) else {
        throw Problem(.catalogFailed, "The stream was deleted concurrently. Retry the request.")
      }
      confirm(existing)
    // The protocol's clients take status 409 to mean that the stream exists.
    case .failure(.limit(let reason)): throw Problem(.quotaFull, reason)
    case .failure(let error): throw Problem(error, of: .stream)
    }
  }

  /// The protocol's clients expect an absolute URL.
  private var location: String {
    let head = request.head
    guard !head.authority.isEmpty else { return head.path }
    let isSecure = head.isTLS || head.sharedHeaders["x-forwarded-proto"] == "https"
    return (isSecure ? "https://" : "http://") + head.authority + head.path
  }

  /// Responds with 200 if `stream` matches the request. The body is not compared, and is not appended again.
  private func confirm(_ stream: Stream) {
    request.refresh(stream) { request throws(Problem) in
      let lifecycle = stream.spec.lifecycle
      var different: [String] = []
      // A fork keeps its source's charset, so a retry of the request that created it may declare another.
      let overlap = stream.overlap(withCharset: charset)
      let charsetMatches = overlap == .everything || overlap == .ascii && fork != nil
      if let contentType, contentType != stream.durableContentType || !charsetMatches {
        different.append("content_type")
      }
      if expiry != nil || fork == nil, expiry != lifecycle.expiry { different.append("expiry") }
      if let closeAfter, closeAfter != lifecycle.closeAfter { different.append("close_after") }
      if headers.closesDurableStream != stream.isClosed { different.append("closed") }
      if !(fork?.matches(stream) ?? (lifecycle.fork == nil)) { different.append("fork") }
      guard different.isEmpty else {
        throw Problem(.existsDifferently(fields: different), of: .stream)
      }
      request.respond(200, DurableMetadata.headers(of: stream), nil)
    }
  }
}
