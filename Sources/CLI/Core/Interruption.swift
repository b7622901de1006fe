// Ctrl-C and `kill`: a command hears of them between two steps, and ends as the signal would have ended it.
import Glibc
import Synchronization

enum Interruption {
  /// Where the handler writes, and what it heard last.
  private static let pipeEnd = Atomic<CInt>(-1)
  private static let heard = Atomic<CInt>(0)
  /// Readable from the first signal on.
  static let watched = arm()

  /// The signal that came, if one did.
  static var signal: CInt? {
    _ = watched
    let signal = heard.load(ordering: .acquiring)
    return signal == 0 ? nil : signal
  }

  /// Commands that are not to outlive this process when somebody asks twice.
  static let groups = ProcessGroups()

  private static func arm() -> CInt {
    _ = groups
    var ends: [CInt] = [-1, -1]
    precondition(pipe(&ends) == 0, "cannot create the signal pipe: errno \(errno)")
    for end in ends { _ = fcntl(end, F_SETFD, FD_CLOEXEC) }
    _ = fcntl(ends[1], F_SETFL, O_NONBLOCK)
    pipeEnd.store(ends[1], ordering: .releasing)
    var action = sigaction()
    action.__sigaction_handler.sa_handler = { signal in
      // Whoever asks twice will not wait.
      if Interruption.heard.exchange(signal, ordering: .acquiringAndReleasing) != 0 {
        Interruption.groups.end()
        _exit(128 + signal)
      }
      let saved = errno
      var byte: UInt8 = 0
      _ = write(Interruption.pipeEnd.load(ordering: .acquiring), &byte, 1)
      errno = saved
    }
    sigfillset(&action.sa_mask)
    for signal in [SIGINT, SIGTERM, SIGHUP] {
      var before = sigaction()
      sigaction(signal, nil, &before)
      // `nohup` and shells' background jobs want to be left alone.
      if before.__sigaction_handler.sa_handler == nil || !isIgnored(before) {
        sigaction(signal, &action, nil)
      }
    }
    return ends[0]
  }

  private static func isIgnored(_ action: sigaction) -> Bool {
    unsafeBitCast(action.__sigaction_handler.sa_handler, to: Int.self) == 1
  }

  /// Ends the process by the signal itself, so that a shell's loop around it ends, too.
  static func end(by signal: CInt) -> Never {
    fflush(nil)
    Glibc.signal(signal, SIG_DFL)
    raise(signal)
    _exit(128 + signal)
  }
}

/// Process groups by their leaders, where a signal's handler can read them.
struct ProcessGroups: ~Copyable, Sendable {
  private static let countMax = 256
  /// The address of so many numbers; 0 is a free seat. They stay for the process's life.
  private let seats: UInt

  fileprivate init() {
    let seats = UnsafeMutablePointer<pid_t>.allocate(capacity: Self.countMax)
    seats.initialize(repeating: 0, count: Self.countMax)
    self.seats = UInt(bitPattern: seats)
  }

  private var all: UnsafeMutablePointer<pid_t> {
    guard let all = UnsafeMutablePointer<pid_t>(bitPattern: seats) else {
      preconditionFailure("the process group table must have an address")
    }
    return all
  }

  /// - Returns: what `remove` takes.
  func add(_ leader: pid_t) -> Int {
    guard let seat = (0..<Self.countMax).first(where: { all[$0] == 0 }) else {
      preconditionFailure("the process group table is full")
    }
    all[seat] = leader
    return seat
  }

  func remove(_ seat: Int) { all[seat] = 0 }

  /// Asks them to end.
  fileprivate func end() {
    for seat in 0..<Self.countMax where all[seat] != 0 { kill(-all[seat], SIGTERM) }
  }
}
