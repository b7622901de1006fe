// One event loop's links to all other nodes, and the timer that enforces their deadlines.
import Logging
import NIOCore
import Wire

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
  func gather(_ call: UnaryTransfer, for node: NodeID) { link(for: call, to: node)?.gather(call) }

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
