// Propagates catalog changes between the nodes of a cluster.
import EngineCore
import NIOCore
import Wire

/// Tells another node to reload one catalog entry.
package struct CatalogNotification {
  /// The message type. It differs from the first byte of every other peer message.
  private static let messageType = PeerMessageType.catalogNotification.rawValue
  /// Version 0.2.0 understands the change of an inbox only as the JSON `{"reload_inbox":NAME}` with this type, which
  /// it shares with the monitoring questions.
  private static let inboxMessageType = PeerMessageType.nodeQuestion.rawValue
  private static let inboxMember = "reload_inbox"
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
    var buffer = ByteBuffer(integer: kind == .inbox ? Self.inboxMessageType : Self.messageType)
    if kind == .inbox {
      JSONValue.object([Self.inboxMember: .string(name)]).write(into: &buffer)
    } else {
      buffer.writePeer(kind.rawValue)
      buffer.writePeer(name)
    }
    return buffer
  }

  /// Returns nil if the message has another type.
  init?(_ message: ByteBuffer) {
    var body = message
    switch body.readInteger(as: UInt8.self) {
    case Self.messageType:
      var reader = PeerReader(body)
      guard let text = try? reader.text(), let kind = ResourceKind(rawValue: text),
        let name = try? reader.text()
      else { return nil }
      self.init(kind, name)
    case Self.inboxMessageType:
      guard let name = (try? JSONValue.parse(body))?[Self.inboxMember]?.asString else { return nil }
      self.init(.inbox, name)
    default: return nil
    }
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
