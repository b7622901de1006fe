// Converts Unix signals into stop and reload requests by way of a pipe.
import Glibc
import Synchronization

enum Signals {
  enum SignalRequest: Sendable { case stop, reload }

  /// The write end of the pipe. It is set once, before the handler is installed.
  private static let pipeEnd = Atomic<CInt>(-1)

  /// Installs the signal handlers, and returns a descriptor that delivers each signal's number as a byte. Call this
  /// once, and interpret the bytes with `Counter`.
  ///
  /// A blocked mask with `sigwaitinfo` would not work. On Linux, the main thread of an async program waits in
  /// libdispatch with all signals unblocked, so an unhandled signal would terminate the process.
  static func pipe() -> CInt {
    var ends: [CInt] = [-1, -1]
    precondition(Glibc.pipe(&ends) == 0, "cannot create the signal pipe: errno \(errno)")
    for end in ends { _ = fcntl(end, F_SETFD, FD_CLOEXEC) }
    // A handler must never block, even if the pipe is full.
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

  /// Converts signal numbers into requests. A second stop signal exits the process immediately.
  struct Counter {
    private var stops = 0

    mutating func request(_ byte: UInt8) -> SignalRequest? {
      if byte == Signals.internalStop { return .stop }
      switch CInt(byte) {
      case SIGHUP: return .reload
      case SIGTERM, SIGINT:
        stops += 1
        // This is as safe as a crash: all acknowledged data is durable.
        if stops > 1 { _exit(130) }
        return .stop
      default: return nil
      }
    }
  }

  /// The byte for an internal stop request. No signal has this number.
  static let internalStop: UInt8 = 0

  /// Requests a stop from inside the process. This never counts as a second stop signal.
  static func requestStop() {
    var byte = internalStop
    _ = write(pipeEnd.load(ordering: .acquiring), &byte, 1)
  }

  /// Returns the stream of all future requests. Call this once.
  static func requests() -> AsyncStream<SignalRequest> {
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
        if let request = counter.request(byte) { continuation.yield(request) }
      }
    }
  }
}
