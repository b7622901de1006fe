// Wraps the Linux system calls and clocks that workers and their supervisors need.
import Glibc
import Wire

/// A system call, identified by its number on each supported architecture.
struct SystemCall {
  /// Nil if this architecture does not have the call.
  let number: Int?

  init(x86: Int, arm: Int?) {
    #if arch(x86_64)
      number = x86
    #elseif arch(arm64)
      number = arm
    #else
      #error("The SQL sandbox supports only x86-64 and arm64.")
    #endif
  }

  static let prctl = SystemCall(x86: 157, arm: 167)
  static let schedSetattr = SystemCall(x86: 314, arm: 274)
  static let landlockCreateRuleset = SystemCall(x86: 444, arm: 444)
  static let landlockAddRule = SystemCall(x86: 445, arm: 445)
  static let landlockRestrictSelf = SystemCall(x86: 446, arm: 446)

  private typealias Function = @convention(c) (Int, Int, Int, Int, Int, Int) -> Int
  /// Swift cannot import `syscall`, which is variadic. On Linux, both architectures pass variadic integers exactly like
  /// fixed ones.
  private static let function = unsafeBitCast(dlsym(nil, "syscall"), to: Function.self)

  /// Returns -1 and sets `errno` on failure.
  @discardableResult
  func callAsFunction(_ first: Int, _ second: Int = 0, _ third: Int = 0, _ fourth: Int = 0) -> Int {
    Self.function(number ?? -1, first, second, third, fourth, 0)
  }
}

extension SQLError {
  /// The error for a failed system call. Reads `errno` by default, so create it immediately after the call.
  static func cannotStartWorker(_ operation: String, code: CInt = errno) -> SQLError {
    SQLError(
      .unavailable,
      "Cannot start an SQL worker: \(operation) failed: \(String(cString: strerror(code))).")
  }
}

extension Duration {
  /// The reading of a POSIX clock, or nil if the clock's process no longer exists.
  init?(clock: clockid_t) {
    var time = timespec()
    guard clock_gettime(clock, &time) == 0 else { return nil }
    self = .seconds(time.tv_sec) + .nanoseconds(time.tv_nsec)
  }

  /// Workers are real processes, so their deadlines use the real clock instead of an injected one.
  static var monotonicNow: Duration { Duration(clock: CLOCK_MONOTONIC) ?? .zero }
}
