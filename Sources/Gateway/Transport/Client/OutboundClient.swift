// The HTTP client for external servers. It runs libcurl on its own thread, and exchanges work with it in batches.
import CPlatform
import Glibc
import StorageCore
import Synchronization
import Wire

/// Safe to call from any thread. Every address is checked against the egress policy before it is connected to.
/// - SeeAlso: docs/design/subscriptions.md#outbound-requests
package final class OutboundClient: Sendable {
  package typealias Reply = @Sendable (Result<OutboundAnswer, OutboundFailure>) -> Void

  private let inbox: OutboundInbox
  private let thread: Mutex<pthread_t?>

  /// Starts the thread, which runs until `stop`.
  package init(_ settings: OutboundSettings, trust: TrustStore) {
    let inbox = OutboundInbox()
    self.inbox = inbox
    var thread = pthread_t()
    let start = ThreadStart(inbox: inbox, settings: settings, trust: trust)
    let failure = pthread_create(
      &thread, nil,
      { context in
        let start = Unmanaged<ThreadStart>.fromOpaque(context!).takeRetainedValue()
        ThreadStart.prepare()
        let loop = OutboundLoop(start.settings, trust: start.trust, inbox: start.inbox)
        loop.run()
        return nil
      }, Unmanaged.passRetained(start).toOpaque())
    precondition(failure == 0, "cannot start the outbound thread: errno \(failure)")
    self.thread = Mutex(thread)
  }

  /// Sends `request`. `reply` is called exactly once, on `executor`.
  @discardableResult
  package func send(
    _ request: OutboundRequest, on executor: any Executor, reply: @escaping Reply
  ) -> OutboundTicket {
    let call = OutboundCall(request, executor, reply)
    if !inbox.post(.send(call)) { call.fail(.stopped) }
    return OutboundTicket(call: call, inbox: inbox)
  }

  /// The client's current metrics.
  package var figures: OutboundMetrics { inbox.figures.withLock { $0 } }

  /// Fails all current and future requests with `.stopped`, closes every connection, and ends the thread. This blocks
  /// for a few milliseconds, and must not be called on the client's own thread.
  package func stop() {
    guard
      let thread = thread.withLock({ thread in
        defer { thread = nil }
        return thread
      })
    else { return }
    inbox.close()
    pthread_join(thread, nil)
  }
}

/// A handle for cancelling a request.
package struct OutboundTicket: Sendable {
  fileprivate let call: OutboundCall
  fileprivate let inbox: OutboundInbox

  /// Cancels the request. Its result is `.cancelled` unless it has already completed.
  package func cancel() { _ = inbox.post(.cancel(call)) }
}

/// The client's metrics: gauges, and counters since it started.
package struct OutboundMetrics: Sendable, Equatable {
  package var inFlight = 0
  package var waiting = 0
  package var requests: UInt64 = 0
  package var connections: UInt64 = 0
  package var refusedAddresses: UInt64 = 0
}

private final class ThreadStart: Sendable {
  let inbox: OutboundInbox
  let settings: OutboundSettings
  let trust: TrustStore

  init(inbox: OutboundInbox, settings: OutboundSettings, trust: TrustStore) {
    self.inbox = inbox
    self.settings = settings
    self.trust = trust
  }

  /// Names the thread and blocks SIGPIPE, so that a closed connection fails the request instead of killing the process.
  static func prepare() {
    millrace_name_thread("outbound")
    var signals = sigset_t()
    sigemptyset(&signals)
    sigaddset(&signals, SIGPIPE)
    pthread_sigmask(SIG_BLOCK, &signals, nil)
  }
}

/// A pending request. Its sender and the libcurl thread identify it by object identity.
final class OutboundCall: Sendable {
  let request: OutboundRequest
  let executor: any Executor
  let reply: OutboundClient.Reply

  init(
    _ request: OutboundRequest, _ executor: any Executor, _ reply: @escaping OutboundClient.Reply
  ) {
    self.request = request
    self.executor = executor
    self.reply = reply
  }

  /// Fails a request that never reached the thread.
  func fail(_ reason: OutboundFailure.Reason) {
    let reply = reply
    executor.execute { reply(.failure(OutboundFailure(reason))) }
  }
}

/// The command queue of the libcurl thread, with an eventfd to wake it.
final class OutboundInbox: Sendable {
  enum Command: Sendable {
    case send(OutboundCall)
    case cancel(OutboundCall)
  }

  private struct State {
    var commands: [Command] = []
    var isAsleep = false
    var isClosed = false
  }

  private let state = Mutex(State())
  let figures = Mutex(OutboundMetrics())
  /// Becomes readable when the thread must check the queue.
  let wakeUp: CInt

  init() {
    wakeUp = eventfd(0, CInt(EFD_NONBLOCK) | CInt(EFD_CLOEXEC))
    precondition(wakeUp >= 0, "no eventfd: errno \(errno)")
  }

  deinit { Glibc.close(wakeUp) }

  /// Returns false if the inbox is closed.
  func post(_ command: Command) -> Bool {
    let (isTaken, wakes) = state.withLock { state in
      if state.isClosed { return (false, false) }
      state.commands.append(command)
      defer { state.isAsleep = false }
      return (true, state.isAsleep)
    }
    if wakes { wake() }
    return isTaken
  }

  func close() {
    state.withLock { $0.isClosed = true }
    wake()
  }

  /// Moves all commands into `batch`, which must be empty. Returns false if the inbox is closed and these are the last.
  func drain(into batch: inout [Command]) -> Bool {
    state.withLock { state in
      swap(&state.commands, &batch)
      return !state.isClosed
    }
  }

  /// Returns true if there is nothing to do. The next command then wakes the thread.
  func maySleep() -> Bool {
    state.withLock { state in
      state.isAsleep = state.commands.isEmpty && !state.isClosed
      return state.isAsleep
    }
  }

  func clearWakeUp() {
    var count: UInt64 = 0
    _ = read(wakeUp, &count, MemoryLayout<UInt64>.size)
  }

  private func wake() {
    var one: UInt64 = 1
    _ = write(wakeUp, &one, MemoryLayout<UInt64>.size)
  }
}
