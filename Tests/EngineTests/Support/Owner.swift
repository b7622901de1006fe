// A test double for a shard owner, which seals consecutive frames and records the store's callbacks.
import Engine
import NIOCore
import Synchronization
import Wire

/// Confined to the shard's executor, except that tests may read `events`.
final class Owner: LogClient {
  enum Word: Sendable, Equatable {
    case committed(Range<Offset>)
    case undecided(LogError)
    case trimmed(Offset, bytes: Int)
  }

  let store: any LogStore
  let shard: ShardID
  let epoch: Epoch
  private(set) var tail: Offset
  private(set) var durable: Offset
  private var time: Timestamp
  private(set) var received: [Word] = []
  private var waiters: [(end: Offset, reply: @Sendable (LogError?) -> Void)] = []
  private var trimmers: [@Sendable (LogError?) -> Void] = []

  init(_ store: any LogStore, _ shard: ShardID, epoch: Epoch, tail: Offset, time: Timestamp) {
    self.store = store
    self.shard = shard
    self.epoch = epoch
    self.tail = tail
    durable = tail
    self.time = max(time, Timestamp(milliseconds: 0))
  }

  /// Adopts the state that the store recovered.
  func begin(_ recovery: ShardRecovery) {
    tail = recovery.summary.tail
    durable = tail
    time = max(recovery.lastTimestamp, Timestamp(milliseconds: 0))
  }

  func append(
    _ values: [String], extras: FrameExtras = .none, at now: Timestamp? = nil,
    reply: @escaping @Sendable (LogError?) -> Void = { _ in }
  ) {
    var builder = FrameBuilder(extras: extras, valuesBytesHint: 64)
    for value in values {
      Array(value.utf8).withUnsafeBytes { builder.appendPlain($0) }
    }
    time = max(time, now ?? time)
    append(
      builder.finish().seal(shard: shard, baseOffset: tail, epoch: epoch, timestamp: time),
      reply: reply)
  }

  /// Seals the draft at the tail and appends it.
  func append(_ draft: FrameDraft) {
    append(draft.seal(shard: shard, baseOffset: tail, epoch: epoch, timestamp: time))
  }

  /// Appends a frame that was already sealed at the tail.
  func append(_ frame: Frame, reply: @escaping @Sendable (LogError?) -> Void = { _ in }) {
    precondition(frame.shard == shard && frame.epoch == epoch && frame.baseOffset == tail)
    time = frame.timestamp
    tail = frame.endOffset
    waiters.append((tail, reply))
    store.append(frame)
  }

  func trim(before: Offset, reply: @escaping @Sendable (LogError?) -> Void = { _ in }) {
    trimmers.append(reply)
    store.trim(shard, before: before, epoch: epoch)
  }

  func log(_ shard: ShardID, committed frames: [Frame]) {
    precondition(shard == self.shard && !frames.isEmpty)
    for frame in frames {
      precondition(frame.baseOffset == durable, "committed out of order")
      durable = frame.endOffset
    }
    received.append(.committed(frames[0].baseOffset..<durable))
    while let first = waiters.first, first.end <= durable {
      waiters.removeFirst()
      first.reply(nil)
    }
  }

  func log(_ shard: ShardID, undecided error: LogError) {
    received.append(.undecided(error))
    tail = durable
    let failed = waiters.map(\.reply) + trimmers
    waiters = []
    trimmers = []
    for reply in failed { reply(error) }
  }

  func log(_ shard: ShardID, trimmed earliest: Offset, bytes: Int) {
    received.append(.trimmed(earliest, bytes: bytes))
    let done = trimmers
    trimmers = []
    for reply in done { reply(nil) }
  }
}

extension FrameChunk {
  /// Returns the record values, starting at `first`.
  func values(from first: Offset? = nil) -> [String] {
    var values: [String] = []
    forEachRecord(from: first ?? start) { record in
      values.append(String(decoding: record.value, as: UTF8.self))
      return true
    }
    return values
  }
}

extension FrameExtras {
  static func producer(_ id: String, _ sequence: UInt64) -> FrameExtras {
    FrameExtras(
      producer: ProducerStamp(id: id, epoch: 1, sequence: sequence),
      digest: BodyDigest(high: 1, low: sequence))
  }
  static func key(_ key: String) -> FrameExtras {
    FrameExtras(idempotencyKey: key, digest: BodyDigest(high: 2, low: 2))
  }
}

extension ReadOutcome {
  /// A short description, for comparisons.
  var name: String {
    switch self {
    case .frames(let chunk): "frames \(chunk.start) to \(chunk.end)"
    case .atTail: "at tail"
    case .trimmed(let earliest): "trimmed up to \(earliest)"
    case .beyondTail(let tail): "beyond tail \(tail)"
    case .failed(let error): "failed: \(error)"
    }
  }
}
