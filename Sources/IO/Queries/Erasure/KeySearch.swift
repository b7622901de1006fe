// Finds the records of erased keys in a part of a shard.
import EngineCore
import NIOCore
import SQLErasure
import Wire

/// Confined to one executor. It keeps itself alive until it has replied.
package final class KeySearch {
  package struct Failure: Error, Sendable {
    /// A complete sentence.
    package let message: String
  }

  package struct Outcome: Sendable {
    /// The offset before which all retained records were visited.
    package var end: Offset
    /// Whether some of the records were already trimmed.
    var hasGap = false
  }

  private static let readBytes = 2 << 20

  private let engine: Engine
  private let shard: Shard
  private let end: Offset
  private let executor: any Executor
  private let visit: (RecordView) -> Bool
  private let reply: (Result<Outcome, Failure>) -> Void
  private var outcome: Outcome

  /// - Parameter visit: Returns false to end the search after this record.
  init(
    _ shard: Shard, _ offsets: Range<Offset>, _ engine: Engine, on executor: any Executor,
    visit: @escaping (RecordView) -> Bool, reply: @escaping (Result<Outcome, Failure>) -> Void
  ) {
    (self.engine, self.shard, self.executor) = (engine, shard, executor)
    (self.visit, self.reply) = (visit, reply)
    (outcome, end) = (Outcome(end: offsets.lowerBound), offsets.upperBound)
  }

  /// Finds the keys to erase in a view's stream: those that contain an erased key, and those of the rows that the
  /// retraction has deleted. Replies with nil if they exceed one request.
  package static func findRowKeys(
    of erasure: StateErasures.Entry, layouts: [RowKeyLayout], in shard: Shard,
    _ engine: Engine, on executor: any Executor,
    reply: @escaping (Result<[[UInt8]]?, Failure>) -> Void
  ) {
    let (erased, changes) = (
      ErasedKeySet(erasure.keys), erasure.retraction?.changes ?? .zero ..< .zero
    )
    let first = layouts.isEmpty ? changes.lowerBound : .zero
    var keys: Set<[UInt8]> = []
    KeySearch(shard, first..<changes.upperBound, engine, on: executor) { record in
      guard let key = record.key,
        changes.contains(record.offset) && record.isTombstone
          || layouts.contains(where: { $0.matches(key, erased) })
      else { return true }
      keys.insert(Array(key))
      return keys.count <= StreamErasures.keysPerRequestMax
    } reply: { result in
      let fits = keys.count <= StreamErasures.keysPerRequestMax
      reply(result.map { _ in fits ? keys.sorted { $0.lexicographicallyPrecedes($1) } : nil })
    }.proceed()
  }

  func proceed() {
    guard outcome.end < end else { return reply(.success(outcome)) }
    let search = Confined(self, to: executor)
    engine.read(shard, from: outcome.end, bytesMax: Self.readBytes, on: executor) { read in
      // A cached read replies at once, so continuing directly could overflow the stack.
      search.executor.execute { search.value.receive(read) }
    }
  }

  private func receive(_ read: ReadOutcome) {
    switch read {
    case .frames(let chunk):
      var stop: Offset?
      chunk.forEachRecord(from: outcome.end) { record in
        guard record.offset < end else { return false }
        if !visit(record) { stop = record.offset + 1 }
        return stop == nil
      }
      outcome.end = stop ?? min(chunk.end, end)
      if stop != nil { return reply(.success(outcome)) }
    case .trimmed(let earliest): (outcome.end, outcome.hasGap) = (min(earliest, end), true)
    case .atTail, .beyondTail:
      return reply(.failure(Failure(message: "A stream ends before records that it had.")))
    case .failed(let error):
      return reply(.failure(Failure(message: "A stream cannot be read: \(error).")))
    }
    proceed()
  }
}
