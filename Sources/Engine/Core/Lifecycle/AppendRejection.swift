// The rejections of an append that have no case in `AppendError`.
import Wire

/// Travels inside `AppendError.device` with `applied: .no`, because a new case in that public enum would break
/// exhaustive switches. Connectors and dead-letter writers therefore report the message and keep their records. Nodes
/// exchange the messages, so they must not change.
package enum AppendRejection: Sendable, Equatable {
  case closed(tail: Offset)
  /// The `Stream-Seq` does not sort after the shard's latest one.
  case streamSequenceStale
  /// A strict producer began a new epoch with a sequence number other than 0.
  case epochStartsAboveZero
  /// Some nodes do not support the feature. The value is a complete message.
  case unsupported(String)
  /// Another store has taken over.
  case storeReplaced

  private static let closedPrefix = "the stream is closed at offset "
  private static let unsupportedPrefix = "unsupported feature: "
  private static let plainCases = [Self.streamSequenceStale, .epochStartsAboveZero, .storeReplaced]

  fileprivate var message: String {
    switch self {
    case .closed(let tail): Self.closedPrefix + tail.description
    case .streamSequenceStale: "the Stream-Seq is not greater than the previous one"
    case .epochStartsAboveZero: "a new producer epoch must start with sequence number 0"
    case .storeReplaced: "another store has taken over from this one"
    case .unsupported(let message): Self.unsupportedPrefix + message
    }
  }

  fileprivate init?(message: String) {
    if message.hasPrefix(Self.closedPrefix),
      let tail = UInt64(message.dropFirst(Self.closedPrefix.count))
    {
      self = .closed(tail: Offset(tail))
    } else if message.hasPrefix(Self.unsupportedPrefix) {
      self = .unsupported(String(message.dropFirst(Self.unsupportedPrefix.count)))
    } else if let plain = Self.plainCases.first(where: { $0.message == message }) {
      self = plain
    } else {
      return nil
    }
  }
}

extension AppendError {
  package static func rejected(_ rejection: AppendRejection) -> AppendError {
    .device(rejection.message, applied: .no)
  }

  package var rejection: AppendRejection? {
    if case .device(let message, .no) = self { AppendRejection(message: message) } else { nil }
  }
}

extension CatalogError {
  /// Rejects a new stream with initial content.
  package static let storeReplaced = failed(AppendRejection.storeReplaced.message, applied: .no)
}
