// Partitions the records of one append into one frame per shard.
import GatewayCore
import NIOCore
import Wire

/// A record's key, content type and headers, stored in one buffer that can be reused for the next record.
struct RecordParts {
  private var bytes: [UInt8] = []
  private var key: Range<Int>?
  private var contentType: Range<Int>?
  private var headers: [(name: Range<Int>, value: Range<Int>)] = []

  private let limits: RequestLimits

  init(_ limits: RequestLimits) { self.limits = limits }

  /// The bytes that count towards the record size limit.
  var byteCount: Int { bytes.count }
  var keyBytes: [UInt8]? { key.map { Array(bytes[$0]) } }
  var isEmpty: Bool { key == nil && contentType == nil && headers.isEmpty }

  mutating func removeAll() {
    bytes.removeAll(keepingCapacity: true)
    headers.removeAll(keepingCapacity: true)
    key = nil
    contentType = nil
  }

  mutating func setKey(_ text: some Sequence<UInt8>) { key = add(text) }
  mutating func setContentType(_ text: some Sequence<UInt8>) { contentType = add(text) }

  /// - Parameters:
  ///   - record: The record's index in the request.
  ///   - repeated: The error to throw if the record already has a header with this name.
  /// - Throws: `record_too_large` at the first header over the limit, so that no more of the request is parsed.
  mutating func addHeader(
    _ name: some Sequence<UInt8>, _ value: some Sequence<UInt8>, record: Int = 0,
    repeated: @autoclosure () -> Problem
  ) throws(Problem) {
    guard headers.count < limits.recordHeadersMax else {
      throw Problem(
        .recordTooLarge,
        "Record \(record) exceeds the limit of \(limits.recordHeadersMax) headers.",
        facts: Problem.limit("record_headers_max", limits.recordHeadersMax)
          + [("record", .number(record))])
    }
    let name = add(name)
    for header in headers where bytes[header.name] == bytes[name] { throw repeated() }
    headers.append((name, add(value)))
  }

  /// Sets the key and headers from `Record-Key` and `Record-Header-NAME`.
  mutating func set(_ request: AppendHeaders) throws(Problem) {
    if let key = request.key { setKey(key.utf8) }
    for (name, value) in request.recordHeaders {
      try addHeader(
        name.utf8, value.utf8,
        repeated: Problem.invalidHeader(
          "record-header-\(name)", "The header appears more than once."))
    }
  }

  private mutating func add(_ text: some Sequence<UInt8>) -> Range<Int> {
    let start = bytes.count
    bytes.append(contentsOf: text)
    return start..<bytes.count
  }

  /// Calls `body` with the parts in the form that `FrameBuilder` accepts. The pointers must not escape.
  func withAttributes<Result>(_ body: (RecordAttributes) -> Result) -> Result {
    // An empty key still needs a valid pointer, because it is different from no key.
    bytes.isEmpty
      ? [0].withUnsafeBytes { body(attributes(UnsafeRawBufferPointer(rebasing: $0[..<0]))) }
      : bytes.withUnsafeBytes { body(attributes($0)) }
  }

  private func attributes(_ bytes: UnsafeRawBufferPointer) -> RecordAttributes {
    func slice(_ range: Range<Int>) -> UnsafeRawBufferPointer {
      UnsafeRawBufferPointer(rebasing: bytes[range])
    }
    var attributes = RecordAttributes()
    attributes.key = key.map(slice)
    attributes.contentType = contentType.map(slice)
    attributes.headers = headers.map { (slice($0.name), slice($0.value)) }
    return attributes
  }
}

/// Preserves the order of the records within each shard.
struct RecordPartitioner {
  private let stream: Stream
  private let rules: RecordRules?
  /// The shard for records without a key, or for all records if `isFixed` is set.
  private let defaultShard: Shard
  private let isFixed: Bool
  private let extras: FrameExtras
  private let limits: RequestLimits
  private let bytesHint: Int
  private var defaultBuilder: FrameBuilder
  /// The builders of the other shards, by shard index. Empty until a key maps to one of them.
  private var others: [FrameBuilder?] = []
  private(set) var count = 0

  /// - Parameter isFixed: Sends all records to `defaultShard`, regardless of their keys.
  init(
    _ stream: Stream, defaultShard: Shard, isFixed: Bool, extras: FrameExtras,
    limits: RequestLimits,
    bytesHint: Int
  ) {
    self.stream = stream
    rules = stream.spec.columns?.rules
    self.defaultShard = defaultShard
    self.isFixed = isFixed || stream.shards.count == 1
    self.extras = extras
    self.limits = limits
    self.bytesHint = bytesHint
    defaultBuilder = FrameBuilder(extras: extras, valuesBytesHint: bytesHint)
  }

