// Parses the headers of a fork, and copies the records that it inherits.
import NIOCore
import Wire

struct ForkRequest {
  let source: String
  /// Nil means the source's tail.
  let offset: DurableOffset?
  /// The messages (in JSON mode) or bytes to inherit from the append that follows `offset`.
  let subOffset: Int

  /// Returns nil if the request is not for a fork.
  init?(_ request: Request) throws(Problem) {
    let offsetText = try request.header(DurableHeader.forkOffset)
    let subOffsetText = try request.header(DurableHeader.forkSubOffset)
    guard let path = try request.header(DurableHeader.forkedFrom) else {
      if offsetText == nil, subOffsetText == nil { return nil }
      throw Problem.invalidHeader(
        offsetText == nil ? DurableHeader.forkSubOffset : DurableHeader.forkOffset,
        "This header requires Stream-Forked-From.")
    }
    guard path.hasPrefix(DurablePath.prefix),
      let source = try? DurablePath.name(of: String(path.dropFirst(DurablePath.prefix.count)))
    else {
      throw Problem.invalidHeader(
        DurableHeader.forkedFrom,
        "The value must be the path of a stream on this server, such as /v1/stream/chat/42.")
    }
    self.source = source
    offset = offsetText.flatMap { DurableOffset($0) }
    guard offset != nil || offsetText == nil else { throw Self.unknownOffset }
    guard let subOffset = Int(decimal: subOffsetText ?? "0") else {
      throw Problem.invalidHeader(
        DurableHeader.forkSubOffset,
        "The value must be a non-negative integer without a sign or leading zeros.")
    }
    self.subOffset = subOffset
  }

  fileprivate static let unknownOffset = Problem.invalidHeader(
    DurableHeader.forkOffset, "The value must be a Stream-Next-Offset that the source returned.")

  /// - Throws: `stream_not_found`, `stream_in_use` if the source was deleted, or `content_type_mismatch`.
  func findSource(for request: Request, contentType: String?) throws(Problem) -> Stream {
    guard let stream = try request.durableStream(named: source) else {
      throw request.engine.hasForks(source)
        ? Problem(.streamInUse, deletedSource: source) : Problem(missingDurableStream: source)
    }
    if let contentType, contentType != stream.durableContentType {
      throw Problem(contentType: contentType, differingFrom: stream)
    }
    return stream
  }

  /// Whether this request can have created `stream`. Without an offset, a retry matches although the source has grown.
  func matches(_ stream: Stream) -> Bool {
    guard let fork = stream.spec.lifecycle.fork, fork.source == source, fork.subOffset == subOffset
    else { return false }
    return offset.map { $0.position == fork.offset && ($0.isBeginning || $0.belongs(to: stream)) }
      ?? true
  }
}

/// Reads the beginning of a stream into new frames. Each append remains one frame, so that sub-offsets mean the same in
/// a fork of the fork. The frames lose their producers, `Stream-Seq` and close.
final class ForkCopier {
  /// The copy is held in memory until it is durable.
  static let bytesMax = 64 << 20
  private static let readBytesMax = 256 << 10

  struct Copy {
    let fork: StreamFork
    let frames: [FrameDraft]
    /// One for each frame.
    let timestamps: [Timestamp]
    let reservation: Reservation
  }

  /// Memory from the event loop's budget for forks. Must be used only on that loop.
  final class Reservation {
    private let limiter: PageLimiter
    private var bytes: Int?

    fileprivate init(_ bytes: Int, of limiter: PageLimiter) {
      self.bytes = bytes
      self.limiter = limiter
    }

    /// Safe to call more than once.
    func release() { if let bytes = bytes.take() { limiter.release(bytes: bytes) } }
  }

  /// Must release the copy's reservation, unless it throws.
  typealias Completion = (Copy) throws(Problem) -> Void

  private let request: Request
  private let source: Stream
  private let fork: StreamFork
  private let reservation: Reservation
  private let completion: Completion
  private var frames: [FrameDraft] = []
  private var timestamps: [Timestamp] = []
  private var byteCount = 0
  /// The offset of the next frame to read.
  private var next = Offset.zero
  /// The part of the sub-offset that has not been copied yet.
  private var remainder: Int

