// Example-based tests of the dispatcher's guarantees.
import Testing
import Wire

@testable import Engine
@testable import SubscriptionRuntime

func moment(_ milliseconds: Int64) -> Instants {
  Instants(
    monotonic: .milliseconds(milliseconds), wall: Timestamp(milliseconds: 1_000_000 + milliseconds))
}

/// A dispatcher for one shard, with a manual clock.
final class DispatcherHarness {
  var core: Dispatcher
  var now = moment(0)
  var startOffsets: [Offset]

  init(
    _ policy: DispatchPolicy, keys: [UInt64],
    state: DispatchState = DispatchState(startOffsets: [.zero])
  ) {
    core = Dispatcher(policy, epoch: 7, state: state, firstLease: 1, now: now)
    startOffsets = state.cursors.map(\.floor)
    feed(keys)
  }

  func feed(_ keys: [UInt64]) {
    guard let offset = core.fetchWindow(CursorID(0))?.offset else { return }
    core.arrived(
      CursorID(0), offset..<(offset + keys.count), keys: core.policy.ordering == .key ? keys : [],
      now: now)
  }

  func commit() {
    if core.drainChanges() != nil { core.committed(now: now) }
  }

  func wait(_ milliseconds: Int64) {
    now = moment(now.monotonic.milliseconds + milliseconds)
    core.tick(now: now)
  }

  func take(_ consumer: ConsumerID, _ max: Int, asBatch: Bool = false) -> [AckID] {
    core.lease(consumer, max: max, asBatch: asBatch, now: now)?.ids ?? []
  }

  func lease(_ consumer: ConsumerID, _ max: Int, asBatch: Bool = false) -> DispatchLease? {
    core.lease(consumer, max: max, asBatch: asBatch, now: now)
  }

  func ack(_ ids: [AckID]) -> [SettleStatus] { settle(Settlement(ack: ids)) }

  func settle(_ request: Settlement) -> [SettleStatus] { core.settle(request, now: now) }

  func settle(_ lease: DispatchLease, _ verdict: DeliveryOutcome) -> Bool {
    core.settleLease(lease.serial, verdict, now: now)
  }

  func undeliverable() -> [Undeliverable] { core.nextUndeliverable(max: 4) }
}

extension Dispatcher {
  var cursorIDs: [CursorID] { summary.cursors.map(\.cursor) }
}

extension DispatchLease {
  var ids: [AckID] {
    pieces.flatMap { piece in
      piece.picks.map {
        AckID(track: piece.cursor.rawValue, offset: $0.offset, lease: serial, epoch: 7)
      }
    }
  }
  var offsets: [UInt64] { pieces.flatMap { $0.picks.map(\.offset.rawValue) } }
  var deliveries: [Int] { pieces.flatMap { $0.picks.map(\.delivery) } }
}

extension [AckID] {
  var offsets: [UInt64] { map(\.offset.rawValue) }
}

private func policy(_ change: (inout DispatchPolicy) -> Void = { _ in }) -> DispatchPolicy {
  var policy = DispatchPolicy()
  change(&policy)
  return policy
}

