// The memory that is available to this process, from which default limits are derived.
import Glibc

enum MemoryLimit {
  /// The machine's memory, or the lowest limit of the process's control groups.
  static var bytes: Int {
    func lines(_ path: String) -> [Substring] {
      (try? Environment.text(of: path).get())?.split(separator: "\n") ?? []
    }
    let group = lines("/proc/self/cgroup").first { $0.hasPrefix("0::") }?.dropFirst(3) ?? ""
    let names = group.split(separator: "/")
    let files =
      (0...names.count).map { names.prefix($0).joined(separator: "/") + "/memory.max" }
      + ["memory/memory.limit_in_bytes"]
    let limits = files.flatMap { lines("/sys/fs/cgroup/" + $0) }.compactMap { Int($0) }
    return limits.reduce(sysconf(Int32(_SC_PHYS_PAGES)) * sysconf(Int32(_SC_PAGESIZE)), min)
  }
}
