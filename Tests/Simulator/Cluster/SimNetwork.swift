// The simulated network, which carries requests and streams from clients to nodes and between nodes.
//
// Messages can be delayed or lost, and endpoints can crash, pause or be partitioned.
import Engine
import Wire

final class SimNetwork {
  /// Fault rates. A value of n means one in n, and 0 means never.
  struct FaultRates {
    /// The request never arrives.
    var lostRequests = 0
    /// The request is executed, but its response is lost.
    var lostResponses = 0
    var brokenStreams = 0
    /// The maximum one-way delay.
    var delayMax = Duration.microseconds(400)

    static let fair = FaultRates()
    static let rough = FaultRates(
      lostRequests: 25, lostResponses: 25, brokenStreams: 40, delayMax: .milliseconds(4))
  }

  /// One direction between two named endpoints.
  struct Link: Hashable {
    var from: String
    var to: String
  }

  /// How long it takes to detect that a connection has gone silent.
  static let silence = Duration.milliseconds(40)

  let world: World
  var faultRates = FaultRates.fair
  private(set) var cuts: Set<Link> = []
  private var random: Random
  private var connections: [Connection] = []
  /// Runs timers that belong to no endpoint.
  private let clock: SimExecutor
  /// The number of requests and streams that ended with an unknown outcome.
  private(set) var lostCount = 0

  init(_ world: World, seed: UInt64) {
    self.world = world
    random = Random(seed: seed)
    clock = SimExecutor(world.makeThread("network", mayBlock: false))
  }

  /// One request or stream between two endpoints.
  final class Connection {
    let way: Link
    fileprivate let process: NodeProcess
    /// Reports a failure to the caller. It is nil once the connection has ended.
    fileprivate var fail: ((PeerError) -> Void)?
    fileprivate var deadline: ScheduledJob?
    /// Cancels the stream on the serving node.
    fileprivate var cancel: (() -> Void)?
    /// When the last message sent will arrive, in nanoseconds, or `.max` if the stream is broken.
    fileprivate var due: Int64 = 0

    fileprivate init(_ way: Link, _ process: NodeProcess, fail: @escaping (PeerError) -> Void) {
      self.way = way
      self.process = process
      self.fail = fail
    }

    var isOver: Bool { fail == nil }
  }

  // MARK: Faults

  private func occurs(_ chance: Int) -> Bool { chance > 0 && random.oneIn(chance) }

  private func delay() -> Duration { faultRates.delayMax * random.below(1000) / 1000 }

  private func isCut(_ way: Link) -> Bool { cuts.contains(way) }

  private func back(_ way: Link) -> Link { Link(from: way.to, to: way.from) }

  /// Blocks exactly these links, and restores all others.
  func cut(_ links: Set<Link>) {
    cuts = links
    fall(silent: { links.contains($0.way) || links.contains(self.back($0.way)) })
  }

  /// Fails all connections to a process that has ended.
  func broke(_ process: NodeProcess) {
    for connection in connections where connection.process === process {
      end(connection, .lost("the connection broke"))
    }
  }

  /// Times out all connections to a process that has paused.
  func fellSilent(_ process: NodeProcess) { fall { $0.process === process } }

  private func fall(silent isSilent: (Connection) -> Bool) {
    for connection in connections.filter(isSilent) { giveUp(connection) }
  }

  /// Fails a connection with `error` after the time that it takes to detect silence.
  private func giveUp(_ connection: Connection, _ error: PeerError = .lost("silence")) {
    connection.cancel?()
    connection.cancel = nil
    let held = Held((self, connection))
    clock.schedule(after: Self.silence) { held.value.0.end(held.value.1, error) }
  }

  private func end(_ connection: Connection, _ error: PeerError) {
    guard let fail = close(connection) else { return }
    if case .lost = error { lostCount += 1 }
    fail(error)
  }

  private func close(_ connection: Connection) -> ((PeerError) -> Void)? {
    defer { connection.fail = nil }
    connection.deadline?.cancel()
    connection.cancel?()
    connection.cancel = nil
    connections.removeAll { $0 === connection }
    return connection.fail
  }

  // MARK: Requests

