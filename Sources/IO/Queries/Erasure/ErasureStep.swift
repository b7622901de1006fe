// Evaluates the step that removes erased keys from the state of a query, view or table.
import EngineCore
import NIOCore
import SQLErasure
import Wire

/// The last erasure that a journal includes.
package struct AppliedErasure: Equatable, Sendable {
  package var id: UInt64
  package var retraction: StateErasures.Retraction
}

/// What the runner of a query knows about its erasures.
package struct ErasureProgress: Sendable {
  package struct Journal: Sendable {
    package var applied: AppliedErasure?
    /// The offset from which the journal has the whole state, or nil if there is no state.
    package var stateStart: Offset?
    /// The offset before which recovery needs nothing.
    package var obsoleteBefore: Offset
  }

  /// Nil while no run has recovered the journal.
  package var journal: Journal?
  /// A sentence that says why the runner cannot continue with the erasures. It quotes no record.
  package var obstacle: String?
  /// Whether the next erasure cannot be applied until someone intervenes.
  package var isStuck = false
}

/// Confined to the journal's executor. Releasing it cancels the reply, and the session must then be closed.
final class ErasureStep {
  /// The result is nil if the erasure was postponed.
  typealias Reply = (Result<RetractionResult?, QueryFailure>) -> Void

  private static let laterBytesMax = 8 << 20

  private let erasure: StateErasures.Entry
  private let query: ContinuousQuery
  private let position: InputPosition
  private let session: any ErasingSession
  private let services: QueryServices
  private let reply: Reply
  private let inputs: [Int]
  /// The records of the keys that were appended after the erasure, and that the state already includes.
  private var later: [ContinuousStep.Batch] = []
  private var laterBytes = 0
  /// Whether `later` can lack records, because they are already trimmed.
  private(set) var hasGap = false

  /// Returns the erasure to apply after `applied`. The journal names only the last one, so the next one waits until the
  /// catalog has that.
  static func next(in erasures: StateErasures, after applied: AppliedErasure?) -> StateErasures
    .Entry?
  {
    let last = erasures.pending.first { $0.id == applied?.id }
    guard last == nil || last?.retraction == applied?.retraction else { return nil }
    let next = erasures.pending.first { $0.id > applied?.id ?? 0 || $0.retraction == nil }
    return next?.awaitsInput == true ? nil : next
  }

  init(
    _ erasure: StateErasures.Entry, of query: ContinuousQuery, at position: InputPosition,
    in session: any ErasingSession, services: QueryServices, reply: @escaping Reply
  ) {
    (self.erasure, self.query, self.position) = (erasure, query, position)
    (self.session, self.services, self.reply) = (session, services, reply)
    inputs = query.inputs(reading: erasure.input)
    hasGap = endsAmongTrimmedRecords
  }

  /// A replay goes by the times of the records since the restore, so it takes trimmed ones for earlier records.
  private var endsAmongTrimmedRecords: Bool {
    guard erasure.listedID != nil, let input = inputs.first,
      let stream = services.engine.stream(of: query.spec.inputs[input].stream),
      let restore = stream.restores.latestID
    else { return false }
    return zip(stream.shards, erasure.ends).contains { shard, end in
      end > .zero && end <= shard.earliest
        && stream.restores.restoreID(before: Offset(end.rawValue - 1), inShard: shard.index)
          == restore
    }
  }

  func start() {
    search(
      StateErasureRequest(
        keys: erasure.keys, inputs: erasure.input == nil ? nil : inputs, ends: erasure.ends))
  }

  private func resume<Value: Sendable>(_ body: @escaping (ErasureStep, Value) -> Void)
    -> @Sendable (Result<Value, SQLError>) -> Void
  {
    query.journal.executor.confine { [weak self] (result: Result<Value, SQLError>) in
      guard let self else { return }
      switch result {
      case .success(let value): body(self, value)
      case .failure(let error): reply(.failure(QueryFailure(error)))
      }
    }
  }

  private func search(_ request: StateErasureRequest?) {
    session.search(
      request,
      reply: resume { (step, progress: StateSearchProgress) in
        switch progress {
        case .continues: step.search(nil)
        case .postponed: step.reply(.success(nil))
        case .finished: step.findLaterRecords(in: step.passedOffsets()[...])
        }
      })
  }

  /// The offsets after the erasure that were taken in before it arrived here. There are usually few or none.
  private func passedOffsets() -> [(input: Int, shard: Shard, offsets: Range<Offset>)] {
    var passed: [(input: Int, shard: Shard, offsets: Range<Offset>)] = []
    for input in inputs {
      let spec = query.spec.inputs[input]
      for (shard, end) in zip(services.engine.stream(of: spec.stream)?.shards ?? [], erasure.ends) {
        let start = spec.isTable ? end : max(end, spec.start[shard.index])
        let next = position.tables[input].offsets[shard.index]
        if start < next { passed.append((input, shard, start..<next)) }
      }
    }
    return passed
  }

