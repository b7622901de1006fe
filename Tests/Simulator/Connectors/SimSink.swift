// A simulated sink connector, which reads a stream, checkpoints its progress, and resumes from the checkpoint.
import Engine
import IO
import Wire

final class SimSink: SimConnector {
  private final class Run {
    let number: Int
    let journal: RunJournal
    let feed: RoundRobinReader
    var commit: UInt64
    /// For each shard, the offset below which everything was read or reported as a gap.
    var positions: [Offset]
    /// The offsets in the run's latest checkpoint.
    var confirming: [Offset]
    var isConfirming = false

    init(_ number: Int, _ opened: OpenedRun, _ feed: RoundRobinReader) {
      self.number = number
      self.feed = feed
      journal = opened.journal
      commit = opened.commit
      positions = feed.position.offsets
      confirming = positions
    }
  }

  /// The offsets in the latest durable checkpoint.
  private var confirmed: [Offset] = []
  private var runCount = 0
  /// The most recently opened run. Writes from older runs must be rejected.
  private var openedRun = 0
  private var isOpening = false
  private var runs: [Run] = []

  override func start() { act() }

  override func dropped() {
    super.dropped()
    runs = []
    isOpening = false
  }

  override var isSettled: Bool {
    guard let streams = findConnector()?.streams else { return false }
    return confirmed == streams[0].shards.map(\.tail)
  }
  override var waitsFor: String { "runs at \(runs.map(\.positions)), confirmed \(confirmed)" }

  private func act() {
    defer { later(pause()) { self.act() } }
    guard let (connector, streams) = findConnector() else { return }
    for run in runs where !run.isConfirming && random.oneIn(4) { confirm(run) }
    if !isOpening, runs.isEmpty || !isWindingDown && random.oneIn(80) {
      begin(connector, streams[0])
    }
  }

  // MARK: Starting a run

  private func begin(_ connector: Connector, _ stream: Stream) {
    isOpening = true
    runCount += 1
    let number = runCount
    RunOpener.begin(
      connector, generation: 0, targets: [], engine: process!.engine, on: executor
    ) { result in
      self.isOpening = false
      switch result {
      case .success(let opened): self.opened(number, opened, stream)
      case .failure(let failure): self.justify(failure, isOld: false)
      }
    }
  }

  private func opened(_ number: Int, _ opened: OpenedRun, _ stream: Stream) {
    let offsets = opened.position.flatMap([Int].init(document:))?.map { Offset(UInt64($0)) }
    let start = StreamPosition(
      incarnation: stream.incarnation, offsets: offsets ?? stream.shards.map { _ in .zero })
    note("resumes from \(start.offsets) in run \(number)")
    model.counts.runs += 1
    if zip(start.offsets, confirmed).contains(where: { $0 < $1 }) {
      violate("nothing confirmed is read again", "\(start.offsets), confirmed \(confirmed)")
    }
    confirmed = start.offsets
    openedRun = number
    let feed = RoundRobinReader(stream, at: start, engine: process!.engine, on: executor)
    let run = Run(number, opened, feed)
    runs.append(run)
    read(run)
  }

  private func end(_ run: Run, _ failure: CheckpointFailure) {
    justify(failure, isOld: run.number < runCount)
    run.feed.cancel()
    runs.removeAll { $0 === run }
  }

  // MARK: Reading

  private func read(_ run: Run) {
    run.feed.next(bytesMax: 1 + random.below(3000)) { item in
      switch item {
      case .records(let shard, let from, let chunk):
        self.check(run, shard, from)
        chunk.forEachRecord(from: from) { record in
          self.check(run, shard, record.offset)
          run.positions[shard] = record.offset + 1
          self.model.counts.recordsRead += 1
          return true
        }
      case .gap(let shard, let lost):
        self.check(run, shard, lost.lowerBound)
        if lost.upperBound > run.feed.stream.shards[shard].earliest {
          self.violate("a gap covers only trimmed records", "shard \(shard): \(lost)")
        }
        run.positions[shard] = lost.upperBound
      case .caughtUp: return run.feed.wait { self.proceed(run) }
      case .ended(let failure): return self.end(run, failure)
      }
      self.proceed(run)
    }
  }

  private func proceed(_ run: Run) {
    later(pause()) { if self.runs.contains(where: { $0 === run }) { self.read(run) } }
  }

  private func check(_ run: Run, _ shard: Int, _ offset: Offset) {
    guard offset != run.positions[shard] else { return }
    violate(
      "no record is skipped or repeated",
      "shard \(shard) from \(offset), read to \(run.positions[shard])")
  }

  // MARK: Confirming

  private func confirm(_ run: Run) {
    guard run.positions != run.confirming else { return }
    run.isConfirming = true
    run.commit += 1
    run.confirming = run.positions
    let positions = run.positions
    let document = positions.map { Int($0.rawValue) }.document
    run.journal.append(run.journal.checkpoint(run.commit, position: document)) { result in
      run.isConfirming = false
      if case .failure(let error) = result { return self.end(run, CheckpointFailure(error)) }
      self.note("learns that \(positions) is confirmed in run \(run.number)")
      if run.number == self.openedRun {
        self.confirmed = positions
      } else if zip(self.confirmed, positions).contains(where: { $0 < $1 }) {
        self.violate("an older run writes nothing", "\(positions), now \(self.confirmed)")
      }
      self.simulation.occurred(.acknowledged)
    }
  }
}
