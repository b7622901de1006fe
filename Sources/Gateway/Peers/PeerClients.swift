// The client for calls to other cluster nodes over HTTP/2.
import Engine
import Logging
import NIOCore
import Synchronization
import Wire

/// The address of a node's HTTP listener.
public struct PeerAddress: Sendable, Hashable, CustomStringConvertible {
  /// An IP address or host name. An IPv6 address has no brackets.
  public var host: String
  public var port: Int
  public var isTLS: Bool
  public init(host: String, port: Int, isTLS: Bool) {
    self.host = host
    self.port = port
    self.isTLS = isTLS
  }

  /// The address as a URL, such as `https://10.0.0.7:8420`.
  public var description: String { (isTLS ? "https://" : "http://") + authority }
  var authority: String { (host.contains(":") ? "[\(host)]" : host) + ":\(port)" }
}

/// Each event loop has its own connection to each node that it calls, so a call never changes threads.
public final class PeerClients: PeerNetwork {
  let directory: PeerDirectory
  private let loops: [ObjectIdentifier: Confined<PeerLoop>]
  /// Serves callers whose executor is not an event loop.
  private let anyLoop: Confined<PeerLoop>

  /// - Parameters:
  ///   - node: the local node.
  ///   - executors: the event loops that make calls. There must be at least one.
  public init(
    as node: NodeID, secret: PeerSecret, on executors: [EventLoopExecutor], logger: Logger
  ) {
    precondition(!executors.isEmpty, "calls need an event loop")
    let directory = PeerDirectory(node, secret)
    self.directory = directory
    let created = executors.map { Confined(PeerLoop($0.eventLoop, directory, logger), to: $0) }
    loops = Dictionary(
      uniqueKeysWithValues: zip(executors.map { ObjectIdentifier($0.eventLoop) }, created))
    anyLoop = created[0]
  }

  /// Replaces the addresses of all other nodes, and may be called from any thread. Calls in flight to a node that is no
  /// longer listed fail with `.lost`.
  public func know(_ nodes: [NodeID: PeerAddress]) {
    directory.write(nodes)
    for loop in loops.values { loop.executor.execute { loop.value.addressesChanged() } }
  }

  /// Replaces the cluster keys. Connections stay open, except that incoming ones that authenticated with a removed key
  /// are closed within minutes.
  public func use(_ secret: PeerSecret) { directory.secret = secret }

  /// Closes every connection and fails all pending calls. Returns once every event loop has done so.
  public func stop() async {
    directory.write([:])
    for loop in loops.values {
      await withCheckedContinuation { continuation in
        loop.executor.execute {
          loop.value.addressesChanged()
          continuation.resume()
        }
      }
    }
  }

  /// Returns the connections of `executor`'s event loop, or those of `anyLoop` if it has none.
  func loop(of executor: any Executor) -> Confined<PeerLoop> {
    guard let executor = executor as? EventLoopExecutor else { return anyLoop }
    return loops[ObjectIdentifier(executor.eventLoop)] ?? anyLoop
  }

  // MARK: Calls

  public func call(
    _ node: NodeID, _ message: ByteBuffer, within time: Duration, on executor: any Executor,
    reply: @escaping @Sendable (Result<ByteBuffer, PeerError>) -> Void
  ) {
    let loop = loop(of: executor)
    let deadline = NIODeadline.now() + TimeAmount(time)
    loop.executor.run {
      let call = PeerCall(PeerPath.call, message, deadline: deadline) { result in
        executor.run { reply(result) }
      }
      loop.value.gather(call, for: node)
    }
  }

  public func stream(
    _ node: NodeID, _ message: ByteBuffer, on executor: any Executor,
    receive: @escaping @Sendable (PeerEvent) -> Void
  ) -> PeerStream {
    let loop = loop(of: executor)
    let handle = Confined(StreamHandle(), to: loop.executor)
    loop.executor.execute {
      if handle.value.isCancelled { return }
      let feed = PeerStreamCall(PeerPath.stream, message, deadline: .distantFuture) { event in
        executor.run { receive(event) }
      }
      handle.value.feed = feed
      loop.value.send(feed, to: node)
    }
    return PeerStream { loop.executor.run { handle.value.cancel() } }
  }

