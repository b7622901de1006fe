// The streams that only the server writes, and that a client can use only with a scope that names them.
import Wire

extension ResourceName {
  /// The stream in which the server records disabled webhooks and their dead letters.
  package static let webhookEventsStream = "_webhook_events"

  /// Sorted by name.
  package static let systemStreams = [auditStream, webhookEventsStream]

  package static func isSystemStream(_ name: String) -> Bool {
    name.utf8.first == UInt8(ascii: "_") && systemStreams.contains(name)
  }

  /// Whether `name` is a valid name or the name of a system stream.
  package static func isReadableStream(_ name: String) -> Bool {
    isValid(name) || isSystemStream(name)
  }
}
