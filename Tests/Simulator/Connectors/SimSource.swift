// A simulated source connector that can resume from any state. Its runs overlap, and they finish, fail or are
// abandoned.
import Engine
import IO
import NIOCore
import Wire

final class SimSource: SimConnector {
  private final class Run {
    let number: Int
    let generation: Int
    let streams: [Stream]
    /// The source's current position.
    var state: SourceState
    /// The writer, or nil while the run is being opened.
    var writer: SourceWriter?
    var isWriting = false
    var isFinishing = false

    init(_ number: Int, _ generation: Int, _ streams: [Stream]) {
      self.number = number
      self.generation = generation
      self.streams = streams
      state = SourceState(streams: streams.count)
    }
  }

  private let targets: TargetModel
  private var generation = 0
  private var runCount = 0
  /// The active runs, oldest first. Writes from all but the newest must be rejected.
  private var runs: [Run] = []
  /// The most recently opened run, and the state from which it resumed.
  private var opened: (run: Int, generation: Int, state: SourceState)?
  /// Whether an append ended with an unknown outcome and nothing has been committed since.
  private var isUncertain = false
  private var isDone = false

  override init(
    _ name: String, _ simulation: Simulation, seed: UInt64, streamNames: [String]
  ) {
    targets = TargetModel(streams: streamNames.count)
    super.init(name, simulation, seed: seed, streamNames: streamNames)
  }

  override func start() { act() }

  override func dropped() {
    super.dropped()
    runs = []
    isUncertain = false
    isDone = false
  }

  override var isSettled: Bool { isDone }
  override var waitsFor: String {
    "runs \(runs.map { "\($0.number): \($0.state)" }), reported \(targets.reported(generation))"
  }

  private func act() {
    defer { later(pause()) { self.act() } }
    guard !isDone, let (connector, streams) = findConnector() else { return }
    for run in runs where run.isWriting { write(run) }
    let isBusy = runs.contains { $0.number == runCount }
    if !isBusy || !isWindingDown && random.oneIn(60) { begin(connector, streams) }
  }

  // MARK: Starting a run

  private func begin(_ connector: Connector, _ streams: [Stream]) {
    if !isWindingDown && random.oneIn(12) { generation += 1 }
    runCount += 1
    let run = Run(runCount, generation, streams)
    runs.append(run)
    note("begins run \(run.number) of generation \(generation)")
    RunOpener.begin(
      connector, generation: UInt64(generation), targets: streams.flatMap(\.shards),
      engine: process!.engine, on: executor
    ) { result in
      switch result {
      case .success(let found): self.opened(run, found)
      case .failure(let failure): self.failed(run, failure)
      }
    }
  }

  private func opened(_ run: Run, _ found: OpenedRun) {
    if let position = found.position {
      guard let state = SourceState(position) else {
        return violate("a state is restored unchanged", String(buffer: position))
      }
      run.state = state
    }
    note("resumes from \(run.state) in run \(run.number)")
    model.counts.runs += 1
    makeWriter(of: run, found)
    // A run that has been superseded finds out when its next write is fenced.
    guard run.number == runCount else { return run.isWriting = true }
    let reported = targets.reported(run.generation)
    if run.state.isBehind(reported) {
      violate("a run resumes from the last durable state", "\(run.state), reported \(reported)")
    }
    opened = (run.number, run.generation, run.state)
    if !isWindingDown && random.oneIn(3) { run.isWriting = true } else { look(run, at: 0) }
  }

  private func makeWriter(of run: Run, _ found: OpenedRun) {
    let writer = SourceWriter(found, engine: process!.engine, on: executor)
    writer.journalDelay = .microseconds(random.below(20_000))
    writer.committed = { [unowned run] records, _ in
      self.model.counts.committed += records
      self.reported(run)
    }
    writer.failed = { [unowned run] in self.failed(run, $0) }
    run.writer = writer
  }

  private func failed(_ run: Run, _ failure: CheckpointFailure) {
    justify(failure, isOld: run.number < runCount)
    runs.removeAll { $0 === run }
    if case .append(.device(_, applied: .maybe)) = failure { isUncertain = true }
  }

  /// Records the state that the run's writer now reports as durable.
  private func reported(_ run: Run) {
    guard let state = run.writer?.position.flatMap(SourceState.init) else { return }
    note("learns that \(state) is durable in run \(run.number)")
    targets.report(state, run.generation)
    if let opened, run.number < opened.run, run.generation == opened.generation,
      opened.state.isBehind(state)
    {
      violate("an older run writes nothing", "\(state) in run \(run.number), now \(opened)")
    }
    simulation.occurred(.acknowledged)
    if isUncertain { simulation.occurred(.resumed) }
    isUncertain = false
  }