  /// Calls `completion` on the request's event loop, or else fails the request.
  static func copy(
    _ wanted: ForkRequest, from source: Stream, for request: Request,
    then completion: @escaping Completion
  ) {
    request.refresh(source) { request throws(Problem) in
      let shard = source.shards[0]
      let tail = shard.tail
      if let offset = wanted.offset, !offset.isBeginning {
        guard offset.belongs(to: source), offset.position <= tail else {
          throw ForkRequest.unknownOffset
        }
      }
      let end = wanted.offset?.position ?? tail
      guard wanted.subOffset == 0 || end < tail else { throw subOffsetTooLarge }
      guard shard.earliest == .zero else { throw trimmed(source) }
      source.markUsed()
      let fork = StreamFork(of: source, offset: end, subOffset: wanted.subOffset)
      let (limiter, bytes) = (request.loop.forks, min(shard.bytes, bytesMax))
      limiter.acquire(bytes: bytes) {
        ForkCopier(request, source, fork, Reservation(bytes, of: limiter), completion).proceed()
      }
    }
  }

  private init(
    _ request: Request, _ source: Stream, _ fork: StreamFork, _ reservation: Reservation,
    _ completion: @escaping Completion
  ) {
    self.request = request
    self.source = source
    self.fork = fork
    self.reservation = reservation
    self.completion = completion
    remainder = fork.subOffset
  }

  /// Adds the result of a read, if there is one, and then reads more or completes the copy.
  private func proceed(after outcome: ReadOutcome? = nil) {
    do throws(Problem) {
      if let outcome { try add(outcome) }
      guard next < fork.offset || remainder > 0 else {
        return try completion(
          Copy(fork: fork, frames: frames, timestamps: timestamps, reservation: reservation))
      }
    } catch {
      reservation.release()
      return request.fail(error)
    }
    let copier = Confined(self, to: request.executor)
    request.engine.read(
      source.shards[0], from: next, bytesMax: Self.readBytesMax, on: request.executor
    ) { outcome in
      // A cached read replies at once. The delay lets the event loop poll its sockets between reads.
      _ = copier.executor.schedule(after: .microseconds(10)) {
        copier.value.proceed(after: outcome)
      }
    }
  }

  private func add(_ outcome: ReadOutcome) throws(Problem) {
    switch outcome {
    case .frames(let chunk):
      chunk.forEachFrame { add($0, $1) }
      // The sub-offset must end within the frame that contains the fork's offset.
      guard remainder == 0 || next <= fork.offset else { throw Self.subOffsetTooLarge }
      guard byteCount <= Self.bytesMax else {
        throw Problem(
          .batchTooLarge,
          "A fork can inherit at most \(Self.bytesMax) bytes, and \"\(source.name)\" stores more "
            + "before the fork's offset. Fork at an earlier offset.",
          facts: Problem.limit("fork_bytes_max", Self.bytesMax))
      }
    case .trimmed: throw Self.trimmed(source)
    case .atTail, .beyondTail: throw ForkRequest.unknownOffset
    case .failed(let error): throw Problem(error)
    }
  }

  private func add(_ header: FrameHeader, _ frame: UnsafeRawBufferPointer) {
    guard header.endOffset > next, next <= fork.offset else { return }
    var builder = FrameBuilder(valuesBytesHint: header.valuesBytes)
    _ = header.forEachOffset(in: frame, from: next) { offset, record in
      guard offset < fork.offset || remainder > 0 else { return false }
      if let record, offset >= fork.offset {
        addPrefix(of: record, RecordAttributes(of: record), to: &builder)
      } else {
        // An erased record stays a placeholder, so that later records keep their offsets.
        builder.append(copying: record)
      }
      return true
    }
    next = header.endOffset
    guard builder.count > 0 else { return }
    let draft = builder.finish()
    byteCount += draft.byteCount
    frames.append(draft)
    timestamps.append(header.timestamp)
  }

  /// Adds as much of `record` as the sub-offset still covers.
  private func addPrefix(
    of record: RecordView, _ attributes: RecordAttributes, to builder: inout FrameBuilder
  ) {
    // A JSON record in a byte stream is read with a line feed.
    let size =
      source.durableMode == .json ? 1 : record.value.count + (record.contentType == nil ? 1 : 0)
    defer { remainder -= min(remainder, size) }
    guard remainder < size else { return builder.append(record.value, attributes) }
    var type = source.durableContentType
    type.withUTF8 { type in
      var attributes = attributes
      attributes.contentType = record.contentType ?? UnsafeRawBufferPointer(type)
      builder.append(UnsafeRawBufferPointer(rebasing: record.value[..<remainder]), attributes)
    }
  }

  private static let subOffsetTooLarge = Problem.invalidHeader(
    DurableHeader.forkSubOffset,
    "The value exceeds the size of the append that follows Stream-Fork-Offset.")

  private static func trimmed(_ source: Stream) -> Problem {
    Problem(
      .trimmed,
      "The stream \"\(source.name)\" cannot be forked, because its first records were trimmed. "
        + "Read the remaining records and append them to a new stream.")
  }
}
