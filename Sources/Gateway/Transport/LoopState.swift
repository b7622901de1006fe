// What all connections of one event loop share: handlers, counters, the clock's ticks, and who has something to flush.
import Logging
import NIOCore
import Synchronization
import Wire

/// One line of an access log.
public struct AccessRecord: Sendable {
  public var method: String
  /// Without the query, which may hold a ticket.
  public var path: String
  public var status: Int
  /// The answer's body, without framing.
  public var bodyBytes: Int
  /// From the complete head to the end of the answer.
  public var duration: Duration
  public var requestID: String
}

/// What the transport asks of those who use it; shared by all loops.
struct TransportHooks: Sendable {
  var admit: @Sendable (RequestHead, Int?, () -> RequestOrigin) -> Answer?
  var isBulk: @Sendable (RequestHead) -> Bool
  var takesOpenBody: @Sendable (RequestHead) -> Bool = { _ in false }
  var render: @Sendable (TransportProblem, String) -> Answer
  var accessLog: (@Sendable (AccessRecord) -> Void)?
}

/// What loops share: how many connections are open, and the counters as each loop last published them.
final class TransportTotals: Sendable {
  let connectionsOpen = Atomic<Int>(0)
  private let published: Mutex<[TransportCounters]>

  init(loops: Int) { published = Mutex(Array(repeating: TransportCounters(), count: loops)) }

  func publish(_ counters: TransportCounters, loop: Int) {
    published.withLock { $0[loop] = counters }
  }

  var counters: TransportCounters {
    published.withLock { $0.reduce(into: TransportCounters()) { $0 += $1 } }
  }
}

final class LoopState {
  let eventLoop: any EventLoop
  let limits: TransportLimits
  let hooks: TransportHooks
  let logger: Logger
  let handle: (any Exchange) -> Void
  /// Nil where the server speaks in clear.
  let certificates: TLSCertificates?
  lazy var tlsMethod = TLSBIOMethod()
  lazy var http2 = HTTP2Library(isServer: true)
  lazy var http2Fields = HTTP2Fields()
  let http1Heads = KnownHeads<HTTP1Head>()
  let http2Heads = KnownHeads<HTTP2Head>()
  private let index: Int
  private let totals: TransportTotals
  /// Connections that are being told that there are too many.
  private(set) var refusedOpen = 0
  static let refusedOpenMax = 256
  /// The budget of body bytes of this loop alone.
  let heldBodyBytesMax: Int
  /// And of answers that wait.
  let heldAnswerBytesMax: Int
  var counters = TransportCounters()
  private(set) var isDraining = false
  /// `date: …` and CRLF.
  private(set) var dateLine: [UInt8]
  private(set) var dateText: String
  /// SplitMix64 from a random start repeats no number within 2^64.
  private var requestIDs: Random

  private(set) var connections: [UInt64: Connection] = [:]
  private var connectionIDs: UInt64 = 0
  /// Those that have read something which is not looked at yet, and those that have something to send.
  private var read: [Connection] = []
  private var dirty: [Connection] = []
  private var flushing: [Connection] = []
  private var isFlushScheduled = false
  /// Answers were sent from them, or bodies gathered in them. They are the loop's, for an idle connection holds none.
  private var spareBuffers: [ByteBuffer] = []
  private static let spareBuffersMax = 512
  private static let spareBufferBytesMax = 8 << 10

  private var wheel = TimerWheel<(connection: UInt64, stamp: UInt64)>(slots: 256)
  private var isTicking = false
  private let tickNanoseconds: Int64
  private var whenEmpty: (() -> Void)?

  /// The last chunk of a body.
  let lastChunk = ByteBuffer(string: "0\r\n\r\n")

  init(
    eventLoop: any EventLoop, index: Int, totals: TransportTotals, limits: TransportLimits,
    hooks: TransportHooks, certificates: TLSCertificates?, logger: Logger, heldBodyBytesMax: Int,
    heldAnswerBytesMax: Int, requestIDSeed: UInt64, handle: @escaping (any Exchange) -> Void
  ) {
    self.eventLoop = eventLoop
    self.index = index
    self.totals = totals
    self.limits = limits
    self.hooks = hooks
    self.certificates = certificates
    self.logger = logger
    self.heldBodyBytesMax = heldBodyBytesMax
    self.heldAnswerBytesMax = heldAnswerBytesMax
    self.handle = handle
    requestIDs = Random(seed: requestIDSeed)
    dateText = DateText.text(secondsSince1970: DateText.now())
    dateLine = DateText.headerLine(dateText)
    tickNanoseconds = limits.tick.nanoseconds
  }

