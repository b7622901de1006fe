// A random simulation in which nodes take one shard from each other over a lossy network, checked against a model.
import Engine
import NIOCore
import Simulator
import Wire

/// The outcome of a record, as reported to its owner.
private enum RecordOutcome {
  case open
  case acknowledged(Offset)
  /// The append failed, but the record may be stored.
  case maybe
  /// The append failed, and the record is certainly not stored.
  case none
}

final class TakeoverSimulation {
  let scheduler = TestScheduler()
  private let servers: Confined<SimLogServers>
  private let bug: LogBug?
  private var random: Random
  private var lastEpoch: UInt64 = 0
  private var nodes: [Node] = []
  private var outcomes: [Int: RecordOutcome] = [:]
  private var acknowledged: [Offset: Int] = [:]
  /// The last earliest offset and tail that were reported to each epoch's owner.
  private var received: [Epoch: (earliest: Offset, tail: Offset)] = [:]
  /// The highest offset that an unacknowledged trim may have reached.
  private var maybeTrimmed = Offset.zero
  private(set) var violation: String?
  private(set) var takeovers = 0
  var acknowledgedCount: Int { acknowledged.count }

  static let shard = ShardID(3)

  init(seed: UInt64, bug: LogBug? = nil) {
    random = Random(seed: seed)
    self.bug = bug
    let serverExecutor = scheduler.executor("servers")
    servers = Confined(SimLogServers(seed: seed ^ 0xfeed), to: serverExecutor)
  }

  /// A node's store and its shard owner, which may keep running long after it is fenced.
  final class Node: LogClient {
    unowned let simulation: TakeoverSimulation
    let store: JetStreamStore
    let loop: TestExecutor
    let epoch: Epoch
    var isOpen = false
    var tail = Offset.zero
    var durable = Offset.zero
    var earliest = Offset.zero
    var time = Timestamp(milliseconds: 0)
    var pending: [(number: Int, offset: Offset)] = []
    var isTrimming = false
    /// Why the owner could not open the shard.
    var openError = "no reply"

    init(
      _ simulation: TakeoverSimulation, _ store: JetStreamStore, _ loop: TestExecutor, epoch: Epoch
    ) {
      self.simulation = simulation
      self.store = store
      self.loop = loop
      self.epoch = epoch
    }

    func log(_ shard: ShardID, committed frames: [Frame]) {
      for frame in frames {
        simulation.check(
          frame.baseOffset == durable, "committed \(frame.baseOffset), not \(durable)")
        durable = frame.endOffset
        guard !pending.isEmpty else {
          return simulation.check(false, "committed what was given up")
        }
        simulation.acknowledge(pending.removeFirst().number, at: frame.baseOffset)
      }
      simulation.received[epoch] = (earliest, durable)
    }

    func log(_ shard: ShardID, undecided error: LogError) {
      let isCertain =
        switch error {
        case .full, .fenced, .gone: true
        case .bucket, .lost, .device, .damaged: false
        }
      for (number, _) in pending {
        simulation.outcomes[number] = isCertain ? RecordOutcome.none : .maybe
      }
      pending = []
      tail = durable
      isTrimming = false
      switch error {
      case .full, .device: break
      default: isOpen = false
      }
    }

    func log(_ shard: ShardID, trimmed earliest: Offset, bytes: Int) {
      isTrimming = false
      self.earliest = earliest
      simulation.received[epoch] = (earliest, durable)
    }
  }

  // MARK: Actions

  private func pass(_ time: Duration) {
    scheduler.run()
    scheduler.advance(by: time)
  }

  func run(steps: Int) {
    for _ in 0..<steps where violation == nil {
      switch random.below(20) {
      case 0 where random.oneIn(3): takeOver(on: nil)
      case 1 where random.oneIn(3): if let node = anyNode { takeOver(on: node) }
      case 2 where random.oneIn(4):
        if let node = anyNode, node.isOpen { release(node) }
      case 3: if let node = anyNode, node.isOpen { trim(node) }
      case 4...12:
        if let node = anyNode, node.isOpen {
          for _ in 0...random.below(5) { append(node) }
        }
      case 13: if let node = anyNode, node.isOpen { read(node) }
      case 14 where random.oneIn(8): pass(.seconds(random.below(25)))
      default: pass(.microseconds(random.below(8000)))
      }
    }
    pass(.seconds(60))
    finish()
  }

  /// Usually the newest owner, and occasionally a fenced one.
  private var anyNode: Node? {
    guard !nodes.isEmpty else { return nil }
    return random.oneIn(4) ? nodes[random.below(nodes.count)] : nodes.last
  }

  private func makeStore(_ loop: TestExecutor, _ logs: SimReplicatedLogs) -> JetStreamStore {
    var options = JetStreamOptions()
    options.messageBytes = 400
    options.frameBytesMax = 1000
    options.stateEveryBytes = 1500
    options.stateAfterTrimBytes = 500
    options.recentBytesMax = 600
    options.historyBytesMax = 900
    options.fetchBytes = 800
    return JetStreamStore(
      WatchedLogs(logs, bug), options: options, loops: [loop], readers: [loop],
      time: scheduler.time, random: Random(seed: random.next()))
  }

  /// - Parameter former: the owner whose store is reused, or nil to create a new node.
  private func takeOver(on former: Node?) {
    lastEpoch += 1
    takeovers += 1
    let loop = former?.loop ?? scheduler.executor("loop-\(lastEpoch)")
    let node = Node(
      self, former?.store ?? makeStore(loop, SimReplicatedLogs(servers, faults: .rough)), loop,
      epoch: Epoch(lastEpoch))
    nodes.append(node)
    if nodes.count > 6 { nodes.removeFirst() }
    open(node)
  }

