// Dead letters: undeliverable records are appended to the dead-letter stream, in order and each once.
//
// They go in batches, one frame for each shard of that stream. A letter's serial stands in the journal before it is
// appended, and a frame bears the serial of its last letter as its sequence under a producer of the subscription's own.
// So after a crash each shard can say up to which letter it has them all.
import NIOCore
import Storage
import Wire

struct DeadLetterWriter {
  fileprivate(set) var batch: DeadLetterBatch?
  /// Not all could be appended: the next batch begins with those.
  var retry = RetryState()
  /// The last frame in each shard that was asked for it in this life; nil: it has none.
  fileprivate var last: [ShardID: ProducerPlace?] = [:]
  /// Frames on their way, those of earlier lives included: a shard is asked what it has only once it has answered all.
  fileprivate var unanswered = 0

  mutating func begin() {
    let unanswered = unanswered
    self = DeadLetterWriter()
    self.unanswered = unanswered
  }

  var isUnderWay: Bool { batch != nil }
  var isIdle: Bool { !isUnderWay && retry.reason == nil }
}

/// Letters that are appended together. On the journal's executor.
final class DeadLetterBatch {
  /// An undeliverable record that has found its bytes.
  fileprivate struct Letter {
    var undeliverable: Undeliverable
    var chunk: FrameChunk
  }
  /// What goes to one shard of the dead-letter stream, in the order of serials.
  fileprivate struct Part {
    var shard: Shard
    var letters: [Letter]
    var lastSerial: UInt64 { letters.last!.undeliverable.serial }
  }

  fileprivate let undeliverable: [Undeliverable]
  /// How many of them were looked at.
  fileprivate var done = 0
  fileprivate var bytes = 0
  fileprivate var parts: [Part] = []
  /// Parts that are still on their way.
  fileprivate var pending = 0
  fileprivate var appended: [(serial: UInt64, place: DeadLetterLocation?)] = []
  /// Why a part was not appended.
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
  /// Read at once where the next letter is near.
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
      // There is no such stream any more: what was meant for it is given up.
      batch.appended = undeliverable.map { ($0.serial, nil) }
      return batchIsOver(batch)
    }
    guard let target = engine?.stream(named: name) else {
      return deadLettersFailed("the dead-letter stream \(name) does not exist")
    }
    gather(batch, for: target)
  }

  // MARK: Reading

  /// Finds the bytes of each letter, and the shard that it goes to.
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
      // Letters that lie one behind the other in a chunk take one walk.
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

  /// There is nothing left of the next letter.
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

  /// Appends what the shard does not have yet.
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

  /// Notes the letters that the shard has, up to the end of its last frame; how many.
  private func noteThere(
    _ part: DeadLetterBatch.Part, _ last: ProducerPlace, _ batch: DeadLetterBatch
  ) -> Int {
    let there = part.letters.prefix { $0.undeliverable.serial <= last.sequence }
    // Where each one of the last frame lies can be told if the frame's last letter is among them.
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
    // The same letters are the same request, whoever sends them.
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

  /// The record as it was, and in headers where it comes from and why.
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

  // MARK: What comes of it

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
    // Those that the batch had no room for.
    if batch.done < batch.undeliverable.count { core!.deadLettersFailed() }
    scheduleTurn()
  }

  private func deadLettersFailed(_ what: String) {
    deadLetterWriter.batch = nil
    // A frame that was not answered may be there.
    deadLetterWriter.last = [:]
    deadLetterWriter.retry.fail(what, now: services.time.monotonic, tuning)
    core!.deadLettersFailed()
    scheduleTurn()
  }
}
