// Appends undeliverable records to the dead-letter stream, in order and exactly once.
//
// A batch is written as one frame for each shard of that stream. A dead letter's serial is journaled before the append.
// Each frame uses the subscription's own producer ID, with the serial of its last dead letter as the sequence number.
// After a crash, each shard can therefore report the serial up to which it has all dead letters.
import EngineCore
import NIOCore
import Wire

/// Dead letters that are appended together. Confined to the journal's executor.
private final class DeadLetterBatch {
  /// An undeliverable record and the chunk that contains it.
  struct Entry {
    var undeliverable: Undeliverable
    var chunk: FrameChunk
  }
  /// The dead letters for one shard of the dead-letter stream, sorted by serial.
  struct Part {
    var shard: Shard
    var entries: [Entry]
    var lastSerial: UInt64 { entries.last!.undeliverable.serial }
  }

  let undeliverable: [Undeliverable]
  /// The number of elements of `undeliverable` that have been read or skipped.
  var done = 0
  var bytes = 0
  var parts: [Part] = []
  /// The number of parts that have not completed.
  var pending = 0
  var appended: [(serial: UInt64, location: DeadLetterLocation?)] = []
  /// The reason why a part was not appended.
  var failure: String?
  /// Whether a dead letter was skipped because its record is erased.
  var hasErased = false
  /// The cache's value before the records were read.
  let erasureGeneration: UInt64

  init(_ undeliverable: [Undeliverable], erasureGeneration: UInt64) {
    self.undeliverable = undeliverable
    self.erasureGeneration = erasureGeneration
  }

  func add(_ entry: Entry, to shard: Shard) {
    if let index = parts.firstIndex(where: { $0.shard === shard }) {
      parts[index].entries.append(entry)
    } else {
      parts.append(Part(shard: shard, entries: [entry]))
    }
  }
}

final class DeadLetterWriter {
  private static let batchMax = 1000
  private static let batchBytesMax = 512 << 10
  /// The read size if the next dead letter is within `nearRecords` of this one. Otherwise one frame is read.
  private static let nearBytes = 128 << 10
  private static let nearRecords = 1000

  /// The retry state after a failed append. The next batch starts with the dead letters that were not appended.
  private(set) var retry = RetryState()

  private let session: DispatchSession
  private let owner: SubscriptionOwner
  private var batch: DeadLetterBatch?
  /// The producer's last frame in each shard that this writer has queried. A nil value means that there is none.
  private var lastFrames: [ShardID: ProducerPlace?] = [:]

  init(_ session: DispatchSession) {
    self.session = session
    owner = session.owner
  }

  var isWriting: Bool { batch != nil }
  var isIdle: Bool { !isWriting && retry.reason == nil }

  private var subscription: Subscription { owner.subscription }
  private var producerID: String { subscription.producer }

  func writeNextBatch() {
    // A shard can report what it has only after all earlier appends have completed.
    guard session.isOpen, !session.isSeeking, !isWriting, owner.deadLetterAppendsInFlight == 0,
      !owner.isStopping
    else { return }
    retry.tick(owner.services.time.monotonic)
    guard !retry.isBackingOff else { return }
    let undeliverable = session.dispatcher.nextUndeliverable(max: Self.batchMax)
    guard !undeliverable.isEmpty else { return }
    let batch = DeadLetterBatch(undeliverable, erasureGeneration: session.cache.erasureGeneration)
    self.batch = batch
    guard let name = subscription.spec.deadLetter else {
      // The dead-letter stream was removed from the settings, so these records are discarded.
      batch.appended = undeliverable.map { ($0.serial, nil) }
      return finish(batch)
    }
    guard let target = session.engine.stream(named: name) else {
      return fail("the dead-letter stream \(name) does not exist")
    }
    guard target.view == nil else {
      return fail("the dead-letter stream \(name) was replaced by a view; choose another stream")
    }
    gather(batch, for: target)
  }

  // MARK: Reading

