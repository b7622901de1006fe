// Splits the body of a streaming upload into lines, and groups them into batches of frames.
import GatewayCore
import Glibc
import NIOCore
import Synchronization
import Wire

/// The frames built from the next lines of an upload.
struct UploadBatch: Sendable {
  var drafts: [(shard: Shard, draft: FrameDraft)] = []
  /// The number of records, including those that an earlier attempt stored (`repeated`).
  var count = 0
  var repeated = 0
  var hasText = false
  /// The 1-based number of the last line.
  var endLine = 0
  /// The error in the input that follows this batch.
  var problem: Problem?
  /// Whether another batch can be built without new input.
  var hasMore = false
  /// The number of input bytes that are not yet part of a batch.
  var bufferedBytes = 0
}

/// Lets the event loop and the thread pool take turns in using `UploadLines`.
final class UploadReader: Sendable {
  let lines: Mutex<UploadLines>
  init(_ lines: UploadLines) { self.lines = Mutex(lines) }
}

struct UploadLines: Sendable {
  /// The maximum size of a batch, unless a single line is longer.
  private static let batchBytes = 256 << 10
  /// A byte order mark and a carriage return belong to a line but not to its record.
  private static let lineOverheadBytes = 4

  private let options: UploadOptions
  private let stream: Stream
  private let defaultShard: Shard
  private let isFixed: Bool
  private let limits: RequestLimits
  private let gzip: GzipReader?
  /// The input that is not yet part of a batch.
  private var text = ByteBuffer()
  private var line = 0
  private var hasBegun = false

  // Used only with an idempotency key.
  private var epoch: UInt64 = 0
  private var digest: UInt64 = 0
  /// The last sequence number that an earlier attempt stored, by shard index.
  private var storedSequences: [Int: UInt64] = [:]

  init(
    _ options: UploadOptions, to stream: Stream, defaultShard: Shard, isFixed: Bool,
    _ limits: RequestLimits
  ) {
    self.options = options
    self.stream = stream
    self.defaultShard = defaultShard
    self.isFixed = isFixed
    self.limits = limits
    gzip = options.isCompressed ? GzipReader() : nil
    digest = options.key?.seed ?? 0
  }

  mutating func resume(epoch: UInt64, after storedSequences: [Int: UInt64]) {
    self.epoch = epoch
    self.storedSequences = storedSequences
  }

  /// Builds a batch from as many lines as fit. A call that sets `hasMore` has consumed a line or compressed input, so a
  /// loop over it terminates.
  /// - Parameter isLast: The body ends after `chunks`, so the last line needs no newline.
  mutating func next(_ chunks: [ByteBuffer], isLast: Bool) -> UploadBatch {
    var batch = UploadBatch()
    var isCorrupt = false
    text.discardReadBytes()
    if let gzip {
      gzip.add(chunks)
      do throws(GzipFault) {
        // A line that is longer than a batch needs more text, or no call would ever make progress.
        if text.readableBytes < Self.batchBytes || !text.readableBytesView.contains(10) {
          try gzip.read(Self.batchBytes, into: &text)
        }
      } catch {
        isCorrupt = true
      }
    } else {
      for chunk in chunks { text.writeImmutableBuffer(chunk) }
    }
    let isComplete = isLast && !isCorrupt && gzip?.isWhole != false
    // The second reference causes no copy, because `text` is not written while it exists.
    let snapshot = text
    let (consumed, remainder) = snapshot.withUnsafeReadableBytes { bytes in
      let end = Self.end(of: bytes, isComplete: isComplete)
      let consumed =
        end == 0 ? 0 : read(UnsafeRawBufferPointer(rebasing: bytes[..<end]), into: &batch)
      let remainder = UnsafeRawBufferPointer(rebasing: bytes[consumed...])
      return (
        consumed,
        (count: remainder.count, hasLine: Self.end(of: remainder, isComplete: isComplete) > 0)
      )
    }
    text.moveReaderIndex(forwardBy: consumed)
    batch.endLine = line
    batch.bufferedBytes = remainder.count + (gzip?.count ?? 0)
    if batch.problem != nil { return batch }
    let isLineTooLong =
      !remainder.hasLine && remainder.count > limits.recordBytesMax + Self.lineOverheadBytes
    batch.hasMore = remainder.hasLine || (gzip?.isEmpty == false && !isCorrupt && !isLineTooLong)
    if batch.hasMore { return batch }
    if isLineTooLong {
      batch.problem = withLineNumber(Problem(recordOver: limits, bytes: remainder.count, facts: []))
    } else if isCorrupt || (isLast && !isComplete) {
      batch.problem = .invalidGzip
    } else if isComplete {
      batch.problem = truncationProblem
    }
    if remainder.count < 4 << 10, text.storageCapacity > 64 << 10, consumed < 64 << 10 {
      // Release the large buffer, so that a slow upload holds little memory.
      text = ByteBuffer(bytes: text.readableBytesView)
    }
    return batch
  }

