// Request-response over NATS: matches responses to pending requests, and handles timeouts and reconnection.
import NIOCore
import StorageCore
import Synchronization
import Wire

final class NatsExchange: Sendable {
  /// Called on a libnats thread with each response. Returns true if it is the last one.
  typealias Receive = @Sendable (borrowing NatsMessage) -> Bool
  /// Called once if the last response does not arrive, and never within `request`.
  typealias Fail = @Sendable (_ reason: String) -> Void

  /// The delay before a failure to send is reported, which limits the rate of retries.
  static let retryDelay = Duration.milliseconds(200)

  /// A connection and the inbox for its responses.
  private struct Session {
    var connection: NatsConnection
    var inbox: String
    var responses: NatsSubscription

    init(_ address: NatsAddress, name: String, _ waiters: NatsWaiters) throws(NatsError) {
      connection = try NatsConnection(address, name: name, waiters)
      inbox = try NatsConnection.makeInbox()
      responses = try connection.subscribe(to: inbox + ".*") { waiters.received($0) }
    }
  }

  private let address: NatsAddress
  private let name: String
  private let session: Mutex<Session>
  /// The error of the last attempt to reconnect, while there is no connection.
  private let connectError = Mutex<String?>(nil)
  private let waiters: NatsWaiters
  private let clock: any Executor

  var connection: NatsConnection { session.withLock { $0.connection } }

  /// Blocks until it is connected. The executor runs the timers.
  init(_ address: NatsAddress, name: String, on clock: any Executor) throws(NatsError) {
    let waiters = NatsWaiters(on: clock)
    self.waiters = waiters
    self.clock = clock
    self.address = address
    self.name = name
    session = Mutex(try Session(address, name: name, waiters))
    waiters.whenClosedByLibrary { [weak self] in self?.reconnect() }
  }

  /// libnats closes a connection permanently after two rejected logins, but a wrong password may be corrected later.
  private func reconnect() {
    clock.schedule(after: .seconds(1)) { [weak self] in
      guard let self, !waiters.isClosed, !connection.isConnected else { return }
      // Connecting blocks for up to three seconds, which would delay the other timers.
      BackgroundThread.run { [self] in logIn() }
    }
  }

  private func logIn() {
    do throws(NatsError) {
      let connected = try Session(address, name: name, waiters)
      guard !waiters.isClosed else { return }
      let former = session.withLock { session in
        defer { session = connected }
        return session
      }
      connectError.withLock { $0 = nil }
      withExtendedLifetime(former) {}
      waiters.reconnected()
    } catch {
      connectError.withLock { $0 = "NATS rejected the connection from this node: \(error.reason)" }
      reconnect()
    }
  }

  /// Sends a request. It fails if the wait for any one response exceeds `maxWait`.
  func request(
    _ subject: String, _ payload: [ByteBuffer], headers: [(name: String, value: String)] = [],
    maxWait: Duration, receive: @escaping Receive, fail: @escaping Fail
  ) {
    let number = waiters.add(maxWait: maxWait, receive, fail)
    let (connection, inbox) = session.withLock { ($0.connection, $0.inbox) }
    do throws(NatsError) {
      try connection.publish(
        payload, to: subject, replyTo: "\(inbox).\(number)", headers: headers)
    } catch {
      guard waiters.remove(number) else { return }
      let reason = connectError.withLock { $0 } ?? error.reason
      clock.schedule(after: Self.retryDelay) { fail(reason) }
    }
  }

  /// Calls `job` on a background thread after each reconnection.
  func whenReconnected(_ job: @escaping @Sendable () -> Void) { waiters.whenReconnected(job) }

  /// Pending requests receive no callback.
  func close() {
    waiters.close()
    connection.close()
  }
}

private final class NatsWaiters: NatsConnectionDelegate {
  private struct Waiter {
    var maxWait: Duration
    var deadline: Duration
    var receive: NatsExchange.Receive
    var fail: NatsExchange.Fail
    /// Whether `receive` is running. It may complete the request, so no other thread may fail the request meanwhile.
    var isReceiving = false
    /// Whether the connection was lost while `receive` was running.
    var isDisconnected = false
  }
  private struct State {
    var waiters: [UInt64: Waiter] = [:]
    var added: UInt64 = 0
    var isWatched = false
    var isClosed = false
    var reconnectJobs: [@Sendable () -> Void] = []
    var closedJob: (@Sendable () -> Void)?
  }
  /// The interval between timeout checks while requests are pending.
  private static let interval = Duration.milliseconds(250)

