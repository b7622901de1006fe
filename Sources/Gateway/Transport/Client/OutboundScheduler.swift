// Limits concurrent requests in total and per origin, and serves waiting origins in round-robin order.
import DequeModule
import Wire

/// Only makes decisions. The caller starts the requests.
///
/// Invariants: at most `callsMax` requests are in flight, and every origin in `turns` is below its own limit.
struct OutboundScheduler {
  enum Arrival { case start, wait, busy }

  private final class Origin {
    var inFlight = 0
    var waiting: Deque<OutboundCall> = []
    /// Whether the origin is in `turns`.
    var hasTurn = false
    var isIdle: Bool { inFlight == 0 && waiting.isEmpty }
  }

  private let callsMax: Int
  private let callsPerOriginMax: Int
  private let waitingMax: Int
  private var origins: [String: Origin] = [:]
  /// The number of origins that remained when idle ones were last removed.
  private var originsKept = 0
  /// The origins that have waiting requests and are below their own limit, in round-robin order.
  private var turns: Deque<Origin> = []
  private(set) var inFlight = 0
  private(set) var waiting = 0

  init(callsMax: Int, callsPerOriginMax: Int, waitingMax: Int) {
    self.callsMax = callsMax
    self.callsPerOriginMax = callsPerOriginMax
    self.waitingMax = waitingMax
  }

  mutating func arrive(_ call: OutboundCall) -> Arrival {
    let origin = origin(of: call)
    if inFlight < callsMax, origin.inFlight < callsPerOriginMax, origin.waiting.isEmpty,
      turns.isEmpty
    {
      origin.inFlight += 1
      inFlight += 1
      return .start
    }
    guard waiting < waitingMax else { return .busy }
    origin.waiting.append(call)
    waiting += 1
    giveTurn(origin)
    return .wait
  }

  /// Frees the slot of a request that has completed or was cancelled.
  mutating func ended(_ call: OutboundCall) {
    let origin = origin(of: call)
    precondition(origin.inFlight > 0 && inFlight > 0, "a request ended without having started")
    origin.inFlight -= 1
    inFlight -= 1
    giveTurn(origin)
  }

  /// Returns the next waiting request that may start.
  mutating func next() -> OutboundCall? {
    checkInvariants()
    while inFlight < callsMax, let origin = turns.popFirst() {
      origin.hasTurn = false
      guard let call = origin.waiting.popFirst() else { continue }
      origin.inFlight += 1
      inFlight += 1
      waiting -= 1
      giveTurn(origin)
      return call
    }
    return nil
  }

  /// Removes a waiting request. Returns false if it was not waiting.
  mutating func withdraw(_ call: OutboundCall) -> Bool {
    guard let origin = origins[call.request.target.origin],
      let entry = origin.waiting.firstIndex(where: { $0 === call })
    else { return false }
    origin.waiting.remove(at: entry)
    waiting -= 1
    return true
  }

  mutating func withdrawAll() -> [OutboundCall] {
    let all = origins.values.flatMap { $0.waiting }
    origins = origins.filter { $0.value.inFlight > 0 }
    for origin in origins.values {
      origin.waiting = []
      origin.hasTurn = false
    }
    turns = []
    waiting = 0
    return all
  }

  private func checkInvariants() {
    guard Invariants.isEnabled else { return }
    precondition(inFlight <= max(callsMax, 0), "too many requests are in flight")
    precondition(turns.allSatisfy { $0.inFlight < callsPerOriginMax }, "a full origin has a turn")
  }

  private mutating func giveTurn(_ origin: Origin) {
    guard !origin.hasTurn, !origin.waiting.isEmpty, origin.inFlight < callsPerOriginMax
    else { return }
    origin.hasTurn = true
    turns.append(origin)
  }

  private mutating func origin(of call: OutboundCall) -> Origin {
    let name = call.request.target.origin
    if let origin = origins[name] { return origin }
    if origins.count >= 2 * originsKept + 1024 {
      origins = origins.filter { !$0.value.isIdle }
      originsKept = origins.count
    }
    let origin = Origin()
    origins[name] = origin
    return origin
  }
}