struct DispatcherTests {
  @Test func `filtered and delivered records take no room behind a retry, also after a restart`()
    throws
  {
    let small = policy { $0.windowMax = 4 }
    var harness = DispatcherHarness(small, keys: [7, 7])
    var worker = harness.core.join(share: nil)
    let failed = try #require(harness.lease(worker, 1, asBatch: true))
    #expect(harness.settle(failed, .retry(after: .seconds(60), countsAsFailure: true)))
    var (next, blocked): (UInt64, [UInt64]) = (2, [1])
    for round in 0..<40 {
      // An index skips more records than 32 bits can count, and the filter then rejects 99 of 100.
      let start = Offset(next + 5_000_000_000)
      let isSkipped = harness.core.skipUnmatched(inShard: 0, to: start)
      let (match, key): (Offset, UInt64) = (start + 50, round == 30 ? 7 : 8)
      try #require(isSkipped && harness.core.fetchWindow(CursorID(0))?.offset == start)
      harness.core.arrived(
        CursorID(0), start..<(start + 100), keys: Array(repeating: key, count: 100),
        matches: [match], now: harness.now)
      next = start.rawValue + 100
      if key == 7 {
        blocked.append(match.rawValue)
      } else {
        let lease = try #require(harness.lease(worker, 10, asBatch: true))
        #expect(lease.offsets == [match.rawValue] && harness.settle(lease, .delivered))
      }
      harness.commit()
      let state = harness.core.state(now: harness.now)
      #expect(state.cursors[0].settled.ranges.count == blocked.count)
      #expect(harness.core.scheduler.cursors[0].slots.count == 1 + blocked.count)
      guard round == 20 else { continue }
      harness = DispatcherHarness(small, keys: [7, 7], state: state)
      worker = harness.core.join(share: nil)
    }
    harness.wait(60_000)
    for offset in [0] + blocked {
      // The last two records have one key, but are too far apart to share a batch.
      let lease = try #require(harness.lease(worker, 10, asBatch: true))
      #expect(lease.offsets == [offset] && harness.settle(lease, .delivered))
      harness.commit()
    }
    #expect(harness.core.floor(of: CursorID(0)) == Offset(next))
  }

  @Test func `a nak revokes the later records of its key across acknowledged ones`() {
    let harness = DispatcherHarness(policy(), keys: [7, 7] + Array(repeating: 0, count: 30) + [7])
    let worker = harness.core.join(share: nil)
    let ids = harness.take(worker, 33)
    _ = harness.ack(Array(ids[1..<32]))
    harness.commit()
    #expect(harness.core.scheduler.cursors[0].slots.count == 3)
    harness.feed([7])
    #expect(harness.settle(Settlement(nak: [Settlement.Nak(ids[0], delay: nil)])) == [.ok])
    #expect(harness.take(worker, 10).offsets == [0, 32, 33])
  }

  @Test func `an acknowledged record is settled at the commit and is never redelivered`() {
    let harness = DispatcherHarness(policy(), keys: [0, 0, 0])
    let worker = harness.core.join(share: nil)
    let ids = harness.take(worker, 2)
    #expect(ids.offsets == [0, 1])
    #expect(harness.ack([ids[1], ids[0], ids[0]]) == [.ok, .ok, .stale])
    #expect(harness.core.summary.cursors[0].floor == .zero)
    harness.commit()
    #expect(harness.core.summary.cursors[0].floor == Offset(2))
    harness.wait(100_000)
    #expect(harness.take(worker, 10).offsets == [2])
  }

  @Test func `the next record of a key waits until the earlier ones are durably settled`() {
    let harness = DispatcherHarness(policy(), keys: [1, 2, 1, 1])
    let one = harness.core.join(share: nil)
    let two = harness.core.join(share: nil)
    let first = harness.take(one, 1)
    #expect(first.offsets == [0])
    #expect(harness.take(two, 10).offsets == [1])
    #expect(harness.ack(first) == [.ok])
    #expect(harness.take(two, 10) == [])
    harness.commit()
    #expect(harness.take(two, 10).offsets == [2, 3])
  }

  @Test(arguments: [true, false])
  func `newFirst prefers undelivered records to redeliveries`(asBatch: Bool) {
    let harness = DispatcherHarness(policy { $0.backoff = [] }, keys: [1, 2, 3, 1])
    let one = harness.core.join(share: nil)
    func next(newFirst: Bool) -> [UInt64]? {
      harness.core.lease(one, max: 1, asBatch: asBatch, newFirst: newFirst, now: harness.now)?
        .offsets
    }
    for _ in 0..<2 {
      guard let lease = harness.lease(one, 1, asBatch: asBatch) else { break }
      #expect(harness.settle(lease, .retry(after: .zero, countsAsFailure: true)))
      harness.commit()
      harness.wait(1)
    }
    #expect(next(newFirst: true) == [1])
    #expect(next(newFirst: true) == [2])
    // The only undelivered record is now blocked by its key.
    #expect(next(newFirst: true) == [0])
    #expect(next(newFirst: true) == nil)
  }

