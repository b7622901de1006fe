// Appends undeliverable records to the dead-letter stream, in order and exactly once.
//
// A batch is written as one frame for each shard of that stream. A dead letter's serial is journaled before the append.
// Each frame uses the subscription's own producer ID, with the serial of its last dead letter as the sequence number.
// After a crash, each shard can therefore report the serial up to which it has all dead letters.
import NIOCore
import Storage
import Wire

struct DeadLetterWriter {
  fileprivate(set) var batch: DeadLetterBatch?
  /// The retry state after a failed append. The next batch starts with the dead letters that were not appended.
  var retry = RetryState()
  /// The producer's last frame in each shard that this writer has queried. A nil value means that there is none.
  fileprivate var last: [ShardID: ProducerPlace?] = [:]
  /// Appends in flight, including those of earlier dispatchers. A shard is queried only after all have completed.
  fileprivate var unanswered = 0

  mutating func begin() {
    let unanswered = unanswered
    self = DeadLetterWriter()
    self.unanswered = unanswered
  }

  var isUnderWay: Bool { batch != nil }
  var isIdle: Bool { !isUnderWay && retry.reason == nil }
}

/// Dead letters that are appended together. Confined to the journal's executor.
final class DeadLetterBatch {
  /// An undeliverable record and the chunk that contains it.
  fileprivate struct Letter {
    var undeliverable: Undeliverable
    var chunk: FrameChunk
  }
  /// The dead letters for one shard of the dead-letter stream, sorted by serial.
  fileprivate struct Part {
    var shard: Shard
    var letters: [Letter]
    var lastSerial: UInt64 { letters.last!.undeliverable.serial }
  }

  fileprivate let undeliverable: [Undeliverable]
  /// The number of elements of `undeliverable` that have been read or skipped.
  fileprivate var done = 0
  fileprivate var bytes = 0
  fileprivate var parts: [Part] = []
  /// The number of parts that have not completed.
  fileprivate var pending = 0
  fileprivate var appended: [(serial: UInt64, place: DeadLetterLocation?)] = []
  /// The reason why a part was not appended.
  fileprivate var failure: String?

  fileprivate init(_ undeliverable: [Undeliverable]) { self.undeliverable = undeliverable }

  fileprivate func add(_ letter: Letter, to shard: Shard) {
    if let index = parts.firstIndex(where: { $0.shard === shard }) {
      parts[index].letters.append(letter)
    } else {
      parts.append(Part(shard: shard, letters: [letter]))
    }
  }
}

extension SubscriptionOwner {
  private static let batchMax = 1000
  private static let batchBytesMax = 512 << 10
  /// The read size if the next dead letter is within `nearRecords` of this one. Otherwise one frame is read.
  private static let nearBytes = 128 << 10
  private static let nearRecords = 1000

  private var producerID: String { "_subscription.\(subscription.incarnation)" }

  func writeDeadLetters() {
    guard !deadLetterWriter.isUnderWay, deadLetterWriter.unanswered == 0, !isRefusing, !isSeeking
    else { return }
    deadLetterWriter.retry.tick(services.time.monotonic)
    guard !deadLetterWriter.retry.isBackingOff else { return }
    let undeliverable = core!.nextUndeliverable(max: Self.batchMax)
    guard !undeliverable.isEmpty else { return }
    let batch = DeadLetterBatch(undeliverable)
    deadLetterWriter.batch = batch
    guard let name = subscription.spec.deadLetter else {
      // The dead-letter stream was removed from the settings, so these records are discarded.
      batch.appended = undeliverable.map { ($0.serial, nil) }
      return batchIsOver(batch)
    }
    guard let target = engine?.stream(named: name) else {
      return deadLettersFailed("the dead-letter stream \(name) does not exist")
    }
    gather(batch, for: target)
  }

  // MARK: Reading

  /// Finds the record and the target shard of each dead letter, and then sends the batch.
  private func gather(_ batch: DeadLetterBatch, for target: Stream) {
    while batch.done < batch.undeliverable.count, batch.bytes < Self.batchBytesMax {
      let first = batch.undeliverable[batch.done]
      if let shard = stream?.shards[first.shardIndex], first.offset < shard.earliest {
        passTrimmed(batch)
        continue
      }
      guard let chunk = cachedChunks!.chunk(first.shardIndex, at: first.offset) else {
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
        batch.add(DeadLetterBatch.Letter(undeliverable: undeliverable, chunk: chunk), to: shard)
        batch.bytes += record.value.count + (record.key?.count ?? 0) + 512
        record.forEachHeader { name, value in batch.bytes += name.count + value.count }
        batch.done += 1
        return batch.done < batch.undeliverable.count && batch.bytes < Self.batchBytesMax
          && batch.undeliverable[batch.done].shardIndex == first.shardIndex
      }
      guard batch.done > before else {
        return deadLettersFailed(
          "shard \(first.shardIndex) has no record at offset \(first.offset)")
      }
    }
    guard !batch.parts.isEmpty else { return batchIsOver(batch) }
    batch.pending = batch.parts.count
    for part in batch.parts { send(part, of: batch, to: target) }
  }

