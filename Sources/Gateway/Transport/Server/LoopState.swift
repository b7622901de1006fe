// The state that all connections of one event loop share: handlers, counters, timers, buffers and the flush queue.
import Logging
import NIOCore
import Synchronization
import Wire

/// One entry of the access log.
package struct AccessRecord: Sendable {
  package var method: String
  /// Excludes the query, which may contain a ticket.
  package var path: String
  package var status: Int
  /// The size of the response body, without framing.
  package var bodyBytes: Int
  /// The time from the end of the request head to the end of the response.
  package var duration: Duration
  package var requestID: String
}

/// The callbacks from `HTTPServer.Configuration`, which all event loops share.
struct TransportHooks: Sendable {
  var admit: @Sendable (RequestHead, Int?, () -> RequestOrigin) -> BufferedResponse?
  var isBulk: @Sendable (RequestHead) -> Bool
  var takesOpenBody: @Sendable (RequestHead) -> Bool = { _ in false }
  var awaitsBody: @Sendable (RequestHead) -> PendingBody = { _ in PendingBody() }
  var rejectedBody: @Sendable (RequestHead, TransportProblem, RequestOrigin) -> Void = { _, _, _ in
  }
  var render: @Sendable (TransportProblem, String) -> BufferedResponse
  var accessLog: (@Sendable (AccessRecord) -> Void)?
}

/// The totals over all event loops.
final class TransportTotals: Sendable {
  let connectionsOpen = Atomic<Int>(0)
}

final class LoopState {
  let eventLoop: any EventLoop
  let limits: TransportLimits
  let hooks: TransportHooks
  let logger: Logger
  let handle: (any Exchange) -> Void
  /// Nil if the server does not use TLS.
  let certificates: TLSCertificates?
  lazy var tlsMethod = TLSBIOMethod()
  lazy var http2 = HTTP2Library(isServer: true)
  lazy var http2Fields = HTTP2Fields()
  let http1HeaderCache = HeaderCache<HTTP1Head>()
  let http2HeaderCache = HeaderCache<HTTP2Head>()
  private let totals: TransportTotals
  /// The open connections that were rejected for exceeding the connection limit.
  private(set) var rejectedOpen = 0
  static let rejectedOpenMax = 256
  /// This loop's memory budget for request bodies.
  let heldBodyBytesMax: Int
  /// This loop's memory budget for unread responses.
  let heldAnswerBytesMax: Int
  var counters = TransportCounters()
  private(set) var isDraining = false
  /// The `date` header line, including its CRLF.
  private(set) var dateLine: [UInt8]
  private(set) var dateText: String
  /// SplitMix64 has a period of 2^64, so a loop never repeats a request ID.
  private var requestIDs: Random

  private(set) var connections: [UInt64: Connection] = [:]
  private var connectionIDs: UInt64 = 0
  /// The connections with unprocessed input. Those in `dirty` have output to flush.
  private var read: [Connection] = []
  private var dirty: [Connection] = []
  private var flushing: [Connection] = []
  private var isFlushScheduled = false
  /// Reusable buffers for responses and request bodies. The loop owns them, so that idle connections hold none.
  private var spareBuffers: [ByteBuffer] = []
  private static let spareBuffersMax = 512
  private static let spareBufferBytesMax = 8 << 10

  private var wheel = TimerWheel<(connection: UInt64, stamp: UInt64)>(slots: 256)
  private var isTicking = false
  private let tickNanoseconds: Int64
  private var whenEmpty: (() -> Void)?

  /// The chunk that ends a chunked body.
  let lastChunk = ByteBuffer(string: "0\r\n\r\n")

  init(
    eventLoop: any EventLoop, totals: TransportTotals, limits: TransportLimits,
    hooks: TransportHooks, certificates: TLSCertificates?, logger: Logger, heldBodyBytesMax: Int,
    heldAnswerBytesMax: Int, requestIDSeed: UInt64, handle: @escaping (any Exchange) -> Void
  ) {
    self.eventLoop = eventLoop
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

  /// Returns an error if `bytes` more of unread responses would exceed the budget.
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

  /// Registers a connection. Returns false if it exceeds the connection limit.
  func opened(_ connection: Connection) -> Bool {
    connections[connection.id] = connection
    let open = totals.connectionsOpen.add(1, ordering: .relaxed).newValue
    if open > limits.connectionsMax {
      rejectedOpen += 1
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

  func closed(_ connection: Connection, wasRejected: Bool) {
    guard connections.removeValue(forKey: connection.id) != nil else { return }
    totals.connectionsOpen.subtract(1, ordering: .relaxed)
    if wasRejected { rejectedOpen -= 1 } else { counters.connectionsOpen -= 1 }
    if connections.isEmpty { whenEmpty?() }
  }

  /// Closes every connection gracefully, and calls `done` once none is left.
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

  // MARK: Batched input and output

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
      for connection in flushing { connection.processIncoming() }
      flushing.removeAll(keepingCapacity: true)
      // Flush after the tasks that the handlers have queued, so that the disk works while responses are being sent.
      return eventLoop.assumeIsolated().execute { self.flush() }
    }
    isFlushScheduled = false
    swap(&dirty, &flushing)
    for connection in flushing { connection.flush() }
    flushing.removeAll(keepingCapacity: true)
  }

  /// Returns an empty buffer, from the pool if possible.
  func takeBuffer(room: Int = 1024) -> ByteBuffer {
    guard room <= Self.spareBufferBytesMax, var buffer = spareBuffers.popLast() else {
      return ByteBufferAllocator().buffer(capacity: room)
    }
    buffer.clear(minimumCapacity: room)
    return buffer
  }

  /// Returns a buffer to the pool once its contents are no longer needed.
  func keep(_ buffer: ByteBuffer) {
    if spareBuffers.count < Self.spareBuffersMax,
      (1...Self.spareBufferBytesMax).contains(buffer.capacity)
    {
      spareBuffers.append(buffer)
    }
  }

  // MARK: Timers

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

  /// Schedules a call of `connection.due(stamp:)` for about `tick`, and returns the actual tick.
  func schedule(_ connection: Connection, stamp: UInt64, at tick: UInt64) -> UInt64 {
    wheel.add((connection.id, stamp), at: tick)
  }

  private func ticked() {
    dateText = DateText.text(secondsSince1970: DateText.now())
    dateLine = DateText.headerLine(dateText)
    for entry in wheel.advance() { connections[entry.connection]?.due(stamp: entry.stamp) }
  }
}
