// Writes the changes of a directory's entries to the metadata store.
//
// Changes of one name run one at a time. Each is written by compare-and-set and becomes visible once it is durable.
import Wire

extension Directory {
  enum Decision: Sendable {
    case keep
    case put(Document)
    case delete
  }

  /// The entry after a change, and whether the store was written.
  typealias Outcome = (entry: Entry?, isWritten: Bool)
  /// Receives the current entry, and either throws or replies once. It runs again after a conflict with another node.
  typealias Decider = @Sendable (Entry?, @escaping Reply<Decision>) throws(CatalogError) -> Void

  /// How often a change is attempted when it conflicts with concurrent writers.
  private static var attemptsMax: Int { 10 }

  /// Runs `decide` with exclusive access to `name`, and applies its decision.
  /// - Parameter mayRetry: Returns whether `decide` may run again after a conflict. If not, the change fails.
  func modify(
    _ name: String, on executor: any Executor, mayRetry: @escaping @Sendable () -> Bool = { true },
    decide: @escaping Decider, reply: @escaping Reply<Outcome>
  ) {
    withExclusiveAccess(of: name, on: executor, reply: reply) { [self] finish in
      attempt(
        name, remaining: Self.attemptsMax, on: executor, mayRetry: mayRetry, decide: decide,
        finish: finish)
    }
  }

  private func attempt(
    _ name: String, remaining: Int, on executor: any Executor,
    mayRetry: @escaping @Sendable () -> Bool, decide: @escaping Decider,
    finish: @escaping Reply<Outcome>
  ) {
    assert(remaining > 0, "the last attempt reports a conflict instead of retrying")
    let before = entry(named: name)
    let finishOrRetry: Reply<Outcome?> = onSuccess(else: finish) { [self] outcome in
      if let outcome { return finish(.success(outcome)) }
      guard remaining > 1, mayRetry() else {
        return finish(.failure(CatalogError(MetaError.conflict(nil))))
      }
      attempt(
        name, remaining: remaining - 1, on: executor, mayRetry: mayRetry, decide: decide,
        finish: finish)
    }
    let apply: Reply<Decision> = onSuccess(else: finish) { [self] decision in
      let document: Document?
      switch decision {
      case .keep: return finish(.success((before, false)))
      case .put(let changed): document = changed
      case .delete: document = nil
      }
      write(name, from: before, to: document, on: executor, reply: finishOrRetry)
    }
    do throws(CatalogError) { try decide(before, apply) } catch { finish(.failure(error)) }
  }

  /// Stores `document`, or deletes the entry if it is nil. Replies with nil after a conflict.
  private func write(
    _ name: String, from before: Entry?, to document: Document?, on executor: any Executor,
    reply: @escaping Reply<Outcome?>
  ) {
    if let refusal = layout.refusal { return reply(.failure(.failed(refusal, applied: .no))) }
    let complete: @Sendable (Result<Entry?, MetaError>) -> Void = { [self] result in
      switch result {
      case .success(let now):
        replace(before, with: now)
        reply(.success((now, true)))
      case .failure(let error):
        recover(name, from: error, on: executor, reply: reply) { now in
          guard let document else { return now?.incarnation != before?.incarnation }
          return before == nil
            ? now?.incarnation == document.incarnation : now?.document == document
        }
      }
    }
    guard let document else {
      guard let before else { preconditionFailure("\(name) cannot be deleted before it exists") }
      return meta.delete(Document.bucket, name, if: .at(before.revision), on: executor) {
        complete($0.map { _ in nil })
      }
    }
    precondition(
      document.name == name && (before == nil || before?.incarnation == document.incarnation),
      "a change must keep the name and incarnation of \(name)")
    meta.put(
      Document.bucket, name, document.encoded, if: before.map { .at($0.revision) } ?? .absent,
      on: executor
    ) { [make] in complete($0.map { make(document, $0, before) }) }
  }

  /// Handles a failed write. After a conflict or an unknown outcome, it reloads the entry, which updates the cached
  /// revision and shows whether the write was applied.
  private func recover(
    _ name: String, from error: MetaError, on executor: any Executor,
    reply: @escaping Reply<Outcome?>, isApplied: @escaping @Sendable (Entry?) -> Bool
  ) {
    guard error.invalidatesCache else { return reply(.failure(CatalogError(error))) }
    invalidate(name)
    reload(name, on: executor) { [self] reloaded in
      guard case .success = reloaded else { return reply(.failure(CatalogError(error))) }
      guard case .undecided(let reason) = error else { return reply(.success(nil)) }
      let now = entry(named: name)
      reply(isApplied(now) ? .success((now, true)) : .failure(.failed(reason, applied: .no)))
    }
  }
}
