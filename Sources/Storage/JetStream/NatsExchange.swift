// Request-response over NATS: matches responses to pending requests, and handles timeouts and reconnection.
import NIOCore
import Synchronization
import Wire

final class NatsExchange: Sendable {
  /// Called on a libnats thread with each response. Returns true if it is the last one.
  typealias Receive = @Sendable (borrowing NatsMessage) -> Bool
  /// Called once if the last response does not arrive, and never within `request`.
  typealias Fail = @Sendable (_ reason: String) -> Void

  /// The delay before a failure to send is reported, which limits the rate of retries.
  static let pause = Duration.milliseconds(200)

  /// A connection and the inbox for its responses.
  private struct Line {
    var connection: NatsConnection
    var inbox: String
    var answers: NatsSubscription

    init(_ address: NatsAddress, name: String, _ waiters: NatsWaiters) throws(NatsFault) {
      connection = try NatsConnection(address, name: name, waiters)
      inbox = try NatsConnection.makeInbox()
      answers = try connection.subscribe(to: inbox + ".*") { waiters.received($0) }
    }
  }

  private let address: NatsAddress
  private let name: String
  private let line: Mutex<Line>
  /// The error of the last attempt to reconnect, while there is no connection.
  private let fault = Mutex<String?>(nil)
  private let waiters: NatsWaiters
  private let place: any Executor

  var connection: NatsConnection { line.withLock { $0.connection } }

  /// Blocks until it is connected. The executor runs the timers.
  init(_ address: NatsAddress, name: String, on place: any Executor) throws(NatsFault) {
    let waiters = NatsWaiters(on: place)
    self.waiters = waiters
    self.place = place
    self.address = address
    self.name = name
    line = Mutex(try Line(address, name: name, waiters))
    waiters.whenGivenUp { [weak self] in self?.connectAnew() }
  }

  /// libnats closes a connection permanently after two rejected logins, but a wrong password may be corrected later.
  private func connectAnew() {
    place.schedule(after: .seconds(1)) { [weak self] in
      guard let self, !waiters.isClosed, !connection.isConnected else { return }
      // Connecting blocks for up to three seconds, which would delay the other timers.
      BackgroundThread.run { [self] in logIn() }
    }
  }

  private func logIn() {
    do throws(NatsFault) {
      let made = try Line(address, name: name, waiters)
      guard !waiters.isClosed else { return }
      let former = line.withLock { line in
        defer { line = made }
        return line
      }
      fault.withLock { $0 = nil }
      withExtendedLifetime(former) {}
      waiters.connectedAgain()
    } catch {
      fault.withLock { $0 = "NATS rejected the connection from this node: \(error.reason)" }
      connectAnew()
    }
  }

  /// Sends a request. It fails if the wait for any one response exceeds `maxWait`.
  func ask(
    _ subject: String, _ payload: [ByteBuffer], headers: [(name: String, value: String)] = [],
    maxWait: Duration, receive: @escaping Receive, fail: @escaping Fail
  ) {
    let number = waiters.add(maxWait: maxWait, receive, fail)
    let (connection, inbox) = line.withLock { ($0.connection, $0.inbox) }
    do throws(NatsFault) {
      try connection.publish(
        payload, to: subject, replyTo: "\(inbox).\(number)", headers: headers)
    } catch {
      guard waiters.remove(number) else { return }
      let reason = fault.withLock { $0 } ?? error.reason
      place.schedule(after: Self.pause) { fail(reason) }
    }
  }

  /// Calls `job` on a background thread after each reconnection.
  func whenConnectedAgain(_ job: @escaping @Sendable () -> Void) { waiters.whenConnectedAgain(job) }

  /// Pending requests receive no callback.
  func close() {
    waiters.close()
    connection.close()
  }
}

private final class NatsWaiters: NatsConnectionDelegate {
  private struct Waiter {
    var maxWait: Duration
    var until: Duration
    var receive: NatsExchange.Receive
    var fail: NatsExchange.Fail
  }
  private struct State {
    var waiters: [UInt64: Waiter] = [:]
    var added: UInt64 = 0
    var isWatched = false
    var isClosed = false
    var hopeful: [@Sendable () -> Void] = []
    var givenUp: (@Sendable () -> Void)?
  }
  /// The interval between timeout checks while requests are pending.
  private static let interval = Duration.milliseconds(250)

  private let state = Mutex(State())
  private let place: any Executor
  private let time = SystemTime()

  init(on place: any Executor) { self.place = place }

  func add(
    maxWait: Duration, _ receive: @escaping NatsExchange.Receive,
    _ fail: @escaping NatsExchange.Fail
  ) -> UInt64 {
    let until = time.monotonic + maxWait
    let (number, isFirst) = state.withLock { state in
      state.added += 1
      guard !state.isClosed else { return (state.added, false) }
      state.waiters[state.added] = Waiter(
        maxWait: maxWait, until: until, receive: receive, fail: fail)
      defer { state.isWatched = true }
      return (state.added, !state.isWatched)
    }
    if isFirst { place.schedule(after: Self.interval) { [self] in dismissLate() } }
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
      guard let place = state.waiters.index(forKey: number) else {
        return nil as NatsExchange.Receive?
      }
      state.waiters.values[place].until = now + state.waiters.values[place].maxWait
      return state.waiters.values[place].receive
    }
    if let receive, receive(message) { _ = remove(number) }
  }

  func disconnected() {
    let waiters = state.withLock { state in
      defer { state.waiters = [:] }
      return state.waiters
    }
    guard !waiters.isEmpty else { return }
    place.schedule(after: NatsExchange.pause) {
      for (_, waiter) in waiters.sorted(by: { $0.key < $1.key }) {
        waiter.fail("the connection to NATS was lost")
      }
    }
  }

  func whenConnectedAgain(_ job: @escaping @Sendable () -> Void) {
    state.withLock { $0.hopeful.append(job) }
  }

  var isClosed: Bool { state.withLock { $0.isClosed } }

  func whenGivenUp(_ job: @escaping @Sendable () -> Void) { state.withLock { $0.givenUp = job } }

  func closed() {
    let givenUp = state.withLock { $0.isClosed ? nil : $0.givenUp }
    givenUp?()
  }

  func connectedAgain() {
    for job in state.withLock({ $0.hopeful }) { job() }
  }

  private func dismissLate() {
    let now = time.monotonic
    let late = state.withLock { state in
      let late = state.waiters.filter { $0.value.until <= now }
      for number in late.keys { state.waiters[number] = nil }
      state.isWatched = !state.waiters.isEmpty
      if state.isWatched { place.schedule(after: Self.interval) { [self] in dismissLate() } }
      return late
    }
    for (_, waiter) in late.sorted(by: { $0.key < $1.key }) {
      waiter.fail("NATS did not respond within \(waiter.maxWait)")
    }
  }

  func close() {
    state.withLock { state in
      state.isClosed = true
      state.waiters = [:]
      state.hopeful = []
    }
  }
}
