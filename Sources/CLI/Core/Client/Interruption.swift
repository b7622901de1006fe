// Records termination signals, so that a command can stop between two steps and then exit by the same signal.
import Glibc
import Synchronization

package enum Interruption {
  /// The write end of the self-pipe.
  private static let pipeEnd = Atomic<CInt>(-1)
  private static let received = Atomic<CInt>(0)
  /// Becomes readable at the first signal. The first use installs the signal handlers.
  static let watched = arm()

  /// The signal that was received, if any.
  package static var signal: CInt? {
    _ = watched
    let signal = received.load(ordering: .acquiring)
    return signal == 0 ? nil : signal
  }

  /// Forgets a signal that has been handled, so that an interactive command can continue.
  package static func reset() {
    guard signal != nil else { return }
    var byte: UInt8 = 0
    _ = read(watched, &byte, 1)
    received.store(0, ordering: .releasing)
  }

  /// The child processes that a second signal terminates.
  package static let groups = ProcessGroups()

  private static func arm() -> CInt {
    _ = groups
    var ends: [CInt] = [-1, -1]
    precondition(pipe(&ends) == 0, "cannot create the signal pipe: errno \(errno)")
    for end in ends { _ = fcntl(end, F_SETFD, FD_CLOEXEC) }
    _ = fcntl(ends[1], F_SETFL, O_NONBLOCK)
    pipeEnd.store(ends[1], ordering: .releasing)
    var action = sigaction()
    action.__sigaction_handler.sa_handler = { signal in
      // A second signal exits immediately.
      if Interruption.received.exchange(signal, ordering: .acquiringAndReleasing) != 0 {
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
      // Signals that `nohup` or a shell's background job ignores stay ignored.
      if before.__sigaction_handler.sa_handler == nil || !isIgnored(before) {
        sigaction(signal, &action, nil)
      }
    }
    return ends[0]
  }

  private static func isIgnored(_ action: sigaction) -> Bool {
    unsafeBitCast(action.__sigaction_handler.sa_handler, to: Int.self) == 1
  }

  /// Exits by the signal itself, so that a shell loop around the command also stops.
  package static func end(by signal: CInt) -> Never {
    fflush(nil)
    Glibc.signal(signal, SIG_DFL)
    raise(signal)
    _exit(128 + signal)
  }
}

/// A fixed table of process group IDs. It uses raw memory because a signal handler cannot lock or allocate.
package struct ProcessGroups: ~Copyable, Sendable {
  private static let countMax = 256
  /// The address of `countMax` IDs, where 0 marks a free slot. The memory is never freed.
  private let slotsAddress: UInt

  fileprivate init() {
    let slotsAddress = UnsafeMutablePointer<pid_t>.allocate(capacity: Self.countMax)
    slotsAddress.initialize(repeating: 0, count: Self.countMax)
    self.slotsAddress = UInt(bitPattern: slotsAddress)
  }

  private var all: UnsafeMutablePointer<pid_t> {
    guard let all = UnsafeMutablePointer<pid_t>(bitPattern: slotsAddress) else {
      preconditionFailure("the process group table must have an address")
    }
    return all
  }

  /// - Returns: the slot to pass to `remove`.
  package func add(_ leader: pid_t) -> Int {
    guard let slot = (0..<Self.countMax).first(where: { all[$0] == 0 }) else {
      preconditionFailure("the process group table is full")
    }
    all[slot] = leader
    return slot
  }

  package func remove(_ slot: Int) { all[slot] = 0 }

  /// Sends SIGTERM to every group.
  fileprivate func end() {
    for slot in 0..<Self.countMax where all[slot] != 0 { kill(-all[slot], SIGTERM) }
  }
}