  // MARK: Verifying the target streams

  /// Reads and checks the records appended since the last verification. No run may write before `run` does.
  private func look(_ run: Run, at index: Int) {
    guard run.number == runCount else { return run.isWriting = true }
    let all = run.streams.enumerated().flatMap { stream in
      stream.element.shards.map { (stream.offset, $0) }
    }
    guard index < all.count else {
      if let mismatch = targets.compare(with: run.state, run.generation) {
        violate("a source's records are stored once", mismatch)
      }
      run.isWriting = true
      return
    }
    let (stream, shard) = all[index]
    let from = targets.position(in: shard.id)
    guard from < shard.tail else { return look(run, at: index + 1) }
    process!.engine.read(
      shard, from: from, bytesMax: 100_000, on: executor,
      reply: reply { (outcome: ReadOutcome) in
        // A later run does its own verification.
        guard run.number == self.runCount else { return run.isWriting = true }
        switch outcome {
        case .frames(let chunk):
          if let mismatch = self.targets.read(chunk, from: from, in: shard, of: stream) {
            self.violate("a source's records are stored once", "shard \(shard.id): \(mismatch)")
          }
          self.look(run, at: index)
        case .failed(let error): self.failed(run, .read(error))
        case .atTail, .trimmed, .beyondTail:
          self.violate("durable records are readable", "shard \(shard.id) from \(from)")
        }
      })
  }

  // MARK: Writing

  private func write(_ run: Run) {
    guard !run.isFinishing, let writer = run.writer, writer.bytes < 4000 else { return }
    if isWindingDown || random.oneIn(30) { return finish(run) }
    if random.oneIn(60) {
      note("abandons run \(run.number)")
      writer.abandon()
      return runs.removeAll { $0 === run }
    }
    // A state covers either all streams or a single one.
    let scope = random.oneIn(2) ? nil : random.below(run.streams.count)
    var frames: [TargetFrame] = []
    for stream in run.streams.indices where scope == nil || scope == stream {
      frames += makeFrames(random.below(6), run, stream, writer.extras)
    }
    if frames.isEmpty { run.state.ticks += 1 }
    note("reports \(run.state) with \(frames.count) frames in run \(run.number)")
    writer.commit(frames, run.state.document)
  }

  private func makeFrames(
    _ count: Int, _ run: Run, _ index: Int, _ extras: FrameExtras
  ) -> [TargetFrame] {
    let stream = run.streams[index]
    let keyless = random.below(stream.shards.count)
    var builders: [FrameBuilder?] = stream.shards.map { _ in nil }
    for _ in 0..<count {
      let record = SourceRecord(
        generation: run.generation, stream: index, index: run.state.counts[index])
      run.state.counts[index] += 1
      let key = record.key
      let shard =
        key.map { $0.withUnsafeBytes { stream.shard(forKeyHash: KeyHash.xxh64($0)).index } }
        ?? keyless
      var builder = builders[shard] ?? FrameBuilder(extras: extras, valuesBytesHint: 500)
      record.value.withUnsafeBytes { value in
        (key ?? []).withUnsafeBytes { keyBytes in
          var attributes = RecordAttributes()
          if key != nil { attributes.key = keyBytes }
          builder.append(value, attributes)
        }
      }
      builders[shard] = builder
    }
    return zip(stream.shards, builders).compactMap { shard, builder in
      builder.map { TargetFrame(shard: shard.id, builder: $0) }
    }
  }

  // MARK: Ending

  private func finish(_ run: Run) {
    run.isFinishing = true
    note("finishes run \(run.number)")
    run.writer?.finish(nil) {
      self.reported(run)
      self.runs.removeAll { $0 === run }
      guard run.number == self.runCount else { return }
      if self.isWindingDown, run.state == self.opened?.state { self.isDone = true }
      if self.random.oneIn(2) { self.trim(run) }
    }
  }

  /// Trims the target shards, to check that the state survives the frames that carried it.
  private func trim(_ run: Run) {
    for shard in run.streams.flatMap(\.shards) {
      let position = targets.position(in: shard.id)
      note("trims \(shard.id) to \(position)")
      process!.engine.trim(shard, before: position, on: executor) { _ in }
    }
  }
}
