// The flags that describe a benchmark's load, and their validated form.
import ArgumentParser
import Glibc
import Wire

package enum BenchPhase: String, CaseIterable {
  case append, read, live
}

package struct Workload {
  /// The live phase needs a fixed rate, because a saturated server's latency shows only the length of its queues.
  static let defaultLiveRequestsPerSecond = 200

  package var phases: Set<BenchPhase>
  package var duration: Duration
  package var concurrency: Int
  package var threads: Int
  package var recordBytes: Int
  package var batch: Int
  package var shards: Int
  package var keys: Int
  /// Records per second, or nil for as many as possible.
  package var rate: Int?
  package var bytesMax: Int

  var requestBytes: Int { batch * recordBytes }
  package var liveRate: Int { rate ?? Self.defaultLiveRequestsPerSecond * batch }

  /// The part of `bytesMax` that the append phase leaves for the live phase: what that needs, but at most half.
  package var liveReserveBytes: Int {
    guard phases.contains(.live) else { return 0 }
    let requests = Double(liveRate) / Double(batch) * (duration / .seconds(1))
    return Int(min(requests.rounded(.up), Double(bytesMax / 2 / requestBytes))) * requestBytes
  }
}

package struct WorkloadOptions: ParsableArguments {
  package init() {}

  /// Limits the client's memory for request bodies.
  private static let inFlightBytesMax = 1 << 30

  @Option(help: ArgumentHelp("Phases to run, separated by commas.", valueName: "LIST"))
  var phases = "append,read,live"
  @Option(
    help: ArgumentHelp("Length of the append phase and of the live phase.", valueName: "DURATION"))
  var duration = "10s"
  @Option(
    help: ArgumentHelp(
      "Maximum total size of the appended values. A phase ends early when it has used its share.",
      valueName: "SIZE"))
  var maxBytes = "500MB"
  @Option(help: ArgumentHelp("Maximum number of append requests in flight.", valueName: "N"))
  var concurrency = 32
  @Option(
    help: ArgumentHelp("Size of each record's JSON value, at least 64 bytes.", valueName: "SIZE"))
  var recordSize = "1kB"
  @Option(help: ArgumentHelp("Number of records in each append request.", valueName: "N"))
  var batch = 1
  @Option(
    help: ArgumentHelp(
      "Number of shards (partitions), at most 64. They are read in parallel.", valueName: "N")
  )
  var shards = 4
  @Option(
    help: ArgumentHelp(
      "Number of distinct record keys, or 0 for records without keys.", valueName: "N"))
  var keys = 0
  @Option(
    help: ArgumentHelp(
      """
      Append this many records per second, and measure latency from the time at which each \
      request was due. By default, the append phase is unthrottled, and the live phase sends \
      \(Workload.defaultLiveRequestsPerSecond) requests per second.
      """, valueName: "N"))
  var rate: Int?
  @Option(
    help: ArgumentHelp(
      "Number of client threads. The default is half of this machine's cores, at most 8.",
      valueName: "N"))
  var threads: Int?

  package func workload() throws(ValidationError) -> Workload {
    guard let length = DurationArgument.parse(duration), length > .zero, length <= .seconds(86400)
    else {
      throw ValidationError(
        "--duration must be between 1ms and 1d, such as 30s, not \"\(duration)\".")
    }
    let defaultThreads = max(1, min(8, sysconf(CInt(_SC_NPROCESSORS_ONLN)) / 2))
    let workload = Workload(
      phases: try selectedPhases(), duration: length,
      concurrency: try Self.checked(concurrency, "--concurrency", 1...1000),
      threads: try Self.checked(threads ?? defaultThreads, "--threads", 1...64),
      recordBytes: try Self.size(recordSize, "--record-size", BenchRecords.bytesMin...(64 << 20)),
      batch: try Self.checked(batch, "--batch", 1...10_000),
      shards: try Self.checked(shards, "--shards", 1...64),
      keys: try Self.checked(keys, "--keys", 0...BenchRecords.keysMax),
      rate: try rate.map { rate throws(ValidationError) in
        try Self.checked(rate, "--rate", 1...100_000_000)
      },
      bytesMax: try Self.size(maxBytes, "--max-bytes", 1...1_000_000_000_000_000))
    let needed = workload.requestBytes * workload.phases.subtracting([.read]).count
    guard workload.bytesMax >= needed else {
      throw ValidationError(
        "--max-bytes must be at least \(Readable.number(needed)), for one request per phase."
      )
    }
    guard workload.requestBytes * concurrency <= Self.inFlightBytesMax else {
      throw ValidationError(
        "The requests in flight would need \(Readable.bytes(workload.requestBytes * concurrency)), "
          + "and the limit is 1 GiB. Reduce --concurrency, --batch or --record-size.")
    }
    return workload
  }

  private func selectedPhases() throws(ValidationError) -> Set<BenchPhase> {
    var selected: Set<BenchPhase> = []
    for name in phases.split(separator: ",", omittingEmptySubsequences: false) {
      guard let phase = BenchPhase(rawValue: String(name)) else {
        throw ValidationError("--phases: \"\(name)\" is not a phase. Use append, read or live.")
      }
      selected.insert(phase)
    }
    if selected.contains(.read), !selected.contains(.append) {
      throw ValidationError(
        "The read phase reads the records of the append phase. Use --phases append,read.")
    }
    return selected
  }

  private static func size(_ text: String, _ flag: String, _ range: ClosedRange<Int>)
    throws(ValidationError) -> Int
  {
    guard let bytes = SizeArgument.parse(text) else {
      throw ValidationError(
        "\(flag): \"\(text)\" is not a size. Use a value such as 200, 4KiB or 1GB.")
    }
    return try checked(bytes, flag, range)
  }

  private static func checked(_ value: Int, _ flag: String, _ range: ClosedRange<Int>)
    throws(ValidationError) -> Int
  {
    guard range.contains(value) else {
      throw ValidationError(
        "\(flag) must be between \(Readable.number(range.lowerBound)) and "
          + "\(Readable.number(range.upperBound)), not \(Readable.number(value)).")
    }
    return value
  }
}