  private let state = Mutex(State())
  private let clock: any Executor
  private let time = SystemTime()

  init(on clock: any Executor) { self.clock = clock }

  func add(
    maxWait: Duration, _ receive: @escaping NatsExchange.Receive,
    _ fail: @escaping NatsExchange.Fail
  ) -> UInt64 {
    let deadline = time.monotonic + maxWait
    let (number, isFirst) = state.withLock { state in
      state.added += 1
      guard !state.isClosed else { return (state.added, false) }
      state.waiters[state.added] = Waiter(
        maxWait: maxWait, deadline: deadline, receive: receive, fail: fail)
      defer { state.isWatched = true }
      return (state.added, !state.isWatched)
    }
    if isFirst { clock.schedule(after: Self.interval) { [self] in failTimedOut() } }
    return number
  }

  func remove(_ number: UInt64) -> Bool {
    state.withLock { $0.waiters.removeValue(forKey: number) != nil }
  }

  func received(_ message: borrowing NatsMessage) {
    guard let number = message.subject.split(separator: ".").last.flatMap({ UInt64($0) }) else {
      return
    }
    let now = time.monotonic
    let receive = state.withLock { state in
      guard let index = state.waiters.index(forKey: number) else {
        return nil as NatsExchange.Receive?
      }
      state.waiters.values[index].deadline = now + state.waiters.values[index].maxWait
      state.waiters.values[index].isReceiving = true
      return state.waiters.values[index].receive
    }
    guard let receive else { return }
    if receive(message) { return _ = remove(number) }
    let lost = state.withLock { state -> Waiter? in
      state.waiters[number]?.isReceiving = false
      guard state.waiters[number]?.isDisconnected == true else { return nil }
      return state.waiters.removeValue(forKey: number)
    }
    if let lost { failDisconnected([number: lost]) }
  }

  func disconnected() {
    let idle = state.withLock { state in
      let idle = state.waiters.filter { !$0.value.isReceiving }
      for number in idle.keys { state.waiters[number] = nil }
      for number in Array(state.waiters.keys) { state.waiters[number]?.isDisconnected = true }
      return idle
    }
    failDisconnected(idle)
  }

  private func failDisconnected(_ waiters: [UInt64: Waiter]) {
    guard !waiters.isEmpty else { return }
    clock.schedule(after: NatsExchange.retryDelay) {
      for (_, waiter) in waiters.ordered(by: { $0.key < $1.key }) {
        waiter.fail("the connection to NATS was lost")
      }
    }
  }

  func whenReconnected(_ job: @escaping @Sendable () -> Void) {
    state.withLock { $0.reconnectJobs.append(job) }
  }

  var isClosed: Bool { state.withLock { $0.isClosed } }

  func whenClosedByLibrary(_ job: @escaping @Sendable () -> Void) {
    state.withLock { $0.closedJob = job }
  }

  func closed() {
    let closedJob = state.withLock { $0.isClosed ? nil : $0.closedJob }
    closedJob?()
  }

  func reconnected() {
    for job in state.withLock({ $0.reconnectJobs }) { job() }
  }

  private func failTimedOut() {
    let now = time.monotonic
    let late = state.withLock { state in
      let late = state.waiters.filter { $0.value.deadline <= now && !$0.value.isReceiving }
      for number in late.keys { state.waiters[number] = nil }
      state.isWatched = !state.waiters.isEmpty
      if state.isWatched { clock.schedule(after: Self.interval) { [self] in failTimedOut() } }
      return late
    }
    for (_, waiter) in late.ordered(by: { $0.key < $1.key }) {
      waiter.fail("NATS did not respond within \(waiter.maxWait)")
    }
  }

  func close() {
    state.withLock { state in
      state.isClosed = true
      state.waiters = [:]
      state.reconnectJobs = []
    }
  }
}
