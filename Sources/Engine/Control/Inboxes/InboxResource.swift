// Creates, changes and deletes inboxes.
import Wire

extension Engine {
  private static let inboxesMax = 10_000

  /// Creates the inbox, or succeeds if it exists and `differences` returns no field names.
  package func ensureInbox(
    _ name: String, _ spec: InboxSpec, createOnly: Bool,
    differences: @escaping @Sendable (Inbox) -> [String], on executor: any Executor,
    reply: @escaping CatalogReply<Ensured<Inbox>>
  ) {
    ResourceChange(.inbox, name, self, on: executor).ensure(
      in: catalog.inboxes, createOnly: createOnly, reply: reply, differences: { differences($0) },
      draft: { [self] reply throws(CatalogError) in
        guard catalog.inboxes.count < Self.inboxesMax else {
          throw .limit("The limit of \(Self.inboxesMax) inboxes is reached. Delete an inbox first.")
        }
        guard stream(named: spec.stream) != nil else {
          throw .noStream(spec.stream, field: "stream")
        }
        reply(.success(StoredInbox(name: name, spec: spec, createdAt: catalog.time.now)))
      })
  }

  /// Applies `rule` to this incarnation of the inbox. Fails with `.notFound` if the name has been reused.
  package func changeInbox(
    _ inbox: Inbox, ifRevision: Revision?, on executor: any Executor,
    reply: @escaping CatalogReply<Inbox>,
    by rule: @escaping @Sendable (inout InboxSpec) throws(CatalogError) -> Void
  ) {
    ResourceChange(.inbox, inbox.name, self, on: executor).edit(
      in: catalog.inboxes, incarnation: inbox.incarnation, ifRevision: ifRevision, reply: reply
    ) { _, document throws(CatalogError) in try rule(&document.spec) }
  }

  package func deleteInbox(
    _ inbox: Inbox, ifRevision: Revision?, on executor: any Executor,
    reply: @escaping CatalogReply<Void>
  ) {
    ResourceChange(.inbox, inbox.name, self, on: executor).delete(
      from: catalog.inboxes, incarnation: inbox.incarnation, ifRevision: ifRevision, reply: reply)
  }
}
