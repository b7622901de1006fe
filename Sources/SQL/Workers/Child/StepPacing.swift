// Keeps a long step of a query or view from delaying appends that share its core or its disk.
import CPlatform
import Glibc
import Synchronization

/// The state is global, because signal handlers and SQLite's write calls have no context argument.
enum StepPacing {
  /// A waking event loop does not always preempt the worker, and would then wait for the kernel's next tick. A timer
  /// also covers the parts of a step that run no SQL.
  private static let yieldIntervalMicroseconds = 300
  /// Without writeback, a checkpoint of a state file would hand the disk up to 32 MiB at once.
  private static let writebackBytes = 256 << 10
  /// The bytes that the running step has written since the last writeback.
  private static let dirtyBytes = Atomic(0)
  private static let isRunning = Atomic(false)

  /// Must be called before the sandbox is entered. `signal` makes the kernel restart interrupted calls.
  static func install() {
    signal(SIGALRM) { _ in
      guard StepPacing.isRunning.load(ordering: .relaxed) else { return }
      sched_yield()
      // A periodic timer would expire again during each yield, and the step would make no progress.
      StepPacing.setTimer(microseconds: StepPacing.yieldIntervalMicroseconds)
    }
  }

  static func begin() {
    dirtyBytes.store(0, ordering: .relaxed)
    isRunning.store(true, ordering: .relaxed)
    setTimer(microseconds: yieldIntervalMicroseconds)
  }

  static func end() {
    isRunning.store(false, ordering: .relaxed)
    setTimer(microseconds: 0)
  }

  /// Does not wait for the disk, because SQLite's next sync must be the call that reports a write error.
  static func willWrite(_ count: Int, to file: CInt) {
    guard dirtyBytes.add(count, ordering: .relaxed).newValue >= writebackBytes else { return }
    dirtyBytes.store(0, ordering: .relaxed)
    // A temporary file has no name, and usually never reaches the disk.
    var status = stat()
    if fstat(file, &status) == 0, status.st_nlink > 0 { _ = millrace_start_writing(file, 0, 0) }
  }

  private static func setTimer(microseconds: Int) {
    var timer = itimerval()
    timer.it_value.tv_usec = microseconds
    _ = setitimer(__itimer_which_t(ITIMER_REAL.rawValue), &timer, nil)
  }
}
