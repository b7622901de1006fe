// The expected state of one delivery cursor of a subscription, of each of its records, and of their leases.
import Engine
import Wire

final class DeliveryCursorModel {
  let shard: ShardModel
  let isReplay: Bool
  /// No record below this offset may be delivered.
  var start: Offset
  /// Every record from this offset onwards must be delivered until it is settled.
  private(set) var requiredFrom: Offset
  /// Whether the position is unknown, except that it is at most the shard's tail.
  var owedFromTail = false {
    didSet { learnTail() }
  }
  /// Records below this offset have been verified as settled and need no further checks.
  private(set) var explainedBelow: Offset
  private(set) var recordStates: [Offset: RecordState] = [:]
  /// The deliveries for each ordering key.
  private(set) var lines: [String: [Span]] = [:]

  /// The offsets with one ordering key that one lease holds, in delivery order.
  struct Span {
    var lease: LeaseID
    var offsets: [Offset]
  }

  init(_ shard: ShardModel, isReplay: Bool, start: Offset) {
    self.shard = shard
    self.isReplay = isReplay
    self.start = start
    requiredFrom = start
    explainedBelow = start
  }

  func learnTail() {
    guard owedFromTail else { return }
    requiredFrom = max(requiredFrom, shard.durableTail)
    explainedBelow = max(explainedBelow, requiredFrom)
  }

  func explained(below offset: Offset) { explainedBelow = max(explainedBelow, offset) }

  func recordState(of offset: Offset) -> RecordState {
    if let known = recordStates[offset] { return known }
    let created = RecordState(offset)
    recordStates[offset] = created
    return created
  }

  func add(_ offset: Offset, to line: String, _ lease: LeaseID) {
    if let last = lines[line]?.last, last.lease == lease {
      lines[line]![lines[line]!.count - 1].offsets.append(offset)
    } else {
      lines[line, default: []].append(Span(lease: lease, offsets: [offset]))
    }
  }

  func crashed() {
    for recordState in recordStates.values where recordState.settlesInFlight > 0 {
      recordState.settlesInFlight = 0
      recordState.mayBeSettled = true
    }
  }

  func loosen() {
    lines = [:]
    for recordState in recordStates.values {
      if recordState.ok != nil { recordState.mayBeSettled = true }
      recordState.ok = nil
      recordState.isExhausted = false
      recordState.newest = nil
      recordState.unit = nil
    }
  }
}

/// What the model knows about one record of one delivery cursor.
final class RecordState {
  struct Observation {
    var lease: LeaseID
    var number: UInt32
  }
  let offset: Offset
  /// The received delivery that has the latest lease.
  var newest: Observation?
  /// The lease whose settlement returned `ok`.
  var ok: LeaseID?
  /// The number of settlements that await a response.
  var settlesInFlight = 0
  /// Whether a settlement had an unknown outcome or overlapped a seek.
  var mayBeSettled = false
  /// Whether a request to terminate the record returned `ok`.
  var isExhausted = false
  /// The reasons given by all requests to terminate the record.
  var reasons: Set<String> = []
  /// The number of times that the record was found in the dead-letter stream.
  var deadLetters = 0
  /// The webhook batch that the record belongs to.
  var unit: LeaseModel?

  init(_ offset: Offset) { self.offset = offset }

  var isInBatch: Bool { unit != nil }
  var isExplained: Bool { ok != nil || mayBeSettled || settlesInFlight > 0 || deadLetters > 0 }

  func handleResult(_ lease: LeaseID, number: UInt32) {
    if let newest, lease.isBefore(newest.lease) { return }
    newest = Observation(lease: lease, number: number)
  }
}

/// The records of one delivery.
final class LeaseModel {
  struct Member {
    var track: UInt32
    var offset: Offset
    var line: String?
    var aliveUntil: Duration
    /// The most recently requested deadline.
    var extendedUntil: Duration?
  }
  let id: LeaseID
  let context: SubscriptionModel.RequestContext
  private let aliveUntil: Duration
  private(set) var members: [Member] = []
  /// Whether all or part of the lease may have ended before its deadline.
  var isLoose = false

  init(_ id: LeaseID, aliveUntil: Duration, context: SubscriptionModel.RequestContext) {
    self.id = id
    self.context = context
    self.aliveUntil = aliveUntil
  }

  func add(_ offset: Offset, on track: UInt32, line: String?) {
    members.append(Member(track: track, offset: offset, line: line, aliveUntil: aliveUntil))
  }

  func member(_ offset: Offset, on track: UInt32) -> Member? {
    members.first { $0.offset == offset && $0.track == track }
  }

  func holds(_ offset: Offset, on track: UInt32) -> Bool { member(offset, on: track) != nil }

  /// Returns the earliest time at which the record's lease can expire, by its own deadline or that of an earlier record
  /// with the same ordering key.
  func aliveUntil(_ offset: Offset, on track: UInt32) -> Duration? {
    guard let own = member(offset, on: track) else { return nil }
    guard let line = own.line else { return own.aliveUntil }
    return members.filter { $0.line == line && $0.offset <= offset }.map(\.aliveUntil).min()
  }

  func extend(_ offset: Offset, on track: UInt32, until: Duration) {
    guard let index = index(offset, on: track) else { return }
    members[index].aliveUntil = min(members[index].aliveUntil, until)
    members[index].extendedUntil = until
  }

  func extended(_ offset: Offset, on track: UInt32, until: Duration) {
    // The order in which the server applies concurrent extensions is unknown.
    guard let index = index(offset, on: track), members[index].extendedUntil == until else {
      return
    }
    members[index].aliveUntil = until
  }

  private func index(_ offset: Offset, on track: UInt32) -> Int? {
    members.firstIndex { $0.offset == offset && $0.track == track }
  }

  /// The lease's records as text, which identifies a batch.
  var text: String { members.map { "\($0.track):\($0.offset)" }.joined(separator: " ") }
}