  /// Skips the next dead letter, because its record was trimmed.
  private func passTrimmed(_ batch: DeadLetterBatch) {
    batch.appended.append((batch.undeliverable[batch.done].serial, nil))
    batch.done += 1
  }

  private func read(_ undeliverable: Undeliverable, for batch: DeadLetterBatch, _ target: Stream) {
    guard let engine, let shard = stream?.shards[undeliverable.shardIndex] else { return }
    let next =
      batch.done + 1 < batch.undeliverable.count ? batch.undeliverable[batch.done + 1] : nil
    let end = Offset(undeliverable.offset.rawValue + UInt64(Self.nearRecords))
    let isNear =
      next.map {
        $0.shardIndex == undeliverable.shardIndex
          && (undeliverable.offset..<end).contains($0.offset)
      } ?? false
    let (owner, confinedWave) = (confined, Confined(batch, to: executor))
    engine.read(
      shard, from: undeliverable.offset, bytesMax: isNear ? Self.nearBytes : 1, on: executor
    ) { outcome in
      let (owner, batch) = (owner.value, confinedWave.value)
      guard owner.deadLetterWriter.batch === batch, owner.core != nil else { return }
      switch outcome {
      case .frames(let chunk):
        owner.cachedChunks!.put(chunk, undeliverable.shardIndex)
        owner.gather(batch, for: target)
      case .trimmed:
        owner.passTrimmed(batch)
        owner.gather(batch, for: target)
      case .atTail, .beyondTail:
        owner.deadLettersFailed("shard \(shard.index) ends before offset \(undeliverable.offset)")
      case .failed(let error):
        if shard.isRemoved { return owner.streamRemoved() }
        owner.deadLettersFailed(
          "offset \(undeliverable.offset) of shard \(shard.index) cannot be read: \(error)")
      }
    }
  }

  // MARK: Appending

  /// Appends the dead letters that the shard does not have yet.
  private func send(_ part: DeadLetterBatch.Part, of batch: DeadLetterBatch, to target: Stream) {
    guard let engine else { return }
    let (owner, confinedWave) = (confined, Confined(batch, to: executor))
    guard let last = deadLetterWriter.last[part.shard.id] else {
      return engine.claimProducer(producerID, epoch: 0, in: part.shard, on: executor) { result in
        let (owner, batch) = (owner.value, confinedWave.value)
        guard owner.deadLetterWriter.batch === batch, owner.core != nil else { return }
        switch result {
        case .success(let place):
          owner.deadLetterWriter.last[part.shard.id] = .some(place)
          owner.send(part, of: batch, to: target)
        case .failure(let error): owner.partIsOver(batch, "\(error)")
        }
      }
    }
    var part = part
    if let last { part.letters.removeFirst(noteThere(part, last, batch)) }
    guard !part.letters.isEmpty else { return partIsOver(batch) }
    var draft = frame(of: part)
    var reserved: Quota.Hold?
    while true {
      do throws(StorageQuotaExceeded) {
        reserved = try engine.reserveStorage(
          draft.byteCount, in: target, for: .subscription(subscription.name), on: executor)
        break
      } catch {
        // Append the dead letters that still fit. The others stay queued and are retried after a backoff.
        guard part.letters.count > 1 else { return partIsOver(batch, "\(error)") }
        batch.failure = "\(error)"
        part.letters.removeLast(part.letters.count / 2)
        draft = frame(of: part)
      }
    }
    let (serials, index) = (part.letters.map(\.undeliverable.serial), part.shard.index)
    deadLetterWriter.unanswered += 1
    engine.append(draft, to: part.shard, if: .none, on: executor) { [reserved] result in
      withExtendedLifetime(reserved) {}
      let (owner, batch) = (owner.value, confinedWave.value)
      owner.deadLetterWriter.unanswered -= 1
      guard owner.deadLetterWriter.batch === batch, owner.core != nil else {
        return owner.scheduleTurn()
      }
      switch result {
      case .success(let appended):
        for (offset, serial) in zip(appended.offsets.lowerBound.rawValue..., serials) {
          batch.appended.append((serial, DeadLetterLocation(shard: index, offset: Offset(offset))))
        }
        owner.partIsOver(batch)
      case .failure(let error): owner.partIsOver(batch, "\(error)")
      }
    }
  }

