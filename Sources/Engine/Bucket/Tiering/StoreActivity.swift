// The objects that show whether a store is running.
import Engine
import Wire

/// A running store changes its claim, or its heartbeat while it only watches the claim after a start.
struct StoreActivity: Equatable {
  private let claim: StoreClaim?
  private let heartbeat: String?

  init(of store: String, in objects: GuardedBucket) async throws {
    claim = try await ClaimKeeper.read(of: store, in: objects)
    heartbeat = try await objects.text(of: Self.heartbeat(of: store))
  }

  static func heartbeat(of store: String) -> String { "\(store)/heartbeat" }

  /// The last heartbeat of a server. It names the claim, so that it is void once another process renews that.
  static func stopped(at claim: StoreClaim?) -> String { "stopped \(claim?.text ?? "")" }

  /// The time within which a running store makes a change. Nil if the store has shut down, is fenced, or never ran.
  var watchTime: Duration? {
    guard claim != .revoked, heartbeat != Self.stopped(at: claim) else { return nil }
    return [claim, heartbeat.flatMap { StoreClaim($0) }].compactMap { $0?.watchTime }.max()
  }
}