  private func findLaterRecords(
    in parts: ArraySlice<(input: Int, shard: Shard, offsets: Range<Offset>)>
  ) {
    guard laterBytes <= Self.laterBytesMax else {
      let message =
        "The keys have received more than \(ByteCount.format(Self.laterBytesMax)) of new records "
        + "since the erasure. Stop appending them, and repeat the erasure."
      return reply(.failure(QueryFailure(message: message, remedy: .replace)))
    }
    guard let (input, shard, offsets) = parts.first else {
      return session.retract(
        keeping: ContinuousStep(batches: later, nowMilliseconds: services.clock.now.milliseconds),
        reply: resume { (step, result: RetractionResult) in step.reply(.success(result)) })
    }
    let keys = ErasedKeySet(erasure.keys)
    KeySearch(shard, offsets, services.engine, on: query.journal.executor) { [weak self] record in
      guard record.key.map(keys.contains) == true else { return true }
      return self?.keep(record, of: shard, input: input) ?? false
    } reply: { [weak self] result in
      guard let self else { return }
      switch result {
      case .failure(let failure):
        reply(.failure(QueryFailure(message: failure.message, remedy: .replace)))
      case .success(let outcome):
        hasGap = hasGap || outcome.hasGap
        findLaterRecords(in: parts.dropFirst())
      }
    }.proceed()
  }

  /// Returns false once the limit is exceeded.
  private func keep(_ record: RecordView, of shard: Shard, input: Int) -> Bool {
    var builder = FrameBuilder(valuesBytesHint: record.value.count + 1)
    builder.append(copying: record)
    let frame = builder.finish().seal(
      shard: shard.id, baseOffset: record.offset, epoch: Epoch(0), timestamp: record.timestamp)
    let records = ScanBatch(
      shard: shard.index, chunk: FrameChunk([frame]), range: record.offset..<record.offset + 1)
    later.append(ContinuousStep.Batch(input: input, records: records))
    laterBytes += records.chunk.byteCount
    return laterBytes <= Self.laterBytesMax
  }
}

extension ScanBatch {
  /// Hides the delete records that a cascade keeps visible for the readers of rows. A statement that reads them as
  /// events would store their keys again after its own erasure.
  mutating func hideKeptDeletes(of stream: Stream, from query: ContinuousQuery) {
    guard let erasures = stream.erasures, !erasures.isFinished else { return }
    let all = query.spec.erasures.recent + query.spec.erasures.pending
    let cascades = Set(all.filter { $0.input == stream.incarnation }.flatMap(\.origins))
    var entries: [ErasureMask.Entry] = []
    for erasure in erasures.pending where erasure.ends[shard] > range.lowerBound {
      let own = ErasureOrigin(stream: stream.incarnation, id: erasure.summary.id)
      guard !cascades.isDisjoint(with: erasure.origins + [own]) else { continue }
      entries += erasure.keys.map { ErasureMask.Entry(key: $0, end: erasure.ends[shard]) }
    }
    guard !entries.isEmpty else { return }
    chunk = ErasureMask(generation: erasures.generation, entries: entries).apply(to: chunk) ?? chunk
  }
}

extension ContinuousQuery {
  /// Returns the indices of the inputs that read the stream with this incarnation.
  package func inputs(reading stream: UInt64?) -> [Int] {
    spec.inputs.indices.filter { spec.inputs[$0].stream.incarnation == stream }
  }
}

extension Engine {
  /// Whether an erasure in `view` waits for another view that cannot apply its own.
  package func hasStuckInput(_ view: ContinuousQuery) -> Bool {
    guard view.spec.erasures.pending.contains(where: \.awaitsInput) else { return false }
    return view.spec.inputs.compactMap { stream(of: $0.stream)?.view }.contains {
      $0.spec.erasures.historyStatement == nil && $0.spec.erasures.obstacle != nil
        || hasStuckInput($0)
    }
  }
}

extension Queries {
  /// Returns the latest revision of `query`, or nil if it was deleted.
  package func current(_ query: ContinuousQuery) -> ContinuousQuery? {
    engine.query(query.kind, named: query.name).flatMap {
      $0.incarnation == query.incarnation ? $0 : nil
    }
  }

  /// Replies on `executor` with what an erasure can achieve in the statement and in its pending replacement.
  package func trace(
    _ query: ContinuousQuery, on executor: any Executor,
    reply: @escaping @Sendable (Result<StatementTrace, SQLError>) -> Void
  ) {
    guard let runner = runner as? any ErasingRunner, let settings = StoredSettings(of: query) else {
      let error = SQLError(.invalid, QueryFailure.unreadableSettings.message)
      return executor.execute { reply(.failure(error)) }
    }
    runner.trace(settings.definition) { result in executor.execute { reply(result) } }
  }

  /// Removes the state files that this node has from before the latest erasure. Replies on `executor` whether there
  /// were none.
  package func removeOutdatedStates(
    of query: ContinuousQuery, on executor: any Executor, reply: @escaping @Sendable (Bool) -> Void
  ) {
    runner.listStates { [runner] names in
      let outdated = names.filter {
        $0 != query.stateName && ($0 + "-").hasPrefix(query.firstStateName + "-")
      }
      for name in outdated { runner.removeState(named: name) }
      executor.execute { reply(outdated.isEmpty) }
    }
  }
}