  /// Adds a single-line JSON value without a key or headers.
  mutating func addPlain(_ value: UnsafeRawBufferPointer) throws(Problem) {
    if rules != nil { return try add(value, RecordAttributes(), bytes: value.count) }
    try check(bytes: value.count)
    defaultBuilder.appendPlain(value)
  }

  /// Adds all lines with one copy. The caller must have checked the limits.
  /// - Returns: False, without any effect, unless the lines already have the layout of a frame's values and all fit.
  mutating func add(_ lines: NDJSONLines, of body: UnsafeRawBufferPointer) -> Bool {
    guard lines.isVerbatim, lines.count > 0, rules?.hasKey != true else { return false }
    if let rules {
      do {
        try lines.forEachRange { range throws(RecordRules.Mismatch) in
          _ = try rules.check(UnsafeRawBufferPointer(rebasing: body[range]))
        }
      } catch {
        return false
      }
    }
    count += lines.count
    defaultBuilder.appendPlainRegion(body, lengths: lines.lengths)
    return true
  }

  mutating func add(
    _ value: UnsafeRawBufferPointer, _ parts: borrowing RecordParts
  ) throws(Problem) {
    let bytes = value.count + parts.byteCount
    try parts.withAttributes { attributes in
      Result { () throws(Problem) in try add(value, attributes, bytes: bytes) }
    }.get()
  }

  mutating func add(
    _ value: UnsafeRawBufferPointer, key: UnsafeRawBufferPointer
  ) throws(Problem) {
    var attributes = RecordAttributes()
    attributes.key = key
    try add(value, attributes, bytes: value.count + key.count)
  }

  private mutating func add(
    _ value: UnsafeRawBufferPointer, _ attributes: RecordAttributes, bytes: Int
  ) throws(Problem) {
    guard let rules else {
      try check(bytes: bytes)
      return route(value, attributes)
    }
    try rules.admit(value, attributes) { key throws(Problem) in
      try check(bytes: bytes + (attributes.key == nil ? key?.count ?? 0 : 0))
      var keyed = attributes
      keyed.key = key
      route(value, keyed)
    }
  }

  private mutating func route(_ value: UnsafeRawBufferPointer, _ attributes: RecordAttributes) {
    guard !isFixed, let key = attributes.key else {
      return defaultBuilder.append(value, attributes)
    }
    let shard = stream.shard(forKeyHash: KeyHash.xxh64(key))
    guard shard !== defaultShard else { return defaultBuilder.append(value, attributes) }
    if others.isEmpty { others = Array(repeating: nil, count: stream.shards.count) }
    if others[shard.index] == nil {
      others[shard.index] = FrameBuilder(
        extras: extras, valuesBytesHint: min(bytesHint, 2 * bytesHint / stream.shards.count + 256))
    }
    others[shard.index]!.append(value, attributes)
  }

  private mutating func check(bytes: Int) throws(Problem) {
    guard bytes <= limits.recordBytesMax else {
      throw Problem(recordOver: limits, bytes: bytes, facts: [("record", .number(count))])
    }
    guard count < limits.batchRecordsMax else { throw Problem(batchOver: limits) }
    count += 1
  }

  /// Returns the frames in shard order.
  /// - Parameter sequence: Overrides the producer's sequence number.
  mutating func finish(sequence: UInt64? = nil) -> [(shard: Shard, draft: FrameDraft)] {
    if others.isEmpty { return [(defaultShard, defaultBuilder.finish(sequence: sequence))] }
    var drafts: [(shard: Shard, draft: FrameDraft)] = []
    let annex = shardListAnnex
    for shard in stream.shards {
      if shard === defaultShard {
        if defaultBuilder.count > 0 {
          drafts.append((shard, defaultBuilder.finish(sequence: sequence, annex: annex)))
        }
      } else if var builder = others[shard.index].take() {
        drafts.append((shard, builder.finish(sequence: sequence, annex: annex)))
      }
    }
    return drafts
  }

  /// The list of shards that a producer's request spans, or nil if it affects only one.
  private var shardListAnnex: ByteBuffer? {
    guard extras.producer != nil else { return nil }
    let shards = stream.shards.indices.filter {
      $0 == defaultShard.index ? defaultBuilder.count > 0 : others[$0] != nil
    }
    return shards.count > 1 ? SpreadNote.encoded(shards) : nil
  }
}

extension Problem {
  init(recordOver limits: RequestLimits, bytes: Int, facts: [(name: String, value: Fact)]) {
    self.init(
      .recordTooLarge,
      "The record is \(bytes) bytes, including its key and headers. The limit is "
        + "\(limits.recordBytesMax) bytes.",
      facts: Self.limit("record_bytes_max", limits.recordBytesMax) + facts)
  }

  init(batchOver limits: RequestLimits) {
    self.init(
      .batchTooLarge,
      "A request can contain at most \(limits.batchRecordsMax) records. Split it into smaller "
        + "batches.",
      facts: Self.limit("batch_records_max", limits.batchRecordsMax))
  }
}
