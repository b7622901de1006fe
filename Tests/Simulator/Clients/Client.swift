// The base class of simulated clients, which survive server crashes and run on one of the server's event loops.
import Engine
import Wire

class Client {
  let name: String
  unowned let simulation: Simulation
  var random: Random
  /// The current server process, or nil while the server is down.
  private(set) var process: ServerProcess?
  private(set) var executor: SimExecutor!

  init(_ name: String, _ simulation: Simulation, seed: UInt64) {
    self.name = name
    self.simulation = simulation
    random = Random(seed: seed)
  }

  var model: Model { simulation.model }
  var isWindingDown: Bool { simulation.isWindingDown }

  /// Connects to a server process that has just started.
  final func begin(_ process: ServerProcess) {
    self.process = process
    executor = process.loops[random.below(process.loops.count)]
    later(.milliseconds(random.below(3))) { self.start() }
  }

  /// Disconnects from the server. Requests in flight never get a response.
  final func end() {
    guard process != nil else { return }
    process = nil
    dropped()
  }

  /// Called on the client's event loop after each server start.
  func start() {}
  /// Called when the server process has ended.
  func dropped() {}
  /// Whether all of the client's operations have completed.
  var isSettled: Bool { true }
  /// Describes the incomplete operations, for the report of a liveness violation.
  var waitsFor: String { "" }

  func note(_ text: @autoclosure () -> String) { simulation.world.note("\(name) \(text())") }
  func violate(_ invariant: String, _ detail: String) {
    simulation.world.violate(invariant, "\(name): \(detail)")
  }

  func later(_ delay: Duration, _ body: @escaping () -> Void) {
    let job = Held(body)
    executor.schedule(after: delay) { job.value() }
  }

  /// Draws the delay before the client's next action.
  func pause() -> Duration {
    let longest = simulation.settings.pauseMicroseconds
    return .microseconds(random.below(random.oneIn(40) ? 100 * longest : longest))
  }

  /// Wraps a non-Sendable closure as a reply handler. This is safe because only one step runs at a time.
  func reply<Answer>(_ body: @escaping (Answer) -> Void) -> @Sendable (Answer) -> Void {
    let held = Held(body)
    return { held.value($0) }
  }

  /// Returns the Engine's shard for a modelled one, or nil if its stream was deleted.
  func handle(of shard: ShardModel) -> Shard? {
    guard let stream = process?.engine.stream(named: shard.stream.name),
      stream.incarnation == shard.stream.incarnation
    else {
      if !shard.stream.mayBeDeleted {
        violate("a stream exists until deleted", shard.label)
      }
      return nil
    }
    return stream.shards[shard.index]
  }

  /// Returns the Engine's subscription for a modelled one, or nil if it was deleted.
  func handle(of known: SubscriptionModel) -> Subscription? {
    guard let subscription = process?.engine.subscription(named: known.name),
      subscription.incarnation == known.incarnation
    else {
      if !known.mayBeDeleted {
        violate("a subscription exists until deleted", known.label)
      }
      return nil
    }
    return subscription
  }
}