  /// Finds the record and the target shard of each dead letter, and then sends the batch.
  private func gather(_ batch: DeadLetterBatch, for target: Stream) {
    while batch.done < batch.undeliverable.count, batch.bytes < Self.batchBytesMax {
      let first = batch.undeliverable[batch.done]
      if first.offset < session.stream.shards[first.shardIndex].earliest {
        skipMissing(batch)
        continue
      }
      guard let chunk = session.cache.chunk(first.shardIndex, at: first.offset) else {
        return read(first, for: batch, target)
      }
      let before = batch.done
      // Consecutive dead letters in the same chunk are found in one scan.
      chunk.forEachRecord(from: first.offset) { record in
        let undeliverable = batch.undeliverable[batch.done]
        guard record.offset == undeliverable.offset else {
          return record.offset < undeliverable.offset
        }
        let shard =
          record.key.map { target.shard(forKeyHash: KeyHash.xxh64($0)) }
          ?? target.shards[Int(undeliverable.serial % UInt64(target.shards.count))]
        batch.add(DeadLetterBatch.Entry(undeliverable: undeliverable, chunk: chunk), to: shard)
        batch.bytes += record.value.count + (record.key?.count ?? 0) + 512
        record.forEachHeader { name, value in batch.bytes += name.count + value.count }
        batch.done += 1
        return batch.done < batch.undeliverable.count && batch.bytes < Self.batchBytesMax
          && batch.undeliverable[batch.done].shardIndex == first.shardIndex
      }
      if batch.done > before { continue }
      guard !chunk.erasedOffsets(in: first.offset..<(first.offset + 1)).isEmpty else {
        return fail(
          "shard \(first.shardIndex) has no record at offset \(first.offset)")
      }
      batch.hasErased = true
      skipMissing(batch)
    }
    guard !batch.parts.isEmpty else { return finish(batch) }
    batch.pending = batch.parts.count
    for part in batch.parts { send(part, of: batch, to: target) }
  }

  /// Skips the next dead letter, because its record was trimmed or erased.
  private func skipMissing(_ batch: DeadLetterBatch) {
    batch.appended.append((batch.undeliverable[batch.done].serial, nil))
    batch.done += 1
  }

  private func read(_ undeliverable: Undeliverable, for batch: DeadLetterBatch, _ target: Stream) {
    let shard = session.stream.shards[undeliverable.shardIndex]
    let next =
      batch.done + 1 < batch.undeliverable.count ? batch.undeliverable[batch.done + 1] : nil
    let end = Offset(undeliverable.offset.rawValue + UInt64(Self.nearRecords))
    let isNear =
      next.map {
        $0.shardIndex == undeliverable.shardIndex
          && (undeliverable.offset..<end).contains($0.offset)
      } ?? false
    let state = Confined((self, batch), to: owner.executor)
    session.engine.read(
      shard, from: undeliverable.offset, bytesMax: isNear ? Self.nearBytes : 1, on: owner.executor
    ) { outcome in
      let (writer, batch) = state.value
      guard writer.batch === batch, writer.session.isOpen else { return }
      switch outcome {
      case .frames(let chunk):
        writer.session.cache.put(chunk, undeliverable.shardIndex)
        writer.gather(batch, for: target)
      case .trimmed:
        writer.skipMissing(batch)
        writer.gather(batch, for: target)
      case .atTail, .beyondTail:
        writer.fail("shard \(shard.index) ends before offset \(undeliverable.offset)")
      case .failed(let error):
        if shard.isRemoved { return writer.owner.streamRemoved() }
        writer.fail(
          "offset \(undeliverable.offset) of shard \(shard.index) cannot be read: \(error)")
      }
    }
  }

  // MARK: Appending

  /// Appends the dead letters that the shard does not have yet.
  private func send(_ part: DeadLetterBatch.Part, of batch: DeadLetterBatch, to target: Stream) {
    let state = Confined((self, batch), to: owner.executor)
    guard let last = lastFrames[part.shard.id] else {
      return session.engine.claimProducer(producerID, epoch: 0, in: part.shard, on: owner.executor)
      { result in
        let (writer, batch) = state.value
        guard writer.batch === batch, writer.session.isOpen else { return }
        switch result {
        case .success(let last):
          writer.lastFrames[part.shard.id] = .some(last)
          writer.send(part, of: batch, to: target)
        case .failure(let error): writer.finishPart(batch, Self.describe(error, of: target))
        }
      }
    }
    guard batch.erasureGeneration == session.stream.erasureGeneration else {
      return finishPart(batch, "a key was erased while the dead letters were being read")
    }
    var part = part
    if let last { part.entries.removeFirst(markAlreadyAppended(part, last, batch)) }
    guard !part.entries.isEmpty else { return finishPart(batch) }
    var draft = frame(of: part)
    var reserved: Quota.Hold?
    while true {
      do throws(StorageQuotaExceeded) {
        reserved = try session.engine.reserveStorage(
          draft.byteCount, in: target, for: .subscription(subscription.name),
          creator: subscription.createdBy, on: owner.executor)
        break
      } catch {
        // Append the dead letters that still fit. The others stay queued and are retried after a backoff.
        guard part.entries.count > 1 else { return finishPart(batch, "\(error)") }
        batch.failure = "\(error)"
        part.entries.removeLast(part.entries.count / 2)
        draft = frame(of: part)
      }
    }
    let (serials, index) = (part.entries.map(\.undeliverable.serial), part.shard.index)
    owner.deadLetterAppendsInFlight += 1
    session.engine.append(deadLetters: draft, to: part.shard, on: owner.executor) {
      [reserved] result in
      withExtendedLifetime(reserved) {}
      let (writer, batch) = state.value
      writer.owner.deadLetterAppendsInFlight -= 1
      guard writer.batch === batch, writer.session.isOpen else {
        return writer.owner.schedulePass()
      }
      switch result {
      case .success(let appended):
        for (offset, serial) in zip(appended.offsets.lowerBound.rawValue..., serials) {
          batch.appended.append((serial, DeadLetterLocation(shard: index, offset: Offset(offset))))
        }
        writer.finishPart(batch)
      case .failure(let error): writer.finishPart(batch, Self.describe(error, of: target))
      }
    }
  }

