// The errors of catalog operations.
import Wire

/// Identifies one revision of one incarnation of a name. The HTTP API uses it as the ETag.
package struct EntryVersion: Sendable, Equatable {
  package var incarnation: UInt64
  package var revision: Revision
  package init(incarnation: UInt64, revision: Revision) {
    self.incarnation = incarnation
    self.revision = revision
  }
}

/// The resources that use a stream: the first `namesMax` names and the total count.
package struct StreamUsers: Sendable, Equatable {
  package static let namesMax = 10
  package var names: [String]
  package var count: Int
  package init(_ all: [String]) {
    names = Array(all.prefix(Self.namesMax))
    count = all.count
  }
}

/// The reason that a catalog operation failed. Fields have their dotted request names, such as `delivery.url`.
package enum CatalogError: Error, Sendable, Equatable {
  case notFound
  /// The name is in use, and the request was create-only.
  case alreadyExists
  /// The entry exists with different settings. `fields` names the differences.
  case existsDifferently(fields: [String])
  /// The `If-Match` condition failed. The value is the current version.
  case revisionMismatch(EntryVersion)
  /// This field cannot be changed.
  case fixed(field: String)
  /// This field is required to create the entry.
  case missing(field: String)
  /// This field is invalid in combination with the others.
  case invalid(field: String, reason: String)
  /// A stream has the name that a view needs, or the reverse. The value is a complete message.
  case nameInUse(String)
  /// The stream that this field names does not exist.
  case noStream(String, field: String)
  /// The stream cannot be deleted while these resources use it.
  case inUse(subscriptions: StreamUsers, connectors: StreamUsers)
  /// The subscription's stream was deleted. Its name may have been reused.
  case streamReplaced(String)
  /// The operation applies only to webhook subscriptions.
  case notWebhook
  /// The change would leave no token with the scope `admin`.
  case lastAdmin
  /// A limit in `CatalogLimits` would be exceeded.
  case limit(String)
  /// Another store has taken over the bucket, so a new stream cannot have initial content.
  case storeReplaced
  case failed(String, applied: Applied)
  case stopping
}

extension CatalogError {
  package init(_ error: MetaError) {
    switch error {
    case .conflict: self = .failed("the catalog was modified concurrently", applied: .no)
    case .failed(let what): self = .failed(what, applied: .no)
    case .undecided(let what): self = .failed(what, applied: .maybe)
    }
  }

  /// The error for a read that failed before anything was changed.
  package static func unreadable(_ error: MetaError) -> CatalogError {
    .failed("the catalog cannot be read: \(error)", applied: .no)
  }
}

extension MetaError {
  /// Whether the store may now differ from the cached entry, because of a conflict or an unknown outcome.
  package var invalidatesCache: Bool {
    if case .failed = self { return false }
    return true
  }
}
