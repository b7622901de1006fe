// Runs the membership simulator, and checks that a seed is reproducible.
import MembershipSimulator
import Samples
import class Simulator.Trace
import enum Simulator.TrapReport
import Testing

@Suite struct `The membership simulator` {
  @Test(arguments: seeds(40, from: 1))
  func `finds no violation`(seed: UInt64) {
    TrapReport.install()
    let outcome = MemberSimulation(seed: seed, trace: Trace()).run()
    #expect(outcome.violation == nil, "\(outcome.report)")
    // Guard against a run in which nothing happened.
    #expect(outcome.counts.starts > 1 && outcome.counts.views > 1, "\(outcome.report)")
  }

  /// A thousand members need a release build (`make member-sim N=1000`).
  @Test(.long) func `finds no violation with sixty members`() {
    TrapReport.install()
    let outcome = MemberSimulation(seed: 1, members: 60, trace: Trace()).run()
    #expect(outcome.violation == nil, "\(outcome.report)")
    #expect(outcome.counts.crashes > 0, "\(outcome.report)")
  }

  @Test(.long) func `expires dead members permanently on all nodes after three days`() {
    TrapReport.install()
    let outcome = MemberSimulation.runForgetting(seed: 1, trace: Trace())
    #expect(outcome.violation == nil, "\(outcome.report)")
  }

  @Test(.long) func `produces identical traces for the same seed`() {
    let traces = (0..<2).map { _ in
      let trace = Trace(keepsText: true)
      _ = MemberSimulation(seed: 7, trace: trace).run()
      return trace.text
    }
    #expect(traces[0].count > 1_000)
    #expect(traces[0] == traces[1])
  }

  /// Dictionary order differs between processes, so this detects any dependency on it.
  @Test func `produces the same trace in another process`() async throws {
    let there = try #require(
      await #expect(processExitsWith: .success, observing: [\.standardOutputContent]) {
        print("\ntrace hash \(playedHash(nil))")
      })
    #expect(try hash(saidBy: there.standardOutputContent) == playedHash(nil))
  }

  @Test(.long) func `detects a dependency on hash order`() async throws {
    let there = try #require(
      await #expect(processExitsWith: .success, observing: [\.standardOutputContent]) {
        print("\ntrace hash \(playedHash(.hashOrder))")
      })
    #expect(try hash(saidBy: there.standardOutputContent) != playedHash(.hashOrder))
  }

  private func hash(saidBy output: [UInt8]) throws -> UInt64 {
    let lines = String(decoding: output, as: UTF8.self).split(separator: "\n")
    let line = try #require(lines.first { $0.hasPrefix("trace hash ") })
    return try #require(UInt64(line.dropFirst("trace hash ".count)))
  }
}

private func playedHash(_ bug: PlantedBug?) -> UInt64 {
  let trace = Trace()
  _ = MemberSimulation(seed: 8, trace: trace, bug: bug).run()
  return trace.hash
}