  private final class StreamHandle {
    weak var feed: PeerStreamCall?
    private(set) var isCancelled = false

    func cancel() {
      isCancelled = true
      feed?.cancel()
    }
  }
}

// MARK: - Directory
//
// The local node's identity and credentials, and the other nodes' addresses. Shared by all event loops.

final class PeerDirectory: Sendable {
  private struct State {
    var addresses: [NodeID: PeerAddress] = [:]
    /// The nodes for which the last connection attempt failed.
    var unreached: Set<NodeID> = []
    var secret: PeerSecret
    var certificates: TLSCertificates?
  }

  /// The local node.
  let node: NodeID
  private let state: Mutex<State>

  init(_ node: NodeID, _ secret: PeerSecret) {
    self.node = node
    state = Mutex(State(secret: secret))
  }

  func write(_ addresses: [NodeID: PeerAddress]) {
    state.withLock { state in
      state.unreached.formIntersection(addresses.keys)
      state.addresses = addresses
    }
  }
  func address(of node: NodeID) -> PeerAddress? { state.withLock { $0.addresses[node] } }

  /// Records a node's reachability and returns whether it changed, so that only one event loop logs the change.
  func record(_ node: NodeID, isReached: Bool) -> Bool {
    state.withLock { state in
      if isReached { return state.unreached.remove(node) != nil }
      return state.addresses[node] != nil && state.unreached.insert(node).inserted
    }
  }

  var secret: PeerSecret {
    get { state.withLock { $0.secret } }
    set { state.withLock { $0.secret = newValue } }
  }

  /// This server's certificates, for calling nodes that use TLS.
  var certificates: TLSCertificates? {
    get { state.withLock { $0.certificates } }
    set { state.withLock { $0.certificates = newValue } }
  }
}

// MARK: - Peer link
//
// One event loop's connection to one node, with reconnection and a queue for requests that wait for it.

final class PeerLink {
  let node: NodeID
  let address: PeerAddress
  private unowned let loop: PeerLoop
  private var current: PeerConnection?
  /// Connections that accept no new requests but are finishing those in flight.
  private var retiring: [PeerConnection] = []
  private var bundle = PeerBundle()
  private var waiting: [PeerTransfer] = []
  private var waitingBytes = 0
  /// The number of consecutive failed connection attempts.
  private var failures = 0
  private var nextAttempt = NIODeadline.uptimeNanoseconds(0)

  private static let waitingMax = 10_000
  private static let waitingBytesMax = 128 << 20
  private static let backoff = Backoff(from: .milliseconds(50), upTo: .seconds(1))

  init(_ node: NodeID, at address: PeerAddress, on loop: PeerLoop) {
    self.node = node
    self.address = address
    self.loop = loop
  }

  /// Whether any timeout needs to be checked.
  var isBusy: Bool {
    if !waiting.isEmpty || !bundle.calls.isEmpty { return true }
    if let current, !current.isReady || !current.session.isIdle { return true }
    return !retiring.isEmpty
  }

  /// Sends the pending bundle first, so that requests leave in order.
  func send(_ transfer: PeerTransfer) {
    sendBundle()
    sendAlone(transfer)
  }

  /// Adds `call` to the current bundle if possible, and otherwise sends it on its own.
  func gather(_ call: PeerCall) {
    if !bundle.hasRoom(for: call) { sendBundle() }
    guard current?.supportsBundles == true, bundle.hasRoom(for: call) else { return send(call) }
    if bundle.calls.isEmpty { loop.eventLoop.assumeIsolated().execute { self.sendBundle() } }
    bundle.add(call)
  }

