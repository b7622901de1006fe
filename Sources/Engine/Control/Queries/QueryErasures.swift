// Stores the state erasures of queries, views and tables, and removes the bytes of their trimmed journals.
import Wire

extension Engine {
  /// Stores a change, if there is one, and replies on any thread. The other nodes learn of it from their watches.
  package func changeErasures(
    in query: ContinuousQuery, on executor: any Executor, reply: @escaping CatalogReply<Void>,
    by change: @escaping @Sendable (inout StateErasures) throws(CatalogError) -> Void
  ) {
    @Sendable func changed(_ current: ContinuousQuery?) throws(CatalogError) -> StoredQuery? {
      guard let current, current.incarnation == query.incarnation else { throw .notFound }
      var document = current.document
      try change(&document.spec.erasures)
      return document.spec.erasures == current.spec.erasures ? nil : document
    }
    guard query.kind != .query else {
      return catalog.queries.modify(query.name, on: executor) {
        current, decide throws(CatalogError) in
        guard let document = try changed(current) else { return decide(.success(.keep)) }
        decide(.success(.put(document)))
      } reply: { outcome in
        reply(outcome.map { _ in () })
      }
    }
    catalog.streams.modify(query.name, on: executor) { current, decide throws(CatalogError) in
      guard let rows = try changed(current?.rows), var document = current?.document else {
        return decide(.success(.keep))
      }
      if query.kind == .view { document.view = rows } else { document.table = rows }
      decide(.success(.put(document)))
    } reply: { outcome in
      reply(outcome.map { _ in () })
    }
  }

  /// Trims the journal of a query that runs on this node, and makes one attempt to remove the bytes before `end`.
  /// Replies on the journal's executor with a sentence that says what the removal waits for, or with nil if it is done.
  package func scrubJournal(
    of query: ContinuousQuery, before end: Offset, reply: @escaping @Sendable (String?) -> Void
  ) {
    let journal = query.journal
    trim(journal, before: end, on: journal.executor) { [self] trimmed in
      if let error = trimmed.failure { return reply("The journal cannot be trimmed: \(error).") }
      guard let store = services.log as? any ScrubbingStore else {
        return reply(ScrubFailure.unsupportedStore.description)
      }
      guard home(of: journal) == .here else { return reply(ScrubFailure.shardMoving.description) }
      store.removeTrimmed(journal.id, before: end) { outcome in
        guard case .waiting(let failure) = outcome else { return reply(nil) }
        reply("The journal still has the bytes. \(failure)")
      }
    }
  }
}
