// Who takes records, how many each may have, and which leases are whose.
import Storage

struct ConsumerLeases {
  var generation: UInt32
  var isPresent = false
  /// All that it has is lost at once when it breaks.
  var isConnection = false
  var share: Int?
  var isWaiting = false
  var inFlight = 0
  /// Its leases, oldest first; indices and one.
  var firstLease: UInt32 = 0
  var lastLease: UInt32 = 0

  /// Counts in the fair share.
  var isActive: Bool { isPresent && (isWaiting || inFlight > 0) }
}

struct Consumers {
  private var consumers: [ConsumerLeases] = []
  private var free: [UInt32] = []
  private(set) var activeCount = 0

  mutating func join(share: Int?, isConnection: Bool) -> ConsumerID {
    let index: UInt32
    if let reused = free.popLast() {
      index = reused
    } else {
      index = UInt32(consumers.count)
      consumers.append(ConsumerLeases(generation: 0))
    }
    let generation = consumers[Int(index)].generation + 1
    consumers[Int(index)] = ConsumerLeases(
      generation: generation, isPresent: true, isConnection: isConnection, share: share)
    return ConsumerID(index: index, generation: generation)
  }

  mutating func leave(_ id: ConsumerID) {
    change(id.index) {
      precondition($0.inFlight == 0, "in flight \($0.inFlight)")
      $0.isPresent = false
    }
    free.append(id.index)
  }

  func isPresent(_ id: ConsumerID) -> Bool {
    consumers.indices.contains(Int(id.index)) && consumers[Int(id.index)].isPresent
      && consumers[Int(id.index)].generation == id.generation
  }

  subscript(index: UInt32) -> ConsumerLeases { consumers[Int(index)] }

  func id(_ index: UInt32) -> ConsumerID {
    ConsumerID(index: index, generation: consumers[Int(index)].generation)
  }

  mutating func change(_ index: UInt32, _ body: (inout ConsumerLeases) -> Void) {
    let wasActive = consumers[Int(index)].isActive
    body(&consumers[Int(index)])
    activeCount += (consumers[Int(index)].isActive ? 1 : 0) - (wasActive ? 1 : 0)
  }

  /// Its part of `total` if everybody who is active has as much.
  func fairShare(of index: UInt32, total: Int) -> Int {
    let count = max(1, activeCount + (consumers[Int(index)].isActive ? 0 : 1))
    return (total + count - 1) / count
  }

  mutating func adopt(_ lease: UInt32, _ leases: inout Leases) {
    let owner = Int(leases[lease].consumer)
    let last = consumers[owner].lastLease
    leases[lease].previousOfConsumer = last
    leases[lease].nextOfConsumer = 0
    if last == 0 {
      consumers[owner].firstLease = lease + 1
    } else {
      leases[last - 1].nextOfConsumer = lease + 1
    }
    consumers[owner].lastLease = lease + 1
  }

  mutating func disown(_ lease: UInt32, _ leases: inout Leases) {
    let owner = Int(leases[lease].consumer)
    let previous = leases[lease].previousOfConsumer
    let next = leases[lease].nextOfConsumer
    if previous == 0 {
      consumers[owner].firstLease = next
    } else {
      leases[previous - 1].nextOfConsumer = next
    }
    if next == 0 {
      consumers[owner].lastLease = previous
    } else {
      leases[next - 1].previousOfConsumer = previous
    }
  }
}