  /// Returns the end of the last complete line that fits into a batch, or of the first line if that is longer.
  private static func end(of bytes: UnsafeRawBufferPointer, isComplete: Bool) -> Int {
    guard let base = bytes.baseAddress, !bytes.isEmpty else { return 0 }
    let window = min(bytes.count, batchBytes)
    if isComplete, window == bytes.count { return window }
    if let found = bytes[..<window].lastIndex(of: 10) { return found + 1 }
    if let found = memchr(base + window, 10, bytes.count - window) {
      return UnsafeRawPointer(found) - base + 1
    }
    return isComplete ? bytes.count : 0
  }

  /// The mismatch error if the body is shorter than that of an earlier attempt with the same key.
  private var truncationProblem: Problem? {
    guard storedSequences.values.contains(where: { UploadKey.line(of: $0) > line }) else {
      return nil
    }
    return Self.mismatch(line)
  }

  private static func mismatch(_ line: Int) -> Problem {
    Problem(
      .idempotencyMismatch,
      "The body up to line \(line) differs from the earlier upload with this Idempotency-Key. Use "
        + "a new key for a different body.", facts: [("line", .number(line))])
  }

  // MARK: One batch

  /// Parses lines until the batch is full or a line is invalid. Returns the number of bytes consumed.
  private mutating func read(
    _ bytes: UnsafeRawBufferPointer, into batch: inout UploadBatch
  ) -> Int {
    if !hasBegun, let problem = begin(bytes) {
      batch.problem = problem
      return 0
    }
    var extras = FrameExtras.none
    if let key = options.key {
      extras = FrameExtras(
        producer: ProducerStamp(id: key.producer, epoch: epoch, sequence: 0),
        digest: BodyDigest(high: digest, low: UInt64(line)))
    }
    var partitioner = RecordPartitioner(
      stream, defaultShard: defaultShard, isFixed: isFixed, extras: extras, limits: limits,
      bytesHint: bytes.count)
    let begin = line
    let consumed =
      readVerbatim(bytes, into: &partitioner) ?? readEach(bytes, into: &partitioner, &batch)
    if batch.problem?.errorCode == .idempotencyMismatch {
      // Discard the batch, because it is unknown which of its lines are already stored.
      line = begin
      return 0
    }
    if partitioner.count == 0 { return consumed }
    batch.count = partitioner.count
    let sequence = options.key.map { _ in UploadKey.sequence(line: line, digest: digest) }
    for (shard, draft) in partitioner.finish(sequence: sequence) {
      if let stored = storedSequences[shard.index], UploadKey.line(of: stored) >= line {
        batch.repeated += draft.count
      } else {
        batch.drafts.append((shard, draft))
      }
    }
    return consumed
  }

  private mutating func begin(_ bytes: UnsafeRawBufferPointer) -> Problem? {
    if UTF16Detector.isLikely(bytes) {
      return Problem(
        .badEncoding,
        "The body is encoded as UTF-16, which PowerShell and Excel often use. Convert it to UTF-8.")
    }
    hasBegun = true
    return nil
  }

  /// Reading one record reads its whole frame, so an upload does not fill its frames up to the limit of a request.
  private var recordsMax: Int { min(limits.batchRecordsMax, 10_000) }

  /// Copies all lines at once if they already have the layout of a frame's values. Otherwise returns nil.
  private mutating func readVerbatim(
    _ bytes: UnsafeRawBufferPointer, into partitioner: inout RecordPartitioner
  ) -> Int? {
    guard options.kind == .json, options.keyPointer == nil, options.parts.isEmpty,
      let lines = try? JSONScanner.lines(
        bytes,
        limits: NDJSONLimits(
          recordsMax: recordsMax, recordBytesMax: limits.recordBytesMax))
    else { return nil }
    // A batch must end where an earlier attempt ended, so that it is either all new or all duplicate for each shard.
    let numbers = line + 1..<line + 1 + lines.count
    guard !storedSequences.values.contains(where: { numbers ~= UploadKey.line(of: $0) }),
      partitioner.add(lines, of: bytes)
    else { return nil }
    if options.key != nil {
      lines.forEachRange {
        digest = KeyHash.xxh64(UnsafeRawBufferPointer(rebasing: bytes[$0]), seed: digest)
      }
    }
    line += lines.count
    return bytes.count
  }

