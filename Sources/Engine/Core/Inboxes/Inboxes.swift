// Inboxes, which receive webhooks into a stream: their catalog entries and stored documents.
import Synchronization
import Wire

/// One secret of an inbox. Its description hides the text, which must never be logged.
package struct InboxSecret: Sendable, Equatable, CustomStringConvertible, CustomReflectable {
  package let text: String
  package let createdAt: Timestamp
  /// Nil for the current secret.
  package var expiresAt: Timestamp?

  package init(_ text: String, createdAt: Timestamp, expiresAt: Timestamp? = nil) {
    (self.text, self.createdAt, self.expiresAt) = (text, createdAt, expiresAt)
  }

  package var description: String { "(secret)" }
  package var customMirror: Mirror { Mirror(self, children: []) }
}

package struct InboxSpec: Sendable, Equatable {
  package static let secretsMax = 4

  package let stream: String
  /// How requests are verified and stored, as in the API. The Gateway validates and interprets these.
  package var settings: JSONValue
  /// Newest first, and never empty.
  package private(set) var secrets: [InboxSecret]
  /// The name of the token that created the inbox, or nil if authentication was off.
  package let createdBy: String?

  package init(stream: String, settings: JSONValue, secrets: [InboxSecret], createdBy: String?) {
    precondition(!secrets.isEmpty, "an inbox always has a secret")
    (self.stream, self.settings, self.secrets) = (stream, settings, secrets)
    self.createdBy = createdBy
  }

  /// Makes `text` the current secret. All others expire after `overlap` at the latest. Repeating a rotation is safe.
  package mutating func rotate(
    to text: String, overlap: Duration, at now: Timestamp
  ) throws(CatalogError) {
    let end = now + overlap
    let previous = secrets.filter { $0.text != text }.compactMap { secret -> InboxSecret? in
      let expiry = min(secret.expiresAt ?? end, end)
      return expiry > now
        ? InboxSecret(secret.text, createdAt: secret.createdAt, expiresAt: expiry) : nil
    }
    guard previous.count < Self.secretsMax else {
      throw .invalid(
        field: "expire_after",
        reason: "an inbox can have at most \(Self.secretsMax) valid secrets. Wait until one "
          + "expires, or use \"0s\" to revoke the earlier ones.")
    }
    secrets = [secrets[0].text == text ? secrets[0] : InboxSecret(text, createdAt: now)] + previous
  }
}

/// Holds one object that a higher layer creates on first use. Thread-safe.
package final class InboxAttachment: Sendable {
  private let value = Mutex<(any AnyObject & Sendable)?>(nil)

  /// Every caller must ask for the same type.
  package func get<Value: AnyObject & Sendable, Failure>(
    _ make: () throws(Failure) -> Value
  ) throws(Failure) -> Value {
    if let known = value.withLock({ $0 }) { return unsafeDowncast(known, to: Value.self) }
    let made = try make()
    let stored = value.withLock { value -> any AnyObject & Sendable in
      if let value { return value }
      value = made
      return made
    }
    return unsafeDowncast(stored, to: Value.self)
  }
}

/// One revision of an inbox.
package final class Inbox: DirectoryEntry {
  package let document: StoredInbox
  package let revision: Revision
  /// State that is derived from this revision, such as prepared keys.
  package let compiled = InboxAttachment()
  /// This node's state for all revisions, such as counters.
  package let activity: InboxAttachment

  init(_ document: StoredInbox, revision: Revision, before: Inbox?) {
    self.document = document
    self.revision = revision
    activity = before?.activity ?? InboxAttachment()
  }

  package var name: String { document.name }
  package var incarnation: UInt64 { document.incarnation }
  package var spec: InboxSpec { document.spec }
  package var createdAt: Timestamp { document.createdAt }
  package var version: EntryVersion { EntryVersion(incarnation: incarnation, revision: revision) }
}

package struct StoredInbox: DirectoryDocument {
  package static let bucket = "inboxes"

  package let name: String
  package let incarnation: UInt64
  let createdAt: Timestamp
  package var spec: InboxSpec

  package var encoded: [UInt8] {
    let secrets = spec.secrets.map { secret -> JSONValue in
      [
        "text": .string(secret.text), "created_at": .integer(secret.createdAt.milliseconds),
        "expires_at": secret.expiresAt.map { .integer($0.milliseconds) } ?? .null,
      ]
    }
    let document: JSONValue = [
      "incarnation": .string(String(incarnation)), "created_at": .integer(createdAt.milliseconds),
      "created_by": spec.createdBy.map { .string($0) } ?? .null, "stream": .string(spec.stream),
      "settings": spec.settings, "secrets": .array(secrets),
    ]
    return Array(document.text().utf8)
  }

  package init(name: String, spec: InboxSpec, createdAt: Timestamp) {
    (self.name, self.spec, self.createdAt) = (name, spec, createdAt)
    incarnation = SecretBytes.generate(count: 8).withUnsafeBytes {
      $0.loadUnaligned(as: UInt64.self)
    }
  }

  package init(name: String, decoding bytes: [UInt8]) throws(CatalogLoadError) {
    let reader = try StoredFields(name: name, parsing: bytes)
    self.name = name
    incarnation = try reader.unsigned("incarnation")
    createdAt = Timestamp(milliseconds: try reader.integer("created_at"))
    var secrets: [InboxSecret] = []
    for secret in try reader.array("secrets", { StoredFields(name: name, value: $0) }) {
      secrets.append(
        InboxSecret(
          try secret.text("text"),
          createdAt: Timestamp(milliseconds: try secret.integer("created_at")),
          expiresAt: try secret.optional("expires_at") {
            $0.asInteger.map(Timestamp.init(milliseconds:))
          }))
    }
    guard !secrets.isEmpty else { throw reader.damage("secrets") }
    guard let settings = reader["settings"]?.asObject else { throw reader.damage("settings") }
    spec = InboxSpec(
      stream: try reader.text("stream"), settings: .object(settings), secrets: secrets,
      createdBy: try reader.optional("created_by") { $0.asString })
  }
}

extension Engine {
  package func inbox(named name: String) -> Inbox? { catalog.inboxes.entry(named: name) }

  /// Returns all inboxes that start with `prefix` and sort after `after`, in order of name.
  package func inboxes(prefix: String, after: String?) -> [Inbox] {
    catalog.inboxes.entries(prefix: prefix, after: after, limit: .max)
  }

  /// Whether another node may have revoked a secret of `inbox` without this node knowing. That is the case after a
  /// failed reload, and while a cluster node is cut off from the store, whose watch reports the changes.
  package func mayBeOutdated(_ inbox: Inbox) -> Bool {
    catalog.inboxes.isDistrusted(inbox.name) || catalog.inboxes.isShared && isStoreUnavailable
  }
}
