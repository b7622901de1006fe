// Reads the shards of the benchmark's stream as NDJSON, and counts their records.
import Synchronization
import Wire

/// Uses one request for each shard. After a failure, which is counted, the shard resumes at its next offset.
package final class ReadLoad: Sendable {
  package struct State {
    package var tally = BenchTally()
    /// The shards whose response has started.
    package var connectedShards: Set<Int> = []
    package var finishedShards = 0
    /// When the last bytes of a record arrived, or the load started.
    package var lastProgressAt: Duration
  }

  private final class ShardReader {
    enum Status { case due(Duration), reading(Transfer), finished }

    let shard: Int
    var offset: Int
    var status = Status.due(.zero)
    /// The start of a line that the next chunk continues.
    var partialLine: [UInt8] = []
    var error: CommandError?

    init(shard: Int, offset: Int) { (self.shard, self.offset) = (shard, offset) }

    var isFinished: Bool { if case .finished = status { error == nil } else { false } }
  }

  /// More than the fields that the server adds to a value.
  private static let recordOverheadBytesMax = 4096

  private let stream: String
  private let isLive: Bool
  private let lineBytesMax: Int
  private let start = Clock.now
  private let shared = Mutex(State(lastProgressAt: Clock.now))

  /// Starts the load.
  /// - Parameters:
  ///   - offsets: The first offset to read in each shard.
  ///   - isLive: Whether to follow the shards until `workers` stop, and to measure the latency of each record.
  package init(
    _ workload: Workload, stream: String, from offsets: [Int], isLive: Bool,
    on workers: WorkerThreads
  ) {
    self.stream = stream
    self.isLive = isLive
    lineBytesMax = workload.recordBytes + Self.recordOverheadBytesMax
    let threads = min(workload.threads, offsets.count)
    for thread in 0..<threads {
      workers.start { [self] client throws(CommandError) in
        let shards = stride(from: thread, to: offsets.count, by: threads)
        try run(shards.map { ShardReader(shard: $0, offset: offsets[$0]) }, client, workers)
      }
    }
  }

  package var state: State { shared.withLock { $0 } }

  private func run(_ readers: [ShardReader], _ client: Client, _ workers: WorkerThreads)
    throws(CommandError)
  {
    while !workers.isStopping, !readers.allSatisfy(\.isFinished) {
      for reader in readers {
        if let error = reader.error { throw error }
        switch reader.status {
        case .due(let time) where time <= Clock.now: begin(reader, client)
        case .reading(let transfer) where transfer.isReceiving:
          shared.withLock { _ = $0.connectedShards.insert(reader.shard) }
        default: break
        }
      }
      try client.poll(for: WorkerThreads.pollInterval)
    }
  }

  private func begin(_ reader: ShardReader, _ client: Client) {
    var request = ClientRequest(
      "GET", ClientRequest.path("streams", stream, "shards", String(reader.shard), "records"),
      query: [("from", String(reader.offset))] + (isLive ? [("live", "ndjson")] : []))
    // All requests carry the same filler, so compression would inflate the throughput.
    request.headers = [("accept", "application/x-ndjson"), ("accept-encoding", "identity")]
    request.timeout = nil
    reader.partialLine = []
    let transfer = client.begin(
      request, receive: { [self] chunk in chunk.withUnsafeBytes { receive($0, for: reader) } },
      then: { [self, server = client.server] in complete(reader, $0, server) })
    reader.status = .reading(transfer)
  }

  /// Returns false, and sets the reader's error, if the response contains something other than records.
  private func receive(_ chunk: UnsafeRawBufferPointer, for reader: ShardReader) -> Bool {
    let now = Clock.now
    var (lineStart, records, isValid) = (0, 0, true)
    var sendTimes: [Duration] = []
    func take(_ line: UnsafeRawBufferPointer) {
      // Blank lines are heartbeats.
      guard !line.isEmpty else { return }
      records += 1
      guard isLive else { return }
      if let time = BenchRecords.sendTime(of: line) {
        sendTimes.append(time)
      } else {
        isValid = false
      }
    }
    while let end = chunk.find(.lineFeed, from: lineStart) {
      let line = chunk[slice: lineStart..<end]
      if reader.partialLine.isEmpty {
        take(line)
      } else {
        reader.partialLine += line
        reader.partialLine.withUnsafeBytes(take)
        reader.partialLine.removeAll(keepingCapacity: true)
      }
      lineStart = end + 1
    }
    reader.partialLine += chunk[slice: lineStart..<chunk.count]
    guard isValid, reader.partialLine.count <= lineBytesMax else {
      reader.error = CommandError(
        "shard \(reader.shard) of \(stream) returned a record that this command did not append",
        hint: "Check that no other client writes to the stream.")
      return false
    }
    guard records > 0 || !reader.partialLine.isEmpty else { return true }
    reader.offset += records
    shared.withLock { state in
      state.tally.records += records
      state.tally.elapsed = max(state.tally.elapsed, now - start)
      state.lastProgressAt = now
      for time in sendTimes { state.tally.latencies.record(now - time) }
    }
    return true
  }

  private func complete(_ reader: ShardReader, _ outcome: Client.Outcome, _ server: ServerEndpoint)
  {
    if case .success(let response) = outcome, response.isSuccess {
      reader.status = isLive ? .due(Clock.now + WorkerThreads.pollInterval) : .finished
      return shared.withLock { state in
        guard isLive else { return state.finishedShards += 1 }
        state.tally.countError("disconnected", reason: "the server ended a live read")
      }
    }
    let failure = RequestFailure(outcome, server)
    shared.withLock { $0.tally.count(failure) }
    reader.status = .due(Clock.now + failure.benchmarkPause)
    if failure.endsBenchmark { reader.error = failure.fault }
  }
}
