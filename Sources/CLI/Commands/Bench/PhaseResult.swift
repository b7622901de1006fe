// The measurements of one benchmark phase, and the reasons to doubt them.

struct PhaseResult {
  /// A thread that uses this share of a core hardly waits for the server.
  private static let saturatedUtilization = 0.9

  let phase: BenchPhase
  let tally: BenchTally
  /// The share of a core that the busiest client thread used.
  let cpuUtilization: Double
  /// Nil if the phase does not append.
  var schedule: AppendSchedule?
  /// The number of records that were appended, as a range after failures with an unknown outcome. Nil if the phase
  /// does not read.
  var expectedRecords: ClosedRange<Int>?

  var isClientSaturated: Bool { cpuUtilization >= Self.saturatedUtilization }
  /// Whether the phase read as many records as were appended, or nil if it does not read.
  var isVerified: Bool? { expectedRecords?.contains(tally.records) }

  var warnings: [String] {
    var warnings: [String] = []
    if tally.throttled > 0 {
      warnings.append(
        "the server rejected \(Readable.count(tally.throttled, "request")) with 429, so the result "
          + "reflects a rate limit or overload")
    }
    if let unsent = schedule?.unsent, unsent > 0 {
      warnings.append(
        "the rate was not reached, and \(Readable.count(unsent, "request")) could not be sent in "
          + "time; reduce --rate or raise --concurrency")
    } else if schedule?.isOverrun(by: tally.elapsed) == true {
      warnings.append(
        "the rate was not reached, so the latencies include queueing; reduce --rate or raise "
          + "--concurrency")
    }
    if schedule?.reachedByteLimit == true {
      warnings.append("the phase ended early at the byte limit; raise --max-bytes for a longer run")
    }
    if isClientSaturated {
      warnings.append(
        "a client thread used \(Int(cpuUtilization * 100)) % of a core, so the server may be "
          + "faster; raise \(phase == .read ? "--threads and --shards" : "--threads")"
      )
    }
    return warnings.map { "\(phase.rawValue): \($0)" }
  }

  /// The reasons for which the command fails.
  var failures: [String] {
    var failures: [String] = []
    if let expected = expectedRecords, isVerified == false {
      let appended = expected.count == 1 ? "" : " to \(Readable.number(expected.upperBound))"
      failures.append(
        "received \(Readable.count(tally.records, "record")), but appended "
          + Readable.number(expected.lowerBound) + appended)
    } else if tally.records == 0, schedule != nil {
      failures.append("no append succeeded")
    }
    if let first = tally.firstError {
      let counts = tally.errors.sorted { $0.key < $1.key }.map { "\($0.key): \($0.value)" }
      failures.append(
        "\(Readable.count(tally.errorCount, "request")) failed "
          + "(\(counts.joined(separator: ", "))). First error: \(first)")
    }
    return failures.map { "\(phase.rawValue): \($0)" }
  }
}
