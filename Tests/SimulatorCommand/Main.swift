// The `millrace-sim` command, which runs simulations for a range of seeds and reports the results.
import Glibc
import Simulator
import Wire

@main
struct Main {
  private var seed: UInt64 = 42
  private var count: UInt64 = 1
  /// The length of each run, or nil for the default.
  private var steps: Int?
  private var trials = 0
  private var isCluster = false
  private var isPools = false
  private var isOwners = false
  private var isErasure = false
  private var isTiered = false
  private var bug: String?
  private var isVerbose = false

  static func main() {
    TrapReport.install()
    Invariants.enable()
    var command = Main()
    command.parse(CommandLine.arguments.dropFirst())
    exit(command.run() ? 0 : 1)
  }

  private mutating func parse(_ arguments: ArraySlice<String>) {
    var rest = arguments
    func value<Value>(_ name: String, _ make: (String) -> Value?) -> Value {
      guard let text = rest.popFirst(), let value = make(text) else {
        Self.fail("\(name) requires a valid value")
      }
      return value
    }
    while let argument = rest.popFirst() {
      switch argument {
      case "--seed": seed = value(argument) { UInt64($0) }
      case "--seeds": count = value(argument) { UInt64($0) }
      case "--turns": steps = value(argument) { Int($0) }
      case "--damage": trials = value(argument) { Int($0) }
      case "--cluster": isCluster = true
      case "--pools": isPools = true
      case "--owners": isOwners = true
      case "--erasure": isErasure = true
      case "--tiered": isTiered = true
      case "--bug": bug = value(argument) { $0 }
      case "--verbose": isVerbose = true
      default: Self.fail("unknown argument \(argument)")
      }
    }
    if isTiered, isPools || trials > 0 { Self.fail("--tiered excludes --pools and --damage") }
  }

  /// Returns true if no seed violated an invariant.
  private func run() -> Bool {
    var progress = SeedProgress(count: count, totals: Counts())
    for seed in seed..<(seed + count) {
      let outcome =
        isOwners
        ? playOwners(seed) : isPools ? playPools(seed) : isCluster ? playCluster(seed) : play(seed)
      if count == 1 || outcome.violation != nil { print(outcome.report) }
      if outcome.violation != nil { return false }
      progress.add { $0 += outcome.counts }
    }
    progress.end()
    return true
  }

  private func play(_ seed: UInt64) -> Outcome {
    let (trace, bug) = (Trace(echoes: isVerbose), planted() as PlantedBug?)
    if isErasure || bug?.needsErasure == true {
      return ErasureSimulation(seed: seed, trace: trace, bug: bug, isTiered: isTiered)
        .run(steps: steps ?? ErasureSimulation.stepsDefault)
    }
    let simulation = Simulation(seed: seed, trace: trace, bug: bug, isTiered: isTiered)
    let steps = steps ?? Simulation.stepsDefault
    return trials > 0
      ? simulation.runWithCorruption(steps: steps, trials: trials) : simulation.run(steps: steps)
  }

  private func playCluster(_ seed: UInt64) -> Outcome {
    ClusterSimulation(
      seed: seed, trace: Trace(echoes: isVerbose), bug: planted(), isTiered: isTiered
    )
    .run(steps: steps ?? ClusterSimulation.stepsDefault)
  }

  private func playPools(_ seed: UInt64) -> Outcome {
    PoolSimulation(seed: seed, trace: Trace(echoes: isVerbose), bug: planted()).run(
      steps: steps ?? PoolSimulation.stepsDefault)
  }

  private func playOwners(_ seed: UInt64) -> Outcome {
    OwnershipSimulation(seed: seed, trace: Trace(echoes: isVerbose), bug: planted()).run(
      steps: steps ?? OwnershipSimulation.stepsDefault)
  }

  private func planted<Bug: RawRepresentable<String>>() -> Bug? {
    guard let bug else { return nil }
    guard let known = Bug(rawValue: bug) else { Self.fail("no bug \(bug)") }
    return known
  }

  private static func fail(_ message: String) -> Never {
    print("millrace-sim: \(message)")
    print("usage: millrace-sim [--seed N] [--seeds COUNT] [--turns N] [--verbose]")
    print("                    [--damage TRIALS | --tiered] [--bug NAME]")
    print("                    [--cluster | --pools | --owners | --erasure]")
    print("bugs: \(PlantedBug.allCases.map(\.rawValue).joined(separator: ", "))")
    print("of a cluster: \(ClusterBug.allCases.map(\.rawValue).joined(separator: ", "))")
    print("of pools: \(PoolBug.allCases.map(\.rawValue).joined(separator: ", "))")
    print("of owners: \(OwnershipBug.allCases.map(\.rawValue).joined(separator: ", "))")
    exit(2)
  }
}
