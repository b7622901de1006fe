// A client that reads every shard completely after a restart, which resolves all appends with unknown outcomes.
import Engine
import Wire

final class Auditor: Client {
  private var rest: [ShardModel] = []
  private(set) var isDone = false
  private var failures = 0
  /// Set when files were corrupted on purpose, so that corruption errors are acceptable.
  var expectsCorruption = false

  /// Prepares for the audit of a new server process.
  func reset() {
    isDone = false
    failures = 0
  }

  override func start() {
    rest = simulation.streamAdmin.streams.flatMap(\.shards)
    next()
  }

  override var waitsFor: String { "the audit of \(rest.last?.label ?? "nothing")" }

  private func next() {
    guard let shard = rest.last else {
      note("has read everything")
      isDone = true
      return
    }
    guard let handle = handle(of: shard) else { return }
    read(shard, handle, began: handle.earliest, from: handle.earliest)
  }

  private func read(_ shard: ShardModel, _ handle: Shard, began: Offset, from: Offset) {
    process!.engine.read(
      handle, from: from, bytesMax: 1 + random.below(20_000), on: executor,
      reply: reply { (outcome: ReadOutcome) in
        switch outcome {
        case .frames(let chunk):
          let end = self.check(chunk, from: from, shard)
          if self.simulation.world.violation == nil {
            self.read(shard, handle, began: began, from: end)
          }
        case .atTail:
          self.model.checkFullRead(shard, earliest: began, tail: from)
          self.rest.removeLast()
          self.next()
        case .trimmed(let earliest):
          // Retention keeps running during the audit.
          self.model.checkEarliest(earliest, of: shard, since: shard.trimDone)
          self.read(shard, handle, began: earliest, from: earliest)
        case .beyondTail(let tail):
          self.violate("no gaps", "\(shard.label): read to \(from), tail \(tail)")
        case .failed(let error): self.failed(error, shard)
        }
      })
  }

  private func check(_ chunk: FrameChunk, from: Offset, _ shard: ShardModel) -> Offset {
    if chunk.start > from || chunk.end <= from {
      violate("no gaps", "\(shard.label) from \(from): \(chunk.start)..<\(chunk.end)")
    }
    var position = from
    chunk.forEachRecord(from: from) { record in
      if record.offset != position {
        violate("no gaps", "\(shard.label): \(record.offset) after \(position)")
      }
      model.seen(record, in: shard, by: name)
      position = record.offset + 1
      return simulation.world.violation == nil
    }
    chunk.forEachFrame { header, _ in model.seen(header, in: shard, by: name) }
    return chunk.end
  }

  private func failed(_ error: LogError, _ shard: ShardModel) {
    note("cannot read \(shard.label): \(error)")
    if expectsCorruption, case .damaged = error {
      rest.removeLast()
      return next()
    }
    failures += 1
    if !model.hadFaults || failures > 20 {
      violate("errors occur only after injected faults", "\(shard.label): \(error)")
    }
    later(.milliseconds(20)) { self.next() }
  }
}
