// Finds a run's processes and their memory usage in /proc.
import Glibc
import Wire

package enum ProcessTree {
  /// Returns all descendants of `process`, parents before their children.
  package static func descendants(of process: pid_t) -> [pid_t] {
    var found = children(of: process)
    var next = 0
    while next < found.count {
      found += children(of: found[next])
      next += 1
    }
    return found
  }

  /// The environment variable that identifies a run's processes if its guard is killed. Its value is the run's
  /// directory.
  static let mark = "MILLRACE_RUN"

  /// Returns the processes whose environment identifies them as part of the run in `folder`.
  static func marked(by folder: String) -> [pid_t] {
    let mark = "\(mark)=\(folder)"
    return FolderNames.all(in: "/proc").compactMap { pid_t($0) }.filter { process in
      SmallFile.procText("/proc/\(process)/environ").split(separator: "\0").contains { $0 == mark }
    }
  }

  private static func children(of process: pid_t) -> [pid_t] {
    let threads = "/proc/\(process)/task"
    return FolderNames.all(in: threads).flatMap { numbers(in: "\(threads)/\($0)/children") }
      .map(pid_t.init)
  }

  /// Returns the total memory of `processes`.
  ///
  /// Summing resident sizes is fast but counts shared pages repeatedly. The accurate proportional sizes (PSS) require a
  /// scan of all pages, so they are read only if the fast sum exceeds `bytesMax`.
  package static func memoryBytes(of processes: [pid_t], bytesMax: Int) -> Int {
    let pageBytes = sysconf(CInt(_SC_PAGESIZE))
    let resident = processes.reduce(0) { sum, process in
      let sizes = numbers(in: "/proc/\(process)/statm")
      return sum + (sizes.count > 1 ? sizes[1] * pageBytes : 0)
    }
    guard resident > bytesMax else { return resident }
    return processes.reduce(0) { $0 + proportionalBytes(of: $1) }
  }

  private static func proportionalBytes(of process: pid_t) -> Int {
    let text = SmallFile.procText("/proc/\(process)/smaps_rollup")
    guard let line = text.split(separator: "\n").first(where: { $0.hasPrefix("Pss:") }) else {
      return 0
    }
    let number = line.split(separator: " ").dropFirst().first.flatMap { Int($0) }
    return (number ?? 0) << 10
  }

  private static func numbers(in path: String) -> [Int] {
    SmallFile.procText(path).split { $0 == " " || $0 == "\n" }.compactMap { Int($0) }
  }
}