  func nextRequestID() -> UInt64 { requestIDs.next() }

  /// Why `bytes` more of untaken answers are too many; nil if they are not.
  func refusal(ofHolding bytes: Int) -> TransportProblem? {
    guard counters.heldAnswerBytes + bytes > heldAnswerBytesMax else { return nil }
    return .tooManyAnswers(bytesMax: heldAnswerBytesMax)
  }

  /// Whether request bodies use more than half of their budget.
  var isBodyMemoryShort: Bool { counters.heldBodyBytes > heldBodyBytesMax / 2 }

  // MARK: Connections

  func nextConnectionID() -> UInt64 {
    connectionIDs += 1
    return connectionIDs
  }

  /// Takes a connection in. Returns whether there was room for it.
  func opened(_ connection: Connection) -> Bool {
    connections[connection.id] = connection
    let open = totals.connectionsOpen.add(1, ordering: .relaxed).newValue
    if open > limits.connectionsMax {
      refusedOpen += 1
      counters.connectionsRefused += 1
      return false
    }
    counters.connectionsOpen += 1
    counters.connectionsTotal += 1
    return true
  }

  /// Whether rejected connections hold so many descriptors that the listener may soon have to pause.
  var hasManyRejected: Bool {
    totals.connectionsOpen.load(ordering: .relaxed) - limits.connectionsMax
      > limits.rejectedConnectionsMax / 4
  }

  func closed(_ connection: Connection, wasRefused: Bool) {
    guard connections.removeValue(forKey: connection.id) != nil else { return }
    totals.connectionsOpen.subtract(1, ordering: .relaxed)
    if wasRefused { refusedOpen -= 1 } else { counters.connectionsOpen -= 1 }
    if connections.isEmpty { whenEmpty?() }
  }

  /// Tells every connection to finish what is in flight; `done` is called once none is left.
  func drain(_ done: @escaping () -> Void) {
    isDraining = true
    whenEmpty = { [unowned self] in
      whenEmpty = nil
      done()
    }
    for connection in Array(connections.values) { connection.drain() }
    if connections.isEmpty { whenEmpty?() }
  }

  func closeAll() {
    for connection in Array(connections.values) { connection.abort() }
  }

  // MARK: Requests and answers, once a tick of the loop

  func markDirty(_ connection: Connection) {
    dirty.append(connection)
    scheduleFlush()
  }

  func markRead(_ connection: Connection) {
    read.append(connection)
    scheduleFlush()
  }

  private func scheduleFlush() {
    if isFlushScheduled { return }
    isFlushScheduled = true
    eventLoop.assumeIsolated().execute { self.flush() }
  }

  private func flush() {
    if !read.isEmpty {
      swap(&read, &flushing)
      for connection in flushing { connection.takeIncoming() }
      flushing.removeAll(keepingCapacity: true)
      // Behind what the handlers have asked for: the disk is at work while the answers go out.
      return eventLoop.assumeIsolated().execute { self.flush() }
    }
    isFlushScheduled = false
    swap(&dirty, &flushing)
    for connection in flushing { connection.flush() }
    flushing.removeAll(keepingCapacity: true)
  }

  /// An empty buffer for answers or a body.
  func takeBuffer(room: Int = 1024) -> ByteBuffer {
    guard room <= Self.spareBufferBytesMax, var buffer = spareBuffers.popLast() else {
      return ByteBufferAllocator().buffer(capacity: room)
    }
    buffer.clear(minimumCapacity: room)
    return buffer
  }

  /// Takes back one whose bytes are not needed any more.
  func keep(_ buffer: ByteBuffer) {
    if spareBuffers.count < Self.spareBuffersMax,
      (1...Self.spareBufferBytesMax).contains(buffer.capacity)
    {
      spareBuffers.append(buffer)
    }
  }

  /// Writes a line of the access log, if there is one.
  func log(
    _ request: RequestHead, _ status: Int, _ bodyBytes: Int, _ receivedAt: NIODeadline,
    _ requestID: () -> String
  ) {
    guard let log = hooks.accessLog else { return }
    log(
      AccessRecord(
        method: request.method, path: request.path, status: status, bodyBytes: bodyBytes,
        duration: .nanoseconds((NIODeadline.now() - receivedAt).nanoseconds),
        requestID: requestID()))
  }