  private func sendBundle() {
    if bundle.calls.isEmpty { return }
    let transfer = bundle.transfer
    bundle = PeerBundle()
    sendAlone(transfer)
  }

  private func sendAlone(_ transfer: PeerTransfer) {
    if let current, current.isReady, !current.session.isRetiring {
      return current.session.send(transfer)
    }
    guard waiting.count < Self.waitingMax,
      waitingBytes + transfer.bodyBytes <= Self.waitingBytesMax
    else { return loop.reject(transfer, "too much data is queued for the connection to the peer") }
    waiting.append(transfer)
    waitingBytes += transfer.bodyBytes
    connect()
  }

  private func connect() {
    guard current == nil, !waiting.isEmpty, NIODeadline.now() >= nextAttempt else { return }
    let connection = PeerConnection(self, on: loop)
    current = connection
    connection.open()
  }

  private func takeWaiting() -> [PeerTransfer] {
    let taken = waiting
    waiting = []
    waitingBytes = 0
    return taken
  }

  func ticked(_ now: NIODeadline) {
    current?.ticked(now)
    for connection in retiring { connection.ticked(now) }
    if waiting.contains(where: { $0.isOver || $0.deadline <= now }) {
      let all = takeWaiting()
      waiting = all.filter { !$0.isOver && $0.deadline > now }
      waitingBytes = waiting.reduce(0) { $0 + $1.bodyBytes }
      for transfer in all where transfer.deadline <= now {
        transfer.end(.unreachable("timed out connecting to \(node)"))
      }
    }
    connect()
  }

  // MARK: Connection events

  func ready(_ connection: PeerConnection) {
    failures = 0
    if loop.directory.record(node, isReached: true) {
      loop.logger.notice("a peer node is reachable over HTTP again", metadata: ["other": "\(node)"])
    }
    for transfer in takeWaiting() where !transfer.isOver { send(transfer) }
  }

  func retired(_ connection: PeerConnection) {
    guard connection === current else { return }
    current = nil
    retiring.append(connection)
    connect()
  }

  func closed(_ connection: PeerConnection, _ reason: String, wasReady: Bool) {
    retiring.removeAll { $0 === connection }
    guard connection === current else { return }
    current = nil
    if wasReady { return connect() }
    if failures == 0, loop.directory.record(node, isReached: false) {
      loop.logger.warning(
        """
        a peer node is unreachable over HTTP, so requests for its resources fail on this node; if \
        the peer is running, check firewalls and its --advertise address
        """, metadata: ["other": "\(node)", "http": "\(address)", "reason": "\(reason)"])
    }
    failures += 1
    nextAttempt = .now() + TimeAmount(Self.backoff.delay(afterFailures: failures))
    // One failure fails all queued requests, because their callers know better whether a retry is worthwhile.
    for transfer in takeWaiting() { transfer.end(.unreachable("\(node): \(reason)")) }
  }

  /// Closes the link permanently, because the node has left or changed its address.
  func close(_ reason: String) {
    nextAttempt = .distantFuture
    for connection in retiring + [current].compactMap(\.self) { connection.close(reason) }
    let unsent = takeWaiting() + bundle.calls
    bundle = PeerBundle()
    for transfer in unsent { transfer.end(.unreachable(reason)) }
  }
}

// MARK: - Peer loop
//
// One event loop's links to all other nodes, and the timer that enforces their deadlines.

final class PeerLoop {
  let eventLoop: any EventLoop
  let logger: Logger
  let directory: PeerDirectory
  lazy var library = HTTP2Library(isServer: false)
  lazy var fields = HTTP2Fields()
  lazy var tlsMethod = TLSBIOMethod()
  private var links: [NodeID: PeerLink] = [:]
  private var isTicking = false

  /// The resolution of all deadlines.
  static let tick = TimeAmount.milliseconds(25)

  static func ticks(_ time: TimeAmount) -> Int { Int(time.nanoseconds / tick.nanoseconds) }

