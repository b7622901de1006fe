// Network faults: delay, loss, duplication and partitions.
import Wire

/// Probabilities are per thousand, and times are in nanoseconds.
struct NetworkConditions: CustomStringConvertible {
  var delayMin: Int64 = 50_000
  var delayMax: Int64 = 2_000_000
  var lost = 0
  var doubled = 0
  /// The probability of an extra delay that reorders datagrams.
  var straggling = 0
  var straggleMax: Int64 = 0

  /// Draws a network without loss and with a base delay of at most 10 ms.
  static func drawCalm(_ random: inout Random) -> NetworkConditions {
    var conditions = NetworkConditions()
    conditions.delayMax = Int64(1 + random.below(10)) * 1_000_000
    if random.oneIn(2) {
      conditions.straggling = random.below(50)
      conditions.straggleMax = 20_000_000
      conditions.doubled = random.below(100)
    }
    return conditions
  }

  static func drawStorm(_ random: inout Random) -> NetworkConditions {
    var conditions = NetworkConditions()
    conditions.delayMax = Int64(1 + random.below(200)) * 1_000_000
    if random.oneIn(2) { conditions.lost = random.below(500) }
    if random.oneIn(2) { conditions.doubled = random.below(300) }
    if random.oneIn(2) {
      conditions.straggling = random.below(200)
      conditions.straggleMax = Int64(1 + random.below(3000)) * 1_000_000
    }
    return conditions
  }

  func drawDelay(_ random: inout Random) -> Int64 {
    var delay = delayMin + Int64(random.below(Int(delayMax - delayMin) + 1))
    if straggling > 0 && random.below(1000) < straggling {
      delay += Int64(random.below(Int(straggleMax) + 1))
    }
    return delay
  }

  func loses(_ random: inout Random) -> Bool { lost > 0 && random.below(1000) < lost }
  func doubles(_ random: inout Random) -> Bool { doubled > 0 && random.below(1000) < doubled }

  var description: String {
    "delays \(delayMin / 1000)–\(delayMax / 1000) µs, lost \(lost)‰, doubled \(doubled)‰, "
      + "straggling \(straggling)‰ up to \(straggleMax / 1_000_000) ms"
  }
}

/// The current partitions. Hosts are identified by index.
struct Partitions {
  struct Path: Hashable {
    var from: Int
    var to: Int
  }

  enum Reach { case everything, datagrams }

  /// Hosts in different groups cannot reach each other.
  private var groups: [Int: Int] = [:]
  private var reach = Reach.everything
  private var paths: Set<Path> = []
  private var inboundBlocked: Set<Int> = []
  private var outboundBlocked: Set<Int> = []

  var isNone: Bool {
    groups.isEmpty && paths.isEmpty && inboundBlocked.isEmpty && outboundBlocked.isEmpty
  }

  mutating func divide(_ hosts: [Int], into count: Int, _ reach: Reach, _ random: inout Random) {
    self.reach = reach
    for host in hosts { groups[host] = random.below(count) }
  }

  /// Partitions the first `first` hosts from the others.
  mutating func divide(_ hosts: [Int], first: Int) {
    reach = .everything
    for (place, host) in hosts.enumerated() { groups[host] = place < first ? 0 : 1 }
  }

  mutating func cut(from: Int, to: Int) { paths.insert(Path(from: from, to: to)) }
  mutating func blockInbound(_ host: Int) { inboundBlocked.insert(host) }
  mutating func silence(_ host: Int) { outboundBlocked.insert(host) }
  mutating func heal() { self = Partitions() }

  func areCut(from: Int, to: Int, isStream: Bool) -> Bool {
    if isNone { return false }
    if outboundBlocked.contains(from) || inboundBlocked.contains(to) { return true }
    if paths.contains(Path(from: from, to: to)) { return true }
    guard reach == .everything || !isStream else { return false }
    return groups[from, default: 0] != groups[to, default: 0]
  }
}
