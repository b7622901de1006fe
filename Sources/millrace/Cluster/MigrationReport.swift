// Prints a migration's progress every second on a terminal, and every ten seconds otherwise.
import Engine
import Glibc
import Wire

/// Writes to standard error until `end()` is called.
final class MigrationReport: Sendable {
  private let migration: Migration
  private let thread = ThreadExecutor(name: "progress")
  private let clock = SystemTime()
  private let begun: Duration
  private let isTerminal = isatty(STDERR_FILENO) == 1
  private let isQuiet: Bool

  init(_ migration: Migration, isQuiet: Bool) {
    self.migration = migration
    self.isQuiet = isQuiet
    begun = clock.monotonic
    if !isQuiet { again() }
  }

  private func again() {
    thread.schedule(after: .seconds(isTerminal ? 1 : 10)) { [self] in
      Console.error(isTerminal ? "\r\u{1b}[K\(line)" : "\(line)\n")
      again()
    }
  }

  func end() {
    thread.stop()
    if !isQuiet, isTerminal { Console.error("\r\u{1b}[K") }
  }

  private var milliseconds: Int { max(1, Int((clock.monotonic - begun) / .milliseconds(1))) }

  private var line: String {
    let (figures, plan) = (migration.progress.figures, migration.plan)
    switch figures.stage {
    case .checking: return "checking: \(figures.shards) of \(plan.shards.count) logs"
    case .finishing: return "writing the catalog"
    case .copying: break
    }
    let rate = figures.written * 1000 / milliseconds
    let left = max(0, plan.bytes - figures.bytes)
    return "\(figures.streams) of \(plan.streams) streams, \(figures.records) of \(plan.records) "
      + "records, \(ByteCount.readable(figures.bytes)) of \(ByteCount.readable(plan.bytes)), "
      + "\(ByteCount.readable(rate))/s"
      + (rate == 0 ? "" : ", \(Self.readable(seconds: left / rate)) left")
  }

  /// A summary such as "1.2 GiB in 34 s (36 MiB/s)".
  var total: String {
    let written = migration.progress.figures.written
    return "\(ByteCount.readable(written)) in \(Self.readable(seconds: milliseconds / 1000)) "
      + "(\(ByteCount.readable(written * 1000 / milliseconds))/s)"
  }

  private static func readable(seconds: Int) -> String {
    switch seconds {
    case ..<120: "\(seconds) s"
    case ..<7200: "\(seconds / 60) min"
    default: "\(seconds / 3600) h \(seconds / 60 % 60) min"
    }
  }
}