  /// Sends a request to `node`, and calls `reply` exactly once on `executor`.
  /// - Parameter serve: Runs on one of the node's event loops, and may respond from any executor.
  func request<Response: Sendable>(
    _ node: SimNode, from asker: String, within maxWait: Duration, on executor: any Executor,
    serve: @escaping (NodeProcess, SimExecutor, @escaping @Sendable (Response) -> Void) -> Void,
    reply: @escaping (Result<Response, PeerError>) -> Void
  ) {
    let reply = Held(reply)
    guard let process = node.process, process.isServing else {
      executor.schedule(after: delay()) {
        reply.value(.failure(.unreachable("connection refused")))
      }
      return
    }
    let connection = Connection(Link(from: asker, to: node.name), process) { error in
      executor.execute { reply.value(.failure(error)) }
    }
    connections.append(connection)
    let held = Held((self, connection))
    connection.deadline = executor.schedule(after: maxWait) {
      held.value.0.end(held.value.1, .lost("no response in time"))
    }
    if isCut(connection.way) || occurs(faultRates.lostRequests) {
      return giveUp(connection, random.oneIn(2) ? .unreachable("no way") : .lost("silence"))
    }
    if process.isPaused { giveUp(connection) }
    let loop = process.pickLoop(&random)
    let served = Held(serve)
    // The request arrives even if the caller has already timed out.
    loop.schedule(after: delay()) {
      served.value(held.value.1.process, loop) { response in
        held.value.0.bring(back: held.value.1, on: executor) { reply.value(.success(response)) }
      }
    }
  }

  private func bring(
    back connection: Connection, on executor: any Executor, _ deliver: @escaping () -> Void
  ) {
    guard !connection.isOver else { return }
    if isCut(back(connection.way)) || occurs(faultRates.lostResponses) { return giveUp(connection) }
    let held = Held((self, connection, deliver))
    executor.schedule(after: delay()) {
      let (network, connection, deliver) = held.value
      if network.close(connection) != nil { deliver() }
    }
  }

  // MARK: Streams

  enum Event<Message: Sendable>: Sendable {
    case message(Message)
    /// The final event. The error is nil if the serving node ended the stream normally.
    case ended(PeerError?)
  }

  /// Opens a stream from `node`. Messages arrive on `executor` in order and without gaps, followed by `.ended`.
  /// - Parameter serve: Runs on one of the node's event loops, and returns a closure that cancels the stream. It may
  ///   send from any executor, and sends nil to end the stream.
  func stream<Message: Sendable>(
    _ node: SimNode, from asker: String, on executor: any Executor,
    serve:
      @escaping (NodeProcess, SimExecutor, @escaping @Sendable (Message?) -> Void) -> (() -> Void),
    receive: @escaping (Event<Message>) -> Void
  ) -> PeerStream {
    let receive = Held(receive)
    guard let process = node.process, process.isServing else {
      executor.schedule(after: delay()) {
        receive.value(.ended(.unreachable("connection refused")))
      }
      return PeerStream {}
    }
    let connection = Connection(Link(from: asker, to: node.name), process) { error in
      executor.execute { receive.value(.ended(error)) }
    }
    connections.append(connection)
    let held = Held((self, connection))
    if isCut(connection.way) || process.isPaused || occurs(faultRates.lostRequests) {
      giveUp(connection)
    } else {
      let loop = process.pickLoop(&random)
      let served = Held(serve)
      loop.schedule(after: delay()) {
        guard !held.value.1.isOver else { return }
        let onRelease = Held(
          served.value(held.value.1.process, loop) { message in
            held.value.0.carry(held.value.1, on: executor) {
              receive.value(message.map { .message($0) } ?? .ended(nil))
              return message == nil
            }
          })
        held.value.1.cancel = { loop.execute { onRelease.value() } }
      }
    }
    return PeerStream { _ = held.value.0.close(held.value.1) }
  }

  /// Delivers one stream message after all earlier ones.
  /// - Parameter deliver: Returns true if this was the last message.
  private func carry(
    _ connection: Connection, on executor: any Executor, _ deliver: @escaping () -> Bool
  ) {
    guard !connection.isOver, connection.due < .max else { return }
    if isCut(back(connection.way)) || occurs(faultRates.brokenStreams) {
      // Drop all later messages too, because they would follow a gap.
      connection.due = .max
      return giveUp(connection)
    }
    connection.due = max(connection.due, world.nanoseconds + delay().nanoseconds)
    let held = Held((self, connection, deliver))
    executor.schedule(after: .nanoseconds(connection.due - world.nanoseconds)) {
      let (network, connection, deliver) = held.value
      guard !connection.isOver else { return }
      if deliver() { _ = network.close(connection) }
    }
  }
}
