// Opens a query's session and brings its state file up to date with the journal.
import EngineCore
import NIOCore
import Wire

/// Confined to one executor. It owns the session until `close`.
final class StateLoader {
  typealias Reply = (Result<SessionOpening, QueryFailure>) -> Void

  /// The changes after which a rebuild commits, which bounds its write-ahead log and survives an interruption.
  private static let commitBytes = 64 << 20

  private(set) var session: (any ContinuousSession)?
  private let query: ContinuousQuery
  private let definition: ContinuousDefinition
  private let progress: QueryProgress
  /// The journal is read up to this offset.
  private let end: Offset
  private let services: QueryServices
  private let executor: any Executor
  private var lost: (SQLError) -> Void = { _ in }
  private var reply: Reply?
  private var replay: StateReplay
  private var uncommittedBytes = 0
  /// Whether to use a file that is behind the journal if the disk is too full to bring it up to date.
  var acceptsOlderFile = false
  private var isWritingImpossible = false
  private var hasCommittedPart = false
  /// Identifies the current session, so that events of an earlier one are ignored.
  private var attempt = 0

  init(
    _ query: ContinuousQuery, _ definition: ContinuousDefinition, upTo progress: QueryProgress,
    journalEnd: Offset, services: QueryServices
  ) {
    self.query = query
    self.definition = definition
    self.progress = progress
    self.services = services
    end = journalEnd
    executor = query.journal.executor
    replay = StateReplay(journal: query.journal.id, after: nil)
  }

  /// - Parameter lost: Called if the session's worker ends between calls.
  func load(lost: @escaping (SQLError) -> Void, reply: @escaping Reply) {
    (self.lost, self.reply) = (lost, reply)
    open(isDiscarding: false)
  }

  /// Closes the session. A pending `load` gets no reply.
  func close() {
    attempt += 1
    session?.close()
    (session, reply, lost) = (nil, nil, { _ in })
  }

  private func resume<Value: Sendable>(
    _ body: @escaping (StateLoader, Value) -> Void
  ) -> @Sendable (Value) -> Void {
    executor.confine { [weak self, attempt] in
      if let self, self.attempt == attempt { body(self, $0) }
    }
  }

  private func finish(_ result: Result<SessionOpening, QueryFailure>) { reply.take()?(result) }

  private func open(isDiscarding: Bool) {
    attempt += 1
    session?.close()
    if isDiscarding { services.runner.removeState(named: query.stateName) }
    session = services.runner.open(
      definition, state: .file(name: query.stateName), lost: resume { $0.lost($1) },
      reply: resume { loader, result in
        switch result {
        case .success(let opening): loader.recover(opening, wasDiscarded: isDiscarding)
        case .failure(let error): loader.finish(.failure(QueryFailure(error)))
        }
      })
  }

  private func recover(_ opening: SessionOpening, wasDiscarded: Bool) {
    switch progress.state.recovery(ofFileAt: opening.version.mark) {
    case .current where opening.version == progress.version: finish(.success(opening))
    case .current where isWritingImpossible, .replay where isWritingImpossible:
      finish(.success(opening))
    case .current: commit(opening)
    case .replay(let mark):
      replay = StateReplay(journal: query.journal.id, after: mark)
      read(from: mark.offset, opening)
    case .rebuild(let start):
      services.totals.count(\.rebuilds)
      replay = StateReplay(journal: query.journal.id, after: nil)
      read(from: start, opening)
    case .discard where wasDiscarded:
      finish(.failure(.temporary("The outdated state file could not be deleted.")))
    case .discard: open(isDiscarding: true)
    }
  }

  private func read(from start: Offset, _ opening: SessionOpening) {
    guard start < end else {
      let reached = replay.position.flatMap(QueryProgress.init)?.state.stored?.last
      guard reached == progress.state.stored?.last else { return fail(.damaged(at: end), opening) }
      return commit(opening)
    }
    services.engine.read(
      query.journal, from: start, bytesMax: services.tuning.stepBytes, on: executor,
      reply: resume { loader, outcome in
        switch outcome {
        case .frames(let chunk):
          do throws(StateReplay.Failure) {
            try loader.replay.add(chunk, start..<loader.end)
            loader.apply(loader.replay.take()[...], next: chunk.end, opening)
          } catch {
            loader.fail(error, opening)
          }
        case .trimmed where loader.query.journal.tail > loader.end:
          loader.finish(.failure(QueryFailure(.fenced)))
        case .trimmed, .atTail, .beyondTail: loader.fail(.damaged(at: start), opening)
        case .failed(let error): loader.finish(.failure(QueryFailure(.read(error))))
        }
      })
  }

  private func fail(_ failure: StateReplay.Failure, _ opening: SessionOpening) {
    guard case .damaged(let offset) = failure, opening.version.mark == nil else {
      return open(isDiscarding: true)
    }
    finish(.failure(.damagedJournal("the state at offset \(offset) is missing or unreadable")))
  }

  /// Replays `changes`, and then reads on from `next`.
  private func apply(_ changes: ArraySlice<ByteBuffer>, next: Offset, _ opening: SessionOpening) {
    guard !changes.isEmpty else {
      if uncommittedBytes >= Self.commitBytes,
        let reached = replay.position.flatMap(QueryProgress.init)
      {
        (uncommittedBytes, hasCommittedPart) = (0, true)
        // If this commit fails, so does the next call.
        session?.commit(reached.intermediateVersion) { _ in }
      }
      return read(from: next, opening)
    }
    var bytes = 0
    let batch = changes.prefix { change in
      defer { bytes += change.readableBytes }
      return bytes < services.tuning.stepBytes
    }
    uncommittedBytes += bytes
    session?.replay(
      Array(batch),
      reply: resume { loader, error in
        if let error { return loader.writeFailed(error, opening) }
        loader.apply(changes.dropFirst(batch.count), next: next, opening)
      })
  }

  private func commit(_ opening: SessionOpening) {
    session?.commit(
      progress.version,
      reply: resume { loader, error in
        if let error { return loader.writeFailed(error, opening) }
        // Only an opening reports the size, which a replay has changed.
        guard opening.version.mark == loader.progress.version.mark else {
          return loader.open(isDiscarding: false)
        }
        loader.finish(.success(opening))
      })
  }

  /// The failure has closed the session, and has rolled the file back to its last commit.
  private func writeFailed(_ error: SQLError, _ opening: SessionOpening) {
    let isUsable =
      !opening.version.isIntermediate
      && (opening.version.mark != nil || progress.state.stored == nil)
    guard error.kind == .diskFull, acceptsOlderFile, isUsable, !isWritingImpossible,
      !hasCommittedPart
    else {
      return finish(.failure(QueryFailure(error)))
    }
    isWritingImpossible = true
    open(isDiscarding: false)
  }
}

extension ContinuousQuery {
  /// The name of the state file. It changes after an erasure, so that no node keeps a file with erased bytes.
  var stateName: String {
    firstStateName + (spec.erasures.sweptThrough == 0 ? "" : "-\(spec.erasures.sweptThrough)")
  }

  /// The creation time distinguishes the file from one that another store left behind.
  var firstStateName: String { "\(kind.rawValue)-\(incarnation)-\(createdAt.milliseconds)" }
}
