// Evaluates the steps of a view with stages. A step passes its records through all stages, so they commit together.
import NIOCore
import SQLErasure
import Wire

package final class StagedEvaluator: StepEvaluator {
  private struct Stage {
    let evaluator: StatementEvaluator
    let definition: StageDefinition
    /// For each input of the stage, its position among the view's inputs. It is nil for the result of a stage.
    let inputs: [Int?]

    /// Whether the stage aggregates a plain stream without storing it, and each group belongs to one record key.
    func groupsByKey(ofInput position: Int) -> Bool {
      !evaluator.recomputesRows && evaluator.trace(ofInput: position).rowKey != nil
    }
  }

  /// The groups of one stage that the current erasure has yet to remove.
  private struct ErasedGroups {
    let retractor: Retractor
    var matches: [(search: Int, group: ByteBuffer)] = []

    func remove(output: StepOutput) throws(SQLError) -> [OutputRecord] {
      for (search, group) in matches {
        if case .call(let remove) = retractor.searches[search].removal { try remove(group, output) }
      }
      try retractor.finish(output)
      return output.finish().output
    }
  }

  /// The stored counts of a stage.
  private struct Counts: Equatable {
    var rows: Int64 = 0
    var inputRows: Int64 = 0
    /// The number of records that the stage has passed on, which gives them their offsets and any missing keys.
    var records: Int64 = 0
  }

  /// Stands for a stage's position in the key of the clock.
  private static let clockIndex = 255
  private static let stepTarget = Duration.milliseconds(500)

  package let plan: ContinuousPlan
  package let bank: StateBank
  private let statement: ContinuousStatement
  private let state: StateFile
  private var stages: [Stage] = []
  private let planHash: Int64
  /// A stage cannot stop after some of its input, so a step takes only as many records as have been quick.
  private var recordsPerStep = 1024
  /// By the position of the stage.
  private var erasedGroups: [Int: ErasedGroups] = [:]

  package init(
    _ statement: ContinuousStatement, _ stagePlan: StagePlan, warnings: [String],
    in state: StateFile
  )
    throws(SQLError)
  {
    (self.statement, self.state) = (statement, state)
    bank = StateBank(ofStatement: statement.definition.statementNumber)
    for stage in stagePlan.stages {
      do throws(SQLError) {
        let compiled = try ContinuousStatement(stage.definition, as: .stage(stage.options))
        let inputs = compiled.inputs.map { input in
          statement.inputs.firstIndex { $0.table == input.table }
        }
        stages.append(
          Stage(
            evaluator: try StatementEvaluator(compiled, in: state), definition: stage,
            inputs: inputs))
      } catch {
        throw SQLError(error.kind, Self.readable(error.message, removesAliases: true))
      }
    }
    var plan = statement.makePlan()
    plan.stages = stagePlan.stages.map { stage in
      Self.readable(
        stage.output.map { "\($0.sqlQuoted) AS (\(stage.definition.sql))" } ?? stage.definition.sql)
    }
    plan.readsClock = stagePlan.readsClock
    plan.keyColumns = stages.last?.evaluator.plan.keyColumns ?? []
    plan.warnings += warnings + stagePlan.storedStreams.ordered().map(Self.warning(aboutStoring:))
    self.plan = plan
    var texts = ByteBuffer()
    for stage in stagePlan.stages { texts.writeString(stage.definition.sql) }
    planHash = Int64(bitPattern: texts.withUnsafeReadableBytes { KeyHash.xxh64($0) } | 1)
  }

  private static func warning(aboutStoring stream: String) -> String {
    "The view stores the records of \(stream) permanently, so its state grows with that stream. "
      + "If they are updates of rows, list \(stream) in `tables`. Otherwise add a condition such "
      + "as _time > now() - ms('30d')."
  }

  private static func readable(_ text: String, removesAliases: Bool = false) -> String {
    var text = text
    if removesAliases { text.replace(StageText.hidden, with: "a subquery's ") }
    text.replace(StageText.hidden, with: "#")
    for alias in removesAliases ? StageText.aliases(in: text) : [] {
      text.replace(alias + ".", with: "")
    }
    return text
  }

  package func failedRows() throws(SQLError) -> Int {
    try stages.map { stage throws(SQLError) in try stage.evaluator.failedRows() }.reduce(0, +)
  }

  package func stageRows() throws(SQLError) -> [Int] {
    try stages.indices.map { index throws(SQLError) in
      let counts = try counts(of: index)
      return Int(counts.rows + counts.inputRows)
    }
  }

  package func run(_ step: ContinuousStep, recordBytesMax: Int, timeLimit: Duration)
    throws(SQLError)
    -> StepResult
  {
    try run(step, isCorrection: false, recordBytesMax: recordBytesMax, timeLimit: timeLimit)
  }

  /// - Parameter isCorrection: Whether the records of plain streams have been taken in before. Only the stages whose
  ///   groups an erasure has removed get them again.
  private func run(
    _ step: ContinuousStep, isCorrection: Bool, recordBytesMax: Int, timeLimit: Duration
  ) throws(SQLError) -> StepResult {
    state.bank = bank
    try checkPlan()
    let start = Deadline.nowNanoseconds
    var (taken, result) = take(from: step)
    let isLimited = result.hasMore
    if plan.readsClock { taken.nowMilliseconds = try advanceClock(taken, isLimited: isLimited) }
    var outputs: [String: [ScanBatch]] = [:]
    for (index, stage) in stages.enumerated() {
      var part = taken
      part.isPartial = step.isPartial || result.hasMore
      if result.hasMore { part.expiryMilliseconds = .min }
      // The results of subqueries come first, so that new rows are joined only once.
      part.batches = []
      for (position, input) in stage.evaluator.plan.inputs.enumerated()
      where stage.inputs[position] == nil {
        part.batches += (outputs[input.table] ?? []).map { .init(input: position, records: $0) }
      }
      for batch in taken.batches where !batch.records.range.isEmpty {
        guard let position = stage.inputs.firstIndex(of: batch.input) else { continue }
        if isCorrection, !statement.inputs[batch.input].readsRows,
          !stage.groupsByKey(ofInput: position)
        {
          continue
        }
        part.batches.append(.init(input: position, records: batch.records))
      }
      let before = try counts(of: index)
      var counts = before
      // Only the rows of the last stage become records.
      let bytesMax = stage.definition.output == nil ? recordBytesMax : 16 << 20
      let rows = try counting(&counts, of: stage) { () throws(SQLError) -> [OutputRecord] in
        let changes = try run(stage, part, into: &result, bytesMax, timeLimit)
        guard isCorrection, let erased = erasedGroups.removeValue(forKey: index) else {
          return changes
        }
        let output = StepOutput(for: part, recordBytesMax: bytesMax, timeLimit: timeLimit)
        let removals = try erased.remove(output: output)
        return changes + removals
      }
      if let name = stage.definition.output {
        outputs[name, default: []] += batches(of: rows, from: stage.definition, &counts, step)
      } else {
        result.output = rows
      }
      if counts != before { try save(counts, of: index) }
    }
    taken.batches = step.batches
    ChangeData.check(taken, of: statement)
    result.fields.merge(statement.compiled.takeObservations())
    result.fields.notes = Set(result.fields.notes.map { Self.readable($0, removesAliases: true) })
    let (elapsed, target) = (
      Deadline.nowNanoseconds - start, min(Self.stepTarget, timeLimit / 16).nanoseconds
    )
    let bytes = result.output.reduce(0) { $0 + $1.value.readableBytes }
    if elapsed > 2 * target || bytes > StepResult.outputBytesTarget {
      recordsPerStep = max(recordsPerStep / 2, 16)
    } else if isLimited, elapsed < target {
      recordsPerStep = min(recordsPerStep * 2, RowBuffer.rowsMax)
    }
    return result
  }

  /// Returns the part of a step that fits, and a result with its progress.
  private func take(from step: ContinuousStep) -> (ContinuousStep, StepResult) {
    var (taken, result) = (step, StepResult())
    taken.skipsFailedWindow = false
    // The inputs advance together, so that a subquery has its first rows before many rows depend on it.
    let share = max(1, recordsPerStep / max(1, step.batches.count))
    for (index, batch) in step.batches.enumerated() {
      let range = batch.records.range
      let isLookup = statement.inputs[batch.input].role == .latest
      let end = isLookup ? range.upperBound : min(range.upperBound, range.lowerBound + share)
      taken.batches[index].records.range = range.lowerBound..<end
      result.progress.append(.init(end: end))
      if end < range.upperBound { result.hasMore = true }
    }
    return (taken, result)
  }

  /// Returns the value of `now()`. It starts at the view's creation and does not pass the append of an unread record,
  /// so that a view which has fallen behind does not report a missing record that is only waiting.
  private func advanceClock(_ step: ContinuousStep, isLimited: Bool) throws(SQLError) -> Int64 {
    let stored = try state.get(key(Self.clockIndex))?.decode { $0.signed() }
    var time = step.nowMilliseconds
    if let stored, isLimited || step.expiryMilliseconds < time {
      var earliest: Int64?
      for batch in step.batches where !batch.records.range.isEmpty {
        batch.records.chunk.forEachRecord(from: batch.records.range.lowerBound) { record in
          earliest = min(earliest ?? .max, record.timestamp.milliseconds)
          return false
        }
      }
      time = min(time, max(stored, earliest ?? step.expiryMilliseconds))
    }
    if stored == nil || !step.batches.isEmpty { try state.put(key(Self.clockIndex), number: time) }
    return time
  }

  /// Runs a stage until it has taken in all of its batches, and returns its output.
  private func run(
    _ stage: Stage, _ step: ContinuousStep, into total: inout StepResult, _ recordBytesMax: Int,
    _ timeLimit: Duration
  ) throws(SQLError) -> [OutputRecord] {
    var (rest, rows, rounds) = (step, [OutputRecord](), 0)
    var deadline = Deadline.cpuTime(timeLimit)
    while true {
      let result = try stage.evaluator.run(
        rest, recordBytesMax: recordBytesMax, timeLimit: timeLimit)
      (rows, rounds) = (rows + result.output, rounds + 1)
      total.fields.merge(result.fields)
      for rejection in result.rejected { report(rejection, of: stage, in: step, to: &total) }
      for (index, progress) in result.progress.enumerated() {
        rest.batches[index].records.range =
          progress.end..<rest.batches[index].records.range.upperBound
      }
      rest.batches.removeAll { $0.records.range.isEmpty }
      guard rest.batches.isEmpty else {
        if deadline.hasPassed() { throw .stepTimeout(timeLimit) }
        continue
      }
      total.hasMore = total.hasMore || result.hasMore
      total.nextExpiryMilliseconds =
        [total.nextExpiryMilliseconds, result.nextExpiryMilliseconds].compactMap { $0 }.min()
      guard rounds > 1, stage.definition.hasKeys else { return rows }
      var keys: Set<ByteBuffer> = []
      return rows.reversed().filter { keys.insert($0.key ?? ByteBuffer()).inserted }.reversed()
    }
  }

  private func report(
    _ rejection: RejectedRecord, of stage: Stage, in step: ContinuousStep,
    to total: inout StepResult
  ) {
    var rejection = rejection
    rejection.message = Self.readable(rejection.message, removesAliases: true)
    if let input = stage.inputs[rejection.input] {
      rejection.input = input
      return total.rejected.append(rejection)
    }
    let name = stage.evaluator.plan.inputs[rejection.input].table
    for batch in step.batches
    where batch.input == rejection.input && batch.records.range.contains(rejection.offset) {
      batch.records.chunk.forEachRecord(from: rejection.offset) { record in
        rejection.stored = OutputRecord(
          key: record.key.map { ByteBuffer(bytes: $0) }, value: ByteBuffer(bytes: record.value))
        return false
      }
    }
    rejection.stored =
      rejection.stored ?? OutputRecord(key: nil, value: ByteBuffer(staticString: "null"))
    rejection.message = "A row of \(name) was rejected. \(rejection.message)"
    (rejection.input, rejection.shard, rejection.offset) = (0, 0, .zero)
    total.rejected.append(rejection)
  }

  /// Turns the output of a stage into the input of later ones. The arms of a union become its shards.
  private func batches(
    of rows: [OutputRecord], from stage: StageDefinition, _ counts: inout Counts,
    _ step: ContinuousStep
  ) -> [ScanBatch] {
    var batches: [ScanBatch] = []
    var (pending, bytes, offset) = ([OutputRecord](), 0, Offset(UInt64(counts.records)))
    for (index, var row) in rows.enumerated() {
      if !stage.hasKeys { row.key = ByteBuffer(string: "\(counts.records + Int64(index))") }
      if let arm = stage.arm, let key = row.key {
        var pair = ByteBuffer(string: "[\(arm),")
        key.withUnsafeReadableBytes { JSONText.writeEscapedString($0, into: &pair) }
        pair.writeASCII("]")
        row.key = pair
      }
      pending.append(row)
      bytes += row.value.readableBytes + (row.key?.readableBytes ?? 0)
      guard index == rows.count - 1 || pending.count == 4096 || bytes > 1 << 20,
        var batch = ScanBatch(
          rows: pending, startingAt: offset, time: .init(milliseconds: step.nowMilliseconds))
      else { continue }
      batch.shard = stage.arm ?? 0
      batches.append(batch)
      (pending, bytes, offset) = ([], 0, batch.range.upperBound)
    }
    counts.records += Int64(rows.count)
    return batches
  }

  // MARK: Erasure

  package func trace(ofInput input: Int) -> InputTrace {
    guard statement.inputs[input].role != .latest else { return .lookedUp }
    guard !statement.inputs[input].isTable else { return .earlierRows }
    let isCorrected = stages.allSatisfy { stage in
      guard let position = stage.inputs.firstIndex(of: input) else { return true }
      return stage.evaluator.recomputesRows || stage.groupsByKey(ofInput: position)
    }
    guard !isCorrected else { return .earlierRows }
    return InputTrace(
      gap: "A stage of the view aggregates this input or passes it on without its keys. The "
        + "results of that stage cannot be traced to a key, so they stay.")
  }

  package func correct(_ step: ContinuousStep, recordBytesMax: Int, timeLimit: Duration)
    throws(SQLError) -> StepResult
  {
    try run(step, isCorrection: true, recordBytesMax: recordBytesMax, timeLimit: timeLimit)
  }

  package var recomputesRows: Bool { stages.last?.evaluator.recomputesRows ?? true }

  package func retractor(of target: ErasureTarget) -> Retractor {
    guard let input = target.input else { return rowRetractor(of: target) }
    guard statement.inputs[input].readsRows else { return retractor(ofStream: input, target) }
    var retractor = Retractor(needsLaterRecords: true)
    for stage in stages {
      for (position, source) in stage.inputs.enumerated() {
        var own = target
        own.input = position
        if source == input {
          retractor.searches += stage.evaluator.retractor(of: own).searches
        } else if source == nil, stage.evaluator.recomputesRows {
          // A stage that only maps the table stores nothing, so its readers have the keys.
          for var search in stage.evaluator.retractor(of: own).searches {
            search.removal = .deleteRecord(isChecked: false)
            search.match = { key, _ in Self.erasedKey(in: key, target.keys) }
            retractor.searches.append(search)
          }
        }
      }
    }
    return retractor
  }

  /// The removals happen within a step, so that the later stages receive their results.
  private func retractor(ofStream input: Int, _ target: ErasureTarget) -> Retractor {
    var all = Retractor()
    for (index, stage) in stages.enumerated() {
      guard let position = stage.inputs.firstIndex(of: input) else { continue }
      var own = target
      own.input = position
      let part = stage.evaluator.retractor(of: own)
      if !stage.groupsByKey(ofInput: position) {
        all.searches += part.searches
      } else {
        all.needsLaterRecords = true
        for (number, var search) in part.searches.enumerated() {
          search.removal = .inStep { [self] group in
            erasedGroups[index, default: ErasedGroups(retractor: part)].matches.append(
              (number, group))
          }
          all.searches.append(search)
        }
      }
    }
    return all
  }

  /// Each union wraps a key in a pair with the number of its arm.
  private static func erasedKey(in key: RawBytes, _ keys: ErasedKeySet) -> ByteBuffer? {
    if keys.contains(key) { return ByteBuffer(bytes: key) }
    return RowKeyLayout.text(at: 1, in: key)?.withUnsafeBytes { erasedKey(in: $0, keys) }
  }

  private func rowRetractor(of target: ErasureTarget) -> Retractor {
    var retractor = stages[stages.count - 1].evaluator.retractor(of: target)
    retractor.finish = { [self, finish = retractor.finish] output throws(SQLError) in
      try finish(output)
      var counts = try self.counts(of: stages.count - 1)
      counts.rows = Int64(state.rowCount)
      try save(counts, of: stages.count - 1)
    }
    return retractor
  }

  // MARK: Counts

  /// Runs `body`, and counts the rows that it stores. Only those of the last stage count as rows of the view.
  private func counting(
    _ counts: inout Counts, of stage: Stage, _ body: () throws(SQLError) -> [OutputRecord]
  ) throws(SQLError) -> [OutputRecord] {
    let viewRows = state.rowCount
    let rows = try body()
    if stage.definition.definition.kind == .view { counts.rows += Int64(state.rowCount - viewRows) }
    counts.inputRows += Int64(stage.evaluator.takeAddedInputRows())
    if stage.definition.output != nil { state.rowCount = viewRows }
    return rows
  }

  private func key(_ index: Int?) -> ByteBuffer {
    KeyRange(.stageCounts, in: bank).start.followed(
      by: ByteBuffer(bytes: index.map { [UInt8($0)] } ?? []))
  }

  private func counts(of index: Int) throws(SQLError) -> Counts {
    try state.get(key(index))?.decode {
      Counts(rows: $0.signed(), inputRows: $0.signed(), records: $0.signed())
    } ?? Counts()
  }

  private func save(_ counts: Counts, of index: Int) throws(SQLError) {
    var value = ByteBuffer()
    for number in [counts.rows, counts.inputRows, counts.records] { value.writeSigned(number) }
    try state.put(key(index), value)
  }

  private func checkPlan() throws(SQLError) {
    let stored = try state.number(at: key(nil))
    if stored == 0 { return try state.put(key(nil), number: planHash) }
    guard stored != planHash else { return }
    throw SQLError(
      .failed,
      "The state of the view was built with other stages than this version plans. Run the version "
        + "that created the view, or reset the view.")
  }
}
