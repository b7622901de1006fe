// Rejects the records that could not become rows of a table.
import GatewayCore
import Wire

extension Stream {
  /// Throws unless every record is JSON and has a key of its shard, if the stream is a table.
  func checkRows(_ drafts: some Sequence<(shard: Shard, draft: FrameDraft)>) throws(Problem) {
    guard table != nil else { return }
    var fault: String?
    for (target, draft) in drafts where draft.count > 0 && fault == nil {
      let frame = draft.reopened().seal(
        shard: target.id, baseOffset: .zero, epoch: Epoch(0), timestamp: Timestamp(milliseconds: 0))
      FrameChunk([frame]).forEachRecord(from: .zero) { record in
        guard let key = record.key else {
          fault =
            "needs a key. Send it in the header Record-Key, or name its field with key_pointer"
          return false
        }
        if record.contentType != nil {
          fault = "must be JSON. Send it with Content-Type: application/json"
        } else if shard(forKeyHash: KeyHash.xxh64(key)) !== target {
          fault = "belongs to the shard of its key. Append it without naming a shard"
        }
        return fault == nil
      }
    }
    guard let fault else { return }
    throw Problem(
      .badValue, "The stream \"\(name)\" is a table, so each record \(fault).",
      facts: [("stream", .text(name))])
  }
}
