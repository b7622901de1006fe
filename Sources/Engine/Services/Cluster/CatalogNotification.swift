// Propagates catalog changes between the nodes of a cluster.
import EngineCore
import NIOCore
import Wire

/// Tells another node to reload one catalog entry.
package struct CatalogNotification {
  /// Half of the time for which the sender waits before it responds to its client.
  private static let reloadTimeout = Duration.milliseconds(500)
  /// The time within which the revocation of a token takes effect.
  private static let revocationMax = Duration.seconds(1)

  private let kind: ResourceKind
  private let name: String

  package init(_ kind: ResourceKind, _ name: String) {
    // A view is stored in the entry of its stream.
    self.kind = kind == .view ? .stream : kind
    self.name = name
  }

  package var message: ByteBuffer {
    var buffer = PeerMessageType.catalogNotification.emptyMessage
    buffer.writePeer(kind.rawValue)
    buffer.writePeer(name)
    return buffer
  }

  /// Returns nil if the message has another type.
  init?(_ message: ByteBuffer) {
    guard var reader = PeerMessageType.catalogNotification.body(of: message).map(PeerReader.init),
      let text = try? reader.text(), let kind = ResourceKind(rawValue: text),
      let name = try? reader.text()
    else { return nil }
    self.init(kind, name)
  }

  /// Reloads the entry, and calls `then` on `executor`.
  func apply(
    to engine: Engine, on executor: any Executor, then: @escaping @Sendable (MetaError?) -> Void
  ) {
    let catalog = engine.catalog
    let done: @Sendable (MetaError?) -> Void = { error in executor.run { then(error) } }
    switch kind {
    case .inbox:
      catalog.inboxes.refreshOrDistrust(name, within: Self.reloadTimeout, on: executor, then: done)
    case .stream:
      catalog.streams.refreshOrDistrust(name, within: Self.reloadTimeout, on: executor, then: done)
    case .token:
      catalog.tokens.refreshOrDistrust(name, within: Self.revocationMax, on: executor, then: done)
    default: catalog.directory(of: kind).refresh(name, on: executor, then: then)
    }
  }
}
