// Combines the unconditional single-record appends of one event-loop iteration into one frame per shard.
import GatewayCore
import Wire

/// The Engine, the store and the cluster then do their work once per group instead of once per request. Every record is
/// validated before it joins, so a group fails only for reasons that would have failed each of its requests.
///
/// A client may pipeline appends that take different paths. To keep their order, call `send(_:)` for a shard before
/// appending to it in any other way.
///
/// Invariants:
/// - Each occupied slot is listed in `openSlots`, and `sendAll` is scheduled or running while that list is not empty.
/// - A group leaves its slot before the Engine gets it, because a response can start the next pipelined request.
final class AppendGroups: LoopService {
  enum Waiter {
    case direct(DirectRequest)
    case general(Request, Appender.Completion)
  }

  private final class Group {
    /// Nil while the group waits to be reused.
    var shard: Shard?
    /// The client timeout that all requests of the group have in common.
    var timeout: Duration?
    var openedAt = Duration.zero
    /// An upper bound on the encoded size of the records.
    var byteCount = 0
    var records: [SingleRecord] = []
    /// In the order of the records.
    var waiters: [Waiter] = []
  }

  /// Reading one record reads and verifies its whole frame, so frames stay small.
  private static let frameBytesMax = 56 << 10
  private static let recordsMax = 128
  /// The most bytes that a frame adds to a `SingleRecord`.
  private static let recordOverheadBytes = 16
  private static let slotCount = 1024
  private static let spareMax = 256

  private let loop: GatewayLoop
  /// The open groups, indexed by the low bits of the shard ID. A collision sends the earlier group.
  private var slots = ContiguousArray<Group?>(repeating: nil, count: slotCount)
  private var openSlots: [Int] = []
  /// Completed groups, whose arrays keep their capacity.
  private var spare = ContiguousArray<Group>()
  private var bytesMax = 0

  init(on loop: GatewayLoop) { self.loop = loop }

  func drain() {}

  /// - Parameter timeout: How long from now the record may wait to be appended.
  func add(
    _ record: consuming SingleRecord, to shard: Shard, timeout: Duration? = nil,
    for waiter: consuming Waiter
  ) {
    let bytes = record.byteCount + Self.recordOverheadBytes
    let group = group(of: shard, withRoomFor: bytes, timeout: timeout)
    group.byteCount += bytes
    group.records.append(record)
    group.waiters.append(waiter)
  }

  /// Passes the records that wait for `shard` to the Engine now.
  func send(_ shard: Shard) { send(slot: Self.slot(of: shard)) }

  private static func slot(of shard: Shard) -> Int {
    Int(truncatingIfNeeded: shard.id.rawValue) & (slotCount - 1)
  }

  private func group(of shard: Shard, withRoomFor bytes: Int, timeout: Duration?) -> Group {
    let slot = Self.slot(of: shard)
    while let open = slots[slot] {
      if open.shard === shard, open.timeout == timeout, open.byteCount + bytes <= bytesMax,
        open.records.count < Self.recordsMax
      {
        return open
      }
      send(slot: slot)
    }
    if openSlots.isEmpty {
      bytesMax = min(Self.frameBytesMax, loop.engine.frameBytesMax / 2)
      let groups = Confined(self, to: loop.executor)
      loop.executor.execute { groups.value.sendAll() }
    }
    let group = spare.popLast() ?? Group()
    (group.shard, group.timeout, group.byteCount) = (shard, timeout, 0)
    group.openedAt = loop.gateway.clock.monotonic
    slots[slot] = group
    openSlots.append(slot)
    return group
  }

  private func sendAll() {
    // The list can grow meanwhile.
    var index = 0
    while index < openSlots.count {
      send(slot: openSlots[index])
      index += 1
    }
    openSlots.removeAll(keepingCapacity: true)
  }

  private func send(slot: Int) {
    guard let group = slots[slot].take(), let shard = group.shard.take() else { return }
    let draft: FrameDraft
    if group.records.count == 1 {
      draft = group.records[0].draft(.none, pool: loop.frames)
    } else {
      var builder = FrameBuilder(valuesBytesHint: group.byteCount)
      for record in group.records { record.write(to: &builder) }
      draft = builder.finish()
    }
    group.records.removeAll(keepingCapacity: true)
    let condition = AppendCondition(deadline: group.timeout.map { group.openedAt + $0 })
    let pending = Confined((self, group), to: loop.executor)
    loop.engine.append(draft, to: shard, if: condition, on: loop.executor) { result in
      let (groups, group) = pending.value
      switch result {
      case .success(let appended): groups.acknowledge(group, appended, in: shard)
      case .failure(let error): groups.fail(group, error, in: shard)
      }
      group.waiters.removeAll(keepingCapacity: true)
      if groups.spare.count < Self.spareMax { groups.spare.append(group) }
    }
  }

  private func acknowledge(_ group: Group, _ all: Appended, in shard: Shard) {
    var (appended, offset) = (all, all.offsets.lowerBound)
    precondition(offset + group.waiters.count == all.offsets.upperBound, "a group lost records")
    let elapsed = loop.gateway.clock.monotonic - group.openedAt
    var run = (route: 0, count: 0)
    for waiter in group.waiters {
      appended.offsets = offset..<(offset + 1)
      offset += 1
      switch waiter {
      case .direct(let request):
        if request.head.routeIndex != run.route {
          loop.metrics.countAppends(run.count, route: run.route, elapsed: elapsed)
          run = (request.head.routeIndex, 0)
        }
        run.count += 1
        request.acknowledge(appended, in: shard, on: loop)
      case .general(let request, let completion):
        request.countAppend()
        completion(request, .success(.shard(index: shard.index, appended)))
      }
    }
    loop.metrics.countAppends(run.count, route: run.route, elapsed: elapsed)
  }

  private func fail(_ group: Group, _ error: AppendError, in shard: Shard) {
    let problem = Problem(error, by: shard, now: loop.gateway.clock.now)
    for waiter in group.waiters {
      switch waiter {
      case .direct(let request): request.general(on: loop).fail(problem)
      case .general(let request, let completion): completion(request, .failure(problem))
      }
    }
  }
}

extension GatewayLoop {
  var appendGroups: AppendGroups { service(AppendGroups.self) }
}
