// The objects that record the takeovers among the copies of one original store.
import Engine

/// A fence is named `fences/ORIGIN/NUMBER-SUCCESSOR-FORMER` and is never changed, so the bucket needs no conditional
/// writes. The successor with the highest number and ID owns the bucket, which also decides concurrent takeovers.
struct Fences: Sendable {
  private var all: [(number: Int64, successor: String, former: String)] = []

  static func read(of origin: String, in objects: GuardedBucket) async throws(ObjectError) -> Fences
  {
    var fences = Fences()
    for name in try await objects.names(under: "fences/\(origin)/") {
      let parts = name.split { $0 == "/" || $0 == "-" }.map(String.init)
      guard parts.count == 5, let number = Int64(parts[2]), number < 1 << 53 else { continue }
      fences.all.append((number, parts[3], parts[4]))
    }
    fences.all.sort { $0 < $1 }
    return fences
  }

  /// The stores that took part in any takeover, in order and with repetitions.
  var stores: [String] { all.flatMap { [$0.former, $0.successor] } }
  var nextNumber: Int64 { (all.last?.number ?? 0) + 1 }

  func isFenced(_ store: String) -> Bool { all.contains { $0.former == store } }

  /// Returns nil if the store has not begun a takeover.
  func number(of identity: TierIdentity) -> Int64? {
    all.last { $0.successor == identity.id }?.number
      ?? (identity.adopted.isEmpty ? nil : identity.takeoverNumber)
  }

  /// Returns the store that has replaced this one, if any.
  func successor(of identity: TierIdentity) -> String? {
    guard let latest = all.last(where: { $0.successor != identity.id }) else { return nil }
    let isOutranked = number(of: identity).map {
      ($0, identity.id) < (latest.number, latest.successor)
    }
    return isFenced(identity.id) || isOutranked == true ? latest.successor : nil
  }

  /// Writes the fences that are missing. Every takeover fences the origin, so that its number is recorded.
  func add(_ formers: [String], by identity: TierIdentity, number: Int64, to objects: GuardedBucket)
    async throws(ObjectError)
  {
    let isRecorded = all.contains { $0.successor == identity.id }
    for former in formers where !isFenced(former) || (former == identity.origin && !isRecorded) {
      try await objects.write(
        "This object keeps a replaced Millrace store from changing the bucket. Do not delete it.\n",
        to: "fences/\(identity.origin)/\(number)-\(identity.id)-\(former)")
    }
  }
}
