// Builds the frames of one append: chooses their shards and the conditions under which they are stored.
import GatewayCore
import NIOCore
import Wire

/// The frames of one append, ready for `Appender.append`.
package struct AppendBatch: Sendable {
  package private(set) var drafts: [(shard: Shard, draft: FrameDraft)]
  var condition: AppendCondition
  /// The idempotency key, if it must be claimed across shards before anything is appended.
  let keyToClaim: (key: String, digest: BodyDigest)?
  /// The producer, if its requests must be ordered across shards.
  let producerToOrder: ProducerStamp?

  /// Whether the batch is the last one. `Appender` then also closes the shards that get no records.
  var closesStream: Bool { drafts[0].draft.flags.contains(.closes) }

  /// Makes the batch close the stream, or gives it a `Stream-Seq`, which requires a single shard and at most
  /// `WriteState.sequenceBytesMax` bytes. Call it at most once.
  package mutating func mark(closes: Bool, streamSequence: [UInt8]?) {
    guard closes || streamSequence != nil else { return }
    drafts = drafts.map {
      ($0.shard, $0.draft.with(closes: closes, streamSequence: streamSequence))
    }
  }

  /// Applies the rules of `AppendCondition.isStrict` to the batch's producer, if it has one. Requires a single shard.
  mutating func makeProducerStrict() {
    guard condition.order != nil else { return }
    (condition.order, condition.refusesGap, condition.isStrict) = (.next, true, true)
  }
}

/// The destination and limits of one append. It can be used on any thread, so that large bodies are parsed off the
/// event loop.
package struct AppendTarget: Sendable {
  let stream: Stream
  /// The shard for all records, or nil to partition them by key.
  let shard: Shard?
  /// The round-robin counter that selects the shard for records without a key.
  let rotation: Int
  var limits: RequestLimits
  let deadline: Duration?

  /// Builds a batch from the records that `fill` adds, of which there must be at least one.
  /// - Parameters:
  ///   - key: The key of a single record, if it is known in advance. It saves building an empty frame.
  ///   - extras: The deduplication metadata. A producer or an idempotency key requires a digest of the request.
  ///   - expectedTail: Makes the append conditional. Requires `shard`.
  func batch(
    key: String? = nil, extras: FrameExtras = .none, expectedTail: Offset? = nil, bytesHint: Int,
    _ fill: (inout RecordPartitioner) throws(Problem) -> Void
  ) throws(Problem) -> AppendBatch {
    var partitioner = partitioner(key: key, extras: extras, bytesHint: bytesHint)
    try fill(&partitioner)
    assert(partitioner.count > 0, "the caller must reject an append without records")
    return batch(of: partitioner.finish(), extras, expectedTail)
  }

  func partitioner(key: String?, extras: FrameExtras, bytesHint: Int) -> RecordPartitioner {
    RecordPartitioner(
      stream, defaultShard: defaultShard(key: key, extras), isFixed: shard != nil, extras: extras,
      limits: limits, bytesHint: bytesHint)
  }

  /// Builds a batch from one JSON value without headers. This is faster than using a partitioner.
  func batch(
    json body: ByteBuffer, key: String? = nil, extras: FrameExtras, expectedTail: Offset?,
    pool: FramePool? = nil
  ) throws(Problem) -> AppendBatch {
    let draft = try Self.singleValueDraft(body, key: key, extras, limits, pool: pool)
    return batch(of: [(defaultShard(key: key, extras), draft)], extras, expectedTail)
  }

  /// Builds a batch without records that closes the stream. A producer requires a single shard.
  func closingBatch(by producer: ProducerStamp?) -> AppendBatch {
    let draft = FrameDraft.close(by: producer)
    return batch(of: [(shard ?? stream.shards[0], draft)], draft.extras, nil)
  }

  func batch(
    of drafts: [(shard: Shard, draft: FrameDraft)], _ extras: FrameExtras, _ expectedTail: Offset?
  ) -> AppendBatch {
    assert(expectedTail == nil || shard != nil, "an expected tail applies to one shard")
    var condition = AppendCondition(
      expectedTail: expectedTail, refusesGap: shard != nil && extras.producer != nil,
      deadline: deadline)
    let hasSeveralShards = stream.shards.count > 1
    let producerToOrder = hasSeveralShards && shard == nil ? extras.producer : nil
    if extras.producer != nil, producerToOrder == nil {
      condition.order = shard == nil ? .near : .next
    }
    var keyToClaim: (key: String, digest: BodyDigest)?
    if hasSeveralShards, let key = extras.idempotencyKey, let digest = extras.digest {
      keyToClaim = (key, digest)
    }
    return AppendBatch(
      drafts: drafts, condition: condition, keyToClaim: keyToClaim,
      producerToOrder: producerToOrder)
  }

  /// Returns the shard for records without their own key.
  private func defaultShard(key: String?, _ extras: FrameExtras) -> Shard {
    shard ?? stream.shard(forKey: key, extras, rotation: rotation)
  }

  /// Validates one JSON value and builds its frame.
  static func singleValueDraft(
    _ body: ByteBuffer, key: String? = nil, _ extras: FrameExtras, _ limits: RequestLimits,
    pool: FramePool? = nil
  ) throws(Problem) -> FrameDraft {
    try body.withUnsafeReadableBytes { bytes throws(Problem) in
      let extent: JSONExtent
      do throws(JSONFault) { extent = try JSONScanner.extent(bytes) } catch {
        throw Problem(parseError: error, hint: JSONBody.hint(error, bytes))
      }
      let recordBytes = extent.range.count + (key?.utf8.count ?? 0)
      guard recordBytes <= limits.recordBytesMax else {
        throw Problem(recordOver: limits, bytes: recordBytes, facts: [("record", .number(0))])
      }
      let value = UnsafeRawBufferPointer(rebasing: bytes[extent.range])
      guard extent.hasLineBreaks else { return draft(value, key: key, extras, pool) }
      return JSONScanner.flattened(value).withUnsafeReadableBytes {
        draft($0, key: key, extras, pool)
      }
    }
  }

  @inline(__always)
  private static func draft(
    _ value: UnsafeRawBufferPointer, key: String?, _ extras: FrameExtras, _ pool: FramePool?
  ) -> FrameDraft {
    guard var key else {
      return extras.digest == nil
        ? FrameDraft(plain: value, pool: pool)
        : FrameDraft(value: value, key: nil, extras: extras, pool: pool)
    }
    return key.withUTF8 {
      FrameDraft(value: value, key: UnsafeRawBufferPointer($0), extras: extras, pool: pool)
    }
  }
}

extension Stream {
  /// Without a key, a deduplicated request uses a hash of its identity instead of the rotation, so that a retry reaches
  /// the shard that can recognize it.
  func shard(forKey key: String?, _ extras: FrameExtras, rotation: Int) -> Shard {
    if shards.count == 1 { return shards[0] }
    if let key { return shard(forKeyHash: KeyHash.xxh64(key)) }
    if let producer = extras.producer {
      return shard(forKeyHash: KeyHash.xxh64(producer.id, seed: producer.sequence))
    }
    if let key = extras.idempotencyKey { return home(ofKey: key) }
    return shard(forRotation: rotation)
  }

  func shard(forRotation rotation: Int) -> Shard {
    shards[Int(UInt(bitPattern: rotation) % UInt(shards.count))]
  }
}
