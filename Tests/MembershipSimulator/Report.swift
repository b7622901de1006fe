// The result of a simulation: one line on success, and the details needed for debugging on failure.

public struct Outcome: Sendable {
  public var seed: UInt64
  public var members: Int
  public var bug: PlantedBug?
  public var violation: Violation?
  /// Simulated time.
  public var seconds: Double
  public var traceHash: UInt64
  public var traceLines: Int
  public var lastLines: [String]
  public var counts: Counts

  public var report: String {
    let trace = "trace \(String(traceHash, radix: 16)) of \(traceLines) lines"
    guard let violation else {
      return "seed \(seed): ok, \(members) members, \(seconds) s, \(trace), \(counts)"
    }
    return """
      \(lastLines.joined(separator: "\n"))
      seed \(seed): VIOLATION after \(violation.seconds) s: \(violation.invariant)
        \(violation.detail)
        \(trace), \(counts)
        to reproduce: make member-sim SEED=\(seed) VERBOSE=1\(bug.map { " BUG=\($0)" } ?? "")
      """
  }
}

/// Statistics that show what a run exercised.
public struct Counts: Sendable, CustomStringConvertible {
  public var starts = 0
  public var crashes = 0
  public var leaves = 0
  public var suspicions = 0
  /// Suspicions for which neither the observer nor the suspect was paused or slow.
  public var suspicionsAmongHealthy = 0
  /// Correct `died` events, counted once per observer.
  public var deaths = 0
  /// `died` events for running processes. The next two count only healthy victims, and then only healthy observers too.
  public var falseDeaths = 0
  public var falseDeathsOfHealthy = 0
  public var falseDeathsAmongHealthy = 0
  public var leavesSeenAsDeaths = 0
  public var superseded = 0
  public var views = 0
  public var attacks = 0
  public var streamsOpened = 0
  public var datagrams = 0
  public var bytes = 0
  /// The peak rate of a single process.
  public var datagramsPerSecondMax = 0
  /// The highest idle traffic per process, in bytes per second.
  public var idleBytes = 0
  /// The time from the last fault until all views are equal.
  public var healing = Latencies()
  /// For each kind of change, the time until the first node knew of it. `spans` has the time until all nodes knew.
  public var firsts = [Latencies](repeating: Latencies(), count: Propagation.Kind.allCases.count)
  public var spans = [Latencies](repeating: Latencies(), count: Propagation.Kind.allCases.count)

  public init() {}

  mutating func traffic(of processes: [Process]) {
    for process in processes {
      datagrams += process.traffic.datagrams
      bytes += process.traffic.bytes
      datagramsPerSecondMax = max(datagramsPerSecondMax, process.traffic.datagramsPerSecondMax)
    }
  }

  public var description: String {
    var text =
      "\(starts) starts, \(crashes) crashes, \(leaves) leaves, \(suspicions) suspicions, "
      + "\(deaths) deaths reported, \(falseDeaths) false, \(superseded) superseded, "
      + "\(views) views, \(attacks) attacks, "
      + "\(datagrams) datagrams, at most \(datagramsPerSecondMax) a second, "
      + "\(streamsOpened) streams, \(bytes / 1000) KB, idle \(idleBytes) B/s"
    for kind in Propagation.Kind.allCases where spans[kind.rawValue].count > 0 {
      text += "; \(kind) \(Self.text(spans[kind.rawValue]))"
    }
    if healing.count > 0 { text += "; equal \(Self.text(healing))" }
    return text
  }

  private static func text(_ spans: Latencies) -> String {
    "\(spans.count)×, median \(spans.quantile(0.5) / 1_000_000) ms, "
      + "at most \(spans.most / 1_000_000) ms"
  }

  public static func += (sum: inout Counts, other: Counts) {
    for part: WritableKeyPath<Counts, Int> in [
      \.starts, \.crashes, \.leaves, \.suspicions, \.suspicionsAmongHealthy,
      \.deaths, \.falseDeaths, \.falseDeathsOfHealthy,
      \.falseDeathsAmongHealthy, \.leavesSeenAsDeaths, \.superseded, \.views, \.attacks,
      \.streamsOpened, \.datagrams, \.bytes,
    ] { sum[keyPath: part] += other[keyPath: part] }
    sum.datagramsPerSecondMax = max(sum.datagramsPerSecondMax, other.datagramsPerSecondMax)
    sum.idleBytes = max(sum.idleBytes, other.idleBytes)
    sum.healing += other.healing
    for index in sum.spans.indices {
      sum.spans[index] += other.spans[index]
      sum.firsts[index] += other.firsts[index]
    }
  }
}
