// A consumer that pulls and acknowledges through random nodes, following redirects to the subscription's owner.
import Engine
import Wire

/// The settlement state of one subscription, shared by all consumers.
final class SettledModel {
  struct RecordID: Hashable {
    var shard: Int
    var offset: Offset
  }

  let name: String
  let stream: StreamModel
  /// The time in nanoseconds at which each record's acknowledgement returned `ok`.
  private(set) var settled: [RecordID: Int64] = [:]
  /// Records for which an acknowledgement was sent, and which may therefore be settled.
  var acked: Set<RecordID> = []
  /// For each shard, the highest offset below which the owner has reported everything as settled.
  private(set) var floors: [Offset]

  init(_ name: String, _ stream: StreamModel) {
    self.name = name
    self.stream = stream
    floors = stream.shards.map { _ in .zero }
  }

  /// Marks a record as settled. Returns false if it was already settled.
  func settle(_ recordID: RecordID, at time: Int64) -> Bool {
    defer { settled[recordID] = settled[recordID] ?? time }
    return settled[recordID] == nil
  }

  /// Advances a shard's floor. Returns an offset below the new floor that was never acknowledged, if there is one.
  func learn(floor: Offset, of shard: Int) -> Offset? {
    let before = floors[shard]
    floors[shard] = max(before, floor)
    return (before.rawValue..<max(before, floor).rawValue).lazy.map { Offset($0) }
      .first { !self.acked.contains(RecordID(shard: shard, offset: $0)) }
  }

  var isDone: Bool { zip(stream.shards, floors).allSatisfy { $0.durableTail <= $1 } }
}

final class ClusterConsumer: ClusterClient {
  /// A node's response to a subscription request.
  private enum Response<Value: Sendable>: Sendable {
    case done(Result<Value, SubscriptionError>)
    /// The responding node believes that this other node owns the subscription.
    case elsewhere(NodeID)
    case nowhere
  }

  private let subscriptions: [SettledModel]
  private var held: [(subscription: SettledModel, id: AckID, recordID: SettledModel.RecordID)] = []
  private var isPulling = false
  private var isSettling = false

  init(
    _ name: String, _ simulation: ClusterSimulation, seed: UInt64, _ subscriptions: [SettledModel]
  ) {
    self.subscriptions = subscriptions
    super.init(name, simulation, seed: seed)
  }

  override var isSettled: Bool { subscriptions.allSatisfy(\.isDone) }
  override var waitsFor: String {
    subscriptions.map { "\($0.name), settled up to \($0.floors)" }.joined(separator: "; ")
  }

  override func act() {
    if !held.isEmpty, !isSettling { settle() }
    let subscription = subscriptions[random.below(subscriptions.count)]
    if random.oneIn(isWindingDown ? 3 : 12) { return look(at: subscription) }
    if !isPulling, held.count < 40 { pull(from: subscription) }
  }

  // MARK: Routing to the owner

  /// Sends a request to any node and follows up to `hops` redirects, as gateways do when they forward.
  private func use<Value: Sendable>(
    _ subscription: SettledModel, by node: SimNode? = nil, hops: Int = 2,
    _ call:
      @escaping (
        Engine, Subscription, SimExecutor,
        @escaping @Sendable (Result<Value, SubscriptionError>) -> Void
      ) -> Void,
    handle: @escaping (Result<Value, SubscriptionError>?) -> Void
  ) {
    let name = subscription.name
    request(
      node,
      serve: { (process, loop, response: @escaping @Sendable (Response<Value>) -> Void) in
        guard let known = process.engine.subscription(named: name) else {
          return process.engine.refreshCatalog(.subscription, named: name, on: loop) { _ in
            response(.nowhere)
          }
        }
        switch process.engine.home(of: known.journal) {
        case .here: call(process.engine, known, loop) { response(.done($0)) }
        case .node(let other): response(.elsewhere(other))
        case .nowhere: response(.nowhere)
        }
      },
      handle: { (outcome: Result<Response<Value>, PeerError>) in
        switch outcome {
        case .success(.done(let result)): handle(result)
        case .success(.elsewhere(let id)) where hops > 0:
          let other = self.cluster.nodes.first { $0.id == id }
          self.use(subscription, by: other, hops: hops - 1, call, handle: handle)
        case .success, .failure: handle(nil)
        }
      })
  }

