// Lowers the CPU priority of the threads that do bulk work beside appends.
import Glibc
import StorageCore

extension ThreadExecutor {
  /// Leaves the thread about a tenth of a saturated core. This cannot be undone.
  func lowerPriority() {
    // On Linux the priority is per thread, and 0 selects the calling thread.
    execute { _ = setpriority(__priority_which_t(PRIO_PROCESS.rawValue), 0, 10) }
  }
}
