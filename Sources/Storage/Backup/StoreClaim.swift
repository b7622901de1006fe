// A counter that a running store raises in its catalog and then in its bucket, so that a clone finds itself behind.
import Wire

/// Invariant: the claim in the bucket never supersedes that of the catalog that wrote it, even after a crash or a late
/// upload.
package struct StoreClaim: Sendable, Equatable {
  private var number: Int64
  /// Distinguishes two copies that have raised the same number.
  private var nonce: UInt64
  /// The time until the next renewal. A clone may have other settings than its original.
  package private(set) var interval: Duration

  package init(after previous: StoreClaim?, nonce: UInt64, interval: Duration) {
    number = (previous?.number ?? 0) + 1
    self.nonce = nonce
    self.interval = .milliseconds(interval.milliseconds)
  }

  /// A takeover leaves this in place of a former store's claim. It supersedes every other claim.
  package static var revoked: StoreClaim {
    var claim = StoreClaim(after: nil, nonce: 0, interval: .zero)
    claim.number = 1 << 61
    return claim
  }

  package init?(_ text: String) {
    let parts = text.split(separator: "-")
    guard parts.count == 3, let number = Int64(parts[0]), number < 1 << 62,
      let nonce = UInt64(parts[1]), let milliseconds = UInt32(parts[2])
    else { return nil }
    self.number = number
    self.nonce = nonce
    interval = .milliseconds(milliseconds)
  }

  /// How long a claim must stay unchanged to show that its store has stopped.
  package var watchTime: Duration { interval + min(interval, .seconds(40)) }

  package var text: String { "\(number)-\(nonce)-\(interval.milliseconds)" }

  /// Whether another catalog wrote this claim. `own` must have been read from the catalog later than this claim.
  package func supersedes(_ own: StoreClaim?) -> Bool { self != own && number >= own?.number ?? 0 }
}
