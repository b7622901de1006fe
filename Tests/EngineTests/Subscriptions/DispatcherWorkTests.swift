// Checks that the dispatcher's work per record does not grow with the number of records in flight or of keys.
import Testing
import Wire

@testable import Engine
@testable import SubscriptionRuntime

struct DispatcherWorkTests {
  /// Returns the steps needed to fetch, lease, acknowledge and commit 2,000 records in groups of ten, while `inFlight`
  /// other records stay leased.
  private func steps(inFlight: Int, ordering: DispatchPolicy.Ordering, keys: Int) -> Int {
    var policy = DispatchPolicy()
    policy.ordering = ordering
    policy.maxInFlight = inFlight + 2000
    var core = Dispatcher(
      policy, epoch: 1, state: DispatchState(startOffsets: [.zero]), firstLease: 1, now: moment(0))
    let worker = core.join(share: nil)
    var random = Random(seed: 1)
    func feed(_ count: Int) {
      guard let offset = core.fetchWindow(CursorID(0))?.offset else { return }
      let hashes = (0..<count).map { _ in UInt64(1 + random.below(keys)) }
      core.arrived(
        CursorID(0), offset..<(offset + count), keys: ordering == .key ? hashes : [], now: moment(0)
      )
    }
    // These records stay in flight. Their keys are distinct, so they block no other records.
    feed(inFlight)
    while core.inFlight < inFlight,
      core.lease(worker, max: inFlight - core.inFlight, asBatch: false, now: moment(0)) != nil
    {}
    let before = core.scheduler.steps
    for _ in 0..<200 {
      feed(10)
      let lease = core.lease(worker, max: 10, asBatch: false, now: moment(0))
      let ids = (lease?.pieces ?? []).flatMap { piece in
        piece.picks.map {
          AckID(
            track: piece.cursor.rawValue, offset: $0.offset, lease: lease!.serial, epoch: 1)
        }
      }
      _ = core.settle(Settlement(ack: ids), now: moment(0))
      if core.drainChanges() != nil { core.committed(now: moment(0)) }
    }
    return core.scheduler.steps - before
  }

  @Test func `a message costs as much with 100,000 in flight as with 100`() {
    for ordering in [DispatchPolicy.Ordering.none, .key] {
      let few = steps(inFlight: 100, ordering: ordering, keys: 1 << 40)
      let many = steps(inFlight: 100_000, ordering: ordering, keys: 1 << 40)
      #expect(few <= 2000 * 6)
      #expect(many <= few + 100, "\(few) and \(many)")
    }
  }

  @Test func `a slot takes 32 bytes`() {
    #expect(MemoryLayout<Slot>.stride == 32)
  }
}
