// A change that must reach all nodes by a deadline: a crash, join, leave or metadata update.
import Membership

struct Propagation {
  enum Kind: Int, CaseIterable, Sendable {
    /// A process was killed, so its kernel refuses connections.
    case killed
    /// The machine lost power.
    case silenced
    case joined, left, updated
  }

  let kind: Kind
  let member: Int
  let id: MemberID
  /// A node knows of the change once it holds this claim or a greater one.
  let claim: Claim
  let since: Int64
  let deadline: Int64
  /// The numbers of the processes that do not know of the change yet.
  var waiting: Set<Int>
  /// When the first process learned of the change.
  var firstKnown: Int64?

  /// A death or leave matches any incarnation of the generation.
  func isKnown(_ known: Claim?) -> Bool {
    guard let known else { return false }
    if known.generation != claim.generation { return known.generation > claim.generation }
    return claim.status.isPresent ? known >= claim : known.status >= claim.status
  }
}

/// Latency samples, in nanoseconds.
package struct Latencies: Sendable {
  package private(set) var all: [Int64] = []

  mutating func add(_ span: Int64) { all.append(span) }
  static func += (sum: inout Latencies, other: Latencies) { sum.all += other.all }

  package var count: Int { all.count }
  package var most: Int64 { all.max() ?? 0 }
  /// - Parameter part: The quantile, such as 0.5 for the median.
  package func quantile(_ part: Double) -> Int64 {
    guard !all.isEmpty else { return 0 }
    return all.sorted()[min(all.count - 1, Int(Double(all.count) * part))]
  }
}
