// Divides a batch that the log cannot store in one frame per shard.
import GatewayCore
import NIOCore
import Wire

extension AppendBatch {
  /// The most bytes that deduplication metadata adds to a frame.
  private static let extrasBytesMax = 512

  var byteCount: Int { drafts.reduce(0) { $0 + $1.draft.byteCount } }

  /// Creates an unconditional batch for one shard, which alone deduplicates it.
  init(_ draft: FrameDraft, to shard: Shard, deadline: Duration?) {
    self.init(
      drafts: [(shard, draft)], condition: AppendCondition(deadline: deadline), keyToClaim: nil,
      producerToOrder: nil)
  }

  /// Returns batches to append one after another, or nil if this one fits or must stay atomic.
  ///
  /// The first batch has the request's idempotency key and a part for every shard, so a reused key is rejected before
  /// anything is stored. Each later part has a key of its own, which lets a retry complete the sequence.
  func parts(frameBytesMax: Int) -> [AppendBatch]? {
    guard drafts.contains(where: { $0.draft.byteCount > frameBytesMax }),
      condition.expectedTail == nil, !drafts[0].draft.flags.changesWriteState,
      case var extras = drafts[0].draft.extras, extras.producer == nil
    else { return nil }
    // Under another limit, a retry would be divided differently, so it must not count as a duplicate.
    extras.digest = extras.digest.map {
      BodyDigest(high: $0.high, low: $0.low ^ UInt64(frameBytesMax))
    }
    var first: [(shard: Shard, draft: FrameDraft)] = []
    var later: [AppendBatch] = []
    for (shard, draft) in drafts {
      let whole = draft.reopened().seal(
        shard: shard.id, baseOffset: .zero, epoch: Epoch(0), timestamp: Timestamp(milliseconds: 0))
      guard let frames = whole.split(bytesMax: frameBytesMax - Self.extrasBytesMax) else {
        return nil
      }
      first.append((shard, Self.draft(of: frames[0], extras)))
      for (index, frame) in frames.enumerated().dropFirst() {
        let part = Self.draft(of: frame, extras.derived(for: "shard \(shard.index) part \(index)"))
        later.append(AppendBatch(part, to: shard, deadline: condition.deadline))
      }
    }
    let head = AppendBatch(
      drafts: first, condition: condition,
      keyToClaim: keyToClaim.map { ($0.key, extras.digest ?? $0.digest) }, producerToOrder: nil)
    return [head] + later
  }

  private static func draft(of frame: Frame, _ extras: FrameExtras) -> FrameDraft {
    var builder = FrameBuilder(extras: extras, valuesBytesHint: frame.byteCount)
    FrameChunk([frame]).forEachRecord(from: .zero) { record in
      builder.append(copying: record)
      return true
    }
    return builder.finish()
  }
}

extension FrameExtras {
  /// Returns the metadata that deduplicates a further frame of the same request, or none if the request has none.
  /// - Parameter role: Distinguishes the frame from the request's other frames.
  func derived(for role: String) -> FrameExtras {
    guard let digest else { return .none }
    let stamp = producer.map { "\($0.epoch) \($0.sequence) \($0.id)" } ?? ""
    let identity = "\(digest.high) \(digest.low)\n\(role)\n\(stamp)\n\(idempotencyKey ?? "")"
    let key = Digest.bodyDigest(of: ByteBuffer(string: identity)).internalKey
    return FrameExtras(idempotencyKey: key, digest: digest)
  }
}