  init(_ eventLoop: any EventLoop, _ directory: PeerDirectory, _ logger: Logger) {
    self.eventLoop = eventLoop
    self.directory = directory
    self.logger = logger
  }

  func send(_ transfer: PeerTransfer, to node: NodeID) {
    link(for: transfer, to: node)?.send(transfer)
  }

  /// Sends a call to the other node's Engine, possibly in a bundle.
  func gather(_ call: PeerCall, for node: NodeID) { link(for: call, to: node)?.gather(call) }

  /// Fails `transfer` and returns nil if the node's address is unknown.
  private func link(for transfer: PeerTransfer, to node: NodeID) -> PeerLink? {
    guard let link = link(to: node) else {
      reject(transfer, "the address of \(node) is unknown")
      return nil
    }
    if !isTicking { scheduleTick() }
    return link
  }

  private func link(to node: NodeID) -> PeerLink? {
    if let link = links[node] { return link }
    guard let address = directory.address(of: node) else { return nil }
    let link = PeerLink(node, at: address, on: self)
    links[node] = link
    return link
  }

  /// Fails `transfer` asynchronously, so that its sender is not called back reentrantly.
  func reject(_ transfer: PeerTransfer, _ reason: String) {
    eventLoop.assumeIsolated().execute { transfer.end(.unreachable(reason)) }
  }

  /// Closes the links to nodes that have left or changed their address.
  func addressesChanged() {
    for (node, link) in links where directory.address(of: node) != link.address {
      links[node] = nil
      link.close("\(node) is no longer at this address")
    }
  }

  private func scheduleTick() {
    isTicking = true
    eventLoop.assumeIsolated().scheduleTask(in: Self.tick) { [self] in
      isTicking = false
      let now = NIODeadline.now()
      for link in Array(links.values) { link.ticked(now) }
      if links.values.contains(where: \.isBusy) { scheduleTick() }
    }
  }
}

// MARK: - Peer transfer

/// The method, target and headers of a request to another node.
struct PeerRequestHead {
  var method = "POST"
  /// The path and query.
  var target: String
  /// If nil, the called node's address is used.
  var authority: String?
  var headers = Headers()
}

/// One request to another node and its response. Subclasses process the response, and are never called from inside an
/// nghttp2 callback. Confined to its event loop.
class PeerTransfer {
  let head: PeerRequestHead
  let bodyBytes: Int
  /// The part of the request body that has not been sent yet.
  private(set) var body: ByteBuffer
  /// `.distantFuture` if the transfer has no time limit.
  let deadline: NIODeadline
  /// Nil before a connection has accepted the transfer, and after the transfer has ended.
  var session: PeerSession?
  var stream: Int32 = 0
  /// Whether the request head has been sent. After that, a failure leaves the outcome unknown.
  var isSent = false
  private(set) var isOver = false

  var status = 0
  var headers = Headers()
  /// The response bytes that have arrived and have not been consumed.
  var response = ByteBuffer()
  var responseBytesExpected: Int?
  var responseBytesSeen = 0
  /// Whether the whole response has arrived.
  var isResponseComplete = false
  var isWindowWide = false
  /// Events that have not been delivered to the subclass yet.
  var pendingEvents: Events = []

  struct Events: OptionSet {
    let rawValue: UInt8
    static let head = Events(rawValue: 1)
    static let body = Events(rawValue: 2)
    /// The response has no body.
    static let onlyHead = Events(rawValue: 4)
    static let end = Events(rawValue: 8)
  }
  var error: PeerError?

  /// Whether to collect the response headers.
  var keepsHeaders: Bool { false }
  /// Whether the flow-control window reopens as data arrives. If not, the subclass must call `session.consume`.
  var isEager: Bool { true }

  init(_ head: PeerRequestHead, _ body: ByteBuffer, deadline: NIODeadline) {
    self.head = head
    self.body = body
    bodyBytes = body.readableBytes
    self.deadline = deadline
  }

