// Determines how many CPU cores this process can use.
import NIOCore

enum Cores {
  /// The number of cores in the affinity mask, or the container's CPU quota if that is lower. At least 1.
  static var allowed: Int { max(1, min(inAffinityMask ?? .max, System.coreCount)) }

  /// Reads /proc, because Swift's Glibc module lacks `sched_getaffinity`.
  private static var inAffinityMask: Int? {
    guard case .success(let status) = Environment.text(of: "/proc/self/status") else { return nil }
    return countedMask(inStatus: status)
  }

  /// Counts the set bits in a line such as `Cpus_allowed: ff,ffffffff`.
  static func countedMask(inStatus status: String) -> Int? {
    let name = "Cpus_allowed:"
    guard let line = status.split(separator: "\n").first(where: { $0.hasPrefix(name) }) else {
      return nil
    }
    return line.dropFirst(name.count).compactMap(\.hexDigitValue).reduce(0) {
      $0 + $1.nonzeroBitCount
    }
  }
}
