// Runs the phases of a benchmark in order, and shows their progress.

struct PhaseRunner {
  /// How long readers may receive nothing before their phase gives up. It exceeds the server's heartbeat interval.
  private static let stallTimeout = Duration.seconds(30)

  let client: Client
  let stream: TemporaryStream
  let workload: Workload
  let line: StatusLine

  /// Calls `completed` with the result of each phase.
  func run(completed: (PhaseResult) -> Void) throws(CommandError) {
    let records = BenchRecords(workload, stream: stream)
    var bytesLeft = workload.bytesMax
    // This waits until every shard of a cluster has an owner.
    let start = try tails()
    if workload.phases.contains(.append) {
      let (result, expected) = try append(records, bytesMax: bytesLeft - workload.liveReserveBytes)
      completed(result)
      bytesLeft -= expected.upperBound * workload.recordBytes
      if workload.phases.contains(.read) { completed(try read(from: start, expecting: expected)) }
    }
    if workload.phases.contains(.live) { completed(try live(records, bytesMax: bytesLeft)) }
  }

  private func tails() throws(CommandError) -> [Int] {
    try client.shards(of: stream.name).map(\.tail)
  }

  private func append(_ records: BenchRecords, bytesMax: Int) throws(CommandError) -> (
    PhaseResult, ClosedRange<Int>
  ) {
    let workers = WorkerThreads(client.server)
    defer { workers.stop() }
    let load = AppendLoad(workload, records, rate: workload.rate, bytesMax: bytesMax, on: workers)
    try finish(load, of: .append, workers)
    workers.stop()
    let state = load.state
    let result = PhaseResult(
      phase: .append, tally: state.tally, cpuUtilization: workers.cpuUtilization,
      schedule: state.schedule)
    return (result, state.expectedRecords)
  }

  private func read(from offsets: [Int], expecting expected: ClosedRange<Int>) throws(CommandError)
    -> PhaseResult
  {
    let workers = WorkerThreads(client.server)
    defer { workers.stop() }
    let load = ReadLoad(workload, stream: stream.name, from: offsets, isLive: false, on: workers)
    try workers.wait {
      let state = load.state
      show(
        .read, state.tally,
        fraction: Double(state.tally.records) / Double(max(1, expected.upperBound)))
      return state.finishedShards == offsets.count
        || Clock.now - state.lastProgressAt > Self.stallTimeout
    }
    workers.stop()
    return PhaseResult(
      phase: .read, tally: load.state.tally, cpuUtilization: workers.cpuUtilization,
      expectedRecords: expected)
  }

  private func live(_ records: BenchRecords, bytesMax: Int) throws(CommandError) -> PhaseResult {
    let offsets = try tails()
    let workers = WorkerThreads(client.server)
    defer { workers.stop() }
    let readers = ReadLoad(workload, stream: stream.name, from: offsets, isLive: true, on: workers)
    try connect(readers, shards: offsets.count, workers)
    let load = AppendLoad(
      workload, records, rate: workload.liveRate, bytesMax: bytesMax, on: workers)
    try finish(load, of: .live, workers)
    let (appended, appendedAt) = (load.state, Clock.now)
    try workers.wait {
      let state = readers.state
      return state.tally.records >= appended.tally.records
        || Clock.now - max(appendedAt, state.lastProgressAt) > Self.stallTimeout
    }
    workers.stop()
    var tally = readers.state.tally
    tally.addFailures(of: appended.tally)
    // The readers' clock includes the time that they took to connect.
    tally.elapsed = max(
      appended.tally.elapsed, readers.state.lastProgressAt - appended.schedule.start)
    return PhaseResult(
      phase: .live, tally: tally, cpuUtilization: workers.cpuUtilization,
      schedule: appended.schedule,
      expectedRecords: appended.expectedRecords)
  }

  /// Waits for the live responses, so that no record's latency includes the time to connect.
  private func connect(_ readers: ReadLoad, shards: Int, _ workers: WorkerThreads)
    throws(CommandError)
  {
    let deadline = Clock.now + Self.stallTimeout
    line.show("live: connecting")
    try workers.wait { readers.state.connectedShards.count == shards || Clock.now > deadline }
    let state = readers.state
    guard state.connectedShards.count < shards else { return }
    throw CommandError(
      "only \(state.connectedShards.count) of \(shards) live reads started within "
        + Readable.time(Self.stallTimeout) + (state.tally.firstError.map { ": \($0)" } ?? ""),
      hint: state.tally.throttled > 0
        ? "Reduce --shards, or raise the token's limit live_connections."
        : "Check that the server is running, and that no proxy buffers its responses.",
      code: ExitCodes.unreachable)
  }

  private func finish(_ load: AppendLoad, of phase: BenchPhase, _ workers: WorkerThreads)
    throws(CommandError)
  {
    try workers.wait {
      let state = load.state
      show(phase, state.tally, fraction: (Clock.now - state.schedule.start) / workload.duration)
      return state.runningThreads == 0
    }
  }

  private func show(_ phase: BenchPhase, _ tally: BenchTally, fraction: Double) {
    var parts = [
      "\(phase.rawValue): \(Int(min(1, fraction) * 100)) %",
      Readable.count(tally.records, "record"),
      "\(Readable.number(Int(tally.recordsPerSecond)))/s",
    ]
    if tally.throttled > 0 { parts.append("\(Readable.number(tally.throttled)) throttled") }
    if tally.errorCount > 0 { parts.append(Readable.count(tally.errorCount, "error")) }
    line.show(parts.joined(separator: ", "))
  }
}