  private mutating func readEach(
    _ bytes: UnsafeRawBufferPointer, into partitioner: inout RecordPartitioner,
    _ batch: inout UploadBatch
  ) -> Int {
    var position = 0
    while position < bytes.count, partitioner.count < recordsMax {
      let remainder = UnsafeRawBufferPointer(rebasing: bytes[position...])
      let end = memchr(remainder.baseAddress!, 10, remainder.count).map {
        UnsafeRawPointer($0) - remainder.baseAddress!
      }
      let text = UnsafeRawBufferPointer(rebasing: remainder[..<(end ?? remainder.count)])
      do throws(Problem) {
        try add(text, to: &partitioner, &batch.hasText)
      } catch {
        let place = AppendBody.Location.line(line + 1)
        batch.problem =
          error.errorCode == .columnMismatch ? place.locating(error) : withLineNumber(error)
        break
      }
      line += 1
      position += end.map { $0 + 1 } ?? remainder.count
      guard options.key != nil else { continue }
      digest = KeyHash.xxh64(text, seed: digest)
      let sequences = storedSequences.values.filter { UploadKey.line(of: $0) == line }
      if sequences.isEmpty { continue }
      if sequences.contains(where: { $0 != UploadKey.sequence(line: line, digest: digest) }) {
        batch.problem = Self.mismatch(line)
      }
      break
    }
    return position
  }

  /// Adds the number of the line that is being parsed to `problem`.
  private func withLineNumber(_ problem: Problem) -> Problem {
    var problem = problem
    problem.facts.removeAll { $0.name == "record" || $0.name == "line" }
    problem.facts.append(("line", .number(line + 1)))
    return problem
  }

  // MARK: One line

  private func add(
    _ text: UnsafeRawBufferPointer, to partitioner: inout RecordPartitioner, _ hasText: inout Bool
  ) throws(Problem) {
    var text = UnsafeRawBufferPointer(rebasing: text[UTF8Check.markLength(text)...])
    if text.last == UInt8(ascii: "\r") { text = UnsafeRawBufferPointer(rebasing: text.dropLast()) }
    guard let first = text.first(where: { $0 != 32 && $0 != 9 && $0 != 13 }) else { return }
    let isJSON =
      switch options.kind {
      case .json: true
      case .text: false
      case .either: first == UInt8(ascii: "{") || first == UInt8(ascii: "[")
      }
    if isJSON {
      let extent: JSONExtent?
      do throws(JSONFault) { extent = try JSONScanner.extent(text) } catch {
        try rejectUnlessText(error)
        extent = nil
      }
      if let extent {
        let value = UnsafeRawBufferPointer(rebasing: text[extent.range])
        guard extent.hasLineBreaks else { return try addJSON(value, to: &partitioner) }
        return try JSONScanner.flattened(value).withUnsafeReadableBytes { value throws(Problem) in
          try addJSON(value, to: &partitioner)
        }
      }
    }
    hasText = true
    try partitioner.add(text, options.textParts)
  }

  /// Throws the syntax error, unless the line can be stored as plain text.
  private func rejectUnlessText(_ syntaxError: JSONFault) throws(Problem) {
    let isMultilineValue = line == 0 && syntaxError.isCutShort
    guard options.kind == .json || isMultilineValue else { return }
    var problem = Problem(parseError: .line(line + 1, syntaxError), limits)
    if isMultilineValue {
      problem.detail += " Each JSON value must be on one line; use jq -c . to convert the input."
    }
    if options.kind == .either {
      problem.detail += " To send plain text, use Content-Type: text/plain."
    }
    throw problem
  }

  private func addJSON(
    _ value: UnsafeRawBufferPointer, to partitioner: inout RecordPartitioner
  ) throws(Problem) {
    guard let pointer = options.keyPointer else {
      return options.parts.isEmpty
        ? try partitioner.addPlain(value) : try partitioner.add(value, options.parts)
    }
    try AppendBody.withKey(of: value, pointer, at: .line(line + 1)) {
      key throws(Problem) in
      if options.parts.isEmpty { return try partitioner.add(value, key: key) }
      var parts = options.parts
      parts.setKey(key)
      try partitioner.add(value, parts)
    }
  }
}
