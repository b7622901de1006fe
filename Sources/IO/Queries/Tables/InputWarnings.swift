// Finds the reasons why the rows of a view or table may differ from the data that feeds them.
import EngineCore
import RunJournals
import Synchronization
import Wire

/// Thread-safe. The warnings name no other resource, because the reader may not be allowed to see it.
final class InputWarnings: Sendable {
  private struct Upstream {
    var sources: [Connector] = []
    var beganOnTrimmedInput = false
    var hasPartialSnapshot = false
  }

  private struct State {
    /// The `CatalogLedger.version` for which `upstream` holds.
    var version = -1
    var upstream: [UInt64: Upstream] = [:]
    /// The last response of each source, by incarnation.
    var answers: [UInt64: (isStopped: Bool, at: Duration, askedAt: Duration)] = [:]
  }

  /// A read asks a source again after this long, but does not wait for the response.
  private static let askInterval = Duration.seconds(1)
  /// A read waits for a source whose last response is older than this.
  private static let lifetime = Duration.seconds(5)

  private let state = Mutex(State())

  /// Calls `reply` within this call or on `executor`.
  func find(
    about view: ContinuousQuery, _ queries: Queries, on executor: any Executor,
    reply: @escaping @Sendable ([String]) -> Void
  ) {
    let upstream = upstream(of: view, queries.engine)
    guard !upstream.sources.isEmpty || upstream.hasPartialSnapshot || upstream.beganOnTrimmedInput
    else { return reply([]) }
    let subject = "the \(view.kind.rawValue) \"\(view.name)\""
    let finish: @Sendable (Bool) -> Void = { isStopped in
      var warnings: [String] = []
      if isStopped {
        warnings.append(
          "A source that feeds \(subject) is paused or has failed, so its rows may be out of date.")
      }
      if upstream.hasPartialSnapshot {
        warnings.append(
          "A source has not completed its first snapshot, so rows of \(subject) are missing.")
      }
      if upstream.beganOnTrimmedInput {
        warnings.append(
          "The input of \(subject) had been trimmed when it began, so rows that have not changed "
            + "since then may be missing.")
      }
      reply(warnings)
    }
    guard !upstream.sources.isEmpty else { return finish(false) }
    let clock = queries.services.clock
    let all = JoinAll<Bool>(upstream.sources.count) { finish($0.contains(true)) }
    for (index, source) in upstream.sources.enumerated() {
      let (id, now) = (source.incarnation, clock.monotonic)
      let (known, isDue) = state.withLock { state -> (Bool?, Bool) in
        guard let answer = state.answers[id], now - answer.at < Self.lifetime else {
          return (nil, true)
        }
        let isDue = now - answer.askedAt >= Self.askInterval
        if isDue { state.answers[id]?.askedAt = now }
        return (answer.isStopped, isDue)
      }
      if let known { all.finish(index, known) }
      guard isDue else { continue }
      queries.progress(of: source, in: [], on: executor) { [self] progress in
        let now = clock.monotonic
        state.withLock { state in
          state.answers = state.answers.filter { now - $0.value.at < Self.lifetime }
          state.answers[id] = (progress.isStopped, now, now)
        }
        if known == nil { all.finish(index, progress.isStopped) }
      }
    }
  }

  private func upstream(of view: ContinuousQuery, _ engine: Engine) -> Upstream {
    let version = engine.catalog.ledger.version
    let cached = state.withLock { $0.version == version ? $0.upstream[view.incarnation] : nil }
    if let cached { return cached }
    var found = Upstream()
    let current = engine.query(view.kind, named: view.name) ?? view
    let feeding = Pipeline(engine: engine).upstream(of: current.currentInputs.map(\.stream))
    for query in feeding + [current] {
      for input in query.currentInputs {
        guard let stream = engine.stream(of: input.stream) else { continue }
        if stream.table?.spec.hasPartialSnapshot == true {
          found.hasPartialSnapshot = true
        } else if query.beganOnTrimmed(input, stream) {
          found.beganOnTrimmedInput = true
        }
        for source in engine.connectors(that: .write, stream)
        where source.isSource && !found.sources.contains(where: { $0.name == source.name }) {
          found.sources.append(source)
        }
      }
    }
    state.withLock { state in
      if state.version != version { (state.version, state.upstream) = (version, [:]) }
      state.upstream[view.incarnation] = found
    }
    return found
  }
}

extension ContinuousQuery {
  /// Whether `input` is read as a table whose first records were gone. A chosen `start` accepts that.
  fileprivate func beganOnTrimmed(_ input: QuerySpec.Input, _ stream: Stream) -> Bool {
    if kind == .table || input.isTable { return stream.table?.spec.isCompleteTable == false }
    return stream.view == nil && spec.settings["start"] == "earliest"
      && spec.settings["tables"]?.asTexts?.contains(stream.name) == true
      && input.start.contains { $0 > .zero }
  }
}
