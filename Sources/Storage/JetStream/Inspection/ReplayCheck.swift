// Verifies that the next owner could open a shard, by running a takeover that appends no epoch frame.
import StorageCore
import Wire

/// Confined to the shard's executor.
final class ReplayCheck {
  private let shard: ReplicatedShard
  private let loop: StoreLoop
  private var takeover: ShardTakeover
  /// The last message that was acknowledged before the check began.
  private let last: UInt64
  private let log: ShardLogID
  private let reply: (LogError?) -> Void

  init(_ shard: ReplicatedShard, upTo last: UInt64, reply: @escaping (LogError?) -> Void) {
    self.shard = shard
    self.last = last
    self.reply = reply
    loop = shard.loop
    log = shard.locator.log
    takeover = ShardTakeover(
      shard.id, epoch: shard.epoch, names: shard.names, known: nil, run: last,
      lostAfter: loop.options.lostAfter, now: loop.time.now, monotonic: loop.time.monotonic)
    takeover.logName = shard.messages.name
    takeover.isCopy = shard.locator.relocation != nil
  }

  /// The takeover never reaches its supposed epoch frame, so it accepts whatever the owner writes meanwhile.
  func start() { advance(.appended(.success(.max))) }

  private func advance(_ response: LogReply) {
    guard let writer = shard.writer, writer.end == nil else { return reply(.notOpen) }
    guard log == shard.locator.log else {
      return ReplayCheck(shard, upTo: writer.state.sequence, reply: reply).start()
    }
    shard.lastUse = loop.time.monotonic
    let deliver = loop.executor.confine { [self] (next: LogReply) in advance(next) }
    switch takeover.receive(response, now: loop.time.monotonic) {
    case .request(.read(let first, false)) where first > last: reply(nil)
    case .request(let request): shard.send(request, deliver: deliver)
    case .done, .relocated: reply(nil)
    case .failed(let error):
      // Only this owner still knows the shard's state. A snapshot lets the next one start after the corruption.
      if case .damaged = error { shard.requestSnapshot() }
      reply(error)
    }
  }
}
