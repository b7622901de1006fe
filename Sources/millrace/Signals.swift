// Unix signals as wishes, passed on by a pipe: to a thread of their own, or to whoever reads it.
import Glibc
import Synchronization

enum Signals {
  enum SignalRequest: Sendable { case stop, reload }

  /// Where the handler writes. Set once, before the handler is installed.
  private static let pipeEnd = Atomic<CInt>(-1)

  /// The end of a pipe from which each signal is read as a byte with its number; `Counter` tells what it means.
  ///
  /// To be called once. Handlers, not a blocked mask and `sigwaitinfo`: on Linux the main thread of an async program
  /// waits in libdispatch with every signal let through, and a signal without a handler would end the process there.
  static func pipe() -> CInt {
    var ends: [CInt] = [-1, -1]
    precondition(Glibc.pipe(&ends) == 0, "cannot create the signal pipe: errno \(errno)")
    for end in ends { _ = fcntl(end, F_SETFD, FD_CLOEXEC) }
    // A handler must never wait, however many signals come.
    _ = fcntl(ends[1], F_SETFL, O_NONBLOCK)
    pipeEnd.store(ends[1], ordering: .releasing)
    var action = sigaction()
    action.__sigaction_handler.sa_handler = { signal in
      let saved = errno
      var byte = UInt8(truncatingIfNeeded: signal)
      _ = write(Signals.pipeEnd.load(ordering: .acquiring), &byte, 1)
      errno = saved
    }
    sigfillset(&action.sa_mask)
    action.sa_flags = SA_RESTART
    for signal in [SIGTERM, SIGINT, SIGHUP] {
      precondition(
        sigaction(signal, &action, nil) == 0, "cannot install a handler for signal \(signal)")
    }
    signal(SIGPIPE, SIG_IGN)
    return ends[0]
  }

  /// What the signals read so far ask for. A second wish to stop ends the process at once.
  struct Counter {
    private var stops = 0

    mutating func wish(_ byte: UInt8) -> SignalRequest? {
      if byte == Signals.stopFromWithin { return .stop }
      switch CInt(byte) {
      case SIGHUP: return .reload
      case SIGTERM, SIGINT:
        stops += 1
        // Whoever asks twice will not wait: as after a crash, what was acknowledged is on disk.
        if stops > 1 { _exit(130) }
        return .stop
      default: return nil
      }
    }
  }

  /// No signal has this number.
  static let stopFromWithin: UInt8 = 0

  /// Asks for a stop from within. It never counts as the second wish, which would end the process at once.
  static func wishStop() {
    var byte = stopFromWithin
    _ = write(pipeEnd.load(ordering: .acquiring), &byte, 1)
  }

  /// What the operator asks from now on. To be called once.
  static func wishes() -> AsyncStream<SignalRequest> {
    let (stream, continuation) = AsyncStream.makeStream(of: SignalRequest.self)
    let watch = Watch(readEnd: pipe(), continuation: continuation)
    var thread = pthread_t()
    let failure = pthread_create(
      &thread, nil,
      { argument in
        guard let argument else {
          preconditionFailure("the signal thread must receive its argument")
        }
        Unmanaged<Watch>.fromOpaque(argument).takeRetainedValue().run()
        return nil
      }, Unmanaged.passRetained(watch).toOpaque())
    precondition(failure == 0, "cannot create the signal thread: \(failure)")
    pthread_detach(thread)
    return stream
  }

  private final class Watch {
    private let readEnd: CInt
    private let continuation: AsyncStream<SignalRequest>.Continuation

    init(readEnd: CInt, continuation: AsyncStream<SignalRequest>.Continuation) {
      self.readEnd = readEnd
      self.continuation = continuation
    }

    func run() {
      var counter = Counter()
      var byte: UInt8 = 0
      while true {
        guard read(readEnd, &byte, 1) == 1 else { continue }
        if let wish = counter.wish(byte) { continuation.yield(wish) }
      }
    }
  }
}

// MARK: - Service manager
//
// Tells systemd, if it started this process, that it is ready or stopping (sd_notify(3), without its library).

struct ServiceManager {
  /// The path of the socket in NOTIFY_SOCKET; nil if nobody asked to be told.
  let socketPath: String?

  init(environment: [String: String]) { socketPath = environment["NOTIFY_SOCKET"] }

  func notifyReady() { notify("READY=1") }
  func notifyStopping() { notify("STOPPING=1") }

  private func notify(_ state: String) {
    var address = sockaddr_un()
    let capacity = MemoryLayout.size(ofValue: address.sun_path)
    guard var path = socketPath.map({ Array($0.utf8) }), !path.isEmpty, path.count < capacity else {
      return
    }
    // A leading @ stands for Linux's abstract name space, whose names begin with NUL.
    if path[0] == UInt8(ascii: "@") { path[0] = 0 }
    address.sun_family = sa_family_t(AF_UNIX)
    withUnsafeMutableBytes(of: &address.sun_path) { $0.copyBytes(from: path) }
    let length = socklen_t(MemoryLayout.offset(of: \sockaddr_un.sun_path)! + path.count)
    let descriptor = socket(AF_UNIX, CInt(SOCK_DGRAM.rawValue | SOCK_CLOEXEC.rawValue), 0)
    guard descriptor >= 0 else { return }
    defer { close(descriptor) }
    let bytes = Array(state.utf8)
    withUnsafePointer(to: &address) { pointer in
      pointer.withMemoryRebound(to: sockaddr.self, capacity: 1) { address in
        // Nothing is to be done about a manager that does not listen.
        _ = sendto(descriptor, bytes, bytes.count, CInt(MSG_NOSIGNAL), address, length)
      }
    }
  }
}