  private func open(_ node: Node) {
    let held = Confined(node, to: node.loop)
    scheduler.asCurrent(node.loop) {
      node.store.open(Self.shard, epoch: node.epoch, client: node) { result in
        let node = held.value
        guard case .success(let recovery) = result else { return node.openError = "\(result)" }
        node.isOpen = true
        node.tail = recovery.summary.tail
        node.durable = node.tail
        node.earliest = recovery.summary.earliest
        node.time = max(node.time, recovery.lastTimestamp)
        node.simulation.compare(recovery.summary, foundBy: node.epoch)
      }
    }
  }

  private func append(_ node: Node) {
    let number = outcomes.count
    outcomes[number] = .open
    var builder = FrameBuilder(
      extras: .producer("p\(number % 3)", UInt64(number)), valuesBytesHint: 16)
    Array("\(number)".utf8).withUnsafeBytes { builder.appendPlain($0) }
    let frame = builder.finish().seal(
      shard: Self.shard, baseOffset: node.tail, epoch: node.epoch, timestamp: node.time)
    node.pending.append((number, node.tail))
    node.tail = frame.endOffset
    scheduler.asCurrent(node.loop) { node.store.append(frame) }
  }

  private func trim(_ node: Node) {
    guard !node.isTrimming, node.durable > node.earliest else { return }
    let count = node.durable.distance(from: node.earliest)
    let before = node.earliest + random.below(count + 1)
    maybeTrimmed = max(maybeTrimmed, before)
    node.isTrimming = true
    scheduler.asCurrent(node.loop) {
      node.store.trim(Self.shard, before: before, epoch: node.epoch)
    }
  }

  private func release(_ node: Node) {
    // Do not release a shard that a later owner on the same node has opened.
    guard nodes.last(where: { $0.store === node.store }) === node else { return }
    node.isOpen = false
    scheduler.asCurrent(node.loop) { node.store.release(Self.shard) {} }
  }

  private func read(_ node: Node) {
    guard node.durable > node.earliest else { return }
    let from = node.earliest + random.below(node.durable.distance(from: node.earliest))
    let simulation = Confined(self, to: node.loop)
    scheduler.asCurrent(node.loop) {
      node.store.read(Self.shard, from: from, bytesMax: 500, on: node.loop) { outcome in
        switch outcome {
        case .frames(let chunk): simulation.value.compare(chunk)
        case .trimmed, .atTail, .failed(.fenced), .failed(.lost), .failed(.gone): break
        case .failed, .beyondTail: simulation.value.check(false, "read from \(from): \(outcome)")
        }
      }
    }
  }

  // MARK: Checks

  fileprivate func check(_ holds: Bool, _ what: @autoclosure () -> String) {
    if !holds, violation == nil { violation = what() }
  }

  fileprivate func acknowledge(_ number: Int, at offset: Offset) {
    let other = acknowledged[offset]
    check(other == nil, "\(number) and \(other ?? 0) were both acknowledged at \(offset)")
    acknowledged[offset] = number
    outcomes[number] = .acknowledged(offset)
  }

  /// A new owner must see everything that was acknowledged to earlier epochs.
  private func compare(_ found: ShardSummary, foundBy epoch: Epoch) {
    for (former, known) in received where former < epoch {
      check(found.earliest >= known.earliest, "\(epoch) does not know a trim of \(former)")
      check(found.tail >= known.tail, "\(epoch) has fewer records than \(former)")
    }
  }

  private func compare(_ chunk: FrameChunk) {
    chunk.forEachRecord(from: chunk.start) { record in
      let number = Int(String(decoding: record.value, as: UTF8.self))!
      if let known = acknowledged[record.offset] {
        check(known == number, "read \(number) at \(record.offset), acknowledged was \(known)")
      }
      if case .none? = outcomes[number] { check(false, "\(number) had no effect, and can be read") }
      return violation == nil
    }
  }

  /// Opens the shard without faults, and then reads all records from replicas that have gaps.
  private func finish() {
    guard violation == nil else { return }
    lastEpoch += 1
    let loop = scheduler.executor("last")
    let logs = SimReplicatedLogs(servers)
    let node = Node(self, makeStore(loop, logs), loop, epoch: Epoch(lastEpoch))
    open(node)
    pass(.seconds(5))
    guard node.isOpen else { return check(false, "the last owner: \(node.openError)") }
    check(node.earliest <= maybeTrimmed, "trimmed up to \(node.earliest)")
    var faults = SimLogFaults()
    faults.holedReads = 3
    logs.change(faults)
    var seen: [Int: Offset] = [:]
    var next = node.earliest
    while next < node.durable, violation == nil {
      let response = Box<ReadOutcome>()
      scheduler.on(loop) {
        node.store.read(Self.shard, from: next, bytesMax: 700, on: loop) { response.set($0) }
      }
      pass(.seconds(3))
      // An owner may have purged a full log and then stopped before it wrote the trim.
      if case .trimmed(let earliest)? = response.value, next == node.earliest {
        check(earliest <= maybeTrimmed, "gone up to \(earliest)")
        node.earliest = earliest
        next = earliest
        continue
      }
      guard case .frames(let chunk)? = response.value else {
        return check(
          false, "the last read from \(next): \(response.value?.name ?? "no reply")")
      }
      compare(chunk)
      chunk.forEachRecord(from: next) { record in
        let number = Int(String(decoding: record.value, as: UTF8.self))!
        check(seen[number] == nil, "\(number) is there twice")
        seen[number] = record.offset
        return true
      }
      next = chunk.end
    }
    for (offset, number) in acknowledged where offset >= node.earliest {
      check(seen[number] == offset, "\(number) was acknowledged at \(offset) and is lost")
    }
  }
}
