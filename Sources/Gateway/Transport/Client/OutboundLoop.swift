// The event loop that drives libcurl: starts requests, reports ready sockets, and delivers results.
import CCurl
import StorageCore
import Wire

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
  private var figures = OutboundMetrics()
  private var publishedMetrics = OutboundMetrics()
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
      if startWaiting() {
        turn()
        // These may have ended too, and no event would then start the others. A start makes the timer due.
        _ = startWaiting()
      }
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
      let result = millrace_curl_message_result(message)
      let address = transfer.nextTunnel(after: result)
      guard address != nil || transfer.isRefused(result) else {
        finish(transfer, transfer.outcome(result))
        continue
      }
      curl_multi_remove_handle(multi, transfer.easy)
      if let address { transfer.prepareTunnel(to: address) } else { transfer.prepareRepeat() }
      add(transfer)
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
    add(transfer)
  }

  private func add(_ transfer: OutboundTransfer) {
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
