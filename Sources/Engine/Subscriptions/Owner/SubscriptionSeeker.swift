// Handles seek and replay requests.
import EngineCore
import Wire

struct SubscriptionSeeker {
  /// The limit on concurrent replays, per shard of the stream.
  private static let replaysMax = 16

  let owner: SubscriptionOwner

  func seek(to target: SeekTarget, reply: SubscriptionReply<[Offset]>) {
    owner.whenRefreshed(orFail: reply) { active in
      active.fetcher.skipper.catchUp()
      let floors = active.session.dispatcher.summary.cursors.prefix(
        active.session.stream.shards.count
      ).map(\.floor)
      resolve(target, defaults: floors) { resolved in
        owner.whenActive(orFail: reply) { active in
          do throws(SubscriptionError) { seek(active, to: try resolved.get(), reply) } catch {
            reply(.failure(error))
          }
        }
      }
    }
  }

  /// Replies with the effect that `seek` would have on each shard, and changes nothing.
  func preview(_ target: SeekTarget, reply: SubscriptionReply<[SeekPreview]>) {
    owner.whenRefreshed(orFail: reply) { active in
      active.fetcher.applyTrims()
      let shards = active.session.stream.shards
      let cursors = Array(active.session.dispatcher.summary.cursors.prefix(shards.count))
      resolve(target, defaults: cursors.map(\.floor)) { resolved in
        let previews = resolved.map { offsets in
          shards.map { shard in
            let earliest = shard.earliest
            return SeekPreview(
              to: offsets[shard.index], from: cursors[shard.index],
              retained: earliest..<max(earliest, shard.tail))
          }
        }
        reply(previews)
      }
    }
  }

  /// Journals all earlier decisions and then a snapshot at the new offsets, from which a new dispatcher starts.
  private func seek(
    _ active: ActiveSubscription, to offsets: [Offset], _ reply: SubscriptionReply<[Offset]>
  ) {
    active.flush(owner.now, allowingSnapshot: false)
    guard active.session.isOpen else {
      return reply(.failure(owner.backoff?.error ?? owner.rejection ?? .fenced))
    }
    active.session.isSeeking = true
    let state = active.session.dispatcher.state(now: owner.now).afterSeek(to: offsets)
    active.journal.appendSnapshot(of: state) { result in
      if case .success = result, let current = owner.active { owner.restart(current, from: state) }
      reply(result.map { _ in offsets })
    }
  }

  func replay(_ request: ReplayRequest, reply: SubscriptionReply<[SubscriptionStatus.Replay]>) {
    owner.whenRefreshed(orFail: reply) { active in
      let shards = active.session.stream.shards
      let (earliest, tails) = (shards.map(\.earliest), shards.map(\.tail))
      resolve(request.from, defaults: earliest) { from in
        resolve(request.to, defaults: tails) { to in
          owner.whenActive(orFail: reply) { active in
            do throws(SubscriptionError) {
              try startReplays(active, from: from.get(), to: to.get(), request.only, reply)
            } catch {
              reply(.failure(error))
            }
          }
        }
      }
    }
  }

  private func startReplays(
    _ active: ActiveSubscription, from: [Offset], to: [Offset], _ only: ReplayRequest.Only,
    _ reply: SubscriptionReply<[SubscriptionStatus.Replay]>
  ) throws(SubscriptionError) {
    let (session, shards) = (active.session, active.session.stream.shards)
    guard session.replays.count <= Self.replaysMax * shards.count else {
      throw .busy("the limit of \(Self.replaysMax) concurrent replays has been reached")
    }
    active.fetcher.skipper.catchUp()
    let cursors = session.dispatcher.summary.cursors
    var started: [CursorID] = []
    for index in shards.indices {
      // Records that the subscription has not reached yet will be delivered anyway.
      let (start, end) = (
        max(from[index], shards[index].earliest), min(to[index], cursors[index].untouchedFrom)
      )
      guard start < end else { continue }
      let failed =
        only == .failed
        ? session.dispatcher.history.failed(inShard: index, within: start..<end) : nil
      if failed?.isEmpty == true { continue }
      started.append(
        session.dispatcher.addReplay(shardIndex: index, offsets: start..<end, only: failed))
    }
    session.refreshReplays()
    guard !started.isEmpty else { return reply(.success([])) }
    let replays = session.replayStatus.filter { started.contains(CursorID($0.id)) }
    session.uncommittedReplays.formUnion(started)
    active.journal.afterCommit { result in
      session.uncommittedReplays.subtract(started)
      reply(result.map { _ in replays })
    }
    owner.schedulePass()
  }

  /// Finds the offset of `target` in each shard. Shards that `target` does not mention get their value in `defaults`.
  private func resolve(
    _ target: SeekTarget, defaults: [Offset],
    done: @escaping (Result<[Offset], SubscriptionError>) -> Void
  ) {
    guard let shards = owner.stream?.shards, let engine = owner.engine else {
      return done(.failure(owner.rejection ?? .stopping))
    }
    switch target {
    case .earliest: done(.success(shards.map(\.earliest)))
    case .tail: done(.success(shards.map(\.tail)))
    case .offsets(let requested):
      var offsets = defaults
      for (shard, offset) in requested.ordered(by: { $0.key < $1.key }) {
        guard shards.indices.contains(shard) else {
          return done(.failure(.badPlace(shard: shard, tail: nil)))
        }
        let tail = shards[shard].tail
        guard offset <= tail else { return done(.failure(.badPlace(shard: shard, tail: tail))) }
        offsets[shard] = offset
      }
      done(.success(offsets))
    case .time(let time):
      let done = Confined(done, to: owner.executor)
      engine.find(time, in: shards, on: owner.executor) { results in
        var offsets: [Offset] = []
        for (shard, result) in results.enumerated() {
          switch result {
          case .success(let offset): offsets.append(offset)
          case .failure(.gone): return done.value(.failure(.streamReplaced))
          case .failure(.bucket(let reason)): return done.value(.failure(.bucket(reason)))
          case .failure(let error):
            return done.value(.failure(.storage("shard \(shard): \(error)", applied: .no)))
          }
        }
        done.value(.success(offsets))
      }
    }
  }
}