  /// Marks the dead letters that the shard already has as appended, and returns their number.
  private func noteThere(
    _ part: DeadLetterBatch.Part, _ last: ProducerPlace, _ batch: DeadLetterBatch
  ) -> Int {
    let there = part.letters.prefix { $0.undeliverable.serial <= last.sequence }
    // The offsets in the last frame can be derived only if the part includes that frame's last dead letter.
    let isWhole = there.last?.undeliverable.serial == last.sequence
    var offset = last.offsets.upperBound
    for letter in there.reversed() {
      var place: DeadLetterLocation?
      if isWhole, offset > last.offsets.lowerBound {
        offset = Offset(offset.rawValue - 1)
        place = DeadLetterLocation(shard: part.shard.index, offset: offset)
      }
      batch.appended.append((letter.undeliverable.serial, place))
    }
    return there.count
  }

  private func frame(of part: DeadLetterBatch.Part) -> FrameDraft {
    let serials = (first: part.letters[0].undeliverable.serial, last: part.lastSerial)
    let stamp = ProducerStamp(id: producerID, epoch: 0, sequence: serials.last)
    // The digest depends only on the serials, so that a retry by any owner is recognized as a duplicate.
    let digest = BodyDigest(high: serials.first, low: UInt64(part.letters.count))
    var builder = FrameBuilder(
      extras: FrameExtras(producer: stamp, digest: digest), valuesBytesHint: 4 << 10)
    var next = 0
    while next < part.letters.count {
      let chunk = part.letters[next].chunk
      chunk.forEachRecord(from: part.letters[next].undeliverable.offset) { record in
        let undeliverable = part.letters[next].undeliverable
        guard record.offset == undeliverable.offset else { return true }
        add(undeliverable, record, to: &builder)
        next += 1
        guard next < part.letters.count else { return false }
        let following = part.letters[next]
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
    let facts: [(String, String)] = [
      ("millrace-subscription", subscription.name), ("millrace-stream", subscription.spec.stream),
      ("millrace-shard", String(undeliverable.shardIndex)),
      ("millrace-offset", String(undeliverable.offset.rawValue)),
      ("millrace-deliveries", String(undeliverable.deliveries)),
      ("millrace-reason", undeliverable.reason),
    ]
    var texts = ByteBuffer()
    for (name, value) in facts { texts.writeString(name + value) }
    texts.withUnsafeReadableBytes { texts in
      var attributes = RecordAttributes()
      attributes.key = record.key
      attributes.contentType = record.contentType
      record.forEachHeader { name, value in attributes.headers.append((name, value)) }
      var position = 0
      func next(_ count: Int) -> UnsafeRawBufferPointer {
        defer { position += count }
        return UnsafeRawBufferPointer(rebasing: texts[position..<(position + count)])
      }
      for (name, value) in facts {
        attributes.headers.append((next(name.utf8.count), next(value.utf8.count)))
      }
      builder.append(record.value, attributes)
    }
  }

  // MARK: Completion

  private func partIsOver(_ batch: DeadLetterBatch, _ failure: String? = nil) {
    if let failure { batch.failure = failure }
    batch.pending -= 1
    if batch.pending == 0 { batchIsOver(batch) }
  }

  private func batchIsOver(_ batch: DeadLetterBatch) {
    for (serial, place) in batch.appended.sorted(by: { $0.serial < $1.serial }) {
      core!.deadLettered(serial, at: place)
    }
    if let failure = batch.failure { return deadLettersFailed(failure) }
    deadLetterWriter.batch = nil
    deadLetterWriter.retry.succeed()
    // Requeue the dead letters that did not fit into the batch.
    if batch.done < batch.undeliverable.count { core!.deadLettersFailed() }
    scheduleTurn()
  }

  private func deadLettersFailed(_ what: String) {
    deadLetterWriter.batch = nil
    // A failed append may still have been applied, so each shard must be queried again.
    deadLetterWriter.last = [:]
    deadLetterWriter.retry.fail(what, now: services.time.monotonic, tuning)
    core!.deadLettersFailed()
    scheduleTurn()
  }
}
