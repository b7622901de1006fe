// Inboxes, which receive webhooks into a stream: their catalog entries and the rules for changing them.
import Storage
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
  let document: StoredInbox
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

struct StoredInbox: DirectoryDocument {
  static let bucket = "inboxes"

  let name: String
  let incarnation: UInt64
  let createdAt: Timestamp
  var spec: InboxSpec

  /// An earlier release would discard delivery IDs after ten minutes.
  var features: Set<Feature> { [.inboxes] }

  var encoded: [UInt8] {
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

  init(name: String, spec: InboxSpec, createdAt: Timestamp) {
    (self.name, self.spec, self.createdAt) = (name, spec, createdAt)
    incarnation = SecretBytes.generate(count: 8).withUnsafeBytes {
      $0.loadUnaligned(as: UInt64.self)
    }
  }

  init(name: String, decoding bytes: [UInt8]) throws(CatalogLoadError) {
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

// MARK: - Changes

/// These functions reply on `executor`. In a cluster, the caller then has the other nodes call `learnInbox`.
extension Engine {
  package typealias InboxReply<Value> = @Sendable (Result<Value, CatalogError>) -> Void
  private static let inboxesMax = 10_000

  package func inbox(named name: String) -> Inbox? { catalog.inboxes.entry(named: name) }

  /// Returns all inboxes that start with `prefix` and sort after `after`, in order of name.
  package func inboxes(prefix: String, after: String?) -> [Inbox] {
    catalog.inboxes.entries(prefix: prefix, after: after, limit: .max)
  }

  /// Creates the inbox, or succeeds if it exists and `differences` returns no field names.
  package func ensureInbox(
    _ name: String, _ spec: InboxSpec, createOnly: Bool,
    differences: @escaping @Sendable (Inbox) -> [String], on executor: any Executor,
    reply: @escaping InboxReply<(inbox: Inbox, isCreated: Bool)>
  ) {
    catalog.inboxes.ensure(
      name, createOnly: createOnly, on: executor, differences: { differences($0) },
      draft: { [catalog] reply in
        guard catalog.inboxes.count < Self.inboxesMax else {
          let limit = "The limit of \(Self.inboxesMax) inboxes is reached. Delete an inbox first."
          return reply(.failure(.limit(limit)))
        }
        guard catalog.streams.entry(named: spec.stream) != nil else {
          return reply(.failure(.noStream(spec.stream, field: "stream")))
        }
        reply(.success(StoredInbox(name: name, spec: spec, createdAt: catalog.time.now)))
      },
      reply: { result in
        executor.execute {
          switch result {
          case .success(.created(let inbox)): reply(.success((inbox, true)))
          case .success(.exists(let inbox)): reply(.success((inbox, false)))
          case .failure(let error): reply(.failure(error))
          }
        }
      })
  }

  /// Applies `rule` to this incarnation of the inbox. Fails with `.notFound` if the name has been reused.
  package func changeInbox(
    _ inbox: Inbox, ifRevision: Revision?, on executor: any Executor,
    by rule: @escaping @Sendable (inout InboxSpec) throws(CatalogError) -> Void,
    reply: @escaping InboxReply<Inbox>
  ) {
    catalog.inboxes.change(
      inbox.name, ifRevision: ifRevision, on: executor,
      edit: { current, reply in
        guard current.incarnation == inbox.incarnation else { return reply(.failure(.notFound)) }
        var document = current.document
        do throws(CatalogError) { try rule(&document.spec) } catch { return reply(.failure(error)) }
        reply(.success(document))
      },
      reply: { result in executor.execute { reply(result) } })
  }

  package func deleteInbox(
    _ inbox: Inbox, ifRevision: Revision?, on executor: any Executor,
    reply: @escaping InboxReply<Void>
  ) {
    catalog.inboxes.delete(
      inbox.name, ifRevision: ifRevision, on: executor,
      allow: { current throws(CatalogError) in
        guard current.incarnation == inbox.incarnation else { throw .notFound }
      },
      reply: { result in executor.execute { reply(result) } })
  }

  /// Reloads an inbox that another node has changed. Calls `then` on any thread.
  package func learnInbox(
    named name: String, on executor: any Executor, then: @escaping @Sendable () -> Void
  ) {
    catalog.inboxes.refresh(name, on: executor) { _ in then() }
  }
}
