// Converts the state of a query or view that an earlier release has written.
//
// Only a worker knows a statement's plan, so this runs in the first steps after the store's migration. The changes go
// through the journal like those of any step, which makes a crash or a full disk harmless.
import NIOCore
import SQLCore
import Wire

/// The conversions of one statement's state. Its evaluator must not run or be searched while `isPending`.
package struct StateMigration {
  private static let entriesPerStepMax = 16_384

  private let evaluator: StatementEvaluator
  private let state: StateFile
  /// Set if each `DISTINCT` aggregate may still have its own values, as it had before 0.4.0.
  private let unshared: DistinctLayout?
  /// Holds the next key to convert, or nothing once all are converted.
  private var cursorKey: ByteBuffer { KeyRange(.migration, in: evaluator.bank).start }

  /// Returns nil for the evaluators that have had only one stored form.
  package init?(_ evaluator: any StepEvaluator, in state: StateFile) {
    guard let evaluator = evaluator as? StatementEvaluator else { return nil }
    (self.evaluator, self.state) = (evaluator, state)
    unshared = evaluator.definition.sharesDistinctValues ? nil : evaluator.sharedDistinctLayout
  }

  /// Whether the previous release could misread the converted state.
  package var preventsRollback: Bool { unshared != nil }

  package var isPending: Bool {
    get throws(SQLError) { unshared == nil ? false : try state.get(cursorKey)?.readableBytes != 0 }
  }

  /// Converts the next entries.
  package func advance() throws(SQLError) {
    try limitSourceTimes()
    guard let unshared, try isPending else { return }
    var cursor = try state.get(cursorKey) ?? ByteBuffer()
    let keyspaces = (unshared.groups + [unshared.values]).sorted { $0.start.precedes($1.start) }
    for var keys in keyspaces where cursor.precedes(keys.end) {
      let isValues = keys.start == unshared.values.start
      if keys.start.precedes(cursor) { keys.start = cursor }
      let entries = try state.first(Self.entriesPerStepMax, in: keys)
      guard let last = entries.last else { continue }
      for (key, value) in entries {
        if isValues {
          try share(key, among: unshared.sets)
        } else {
          try state.put(key, withoutList(value, unshared))
        }
      }
      cursor = last.key.successor
      return try state.put(cursorKey, cursor)
    }
    try state.put(cursorKey, ByteBuffer())
  }

  /// An interval join of 0.2.0 has dropped the joined records of all source times before its watermark.
  private func limitSourceTimes() throws(SQLError) {
    guard evaluator.plan.usesEventTime, evaluator.definition.window == nil,
      try state.get(EventTimeKey.earliestSource.prefix) == nil
    else { return }
    try state.setTime(.earliestSource, to: state.time(.watermark))
  }

  /// Adds the byte which says that a group's values are in their own keyspace.
  private func withoutList(_ group: ByteBuffer, _ layout: DistinctLayout) -> ByteBuffer {
    var bytes = Array(buffer: group)
    bytes.insert(0, at: bytes.count - group.withUnsafeReadableBytes(layout.accumulators).count)
    return ByteBuffer(bytes: bytes)
  }

  /// Moves one aggregate's value to a bit in the entry of its set's first aggregate, which precedes it.
  private func share(_ key: ByteBuffer, among sets: [[Int]]) throws(SQLError) {
    let slotStart = key.readableBytes - key.dropping(first: 1).decode { $0.skippingSized().count }
    let slot = Int(key.getInteger(at: slotStart, as: UInt16.self) ?? 0)
    guard let set = sets.first(where: { $0.dropFirst().contains(slot) }),
      let position = set.firstIndex(of: slot)
    else { return }
    var shared = key
    shared.setInteger(UInt16(set[0]), at: slotStart)
    let bits = try state.get(shared).map { $0.readableBytesView.first ?? 1 } ?? 0
    try state.put(shared, ByteBuffer(integer: bits | 1 << position))
    try state.delete(key)
  }
}

extension StateDecoder {
  fileprivate mutating func skippingSized() -> RawBytes {
    _ = sized()
    return rest
  }
}
