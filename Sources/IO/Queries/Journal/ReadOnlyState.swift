// Loads the committed state of a query or view without writing to its journal.
import EngineCore
import RunJournals
import Wire

/// The progress of a query and the journal offset up to which it was committed.
struct CommittedProgress {
  var progress: QueryProgress
  var journalEnd: Offset
}

/// Keeps a view's rows readable while no run can start, and prepares the state file on a node that will take over.
///
/// Confined to the journal's executor. It must be closed before a run opens the same file.
final class ReadOnlyState {
  enum Phase {
    case loading
    /// The state can be older than `QueryProgress` if the disk is full.
    case loaded(QueryProgress, SessionOpening)
    case failed(QueryFailure)
  }

  private(set) var phase = Phase.loading
  private let query: ContinuousQuery
  private let services: QueryServices
  private var loader: StateLoader?
  /// Nil once closed.
  private var changed: (() -> Void)?

  /// - Parameter changed: Called after each change of `phase`.
  init(_ query: ContinuousQuery, services: QueryServices, changed: @escaping () -> Void) {
    self.query = query
    self.services = services
    self.changed = changed
  }

  var session: (any ContinuousSession)? { if case .loaded = phase { loader?.session } else { nil } }
  var failure: QueryFailure? { if case .failed(let failure) = phase { failure } else { nil } }

  /// - Parameter known: The last commit, if the caller knows it. A current state file then needs no read of the
  ///   journal.
  func load(upTo known: CommittedProgress? = nil) {
    guard let settings = StoredSettings(of: query) else {
      return enter(.failed(.unreadableSettings))
    }
    if let known { return load(known, settings) }
    RunJournal.read(
      JournalOwner(query, engine: services.engine), generation: 0, engine: services.engine,
      on: query.journal.executor
    ) { [weak self] result in
      guard let self, changed != nil else { return }
      switch result {
      case .failure(let error): enter(.failed(QueryFailure(.read(error))))
      case .success(let recovery):
        guard let progress = recovery.position(of: 0).flatMap(QueryProgress.init),
          progress.generation == query.spec.generation
        else { return enter(.failed(.temporary("No step has been committed yet."))) }
        load(CommittedProgress(progress: progress, journalEnd: recovery.journalEnd), settings)
      }
    }
  }

  func close() {
    changed = nil
    loader.take()?.close()
  }

  private func load(_ committed: CommittedProgress, _ settings: StoredSettings) {
    loader = StateLoader(
      query, settings.definition, upTo: committed.progress, journalEnd: committed.journalEnd,
      services: services)
    loader?.acceptsOlderFile = true
    loader?.load { [weak self] error in
      self?.enter(.failed(QueryFailure(error)))
    } reply: { [weak self] result in
      switch result {
      case .success(let opening): self?.enter(.loaded(committed.progress, opening))
      case .failure(let failure): self?.enter(.failed(failure))
      }
    }
  }

  private func enter(_ next: Phase) {
    phase = next
    if failure != nil { loader.take()?.close() }
    changed?()
  }
}
