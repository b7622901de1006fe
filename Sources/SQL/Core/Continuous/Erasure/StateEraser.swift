// Carries out one erasure in a state file: searches for the keys, removes them, and takes in their later records again.
import NIOCore
import SQLErasure
import Wire

/// No other step may run between the first `search` and `retract`.
package final class StateEraser {
  /// The work for one input of one statement.
  private struct Part {
    let evaluator: any StepEvaluator
    /// The input's index in the statement, and in the whole plan. Nil for the rows of a view.
    let input: (own: Int, inPlan: Int)?
    let retractor: Retractor
    /// For each search, its matches so far.
    var matches: [[ByteBuffer]]

    /// Whether the evaluator removes some of the matches in its steps.
    var needsStep: Bool {
      zip(retractor.searches, matches).contains { search, found in
        if case .inStep = search.removal { !found.isEmpty } else { false }
      }
    }
  }

  /// Keeps a call short, because the other sessions of the worker wait for it.
  private static let searchTime = Duration.milliseconds(200)

  private let state: StateFile
  private let evaluators: [any StepEvaluator]
  private var parts: [Part] = []
  /// The searches that have not finished, with the next key of each.
  private var remaining: [(part: Int, search: Int, start: ByteBuffer)] = []

  /// Whether an erasure now would publish a part of a commit, or change a window that is partly written.
  package static func mustWait(for evaluator: any StepEvaluator, in state: StateFile)
    throws(SQLError) -> Bool
  {
    if try Emitter.writtenRows(in: state) > 0 { return true }
    return try !state.first(1, in: KeyRange(.heldGroups, in: evaluator.bank)).isEmpty
  }

  /// - Parameter evaluators: That of the current statement, and then that of its replacement.
  package init(_ request: StateErasureRequest, evaluators: [any StepEvaluator], in state: StateFile)
  {
    (self.state, self.evaluators) = (state, evaluators)
    var (target, first) = (ErasureTarget(keys: ErasedKeySet(request.keys), ends: request.ends), 0)
    for evaluator in evaluators {
      let own = evaluator.plan.inputs.indices
      var inputs: [Int?] = [nil]
      if let all = request.inputs { inputs = own.filter { all.contains(first + $0) } }
      for input in inputs {
        target.input = input
        let retractor = evaluator.retractor(of: target)
        remaining += retractor.searches.enumerated().map { (parts.count, $0, $1.keyspace.start) }
        parts.append(
          Part(
            evaluator: evaluator, input: input.map { ($0, first + $0) }, retractor: retractor,
            matches: retractor.searches.map { _ in [] }))
      }
      first += own.count
    }
  }

  package func search() throws(SQLError) -> StateSearchProgress {
    var deadline = Deadline.wallTime(Self.searchTime)
    while let (part, index, start) = remaining.popLast() {
      let search = parts[part].retractor.searches[index]
      let prefixBytes = search.keyspace.start.readableBytes
      var (next, count) = (ByteBuffer?.none, 0)
      defer { withExtendedLifetime((start, search)) {} }
      try state.scan(from: start.rawBytes, to: search.keyspace.end.rawBytes) { entry in
        count += 1
        if count % 1024 == 0, deadline.hasPassed() {
          next = ByteBuffer(bytes: entry.key)
          return false
        }
        let key = entry.key.part(from: prefixBytes, to: entry.key.count)
        if let match = search.match(key, entry.value) { parts[part].matches[index].append(match) }
        return true
      }
      guard let next else { continue }
      remaining.append((part, index, next))
      return .continues
    }
    return .finished
  }

  /// Whether the search has found something that can include later records of the keys.
  package var needsLaterRecords: Bool {
    parts.contains { $0.retractor.needsLaterRecords && !$0.matches.allSatisfy(\.isEmpty) }
  }

  /// Returns the output of the current statement: the removals, and the results of the later records.
  package func retract(keeping later: ContinuousStep, recordBytesMax: Int, timeLimit: Duration)
    throws(SQLError) -> (removals: [OutputRecord], results: [OutputRecord])
  {
    var output: (removals: [OutputRecord], results: [OutputRecord]) = ([], [])
    // The current statement comes last, so its output and its half of the file remain.
    for evaluator in evaluators.reversed() {
      state.bank = evaluator.bank
      output = ([], [])
      let own = parts.filter { $0.evaluator === evaluator }
      guard own.contains(where: { !$0.retractor.searches.isEmpty }) else { continue }
      var step = ContinuousStep(batches: [], nowMilliseconds: later.nowMilliseconds)
      // A refresh must run at once. In other views, `keep` and `now()` must not pass the unread records.
      step.refreshesNow = true
      if !(evaluator is RefreshEvaluator) { step.expiryMilliseconds = .min }
      let removed = StepOutput(for: step, recordBytesMax: recordBytesMax, timeLimit: timeLimit)
      for part in own { step.batches += try remove(part, output: removed) }
      output.removals = removed.finish().output
      if !step.batches.isEmpty || evaluator is RefreshEvaluator || own.contains(where: \.needsStep)
      {
        output.removals += try run(evaluator, step, recordBytesMax, timeLimit)
      }
      for part in own { try checkDeleted(part) }
      step.batches = []
      for part in own where part.retractor.needsLaterRecords {
        guard let input = part.input else { continue }
        step.batches += later.batches.filter { $0.input == input.inPlan }.map {
          ContinuousStep.Batch(input: input.own, records: $0.records)
        }
      }
      // Without records, this still gives a view without GROUP BY its row again.
      if !step.batches.isEmpty || own.contains(where: { $0.input == nil }) {
        output.results = try run(evaluator, step, recordBytesMax, timeLimit)
      }
    }
    return output
  }

  /// Passes on the matches that have a closure, and returns the `null` records for the others.
  private func remove(_ part: Part, output: StepOutput) throws(SQLError) -> [ContinuousStep.Batch] {
    var keys: Set<ByteBuffer> = []
    for (search, matches) in zip(part.retractor.searches, part.matches) {
      switch search.removal {
      case .deleteRecord: keys.formUnion(matches)
      case .call(let remove): for match in matches { try remove(match, output) }
      case .inStep(let enqueue): for match in matches { enqueue(match) }
      }
    }
    try part.retractor.finish(output)
    let deletes = Array(keys).sortedByKey(\.self).map {
      OutputRecord(key: $0, value: ByteBuffer(staticString: "null"))
    }
    guard let input = part.input,
      let batch = ScanBatch(rows: deletes, startingAt: .zero, time: Timestamp(milliseconds: 0))
    else { return [] }
    return [ContinuousStep.Batch(input: input.own, records: batch)]
  }

  /// A join rejects a delete if the statement fails for the rows that remain.
  private func checkDeleted(_ part: Part) throws(SQLError) {
    for (search, matches) in zip(part.retractor.searches, part.matches) {
      switch search.removal {
      case .deleteRecord(isChecked: true), .inStep: break
      default: continue
      }
      for key in matches where try state.get(search.keyspace.start.followed(by: key)) != nil {
        throw SQLError(
          .limitExceeded,
          "The statement fails for the joined rows that remain without an erased row. Correct or "
            + "delete those rows.")
      }
    }
  }

  /// Takes in all batches. Rejections are dropped, because the records were reported when they first arrived.
  private func run(
    _ evaluator: any StepEvaluator, _ step: ContinuousStep, _ recordBytesMax: Int,
    _ timeLimit: Duration
  ) throws(SQLError) -> [OutputRecord] {
    var (rest, output, deadline) = (step, [OutputRecord](), Deadline.cpuTime(timeLimit))
    while true {
      let result = try evaluator.correct(rest, recordBytesMax: recordBytesMax, timeLimit: timeLimit)
      output += result.output
      for (index, progress) in result.progress.enumerated() {
        let end = rest.batches[index].records.range.upperBound
        rest.batches[index].records.range = progress.end..<end
      }
      rest.batches.removeAll { $0.records.range.isEmpty }
      if rest.batches.isEmpty, !result.hasMore, !result.awaitsRefresh { return output }
      if deadline.hasPassed() { throw .stepTimeout(timeLimit) }
    }
  }
}
