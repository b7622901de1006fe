// Restricts a worker to the system calls that it needs for computing, its socket and its temporary files.
import Glibc
import Wire

/// Every other call fails with EPERM, including those that use the network, start processes or threads, trace or
/// signal a process, or raise a limit. Failing instead of killing tolerates a C library that tries a newer call first.
struct SeccompFilter {
  /// `struct sock_filter`.
  private struct Instruction {
    var code: UInt16
    var skipIfTrue: UInt8 = 0
    var skipIfFalse: UInt8 = 0
    var operand: UInt32

    /// Loads a word of `struct seccomp_data`.
    static func load(at offset: UInt32) -> Self { Self(code: 0x20, operand: offset) }
    static let loadNumber = load(at: 0)
    static let loadArchitecture = load(at: 4)
    static func loadArgument(_ index: UInt32) -> Self { load(at: 16 + 8 * index) }

    static func unlessEqual(_ value: UInt32, skip: Int) -> Self {
      Self(code: 0x15, skipIfFalse: UInt8(skip), operand: value)
    }

    static func ifEqual(_ value: UInt32, skip: UInt8) -> Self {
      Self(code: 0x15, skipIfTrue: skip, operand: value)
    }

    static func ifAnySet(_ bits: UInt32, skip: UInt8) -> Self {
      Self(code: 0x45, skipIfTrue: skip, operand: bits)
    }

    static let allow = Self(code: 0x06, operand: 0x7fff_0000)
    static let deny = Self(code: 0x06, operand: 0x0005_0000 | UInt32(EPERM))
  }

  #if arch(x86_64)
    private static let architecture: UInt32 = 0xc000_003e  // AUDIT_ARCH_X86_64
  #else
    private static let architecture: UInt32 = 0xc000_00b7  // AUDIT_ARCH_AARCH64
  #endif

  private static let basicCalls = [
    SystemCall(x86: 0, arm: 63),  // read
    SystemCall(x86: 1, arm: 64),  // write
    SystemCall(x86: 228, arm: 113),  // clock_gettime
    SystemCall(x86: 96, arm: 169),  // gettimeofday
    SystemCall(x86: 12, arm: 214),  // brk
    SystemCall(x86: 11, arm: 215),  // munmap
    SystemCall(x86: 25, arm: 216),  // mremap
    SystemCall(x86: 28, arm: 233),  // madvise
    SystemCall(x86: 3, arm: 57),  // close
    SystemCall(x86: 202, arm: 98),  // futex
    SystemCall(x86: 24, arm: 124),  // sched_yield
    SystemCall(x86: 39, arm: 172),  // getpid
    SystemCall(x86: 186, arm: 178),  // gettid
    SystemCall(x86: 318, arm: 278),  // getrandom
    SystemCall(x86: 14, arm: 135),  // rt_sigprocmask
    SystemCall(x86: 15, arm: 139),  // rt_sigreturn
    SystemCall(x86: 219, arm: 128),  // restart_syscall
    SystemCall(x86: 60, arm: 93),  // exit
    SystemCall(x86: 231, arm: 94),  // exit_group
  ]

  /// These are allowed unless they would make memory executable.
  private static let mappingCalls = [
    SystemCall(x86: 9, arm: 222),  // mmap
    SystemCall(x86: 10, arm: 226),  // mprotect
  ]

  private static let fileCalls = [
    SystemCall(x86: 17, arm: 67),  // pread64
    SystemCall(x86: 18, arm: 68),  // pwrite64
    SystemCall(x86: 8, arm: 62),  // lseek
    SystemCall(x86: 257, arm: 56),  // openat
    SystemCall(x86: 5, arm: 80),  // fstat
    SystemCall(x86: 262, arm: 79),  // newfstatat
    SystemCall(x86: 332, arm: 291),  // statx
    SystemCall(x86: 138, arm: 44),  // fstatfs
    SystemCall(x86: 77, arm: 46),  // ftruncate
    SystemCall(x86: 285, arm: 47),  // fallocate
    SystemCall(x86: 74, arm: 82),  // fsync
    SystemCall(x86: 75, arm: 83),  // fdatasync
    SystemCall(x86: 87, arm: nil),  // unlink
    SystemCall(x86: 263, arm: 35),  // unlinkat
    SystemCall(x86: 21, arm: nil),  // access
    SystemCall(x86: 269, arm: 48),  // faccessat
    SystemCall(x86: 107, arm: 175),  // geteuid
  ]

  /// SQLite resolves the path of a named database, and copies its permissions to the write-ahead log.
  private static let databaseCalls = [
    SystemCall(x86: 79, arm: 17),  // getcwd
    SystemCall(x86: 4, arm: nil),  // stat
    SystemCall(x86: 6, arm: nil),  // lstat
    SystemCall(x86: 91, arm: 52),  // fchmod
    SystemCall(x86: 277, arm: 84),  // sync_file_range
  ]

  private static let fileControl = SystemCall(x86: 72, arm: 25)  // fcntl

  private var program: [Instruction]

  init(allowsFiles: Bool, allowsDatabases: Bool = false) {
    // A call through another architecture's interface has different numbers.
    program = [
      .loadArchitecture, .ifEqual(Self.architecture, skip: 1), .deny,
      .loadNumber,
    ]
    add(Self.basicCalls + (allowsFiles ? Self.fileCalls : []), [.allow])
    if allowsDatabases {
      add(Self.databaseCalls, [.allow])
      // Only locks are allowed, because other commands can direct signals at another process.
      add(
        [Self.fileControl],
        [
          .loadArgument(1), .ifEqual(UInt32(F_GETLK), skip: 2), .ifEqual(UInt32(F_SETLK), skip: 1),
          .deny, .allow,
        ])
    }
    add(
      Self.mappingCalls, [.loadArgument(2), .ifAnySet(UInt32(PROT_EXEC), skip: 1), .allow, .deny])
    program.append(.deny)
  }

  /// - Parameter decision: Instructions that always return.
  private mutating func add(_ calls: [SystemCall], _ decision: [Instruction]) {
    for number in calls.compactMap(\.number) {
      program += [.unlessEqual(UInt32(number), skip: decision.count)] + decision
    }
  }

  /// Uses `prctl`, because systemd's @system-service group does not include the `seccomp` call in all versions.
  func install() throws(SQLError) {
    let (setSeccomp, filterMode) = (22, 2)
    let code = program.withUnsafeBytes { instructions in
      // `struct sock_fprog`, on a little-endian machine.
      [program.count, Int(bitPattern: instructions.baseAddress)].withUnsafeBytes {
        SystemCall.prctl(setSeccomp, filterMode, Int(bitPattern: $0.baseAddress)) == 0 ? 0 : errno
      }
    }
    guard code == 0 else { throw .cannotStartWorker("installing the seccomp filter", code: code) }
  }
}
