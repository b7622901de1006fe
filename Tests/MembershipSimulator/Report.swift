// The result of a simulation: one line on success, and the details needed for debugging on failure.

package struct Outcome: Sendable {
  package var seed: UInt64
  package var members: Int
  package var bug: PlantedBug?
  package var violation: Violation?
  /// Simulated time.
  package var seconds: Double
  package var traceHash: UInt64
  package var traceLines: Int
  package var lastLines: [String]
  package var counts: Counts

  package var report: String {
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
package struct Counts: Sendable, CustomStringConvertible {
  package var starts = 0
  package var crashes = 0
  package var leaves = 0
  package var suspicions = 0
  /// Suspicions for which neither the observer nor the suspect was paused or slow.
  package var suspicionsAmongHealthy = 0
  /// Correct `died` events, counted once per observer.
  package var deaths = 0
  /// `died` events for running processes. The next two count only healthy victims, and then only healthy observers too.
  package var falseDeaths = 0
  package var falseDeathsOfHealthy = 0
  package var falseDeathsAmongHealthy = 0
  package var leavesSeenAsDeaths = 0
  package var superseded = 0
  package var views = 0
  package var attacks = 0
  package var streamsOpened = 0
  package var datagrams = 0
  package var bytes = 0
  /// The peak rate of a single process.
  package var datagramsPerSecondMax = 0
  /// The highest idle traffic per process, in bytes per second.
  package var idleBytes = 0
  /// The time from the last fault until all views are equal.
  package var healing = Latencies()
  /// For each kind of change, the time until the first node knew of it. `spans` has the time until all nodes knew.
  package var firsts = [Latencies](repeating: Latencies(), count: Propagation.Kind.allCases.count)
  package var spans = [Latencies](repeating: Latencies(), count: Propagation.Kind.allCases.count)

  package init() {}

  mutating func traffic(of processes: [Process]) {
    for process in processes {
      datagrams += process.traffic.datagrams
      bytes += process.traffic.bytes
      datagramsPerSecondMax = max(datagramsPerSecondMax, process.traffic.datagramsPerSecondMax)
    }
  }

  package var description: String {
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

  package static func += (sum: inout Counts, other: Counts) {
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
