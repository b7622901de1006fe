// Stops the subscription and shard owners in order, and then closes the stores.
import EngineCore
import Wire

struct EngineShutdown: Sendable {
  let engine: Engine

  private var services: OwnerServices { engine.services }

  func run(on executor: any Executor, reply: @escaping @Sendable () -> Void) {
    // Shard owners stop last, because subscriptions append to shards until they have stopped.
    stopLanes(engine.lanes[...], owners: { $0.subscriptionOwners(on: $1) }) { [self] in
      stopLanes(engine.lanes[...], owners: { $0.shardOwners(on: $1) }) {
        [services, meta = engine.meta] in
        services.log.close {
          meta.close { executor.execute(reply) }
        }
      }
    }
  }

  /// Stops the owners one lane at a time, each after it has sent its pending replies.
  private func stopLanes(
    _ remaining: ArraySlice<any Executor>,
    owners find: @escaping @Sendable (EngineShutdown, any Executor) -> [any StoppableOwner],
    then: @escaping @Sendable () -> Void
  ) {
    guard let lane = remaining.first else { return then() }
    lane.execute { [self] in
      let owners = find(self, lane)
      for owner in owners { owner.refuse() }
      awaitSettled(Confined(owners, to: lane)) { [self] in
        stopLanes(remaining.dropFirst(), owners: find, then: then)
      }
    }
  }

  private func awaitSettled(
    _ owners: Confined<[any StoppableOwner]>, then: @escaping @Sendable () -> Void
  ) {
    guard owners.value.allSatisfy(\.isSettled) else {
      owners.executor.schedule(after: .milliseconds(2)) { [self] in
        awaitSettled(owners, then: then)
      }
      return
    }
    for owner in owners.value { owner.stop() }
    then()
  }

  private func shardOwners(on lane: any Executor) -> [any StoppableOwner] {
    let shards =
      engine.streams(prefix: "", after: nil, limit: .max).flatMap(\.shards)
      + engine.subscriptions(prefix: "", after: nil, limit: .max).map(\.journal)
      + engine.connectors(prefix: "", after: nil, limit: .max).flatMap(\.shards)
      + engine.allQueries.map(\.journal)
    let locals = shards.filter { $0.executor === lane }.map(\.local.value)
    for local in locals { local.tail?.finish(gone: false) }
    return locals.compactMap(\.owner)
  }

  private func subscriptionOwners(on lane: any Executor) -> [any StoppableOwner] {
    engine.subscriptions(prefix: "", after: nil, limit: .max)
      .filter { $0.journal.executor === lane }.compactMap(\.local.owner)
  }
}

extension Engine {
  /// Rejects new appends and deliveries, finishes those in flight, ends the followers and closes the stores. Replies on
  /// `executor`.
  package func stop(on executor: any Executor, reply: @escaping @Sendable () -> Void) {
    beginStopping()
    catalog.stop()
    clock.stop()
    EngineShutdown(engine: self).run(on: executor, reply: reply)
  }
}