  @Test func `a nak revokes later records of the key without counting a failure for them`() {
    let harness = DispatcherHarness(policy { $0.maxDeliveries = 2 }, keys: [1, 1, 1, 2])
    let one = harness.core.join(share: nil)
    let ids = harness.take(one, 10)
    #expect(ids.offsets == [0, 1, 2, 3])
    let statuses = harness.settle(Settlement(nak: [.init(ids[1])]))
    #expect(statuses == [.ok])
    #expect(harness.ack([ids[2], ids[0], ids[3]]) == [.stale, .ok, .ok])
    #expect(harness.take(one, 10) == [])
    harness.commit()
    let again = harness.lease(one, 10)
    #expect(again?.offsets == [1, 2])
    #expect(again?.deliveries == [2, 2])
    #expect(again?.pieces[0].picks.map(\.failures) == [1, 0])
  }

  @Test func `an expired lease is redelivered after the backoff`() {
    let harness = DispatcherHarness(
      policy {
        $0.ackDeadline = .seconds(3)
        $0.backoff = [.seconds(1), .seconds(5)]
      }, keys: [1, 0])
    let one = harness.core.join(share: nil)
    let ids = harness.take(one, 2)
    #expect(harness.core.nextDue == .seconds(3))
    harness.wait(2999)
    #expect(
      harness.settle(Settlement(extend: [.init(ids[1], by: .seconds(3))])) == [.ok]
    )
    harness.wait(1)
    #expect(harness.ack([ids[0]]) == [.stale])
    #expect(harness.take(one, 2) == [])
    harness.wait(1000)
    #expect(harness.take(one, 2).offsets == [0])
    #expect(harness.ack([ids[1]]) == [.ok])
  }

  @Test func `an exhausted record is dead-lettered once and unblocks its key before the append`() {
    let harness = DispatcherHarness(
      policy {
        $0.maxDeliveries = 1
        $0.hasDeadLetterStream = true
      }, keys: [1, 1])
    let one = harness.core.join(share: nil)
    let ids = harness.take(one, 1)
    _ = harness.settle(Settlement(nak: [.init(ids[0])]))
    #expect(harness.undeliverable() == [])
    #expect(harness.take(one, 1) == [])
    harness.commit()
    let deadLetters = harness.undeliverable()
    #expect(deadLetters.map(\.offset) == [.zero])
    #expect(deadLetters.map(\.reason) == ["max_deliveries"])
    #expect(harness.undeliverable() == [])
    harness.core.requeueUndeliverable()
    #expect(harness.undeliverable() == deadLetters)
    let next = harness.take(one, 1)
    #expect(next.offsets == [1])
    #expect(harness.ack(next) == [.ok])
    harness.commit()
    #expect(harness.core.summary.cursors[0].floor == .zero)
    harness.core.deadLettered(0, at: DeadLetterLocation(shard: 0, offset: Offset(9)))
    harness.commit()
    #expect(harness.core.summary.cursors[0].floor == Offset(2))
    #expect(harness.core.history.deadLetterCount == 1)
  }

  @Test func `a consumer's records are redelivered immediately when it leaves`() {
    let harness = DispatcherHarness(policy { $0.ordering = .none }, keys: [0, 0, 0])
    let one = harness.core.join(share: 2)
    let two = harness.core.join(share: nil)
    #expect(harness.take(one, 10).offsets == [0, 1])
    #expect(harness.take(two, 10).offsets == [2])
    harness.core.leave(one, countsAsFailure: true, now: harness.now)
    #expect(harness.take(two, 10).offsets == [0, 1])
  }

  @Test
  func `after two expired leases, records are isolated and only the failing one is dead-lettered`()
  {
    let harness = DispatcherHarness(
      policy {
        $0.ackDeadline = .seconds(1)
        $0.maxDeliveries = 2
        $0.hasDeadLetterStream = true
      }, keys: [0, 0, 0, 1, 1])
    let one = harness.core.join(share: nil)
    for _ in 0..<2 {
      #expect(harness.take(one, 10).offsets == [0, 1, 2, 3, 4])
      harness.wait(1000)
    }
    // Record 1 crashes the worker in every delivery that contains it.
    for offset in [0, 2, 3] as [UInt64] {
      if offset == 2 { #expect(harness.take(one, 10).offsets == [1]) }
      let alone = harness.take(one, 10)
      #expect(alone.offsets == [offset])
      #expect(harness.ack(alone) == [.ok])
      harness.commit()
    }
    #expect(harness.take(one, 10).offsets == [4])
    harness.wait(1000)
    #expect(harness.take(one, 1).offsets == [1])
    harness.wait(1000)
    harness.commit()
    #expect(harness.undeliverable().map(\.offset) == [Offset(1)])
  }

  @Test func `a broken connection fails all of its leases together`() {
    let harness = DispatcherHarness(policy { $0.maxDeliveries = 1 }, keys: [0, 0, 0])
    let one = harness.core.join(share: nil, isConnection: true)
    let two = harness.core.join(share: nil, isConnection: true)
    #expect(harness.take(one, 1).offsets == [0])
    #expect(harness.take(one, 1).offsets == [1])
    let other = harness.take(two, 1)
    harness.core.leave(one, countsAsFailure: true, now: harness.now)
    #expect(harness.take(two, 9) == [])
    #expect(harness.ack(other) == [.ok])
    #expect(harness.take(two, 9).offsets == [0])
    #expect(harness.take(two, 9) == [])
    harness.core.leave(two, countsAsFailure: true, now: harness.now)
    #expect(harness.core.history.failed == [OffsetRanges(offsets: [0])])
  }

  @Test func `active consumers share maxInFlight equally`() {
    let harness = DispatcherHarness(
      policy { $0.maxInFlight = 10 }, keys: Array(repeating: 0, count: 40))
    let one = harness.core.join(share: nil)
    let two = harness.core.join(share: nil)
    #expect(harness.core.credit(of: one) == 10)
    harness.core.setWaiting(true, one)
    harness.core.setWaiting(true, two)
    #expect(harness.take(one, 100).count == 5)
    #expect(harness.take(two, 100).count == 5)
    #expect(harness.core.demand == 0)
  }

  @Test func `a batch is retried unchanged and is split before a record is dead-lettered`() {
    let harness = DispatcherHarness(
      policy {
        $0.ackDeadline = nil; $0.maxDeliveries = nil; $0.hasDeadLetterStream = true
      }, keys: [1, 1, 2])
    let hook = harness.core.join(share: nil)
    let first = harness.lease(hook, 2, asBatch: true)
    #expect(first?.offsets == [0, 1])
    #expect(first?.isNewBatch == true)
    harness.commit()
    #expect(
      harness.settle(first!, .retry(after: .seconds(5), countsAsFailure: true)))
    harness.wait(5000)
    let again = harness.lease(hook, 2, asBatch: true)
    #expect(again?.offsets == [0, 1])
    #expect(again?.batch == first?.batch)
    #expect(again?.isNewBatch == false)
    #expect(again?.deliveries == [2, 2])
    #expect(harness.settle(again!, .exhausted(reason: "500")))
    let alone = harness.lease(hook, 2, asBatch: true)
    #expect(alone?.offsets == [0])
    #expect(alone?.batch == nil)
    #expect(harness.settle(alone!, .exhausted(reason: "500")))
    harness.commit()
    #expect(harness.undeliverable().map(\.offset) == [.zero])
    #expect(harness.lease(hook, 2, asBatch: true)?.offsets == [1])
    #expect(harness.lease(hook, 2, asBatch: true)?.offsets == [2])
  }

  @Test func `trimmed records become a gap and their ack IDs become stale`() {
    let harness = DispatcherHarness(policy(), keys: [1, 1, 0, 0])
    let one = harness.core.join(share: nil)
    let ids = harness.take(one, 2)
    harness.core.missing(CursorID(0), below: Offset(10), now: harness.now)
    #expect(harness.ack(ids) == [.stale, .stale])
    #expect(harness.core.history.gapRecords == 10)
    #expect(harness.core.fetchWindow(CursorID(0))?.offset == Offset(10))
    #expect(harness.core.inFlight == 0)
  }

  @Test func `a restart resumes from the journaled state`() {
    let start = DispatchState(startOffsets: [.zero])
    let harness = DispatcherHarness(
      policy { $0.backoff = [.seconds(9)] }, keys: [1, 1, 0, 0, 0], state: start)
    let one = harness.core.join(share: nil)
    let ids = harness.take(one, 5)
    _ = harness.settle(Settlement(ack: [ids[2], ids[4]], nak: [.init(ids[0])]))
    var replay = DispatchStateBuilder(start)
    replay.apply(harness.core.drainChanges()!)
    harness.core.committed(now: harness.now)
    #expect(replay.state == harness.core.state(now: harness.now))
    let next = DispatcherHarness(harness.core.policy, keys: [1, 1, 0, 0, 0], state: replay.state)
    let two = next.core.join(share: nil)
    #expect(next.take(two, 5).offsets == [3])
    next.wait(9000)
    #expect(next.lease(two, 5)?.deliveries == [2, 2])
  }

  @Test func `a batch lists its members in the same order at every attempt`() {
    let harness = DispatcherHarness(
      policy { $0.ackDeadline = nil }, keys: [0, 0],
      state: DispatchState(startOffsets: [.zero, .zero]))
    let hook = harness.core.join(share: nil)
    // Lease one record first, so that the batch is drawn from both shards.
    #expect(harness.take(hook, 1).count == 1)
    harness.core.arrived(CursorID(1), .zero..<Offset(2), keys: [0, 0], now: harness.now)
    var orders: Set<[CursorID]> = []
    for _ in 0..<4 {
      guard let lease = harness.lease(hook, 3, asBatch: true) else { break }
      orders.insert(lease.pieces.map(\.cursor))
      harness.commit()
      let isKnown = harness.core.settleLease(
        lease.serial, .retry(after: .zero, countsAsFailure: false), now: harness.now)
      #expect(isKnown)
    }
    #expect(orders == [[CursorID(0), CursorID(1)]])
  }

  @Test func `term does not revoke later records of the key`() {
    let harness = DispatcherHarness(policy { $0.hasDeadLetterStream = true }, keys: [7, 7, 7, 7])
    let one = harness.core.join(share: nil)
    let ids = harness.take(one, 3)
    let request = Settlement(term: [.init(ids[0], reason: "x"), .init(ids[1], reason: "y")])
    #expect(harness.core.settle(request, now: harness.now) == [.ok, .ok])
    harness.commit()
    #expect(harness.core.lease(one, max: 9, asBatch: false, now: harness.now) == nil)
    #expect(harness.core.settle(Settlement(ack: [ids[2]]), now: harness.now) == [.ok])
    harness.commit()
    #expect(harness.take(one, 9).offsets == [3])
  }

  @Test func `a replay of failed records delivers only those and then ends`() {
    let harness = DispatcherHarness(policy { $0.maxDeliveries = 1 }, keys: [0, 0, 0, 0])
    let one = harness.core.join(share: nil)
    let ids = harness.take(one, 4)
    _ = harness.core.settle(
      Settlement(
        ack: [ids[0], ids[2]], term: [.init(ids[1], reason: "x"), .init(ids[3], reason: "y")]),
      now: harness.now)
    harness.commit()
    let failed = harness.core.history.failed(inShard: 0, within: .zero..<Offset(4))
    #expect(failed == OffsetRanges(offsets: [1, 3]))
    let cursor = harness.core.addReplay(shardIndex: 0, offsets: .zero..<Offset(4), only: failed)
    harness.commit()
    #expect(harness.core.fetchWindow(cursor)?.offset == Offset(1))
    harness.core.arrived(cursor, Offset(1)..<Offset(4), keys: [0, 0, 0], now: harness.now)
    let again = harness.take(one, 9)
    #expect(again.offsets == [1, 3])
    #expect(harness.ack(again) == [.ok, .ok])
    harness.commit()
    #expect(harness.core.cursorIDs == [CursorID(0)])
    #expect(harness.core.history.failed(inShard: 0, within: .zero..<Offset(4)).isEmpty)
  }
}
