// Changes the stored state of cascading erasures.
import Wire

extension Engine {
  /// Records that the request of a cascade has reached every resource. Replies on any thread.
  package func closeCascade(
    _ id: UInt64, of stream: Stream, on executor: any Executor,
    reply: @escaping CatalogReply<Stream>
  ) {
    changeErasures(of: stream, on: executor, reply: reply) { $0.openCascades.close(id) }
  }

  /// Replies on any thread.
  package func changeCopies(
    of stream: Stream, on executor: any Executor, reply: @escaping CatalogReply<Stream>,
    by change: @escaping @Sendable (inout RemainingCopies) -> Void
  ) {
    changeErasures(of: stream, on: executor, reply: reply) { change(&$0.copies) }
  }

  /// Replies on any thread. The other nodes learn of the change from their watches.
  package func changeCleanup(
    of owner: any CleanedJournalOwner, on executor: any Executor,
    reply: @escaping CatalogReply<Void>,
    by change: @escaping @Sendable (inout JournalCleanup) throws(CatalogError) -> Void
  ) {
    func modify<Entry>(
      in directory: Directory<Entry>,
      by edit: @escaping @Sendable (inout Entry.Document) throws(CatalogError) -> Void
    ) {
      directory.modify(owner.name, on: executor) { current, decide throws(CatalogError) in
        guard let current, current.incarnation == owner.incarnation else { throw .notFound }
        var document = current.document
        try edit(&document)
        decide(.success(document == current.document ? .keep : .put(document)))
      } reply: { outcome in
        reply(outcome.map { _ in })
      }
    }
    if owner is Subscription {
      modify(in: catalog.subscriptions) {
        (document: inout StoredSubscription) throws(CatalogError) in
        try change(&document.spec.cleanup)
      }
    } else {
      modify(in: catalog.connectors) { (document: inout StoredConnector) throws(CatalogError) in
        try change(&document.spec.cleanup)
      }
    }
  }
}