  // MARK: Time

  func ticks(_ duration: Duration) -> UInt64 { limits.ticks(duration) }

  var tick: UInt64 { wheel.now }

  func startTicking() {
    isTicking = true
    scheduleTick()
  }

  func stopTicking() { isTicking = false }

  private func scheduleTick() {
    eventLoop.assumeIsolated().scheduleTask(in: .nanoseconds(tickNanoseconds)) {
      guard self.isTicking else { return }
      self.ticked()
      self.scheduleTick()
    }
  }

  /// Calls `connection.due(stamp)` at `tick` or a little later. Returns when that will be.
  func schedule(_ connection: Connection, stamp: UInt64, at tick: UInt64) -> UInt64 {
    wheel.add((connection.id, stamp), at: tick)
  }

  private func ticked() {
    dateText = DateText.text(secondsSince1970: DateText.now())
    dateLine = DateText.headerLine(dateText)
    totals.publish(counters, loop: index)
    for entry in wheel.advance() { connections[entry.connection]?.due(stamp: entry.stamp) }
  }
}

// MARK: - Deadlines
//
// Coarse deadlines of many connections in one ring: setting one costs an array append, and no timer of the loop's.

/// Entries that fall due at ticks. A deadline beyond the ring's horizon falls due at the horizon; whoever set it then
/// sets it again.
///
/// Entries are never taken out: whoever owns one marks it stale by its `stamp`.
struct TimerWheel<Entry> {
  private var slots: [[Entry]]
  /// The next tick to be looked at.
  private(set) var now: UInt64 = 0

  /// - Parameter slots: the horizon in ticks; a power of two.
  init(slots count: Int) {
    precondition(count > 1 && count & (count - 1) == 0, "\(count) slots are no power of two")
    slots = Array(repeating: [], count: count)
  }

  /// Adds `entry`, due at `tick` but no sooner than the next tick. Returns the tick at which it will fall due.
  @discardableResult
  mutating func add(_ entry: Entry, at tick: UInt64) -> UInt64 {
    let due = min(max(tick, now + 1), now + UInt64(slots.count) - 1)
    slots[Int(due) & (slots.count - 1)].append(entry)
    return due
  }

  /// Moves on by one tick and gives what falls due.
  mutating func advance() -> [Entry] {
    now += 1
    let slot = Int(now) & (slots.count - 1)
    let due = slots[slot]
    slots[slot] = []
    return due
  }
}

// MARK: - Counters
//
// What a loop's transport has counted: plain integers of one loop, added up when somebody asks.

public struct TransportCounters: Sendable, Equatable {
  public var connectionsOpen = 0
  public var connectionsTotal = 0
  /// Turned away because `connectionsMax` was reached.
  public var connectionsRefused = 0
  public var requestsHTTP1 = 0
  public var requestsHTTP2 = 0
  public var bytesIn = 0
  public var bytesOut = 0
  /// Requests refused by the transport itself.
  public var requestsRefused = 0
  /// HTTP/2 streams that the peer reset.
  public var streamsReset = 0
  /// Connections that ended with requests unanswered, by error, by time limit or for flooding.
  public var connectionsBroken = 0
  public var tlsHandshakesFailed = 0
  /// Bytes of bodies being received or not yet answered.
  public var heldBodyBytes = 0
  /// Bytes of large answers that peers have not taken.
  public var heldAnswerBytes = 0

  public init() {}

  public static func += (sum: inout Self, other: Self) {
    sum.connectionsOpen += other.connectionsOpen
    sum.connectionsTotal += other.connectionsTotal
    sum.connectionsRefused += other.connectionsRefused
    sum.requestsHTTP1 += other.requestsHTTP1
    sum.requestsHTTP2 += other.requestsHTTP2
    sum.bytesIn += other.bytesIn
    sum.bytesOut += other.bytesOut
    sum.requestsRefused += other.requestsRefused
    sum.streamsReset += other.streamsReset
    sum.connectionsBroken += other.connectionsBroken
    sum.tlsHandshakesFailed += other.tlsHandshakesFailed
    sum.heldBodyBytes += other.heldBodyBytes
    sum.heldAnswerBytes += other.heldAnswerBytes
  }
}