  // MARK: Consuming

  private func pull(from subscription: SettledModel) {
    isPulling = true
    let since = simulation.world.nanoseconds
    let (name, count, wait) = (name, 1 + random.below(20), random.below(40))
    use(
      subscription,
      { engine, known, loop, reply in
        engine.pull(
          known, consumer: name, max: count, bytesMax: 4000, wait: .milliseconds(wait), on: loop,
          reply: reply)
      },
      handle: { (result: Result<Pulled, SubscriptionError>?) in
        self.isPulling = false
        guard let result else { return }
        switch result {
        case .success(let pulled):
          if let delivery = pulled.delivery { self.take(delivery, subscription, since) }
        case .failure(let error): self.note("cannot pull from \(subscription.name): \(error)")
        }
      })
  }

  private func take(_ delivery: Delivery, _ subscription: SettledModel, _ since: Int64) {
    note("receives \(delivery.recordCount) of \(subscription.name) as \(delivery.lease.text)")
    model.counts.delivered += delivery.recordCount
    for piece in delivery.pieces {
      piece.forEachRecord { record, pick in
        model.seen(record, in: subscription.stream.shards[piece.shardIndex], by: name)
        let recordID = SettledModel.RecordID(shard: piece.shardIndex, offset: pick.offset)
        if let time = subscription.settled[recordID], time < since {
          violate("nothing is delivered after its ok", "\(subscription.name): \(recordID)")
        }
        if pick.delivery > 1 { model.counts.redelivered += 1 }
        held.append((subscription, delivery.ackID(pick, in: piece), recordID))
        return true
      }
    }
  }

  private func settle() {
    let subscription = held[0].subscription
    var some = held.filter { $0.subscription === subscription }
    held.removeAll { $0.subscription === subscription }
    // Drop some acknowledgements, so that those records are redelivered.
    if !isWindingDown { some = some.filter { _ in !random.oneIn(12) } }
    guard !some.isEmpty else { return }
    isSettling = true
    for one in some { subscription.acked.insert(one.recordID) }
    let settlement = Settlement(ack: some.map(\.id))
    use(
      subscription,
      { engine, known, loop, reply in engine.settle(known, settlement, on: loop, reply: reply) },
      handle: { (result: Result<[SettleStatus], SubscriptionError>?) in
        self.isSettling = false
        guard case .success(let statuses)? = result else {
          return self.note("has no settlement result for \(subscription.name)")
        }
        let now = self.simulation.world.nanoseconds
        self.note(
          "receives \(statuses.map { $0 == .ok ? "+" : "-" }.joined()) of \(subscription.name)")
        for (one, status) in zip(some, statuses) {
          guard status == .ok else {
            self.model.counts.stale += 1
            continue
          }
          self.model.counts.settled += 1
          if !subscription.settle(one.recordID, at: now) {
            self.violate("an ack counts once", "\(subscription.name): \(one.recordID)")
          }
        }
      })
  }

  private func look(at subscription: SettledModel) {
    use(
      subscription,
      { engine, known, loop, reply in engine.status(of: known, on: loop, reply: reply) },
      handle: { (result: Result<SubscriptionStatus, SubscriptionError>?) in
        guard case .success(let status)? = result else {
          return self.note(
            "cannot get the status of \(subscription.name): \(result.map { "\($0)" } ?? "")")
        }
        self.model.counts.statusChecks += 1
        let floors = status.shards.map { "\($0.floor) of \($0.tail)" }
        self.note("sees \(subscription.name) at \(floors), \(status.inFlight) in flight")
        for shard in status.shards {
          guard let passed = subscription.learn(floor: shard.floor, of: shard.shard) else {
            continue
          }
          self.violate(
            "a floor never passes an unsettled record",
            "\(subscription.name): \(passed) of shard \(shard.shard), floor \(shard.floor)")
        }
      })
  }
}
