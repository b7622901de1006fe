// One event loop's connection to one node, with reconnection and a queue for requests that wait for it.
import Logging
import NIOCore
import Wire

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
  func gather(_ call: UnaryTransfer) {
    if !bundle.hasRoom(for: call) { sendBundle() }
    guard current?.isReady == true, bundle.hasRoom(for: call) else { return send(call) }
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
