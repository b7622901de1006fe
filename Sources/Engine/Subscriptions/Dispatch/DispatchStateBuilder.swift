// Rebuilds a dispatcher's durable state from the change sets in its journal.
import Wire

/// Starts from the initial offsets or from a snapshot, and applies each change set in order.
struct DispatchStateBuilder {
  private struct Progress {
    var state: CursorState
    /// Ranges that are not in `state.settled` yet. They are merged in bulk, because each merge takes linear time.
    var settled: [Range<Offset>] = []
    /// Replaces `state.attempts` during recovery. The key is the offset.
    var attempts: [UInt64: CursorState.Attempt] = [:]

    mutating func merge() {
      state.settled.formUnion(settled)
      settled = []
      state.normalize()
    }
  }

  private var cursors: [CursorID: Progress] = [:]
  private var undeliverable: [UInt64: Undeliverable]
  private var batches: [UInt64: BatchState]
  private var base: DispatchState

  init(_ state: DispatchState) {
    base = state
    undeliverable = Dictionary(state.undeliverable.map { ($0.serial, $0) }) { $1 }
    batches = Dictionary(state.batches.map { ($0.id, $0) }) { $1 }
    for cursor in state.cursors { add(cursor) }
  }

  private mutating func add(_ cursor: CursorState) {
    var progress = Progress(state: cursor)
    for attempt in cursor.attempts { progress.attempts[attempt.offset.rawValue] = attempt }
    progress.state.attempts = []
    cursors[cursor.cursor] = progress
  }

  /// Applies one change set. Events that refer to an unknown cursor, batch or dead letter are ignored.
  mutating func apply(_ changes: DispatchChanges) {
    for event in changes.events { apply(event) }
    for settled in changes.settled {
      for range in settled.offsets.ranges { settle(range, in: settled.cursor) }
    }
  }

  private mutating func apply(_ event: DispatchEvent) {
    switch event {
    case .attempted(let cursor, let attempt):
      cursors[cursor]?.attempts[attempt.offset.rawValue] = attempt
    case .undeliverable(let entry):
      undeliverable[entry.serial] = entry
      base.nextDeadLetter = max(base.nextDeadLetter, entry.serial &+ 1)
      if let cursor = entry.cursor { cursors[cursor]?.attempts[entry.offset.rawValue] = nil }
    case .deadLettered(let serial, let location):
      guard let entry = undeliverable.removeValue(forKey: serial) else { return }
      base.history.addDeadLetter(DispatchHistory.DeadLetter(entry, at: location))
      if let cursor = entry.cursor { settle(entry.offset..<(entry.offset + 1), in: cursor) }
    case .dropped(let cursor, let shardIndex, let offset, let deliveries, let reason, let at):
      base.history.addDeadLetter(
        DispatchHistory.DeadLetter(
          serial: nil, shardIndex: shardIndex, offset: offset, deliveries: deliveries,
          reason: reason, at: at, location: nil))
      settle(offset..<(offset + 1), in: cursor)
    case .missing(let cursor, let gap, let below):
      guard let shardIndex = cursors[cursor]?.state.shardIndex else { return }
      base.history.missed(gap, inShard: shardIndex)
      detach(cursor, below: below)
      settle(.zero..<below, in: cursor)
    case .batchFormed(let batch):
      batches[batch.id] = batch
      base.nextBatch = max(base.nextBatch, batch.id &+ 1)
      for members in batch.members {
        for range in members.offsets.ranges { removeAttempts(range, in: members.cursor) }
      }
    case .batchTried(let id, let deliveries, let failures, let notBefore):
      batches[id]?.deliveries = deliveries
      batches[id]?.failures = failures
      batches[id]?.notBefore = notBefore
    case .batchEnded(let id): batches[id] = nil
    case .cursorAdded(let cursor):
      guard cursor.end != nil, base.cursors.contains(where: { $0.shardIndex == cursor.shardIndex })
      else { return }
      base.nextCursor = max(base.nextCursor, cursor.cursor.rawValue &+ 1)
      base.history.replayStarted(cursor)
      add(cursor)
    case .cursorRemoved(let cursor):
      detach(cursor, below: Offset(.max))
      cursors[cursor] = nil
    }
  }

  private mutating func detach(_ cursor: CursorID, below: Offset) {
    for (serial, entry) in undeliverable where entry.cursor == cursor && entry.offset < below {
      undeliverable[serial]?.cursor = nil
    }
  }

  private mutating func settle(_ range: Range<Offset>, in cursor: CursorID) {
    guard cursors[cursor] != nil else { return }
    removeAttempts(range, in: cursor)
    cursors[cursor]?.settled.append(range)
    guard let progress = cursors[cursor], progress.settled.count > 1024,
      progress.settled.count > progress.state.settled.ranges.count / 2
    else { return }
    cursors[cursor]?.merge()
  }

  /// Removes the attempt counters of records that were settled or that now share the counters of a batch.
  private mutating func removeAttempts(_ range: Range<Offset>, in cursor: CursorID) {
    guard let count = cursors[cursor]?.attempts.count, count > 0 else { return }
    if range.upperBound.distance(from: range.lowerBound) > count {
      let kept = cursors[cursor]?.attempts.filter { !range.contains($0.value.offset) }
      cursors[cursor]?.attempts = kept ?? [:]
    } else {
      for offset in range.lowerBound.rawValue..<range.upperBound.rawValue {
        cursors[cursor]?.attempts[offset] = nil
      }
    }
  }

  /// The state after all change sets that were applied so far.
  var state: DispatchState {
    var state = base
    state.cursors = cursors.values.map { progress in
      var merged = progress
      merged.merge()
      merged.state.attempts =
        merged.attempts.values.filter { $0.offset >= merged.state.floor && $0.isSignificant }
        .sorted { $0.offset < $1.offset }
      return merged.state
    }
    .filter { !$0.isFinished }
    .sorted { $0.cursor < $1.cursor }
    state.undeliverable = undeliverable.values.sorted { $0.serial < $1.serial }
    state.batches = batches.values.compactMap { removingSettledMembers($0, state.cursors) }.sorted {
      $0.id < $1.id
    }
    return state
  }

  /// Returns the batch without its settled members, or nil if all of them are settled.
  private func removingSettledMembers(_ batch: BatchState, _ cursors: [CursorState]) -> BatchState?
  {
    var batch = batch
    batch.members = batch.members.compactMap { members in
      guard let cursor = cursors.first(where: { $0.cursor == members.cursor }) else { return nil }
      var members = members
      members.offsets.remove(below: cursor.floor)
      members.offsets.subtract(cursor.settled)
      return members.offsets.isEmpty ? nil : members
    }
    return batch.members.isEmpty ? nil : batch
  }
}

extension CursorState.Attempt {
  /// Whether the attempt differs from that of a record that was never delivered, and must therefore be stored.
  var isSignificant: Bool {
    deliveries > 0 || failures > 0 || notBefore.milliseconds > 0 || isIsolated
  }
}

extension CursorState {
  /// Advances the floor past records that are settled or that the replay excludes, and removes the settled ranges that
  /// become redundant.
  mutating func normalize() {
    settled.remove(below: floor)
    if let only { settled = only.intersection(settled) }
    while true {
      var next = floor
      if let first = settled.ranges.first, first.lowerBound <= next { next = first.upperBound }
      if let only {
        let index = only.firstIndex(endingAbove: next)
        let start = index < only.ranges.count ? only.ranges[index].lowerBound : end ?? next
        next = max(next, start)
      }
      if let end { next = min(next, end) }
      guard next > floor else { return }
      floor = next
      settled.remove(below: floor)
    }
  }
}