  func takeBody(_ count: Int) -> ByteBuffer {
    guard let slice = body.readSlice(length: count) else {
      preconditionFailure("\(count) bytes requested of \(body.readableBytes)")
    }
    return slice
  }

  /// Called once `session` and `stream` are set.
  func taken() {}
  /// Called once `status` and `headers` are set.
  func responseStarted(isWhole: Bool) {}
  /// Called when data has been appended to `response`.
  func responseDataArrived() {}
  /// Called once, as the last callback. A nil error means that the response is complete.
  func ended(_ error: PeerError?) {}

  func end(_ error: PeerError?) {
    if isOver { return }
    isOver = true
    session = nil
    body = ByteBuffer()
    ended(error)
  }

  /// Abandons the transfer without any further callbacks.
  func cancel() {
    if isOver { return }
    isOver = true
    session?.cancel(self)
    session = nil
    body = ByteBuffer()
  }

  func deliverEvents() {
    let pendingEvents = pendingEvents
    self.pendingEvents = []
    if pendingEvents.contains(.head), !isOver { responseStarted(isWhole: pendingEvents.contains(.onlyHead)) }
    if pendingEvents.contains(.body), !isOver { responseDataArrived() }
    if pendingEvents.contains(.end) { end(error) }
  }
}

/// A call with one request message and one response message.
final class PeerCall: PeerTransfer {
  private let reply: (Result<ByteBuffer, PeerError>) -> Void

  init(
    _ path: String, _ message: ByteBuffer, deadline: NIODeadline,
    reply: @escaping (Result<ByteBuffer, PeerError>) -> Void
  ) {
    self.reply = reply
    super.init(PeerRequestHead(target: path), message, deadline: deadline)
  }

  /// Completes a call that was sent in a bundle.
  func responded(by message: ByteBuffer) {
    (status, response) = (200, message)
    end(nil)
  }

  override func ended(_ error: PeerError?) {
    if let error {
      reply(.failure(error))
    } else if status == 200 {
      reply(.success(response))
    } else {
      // A processed message always gets status 200, so this one was rejected without any effect.
      reply(.failure(.unreachable("the peer rejected the message (status \(status))")))
    }
  }
}

/// A call with one request message and a stream of length-prefixed response messages.
final class PeerStreamCall: PeerTransfer {
  private let receive: (PeerEvent) -> Void
  static let messageBytesMax = 64 << 20

  init(
    _ path: String, _ message: ByteBuffer, deadline: NIODeadline,
    receive: @escaping (PeerEvent) -> Void
  ) {
    self.receive = receive
    super.init(PeerRequestHead(target: path), message, deadline: deadline)
  }

  override func responseDataArrived() {
    guard status == 200 else { return }
    while !isOver,
      let length = response.getInteger(
        at: response.readerIndex, endianness: .little, as: UInt32.self)
    {
      guard length <= Self.messageBytesMax else {
        session?.reset(self)
        return end(.lost("the peer sent an oversized message of \(length) bytes"))
      }
      let count = Int(length)
      guard response.readableBytes >= 4 + count else {
        reserve(4 + count)
        return
      }
      response.moveReaderIndex(forwardBy: 4)
      receive(.message(response.readSlice(length: count)!))
    }
    if response.readableBytes == 0 { response = ByteBuffer() }
  }

  /// Moves an incomplete message to its own buffer, because earlier messages are slices of the current one.
  private func reserve(_ count: Int) {
    if response.readerIndex == 0, response.capacity >= count { return }
    var buffer = ByteBufferAllocator().buffer(capacity: count)
    buffer.writeBuffer(&response)
    response = buffer
  }

  override func ended(_ error: PeerError?) {
    if error == nil, status != 200 {
      receive(.ended(.unreachable("the peer rejected the streaming request (status \(status))")))
    } else if error == nil, response.readableBytes > 0 {
      receive(.ended(.lost("the peer sent an incomplete message")))
    } else {
      receive(.ended(error))
    }
  }
}