  private static func describe(_ error: AppendError, of target: Stream) -> String {
    guard case .closed = error else { return "\(error)" }
    return "the dead-letter stream \(target.name) is closed; set dead_letter to another stream"
  }

  /// Marks the dead letters that the shard already has as appended, and returns their number.
  private func markAlreadyAppended(
    _ part: DeadLetterBatch.Part, _ last: ProducerPlace, _ batch: DeadLetterBatch
  ) -> Int {
    let present = part.entries.prefix { $0.undeliverable.serial <= last.sequence }
    // The offsets in the last frame can be derived only if the part includes that frame's last dead letter,
    // and none of the frame's records has been erased since.
    let hasLastFrame = present.last?.undeliverable.serial == last.sequence && !batch.hasErased
    var offset = last.offsets.upperBound
    for entry in present.reversed() {
      var location: DeadLetterLocation?
      if hasLastFrame, offset > last.offsets.lowerBound {
        offset = Offset(offset.rawValue - 1)
        location = DeadLetterLocation(shard: part.shard.index, offset: offset)
      }
      batch.appended.append((entry.undeliverable.serial, location))
    }
    return present.count
  }

  private func frame(of part: DeadLetterBatch.Part) -> FrameDraft {
    let serials = (first: part.entries[0].undeliverable.serial, last: part.lastSerial)
    let stamp = ProducerStamp(id: producerID, epoch: 0, sequence: serials.last)
    // The digest depends only on the serials, so that a retry by any owner is recognized as a duplicate.
    let digest = BodyDigest(high: serials.first, low: UInt64(part.entries.count))
    var builder = FrameBuilder(
      extras: FrameExtras(producer: stamp, digest: digest), valuesBytesHint: 4 << 10)
    var next = 0
    while next < part.entries.count {
      let chunk = part.entries[next].chunk
      chunk.forEachRecord(from: part.entries[next].undeliverable.offset) { record in
        let undeliverable = part.entries[next].undeliverable
        guard record.offset == undeliverable.offset else { return true }
        add(undeliverable, record, to: &builder)
        next += 1
        guard next < part.entries.count else { return false }
        let following = part.entries[next]
        return following.undeliverable.shardIndex == undeliverable.shardIndex
          && following.undeliverable.offset > undeliverable.offset
          && following.chunk.start == chunk.start
      }
    }
    return builder.finish()
  }

  /// Appends the original record, with additional headers that give its origin and the reason for the failure.
  private func add(
    _ undeliverable: Undeliverable, _ record: RecordView, to builder: inout FrameBuilder
  ) {
    let isErased = session.stream.shards[undeliverable.shardIndex]
      .isKeptDelete(key: record.key, at: record.offset)
    let headers: [(String, String)] = [
      ("millrace-subscription", subscription.name), ("millrace-stream", subscription.spec.stream),
      ("millrace-shard", String(undeliverable.shardIndex)),
      ("millrace-offset", String(undeliverable.offset.rawValue)),
      ("millrace-deliveries", String(undeliverable.deliveries)),
      ("millrace-reason", isErased ? "erased" : undeliverable.reason),
    ]
    guard !isErased else {
      return Array("null".utf8).withUnsafeBytes {
        builder.append($0, RecordAttributes(), adding: headers)
      }
    }
    builder.append(record.value, RecordAttributes(of: record), adding: headers)
  }

  // MARK: Completion

  private func finishPart(_ batch: DeadLetterBatch, _ failure: String? = nil) {
    if let failure { batch.failure = failure }
    batch.pending -= 1
    if batch.pending == 0 { finish(batch) }
  }

  private func finish(_ batch: DeadLetterBatch) {
    for (serial, location) in batch.appended.sorted(by: { $0.serial < $1.serial }) {
      session.dispatcher.deadLettered(serial, at: location)
    }
    if let failure = batch.failure { return fail(failure) }
    self.batch = nil
    retry.succeed()
    // Requeue the dead letters that did not fit into the batch.
    if batch.done < batch.undeliverable.count { session.dispatcher.requeueUndeliverable() }
    owner.schedulePass()
  }

  private func fail(_ reason: String) {
    self.batch = nil
    // A failed append may still have been applied, so each shard must be queried again.
    lastFrames = [:]
    retry.fail(reason, now: owner.services.time.monotonic, owner.tuning)
    session.dispatcher.requeueUndeliverable()
    owner.schedulePass()
  }
}
