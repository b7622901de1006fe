// Prints the progress of a multi-seed run every few seconds.
import Engine
import Glibc

/// Prints nothing if there is only one seed.
package struct SeedProgress<Totals: CustomStringConvertible> {
  private static var interval: Duration { .seconds(5) }
  private let count: UInt64
  private let began = SystemTime().monotonic
  private var reportedAt = SystemTime().monotonic
  private var done: UInt64 = 0
  private var totals: Totals

  package init(count: UInt64, totals: Totals) {
    self.count = count
    self.totals = totals
  }

  /// Counts a completed seed, and lets `change` update the totals.
  package mutating func add(_ change: (inout Totals) -> Void) {
    done += 1
    change(&totals)
    guard count > 1, SystemTime().monotonic - reportedAt >= Self.interval else { return }
    reportedAt = SystemTime().monotonic
    print("\(done) of \(count) seeds, \(seconds) s: \(totals)")
    fflush(nil)
  }

  package func end() {
    if count > 1 { print("\(count) seeds passed in \(seconds) s: \(totals)") }
  }

  private var seconds: Int64 { (SystemTime().monotonic - began).components.seconds }
}
