// Controls the invariant checks of the stateful cores.
import Synchronization

/// `assert` is not enough for invariants, because the simulators are release builds. A core guards its checks with
/// `isEnabled` and reports a violation with `precondition`.
package enum Invariants {
  #if DEBUG
    private static let enabled = Atomic(true)
  #else
    private static let enabled = Atomic(false)
  #endif

  /// Whether cores check their invariants after each step. Checks may take time in proportion to a core's state.
  package static var isEnabled: Bool { enabled.load(ordering: .relaxed) }

  /// Enables the checks in a release build, for the whole process.
  package static func enable() { enabled.store(true, ordering: .relaxed) }
}
