// The HTTP client for external servers. It runs libcurl on its own thread, and exchanges work with it in batches.
import CCurl
import CPlatform
import DequeModule
import Engine
import Glibc
import Synchronization
import Wire

/// Safe to call from any thread. Every address is checked against the egress policy before it is connected to.
/// - SeeAlso: docs/decisions/009-libcurl.md
public final class OutboundClient: Sendable {
  public typealias Reply = @Sendable (Result<OutboundAnswer, OutboundFailure>) -> Void

  private let inbox: OutboundInbox
  private let thread: Mutex<pthread_t?>

  /// Starts the thread, which runs until `stop`.
  public init(_ settings: OutboundSettings, trust: TrustStore) {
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
  public func send(
    _ request: OutboundRequest, on executor: any Executor, reply: @escaping Reply
  ) -> OutboundTicket {
    let call = OutboundCall(request, executor, reply)
    if !inbox.post(.send(call)) { call.fail(.stopped) }
    return OutboundTicket(call: call, inbox: inbox)
  }

  /// The client's current metrics.
  public var figures: OutboundFigures { inbox.figures.withLock { $0 } }

  /// Fails all current and future requests with `.stopped`, closes every connection, and ends the thread. This blocks
  /// for a few milliseconds, and must not be called on the client's own thread.
  public func stop() {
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
public struct OutboundTicket: Sendable {
  fileprivate let call: OutboundCall
  fileprivate let inbox: OutboundInbox

  /// Cancels the request. Its result is `.cancelled` unless it has already completed.
  public func cancel() { _ = inbox.post(.cancel(call)) }
}

/// The client's metrics: gauges, and counters since it started.
public struct OutboundFigures: Sendable, Equatable {
  public var inFlight = 0
  public var waiting = 0
  public var requests: UInt64 = 0
  public var connections: UInt64 = 0
  public var refusedAddresses: UInt64 = 0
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
  let figures = Mutex(OutboundFigures())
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

// MARK: - Outbound scheduler
//
// Limits concurrent requests in total and per origin, and serves waiting origins in round-robin order.

/// Only makes decisions. The caller starts the requests.
///
/// Invariants: at most `callsMax` requests are in flight, and every origin in `turns` is below its own limit.
struct OutboundScheduler {
  enum Arrival { case start, wait, busy }

  private final class Origin {
    var inFlight = 0
    var waiting: Deque<OutboundCall> = []
    /// Whether the origin is in `turns`.
    var hasTurn = false
    var isIdle: Bool { inFlight == 0 && waiting.isEmpty }
  }

  private let callsMax: Int
  private let callsPerOriginMax: Int
  private let waitingMax: Int
  private var origins: [String: Origin] = [:]
  /// The number of origins that remained when idle ones were last removed.
  private var originsKept = 0
  /// The origins that have waiting requests and are below their own limit, in round-robin order.
  private var turns: Deque<Origin> = []
  private(set) var inFlight = 0
  private(set) var waiting = 0

  init(callsMax: Int, callsPerOriginMax: Int, waitingMax: Int) {
    self.callsMax = callsMax
    self.callsPerOriginMax = callsPerOriginMax
    self.waitingMax = waitingMax
  }

  mutating func arrive(_ call: OutboundCall) -> Arrival {
    let origin = origin(of: call)
    if inFlight < callsMax, origin.inFlight < callsPerOriginMax, origin.waiting.isEmpty,
      turns.isEmpty
    {
      origin.inFlight += 1
      inFlight += 1
      return .start
    }
    guard waiting < waitingMax else { return .busy }
    origin.waiting.append(call)
    waiting += 1
    giveTurn(origin)
    return .wait
  }

  /// Frees the slot of a request that has completed or was cancelled.
  mutating func ended(_ call: OutboundCall) {
    let origin = origin(of: call)
    precondition(origin.inFlight > 0 && inFlight > 0, "a request ended without having started")
    origin.inFlight -= 1
    inFlight -= 1
    giveTurn(origin)
  }

  /// Returns the next waiting request that may start.
  mutating func next() -> OutboundCall? {
    checkInvariants()
    while inFlight < callsMax, let origin = turns.popFirst() {
      origin.hasTurn = false
      guard let call = origin.waiting.popFirst() else { continue }
      origin.inFlight += 1
      inFlight += 1
      waiting -= 1
      giveTurn(origin)
      return call
    }
    return nil
  }

  /// Removes a waiting request. Returns false if it was not waiting.
  mutating func withdraw(_ call: OutboundCall) -> Bool {
    guard let origin = origins[call.request.target.origin],
      let entry = origin.waiting.firstIndex(where: { $0 === call })
    else { return false }
    origin.waiting.remove(at: entry)
    waiting -= 1
    return true
  }

  mutating func withdrawAll() -> [OutboundCall] {
    let all = origins.values.flatMap { $0.waiting }
    origins = origins.filter { $0.value.inFlight > 0 }
    for origin in origins.values {
      origin.waiting = []
      origin.hasTurn = false
    }
    turns = []
    waiting = 0
    return all
  }

  private func checkInvariants() {
    guard Invariants.isEnabled else { return }
    precondition(inFlight <= max(callsMax, 0), "too many requests are in flight")
    precondition(turns.allSatisfy { $0.inFlight < callsPerOriginMax }, "a full origin has a turn")
  }

  private mutating func giveTurn(_ origin: Origin) {
    guard !origin.hasTurn, !origin.waiting.isEmpty, origin.inFlight < callsPerOriginMax
    else { return }
    origin.hasTurn = true
    turns.append(origin)
  }

  private mutating func origin(of call: OutboundCall) -> Origin {
    let name = call.request.target.origin
    if let origin = origins[name] { return origin }
    if origins.count >= 2 * originsKept + 1024 {
      origins = origins.filter { !$0.value.isIdle }
      originsKept = origins.count
    }
    let origin = Origin()
    origins[name] = origin
    return origin
  }
}

// MARK: - Outbound loop
//
// The event loop that drives libcurl: starts requests, reports ready sockets, and delivers results.

/// Confined to the client's thread. It uses libcurl's socket interface with its own epoll set and timer, so idle
/// transfers cost nothing. `curl_multi_poll` would visit every transfer on every iteration.
final class OutboundLoop {
  let settings: OutboundSettings
  let trust: TrustStore
  let sockets: OutboundSockets
  private let multi: UnsafeMutableRawPointer
  private let inbox: OutboundInbox
  private var scheduler: OutboundScheduler
  private var running: [ObjectIdentifier: OutboundTransfer] = [:]
  private var idle: [OutboundTransfer] = []
  private var commands: [OutboundInbox.Command] = []
  private var outbox: [ObjectIdentifier: Replies] = [:]
  private var figures = OutboundFigures()
  private var publishedMetrics = OutboundFigures()
  /// When libcurl must be called even if no socket is ready.
  private var timer: Duration?

  private struct Replies {
    var executor: any Executor
    var all: [(reply: OutboundClient.Reply, result: Result<OutboundAnswer, OutboundFailure>)] = []
  }

  init(_ settings: OutboundSettings, trust: TrustStore, inbox: OutboundInbox) {
    self.settings = settings
    self.trust = trust
    self.inbox = inbox
    Self.startLibrary
    guard let multi = curl_multi_init() else { preconditionFailure("no memory for libcurl") }
    self.multi = multi
    sockets = OutboundSockets(wakeUp: inbox.wakeUp)
    scheduler = OutboundScheduler(
      callsMax: settings.requestsMax, callsPerOriginMax: settings.requestsPerOriginMax,
      waitingMax: settings.waitingMax)
    configure()
  }

  /// All transfers must have ended by now.
  deinit {
    precondition(running.isEmpty, "a transfer outlived its loop")
    for transfer in idle { transfer.close() }
    curl_multi_cleanup(multi)
  }

  private static let startLibrary: Void = {
    precondition(curl_global_init(Int(CURL_GLOBAL_DEFAULT)) == CURLE_OK, "libcurl does not start")
  }()

  private func configure() {
    let socketCallback: curl_socket_callback = { _, socket, setInterest, context, _ in
      let sockets = Unmanaged<OutboundSockets>.fromOpaque(context!).takeUnretainedValue()
      sockets.setInterest(setInterest, for: socket)
      return 0
    }
    let timerCallback: curl_multi_timer_callback = { _, milliseconds, context in
      let loop = Unmanaged<OutboundLoop>.fromOpaque(context!).takeUnretainedValue()
      loop.timer =
        milliseconds < 0 ? nil : SystemTime().monotonic + .milliseconds(milliseconds)
      return 0
    }
    millrace_curlm_set_socket(multi, socketCallback)
    millrace_curlm_set_pointer(
      multi, CURLMOPT_SOCKETDATA, Unmanaged.passUnretained(sockets).toOpaque())
    millrace_curlm_set_timer(multi, timerCallback)
    millrace_curlm_set_pointer(multi, CURLMOPT_TIMERDATA, Unmanaged.passUnretained(self).toOpaque())
    // The scheduler limits active connections. This option limits the idle ones that are kept for reuse.
    millrace_curlm_set_long(multi, CURLMOPT_MAXCONNECTS, settings.requestsMax)
    millrace_curlm_set_long(multi, CURLMOPT_PIPELINING, Int(CURLPIPE_MULTIPLEX))
  }

  // MARK: - Event loop

  /// Runs until the inbox is closed.
  func run() {
    while true {
      let isOpen = inbox.drain(into: &commands)
      for command in commands { handle(command) }
      commands.removeAll(keepingCapacity: true)
      if !isOpen { break }
      turn()
      // Completed requests may have freed slots for waiting ones.
      if startWaiting() { turn() }
      deliver()
      sockets.apply()
      let events = sockets.wait(until: inbox.maySleep() ? timer : .zero)
      for event in events {
        if event.socket == inbox.wakeUp {
          inbox.clearWakeUp()
        } else if sockets.isWanted(event.socket) {
          act(event.socket, event.mask)
        }
      }
    }
    end()
  }

  private func turn() {
    if let due = timer, due <= SystemTime().monotonic {
      timer = nil
      act(CURL_SOCKET_TIMEOUT, 0)
      if timer == nil {
        // If libcurl is called slightly early, it does not report the same timeout again, so query it.
        var milliseconds = 0
        curl_multi_timeout(multi, &milliseconds)
        if milliseconds >= 0 {
          timer = SystemTime().monotonic + .milliseconds(max(milliseconds, 1))
        }
      }
    }
    finishDone()
  }

  private func act(_ socket: CInt, _ mask: CInt) {
    var running: CInt = 0
    let result = curl_multi_socket_action(multi, socket, mask, &running)
    precondition(result == CURLM_OK, "libcurl: \(String(cString: curl_multi_strerror(result)))")
  }

  private func finishDone() {
    var left: CInt = 0
    while let message = curl_multi_info_read(multi, &left) {
      guard message.pointee.msg == CURLMSG_DONE else { continue }
      let transfer = OutboundTransfer.of(message.pointee.easy_handle)
      finish(transfer, transfer.outcome(millrace_curl_message_result(message)))
    }
  }

  // MARK: - Requests

  private func handle(_ command: OutboundInbox.Command) {
    switch command {
    case .send(let call):
      switch scheduler.arrive(call) {
      case .start: start(call)
      case .wait: break
      case .busy: enqueueResult(call, .failure(OutboundFailure(.busy)))
      }
    case .cancel(let call):
      if let transfer = running[ObjectIdentifier(call)] {
        finish(transfer, .failure(OutboundFailure(.cancelled)))
      } else if scheduler.withdraw(call) {
        enqueueResult(call, .failure(OutboundFailure(.cancelled)))
      }
    }
  }

  /// Returns whether any request was started.
  private func startWaiting() -> Bool {
    var isAny = false
    while let call = scheduler.next() {
      start(call)
      isAny = true
    }
    return isAny
  }

  private func start(_ call: OutboundCall) {
    let transfer = idle.popLast() ?? OutboundTransfer(self)
    transfer.prepare(call)
    running[ObjectIdentifier(call)] = transfer
    figures.requests += 1
    let result = curl_multi_add_handle(multi, transfer.easy)
    if result != CURLM_OK {
      finish(transfer, .failure(OutboundFailure(.internalTrouble)))
    }
  }

  private func finish(
    _ transfer: OutboundTransfer, _ result: Result<OutboundAnswer, OutboundFailure>
  ) {
    curl_multi_remove_handle(multi, transfer.easy)
    let call = transfer.release()
    running[ObjectIdentifier(call)] = nil
    idle.append(transfer)
    scheduler.ended(call)
    if case .failure(let failure) = result, case .refusedAddress = failure.reason {
      figures.refusedAddresses += 1
    }
    enqueueResult(call, result)
  }

  private func enqueueResult(
    _ call: OutboundCall, _ result: Result<OutboundAnswer, OutboundFailure>
  ) {
    outbox[ObjectIdentifier(call.executor), default: Replies(executor: call.executor)]
      .all.append((call.reply, result))
  }

  /// Publishes the metrics, and delivers the results with one wake-up for each executor.
  private func deliver() {
    figures.inFlight = running.count
    figures.waiting = scheduler.waiting
    figures.connections = sockets.opened
    if figures != publishedMetrics {
      publishedMetrics = figures
      inbox.figures.withLock { $0 = figures }
    }
    for replies in outbox.values {
      let all = replies.all
      replies.executor.execute {
        for (reply, result) in all { reply(result) }
      }
    }
    outbox.removeAll(keepingCapacity: true)
  }

  private func end() {
    for call in scheduler.withdrawAll() { enqueueResult(call, .failure(OutboundFailure(.stopped))) }
    for transfer in Array(running.values) { finish(transfer, .failure(OutboundFailure(.stopped))) }
    deliver()
  }
}

// MARK: - Outbound sockets
//
// Tracks libcurl's sockets in an epoll set, with as few system calls as possible.

/// Confined to the client's thread.
///
/// For each request on a reused connection, libcurl unregisters the socket and registers it again. Changes are
/// therefore only recorded, and applied before the next wait, by which time most have cancelled out. An idle socket
/// stays in the set until it has an event.
final class OutboundSockets {
  private struct Registration {
    /// The epoll events that libcurl wants. `known` holds those that are registered.
    var wanted: UInt32 = 0
    var known: UInt32 = 0
    /// Whether `open` created the socket, so that `close` will see it close. Other descriptors are libcurl's own pipes.
    var isOurs = false
    var isChanged = false
  }

  private static let readable = EPOLLIN.rawValue
  private static let writable = EPOLLOUT.rawValue

  private let epoll: CInt
  private let wakeUp: CInt
  private var registrations: [Registration] = []
  /// The sockets whose registration may need to change before the next wait.
  private var changed: [CInt] = []
  private let events = UnsafeMutablePointer<epoll_event>.allocate(capacity: eventsMax)
  private static let eventsMax = 256
  /// The number of connection attempts so far.
  private(set) var opened: UInt64 = 0

  init(wakeUp: CInt) {
    self.wakeUp = wakeUp
    epoll = epoll_create1(CInt(EPOLL_CLOEXEC))
    precondition(epoll >= 0, "no epoll: errno \(errno)")
    var event = epoll_event(events: Self.readable, data: epoll_data(fd: wakeUp))
    precondition(epoll_ctl(epoll, EPOLL_CTL_ADD, wakeUp, &event) == 0, "epoll: errno \(errno)")
  }

  deinit {
    Glibc.close(epoll)
    events.deallocate()
  }

  /// Creates a socket for libcurl. Returns -1 on failure.
  func open(_ family: CInt, _ type: CInt, _ transport: CInt) -> CInt {
    let flags = CInt(SOCK_CLOEXEC.rawValue) | CInt(SOCK_NONBLOCK.rawValue)
    let socket = Glibc.socket(family, type | flags, transport)
    guard socket >= 0 else { return socket }
    opened += 1
    withRegistration(socket) { $0 = Registration(isOurs: true, isChanged: $0.isChanged) }
    return socket
  }

  func close(_ socket: CInt) -> CInt {
    withRegistration(socket) { $0 = Registration(isChanged: $0.isChanged) }
    return Glibc.close(socket)
  }

  /// Records the events that libcurl is waiting for, given as a `CURL_POLL_*` value.
  func setInterest(_ setInterest: CInt, for socket: CInt) {
    let wanted =
      switch setInterest {
      case CURL_POLL_IN: Self.readable
      case CURL_POLL_OUT: Self.writable
      case CURL_POLL_INOUT: Self.readable | Self.writable
      default: UInt32(0)
      }
    let isGone = withRegistration(socket) { entry in
      entry.wanted = wanted
      if wanted == 0, !entry.isOurs {
        // libcurl may now close this descriptor without notice, and its number may be reused.
        entry.known = 0
        return true
      }
      if !entry.isChanged, entry.wanted != entry.known {
        entry.isChanged = true
        changed.append(socket)
      }
      return false
    }
    if isGone { epoll_ctl(epoll, EPOLL_CTL_DEL, socket, nil) }
  }

  func isWanted(_ socket: CInt) -> Bool {
    if registrations[Int(socket)].wanted != 0 { return true }
    // An idle connection has received data or closed. libcurl detects that when it tries to reuse the connection.
    forget(socket)
    return false
  }

  /// Applies the recorded changes to the epoll set.
  func apply() {
    for socket in changed {
      let entry = registrations[Int(socket)]
      registrations[Int(socket)].isChanged = false
      if entry.wanted == entry.known { continue }
      if entry.wanted == 0 {
        // Keep the registration, unless it is for writability, which would fire constantly.
        if entry.known & Self.writable != 0 { forget(socket) }
        continue
      }
      var event = epoll_event(events: entry.wanted, data: epoll_data(fd: socket))
      let change = entry.known == 0 ? EPOLL_CTL_ADD : EPOLL_CTL_MOD
      if epoll_ctl(epoll, change, socket, &event) != 0 {
        // The descriptor was closed and its number reused without notice.
        let other = errno == EEXIST ? EPOLL_CTL_MOD : EPOLL_CTL_ADD
        let result = epoll_ctl(epoll, other, socket, &event)
        precondition(result == 0, "epoll: socket \(socket), errno \(errno)")
      }
      registrations[Int(socket)].known = entry.wanted
    }
    changed.removeAll(keepingCapacity: true)
  }

  struct Event {
    var socket: CInt
    /// The `CURL_CSELECT_*` flags. libcurl detects socket errors by itself.
    var mask: CInt
  }

  /// Waits until a socket is ready or the monotonic time `due` is reached. Nil waits indefinitely.
  func wait(until due: Duration?) -> [Event] {
    var milliseconds: CInt = -1
    if let due {
      let left = due - SystemTime().monotonic
      // Round up, because waking early would need another wait.
      milliseconds = left <= .zero ? 0 : CInt(min(left / .milliseconds(1), 60_000)) + 1
    }
    let count = epoll_wait(epoll, events, CInt(Self.eventsMax), milliseconds)
    precondition(count >= 0 || errno == EINTR, "epoll_wait: errno \(errno)")
    guard count > 0 else { return [] }
    return (0..<Int(count)).map { index in
      let event = events[index]
      let hasError = event.events & (EPOLLERR.rawValue | EPOLLHUP.rawValue) != 0
      var mask: CInt = 0
      if hasError || event.events & Self.readable != 0 { mask |= CURL_CSELECT_IN }
      if hasError || event.events & Self.writable != 0 { mask |= CURL_CSELECT_OUT }
      return Event(socket: event.data.fd, mask: mask)
    }
  }

  private func forget(_ socket: CInt) {
    epoll_ctl(epoll, EPOLL_CTL_DEL, socket, nil)
    registrations[Int(socket)].known = 0
  }

  @discardableResult
  private func withRegistration<Result>(_ socket: CInt, _ body: (inout Registration) -> Result) -> Result {
    while registrations.count <= Int(socket) { registrations.append(Registration()) }
    return body(&registrations[Int(socket)])
  }
}
