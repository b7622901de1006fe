// Reads the process's resource usage from /proc, and exports it under the standard Prometheus names.
import Engine
import Glibc
import Wire

enum ProcessMetrics {
  static var samples: [MetricSample] {
    let status = statusFields
    let ticks = Double(sysconf(CInt(_SC_CLK_TCK)))
    let pageBytes = Double(sysconf(CInt(_SC_PAGESIZE)))
    var files = rlimit()
    _ = getrlimit(__rlimit_resource_t(RLIMIT_NOFILE.rawValue), &files)
    // The field numbers are those of /proc/pid/stat in proc(5). `status` starts at field 3.
    return [
      MetricSample(
        "process_cpu_seconds_total", .counter, "Total user and system CPU time, in seconds.",
        value: (field(status, 14) + field(status, 15)) / ticks),
      MetricSample(
        "process_resident_memory_bytes", .gauge, "Resident memory size, in bytes.",
        value: field(status, 24) * pageBytes),
      MetricSample(
        "process_virtual_memory_bytes", .gauge, "Virtual memory size, in bytes.",
        value: field(status, 23)),
      MetricSample(
        "process_threads", .gauge, "Number of threads.", value: field(status, 20)),
      MetricSample(
        "process_start_time_seconds", .gauge,
        "Process start time, in seconds since the Unix epoch.",
        value: bootTime + field(status, 22) / ticks),
      MetricSample(
        "process_open_fds", .gauge, "Number of open file descriptors.", value: Double(openFiles)),
      MetricSample(
        "process_max_fds", .gauge, "Maximum number of open file descriptors.",
        value: Double(files.rlim_cur)),
      MetricSample(
        "millrace_build_info", .gauge, "Always 1. The label contains the Millrace version.",
        labels: [("version", Version.number)], value: 1),
    ]
  }

  private static func field(_ status: [Substring], _ number: Int) -> Double {
    let index = number - 3
    return status.indices.contains(index) ? Double(status[index]) ?? 0 : 0
  }

  /// The fields after the command name, which can itself contain spaces and parentheses.
  private static var statusFields: [Substring] {
    let text = SmallFile.procText("/proc/self/stat")
    guard let close = text.lastIndex(of: ")") else { return [] }
    return text[text.index(after: close)...].split(separator: " ")
  }

  private static let bootTime: Double = {
    for line in SmallFile.procText("/proc/stat").split(separator: "\n")
    where line.hasPrefix("btime ") {
      return Double(line.dropFirst(6)) ?? 0
    }
    return 0
  }()

  private static var openFiles: Int {
    guard let folder = opendir("/proc/self/fd") else { return 0 }
    defer { closedir(folder) }
    // Exclude ".", ".." and the descriptor of this listing.
    var count = -3
    while readdir(folder) != nil { count += 1 }
    return max(0, count)
  }
}
