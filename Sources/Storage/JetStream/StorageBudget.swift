// Decides whether records may be written to NATS without using the space that is reserved for deletion.

/// One limit on the bytes that NATS stores, and its usage at the last measurement.
struct JetStreamLimit: Sendable, Equatable {
  enum Scope: Sendable, Equatable {
    case server(String)
    case account
  }

  var scope: Scope
  var usedBytes: Int
  var limitBytes: Int
  /// The number of bytes that one written byte counts for: 1 on a server, and the replication factor in an account.
  var copies = 1

  /// Space that records may not use. Catalog changes, trims and takeovers are small writes that need it.
  var reserveBytes: Int { min(limitBytes / 8, (256 << 20) * copies) }

  /// Bytes that can be written before the limit is reached.
  var free: Int { (limitBytes - usedBytes) / copies }
  /// The reserve, in written bytes like `free`.
  var reserve: Int { reserveBytes / copies }
  /// Bytes that can be written before the reserve is reached. Negative inside the reserve.
  var headroom: Int { free - reserve }
}

extension JetStreamLimit: CustomStringConvertible {
  var description: String {
    let (subject, setting) =
      switch scope {
      case .server(let name): ("the NATS server \(name)", "max_file_store")
      case .account: ("the NATS account", "max_file (max_storage)")
      }
    return """
      \(subject) uses \(usedBytes) of the \(limitBytes) bytes of storage that \(setting) allows, \
      and \(reserveBytes) bytes are reserved so that deletion keeps working; delete or trim \
      streams, or raise that limit
      """
  }
}

/// One node's share of the free space. Nodes do not coordinate: each writes only a small allowance before it measures
/// again, so that all allowances together cannot use more than half of the reserve.
///
/// Invariant: `measuredBytes <= settledBytes <= admittedBytes`. All three only grow.
struct StorageBudget: Sendable {
  enum Decision { case admit, measure, reject }

  /// More than a cluster can write between two periodic measurements. Headroom above this is shared out freely.
  private static let distantBytes = 8 << 30

  /// Empty if NATS reports no limit, in which case everything is admitted.
  var limits: [JetStreamLimit] = []
  /// The number of nodes that write to the same servers.
  var nodeCount = 1
  private var admittedBytes = 0
  /// Admitted bytes for which NATS has responded.
  private(set) var settledBytes = 0
  /// Settled bytes that the usage in `limits` includes.
  private var measuredBytes = 0

  var tightest: JetStreamLimit? { limits.min { $0.headroom < $1.headroom } }

  private var unmeasuredBytes: Int { admittedBytes - measuredBytes }

  private var allowance: Int {
    limits.map { limit in
      let shared = limit.reserve + max(0, limit.headroom - Self.distantBytes)
      return min(limit.headroom, shared / (2 * nodeCount))
    }.min() ?? .max
  }

  /// True once half of the allowance is used. Measuring then spares later writes the wait.
  var isMeasurementDue: Bool { unmeasuredBytes > max(0, allowance / 2) }

  /// Whether `bytes` fit, even if every other node writes as much at the same moment.
  func fits(_ bytes: Int) -> Bool {
    limits.allSatisfy { bytes <= $0.headroom && bytes * nodeCount <= $0.free - $0.reserve / 2 }
  }

  /// Counts `bytes` if they are admitted. The caller must then `settle` them.
  /// - Parameter isFresh: whether `limits` were measured for this write.
  mutating func decide(_ bytes: Int, isFresh: Bool) -> Decision {
    let total = unmeasuredBytes + bytes
    guard total <= allowance || (isFresh && fits(total)) else {
      return isFresh && !fits(bytes) ? .reject : .measure
    }
    admittedBytes += bytes
    return .admit
  }

  mutating func settle(_ bytes: Int) {
    settledBytes += bytes
    assert(settledBytes <= admittedBytes, "more bytes were settled than admitted")
  }

  /// Records that `limits` come from a measurement that began when `settledBytes` was `mark`.
  mutating func measured(upTo mark: Int) {
    assert(mark <= settledBytes, "a measurement includes only settled bytes")
    measuredBytes = max(measuredBytes, mark)
  }
}
