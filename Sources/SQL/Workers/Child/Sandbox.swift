// Gives up a worker's privileges before it receives any SQL.
import CPlatform
import CSQLite
import Glibc
import Wire

enum Sandbox {
  /// The limit on open files. A statement needs one or two for each sort or temporary table that spills to disk.
  private static let descriptorsMax = 128
  /// A continuous worker also needs two for each session and for each snapshot.
  private static let continuousDescriptorsMax = 16_384

  /// Memory outside SQLite's heap: the runtime, compiled filters, and batches, whose frames can reach 128 MiB.
  private static let otherMemoryBytes = 1 << 30

  /// Applies all restrictions. None of them can be undone.
  /// - Returns: Whether Landlock confines the process.
  static func enter(_ setup: WorkerSetup) throws(SQLError) -> Bool {
    guard millrace_die_with_parent() == 0 else { throw .cannotStartWorker("PR_SET_PDEATHSIG") }
    millrace_name_thread("millrace-sql")
    volunteerForOOMKiller()
    if setup.isLowPriority { lowerPriority() }
    seedRandomGenerator()
    guard chdir(setup.directory ?? "/") == 0 else {
      throw .cannotStartWorker("entering its temporary directory")
    }
    let keepsState = setup.continuous != nil
    // A write beyond RLIMIT_FSIZE then fails instead of ending the process.
    signal(SIGXFSZ, SIG_IGN)
    try limit(RLIMIT_CORE, to: 0)
    try limit(__RLIMIT_NPROC, to: 0)
    try limit(RLIMIT_NOFILE, to: keepsState ? continuousDescriptorsMax : descriptorsMax)
    // A state file has a limit of its own, and its write-ahead log grows while a snapshot is held.
    if !keepsState { try limit(RLIMIT_FSIZE, to: setup.temporaryBytesMax) }
    try limit(RLIMIT_DATA, to: 2 * setup.memoryBytesMax + otherMemoryBytes)
    let (setDumpable, setNoNewPrivileges) = (4, 38)
    // RLIMIT_CORE alone does not stop a core dump that is piped to a program.
    guard SystemCall.prctl(setDumpable, 0) == 0, SystemCall.prctl(setNoNewPrivileges, 1) == 0 else {
      throw .cannotStartWorker("prctl")
    }
    let isConfined =
      setup.usesLandlock ? try confine(toWorkingDirectory: setup.directory != nil) : false
    try SeccompFilter(allowsFiles: setup.directory != nil, allowsDatabases: keepsState).install()
    return isConfined
  }

  /// Does nothing if /proc is read-only.
  private static func volunteerForOOMKiller() {
    let file = open("/proc/self/oom_score_adj", O_WRONLY)
    guard file >= 0 else { return }
    _ = write(file, "1000", 4)
    close(file)
  }

  /// Nice 10 gets about a tenth of a contended core, like the server's own background work. With SCHED_IDLE, statements
  /// would time out on a busy server. SCHED_BATCH never preempts another thread, and a short time slice (Linux 6.12 and
  /// later) lets an event loop that wakes up preempt the worker at once.
  private static func lowerPriority() {
    _ = nice(10)
    let niceness = UInt32(
      truncatingIfNeeded: getpriority(__priority_which_t(PRIO_PROCESS.rawValue), 0))
    let (size, batchPolicy, sliceNanoseconds): (UInt32, UInt32, UInt32) = (48, 3, 100_000)
    // `struct sched_attr`, on a little-endian machine.
    [size, batchPolicy, 0, 0, niceness, 0, sliceNanoseconds, 0, 0, 0, 0, 0].withUnsafeBytes {
      _ = SystemCall.schedSetattr(0, Int(bitPattern: $0.baseAddress))
    }
  }

  /// SQLite would otherwise try to read /dev/urandom on first use.
  private static func seedRandomGenerator() {
    var byte: UInt8 = 0
    sqlite3_randomness(1, &byte)
  }

  private static func limit(_ resource: __rlimit_resource, to value: Int) throws(SQLError) {
    let resource = __rlimit_resource_t(resource.rawValue)
    var limit = rlimit()
    guard getrlimit(resource, &limit) == 0 else { throw .cannotStartWorker("getrlimit") }
    let value = min(rlim_t(value), limit.rlim_max)
    limit = rlimit(rlim_cur: value, rlim_max: value)
    guard setrlimit(resource, &limit) == 0 else { throw .cannotStartWorker("setrlimit") }
  }

  /// Denies all file access except to regular files in the working directory. Returns false if the kernel or the
  /// container runtime does not offer Landlock.
  static func confine(toWorkingDirectory isAllowed: Bool) throws(SQLError) -> Bool {
    let versionFlag = 1
    let version = SystemCall.landlockCreateRuleset(0, 0, versionFlag)
    guard version >= 1 else { return false }
    // Version 1 has 13 rights. Version 2 adds REFER, and version 3 adds TRUNCATE.
    let handled: UInt64 = (1 << UInt64(12 + min(version, 3))) - 1
    let ruleset = withUnsafeBytes(of: handled) {
      SystemCall.landlockCreateRuleset(Int(bitPattern: $0.baseAddress), $0.count)
    }
    guard ruleset >= 0 else { throw .cannotStartWorker("landlock_create_ruleset") }
    defer { close(CInt(ruleset)) }
    if isAllowed {
      let directory = open(".", O_RDONLY | O_DIRECTORY)
      guard directory >= 0 else { throw .cannotStartWorker("opening its temporary directory") }
      defer { close(directory) }
      // WRITE_FILE, READ_FILE, REMOVE_FILE, MAKE_REG and TRUNCATE.
      let rights: UInt64 = 0x2 | 0x4 | 0x20 | 0x100 | 0x4000
      let pathBeneath = 1
      let result = [rights & handled, UInt64(directory)].withUnsafeBytes {
        SystemCall.landlockAddRule(ruleset, pathBeneath, Int(bitPattern: $0.baseAddress))
      }
      guard result == 0 else { throw .cannotStartWorker("landlock_add_rule") }
    }
    guard SystemCall.landlockRestrictSelf(ruleset) == 0 else {
      throw .cannotStartWorker("landlock_restrict_self")
    }
    return true
  }
}
