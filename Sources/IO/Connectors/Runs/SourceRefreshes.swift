// Performs the steps that begin and end the refreshes of a source's streams.
import EngineCore
import RunJournals
import Wire

/// The part of a source's run that the steps use. It must commit nothing else while they are in progress.
protocol RefreshHost: AnyObject {
  var notes: SourceNotes { get set }
  /// Whether the run is ending, so that the steps must stop. The next run repeats them.
  var isInterrupted: Bool { get }
  /// Commits `frames` with the current state and notes.
  func commit(_ frames: [TargetFrame])
}

/// Confined to the connector's executor. Each step is stored in the notes before it starts, and can be repeated.
final class SourceRefreshes {
  typealias Reply = (CheckpointFailure?) -> Void

  /// The streams whose durable records include a part of a refresh, or soon will, by incarnation.
  private(set) var loading: Set<UInt64>
  private let routes: [SourceRoute]
  private let writer: SourceWriter
  private let services: RunServices
  private let tables: TableAccess

  init(
    _ routes: [SourceRoute], _ notes: SourceNotes, _ writer: SourceWriter, _ services: RunServices,
    _ tables: TableAccess
  ) {
    (self.routes, self.writer, self.services, self.tables) = (routes, writer, services, tables)
    loading = Set(routes.map(\.stream).filter(notes.isRefreshing).map(\.incarnation))
  }

  /// Whether a refresh waits for its offsets or for its deletes.
  static func haveWork(in notes: SourceNotes) -> Bool {
    notes.mirrors.values.contains { $0.isEnding || $0.refresh?.isEmpty == true }
  }

  /// Finds the offsets of the refreshes that have begun, and completes those that have ended.
  /// - Parameter endsRun: Whether the source has finished, which ends the refreshes without marks.
  func advance(_ host: any RefreshHost, endsRun: Bool, reply: @escaping Reply) {
    func streams(where test: (SourceNotes.Mirror) -> Bool) -> [SourceRoute] {
      routes.filter { host.notes.mirrors[$0.stream.incarnation].map(test) == true }
    }
    let beginning = streams { $0.refresh?.isEmpty == true }.map(\.stream)
    let ending = streams { $0.isEnding || endsRun && !$0.isMarked && $0.refresh != nil }
    guard !beginning.isEmpty || !ending.isEmpty else { return reply(nil) }
    loading.formUnion(beginning.map(\.incarnation))
    let refreshed = services.executor.confine { [self] (failure: CheckpointFailure?) in
      if let failure { return reply(failure) }
      begin(beginning[...], host) { [self] failure in
        guard failure == nil, !host.isInterrupted else { return reply(failure) }
        let sweep = MirrorSweep(ending, host.notes, extras: writer.extras, services, tables)
        delete(with: sweep, ending, host, reply)
      }
    }
    writer.finish(nil) { [services] in
      services.engine.refresh(beginning.flatMap(\.shards), on: services.executor) { error in
        services.executor.execute { refreshed(error.map { CheckpointFailure($0) }) }
      }
    }
  }

  private func begin(_ streams: ArraySlice<Stream>, _ host: any RefreshHost, reply: @escaping Reply)
  {
    var remaining = streams
    while !host.isInterrupted, let stream = remaining.popFirst() {
      let ends = stream.shards.map(writer.end)
      guard stream.table != nil, ends.allSatisfy({ $0 == .zero }) else {
        host.notes.mirrors[stream.incarnation]?.refresh = ends
        continue
      }
      return tables.beginLoading(stream) { [self, remaining] result in
        if let failure = result.failure { return reply(failure) }
        if !host.isInterrupted { host.notes.mirrors[stream.incarnation]?.refresh = ends }
        begin(remaining, host, reply: reply)
      }
    }
    reply(nil)
  }

  private func delete(
    with sweep: MirrorSweep, _ ending: [SourceRoute], _ host: any RefreshHost,
    _ reply: @escaping Reply
  ) {
    guard !host.isInterrupted else { return reply(nil) }
    sweep.next { [self] result in
      guard !host.isInterrupted else { return reply(nil) }
      switch result {
      case .failure(let failure): reply(failure)
      case .success(let frames?):
        for frame in frames { host.commit([frame]) }
        writer.finish(nil) { [self] in delete(with: sweep, ending, host, reply) }
      case .success(nil):
        noteDifferences(after: sweep, in: &host.notes)
        finish(ending[...], of: ending, host, reply)
      }
    }
  }

  private func finish(
    _ remaining: ArraySlice<SourceRoute>, of ending: [SourceRoute], _ host: any RefreshHost,
    _ reply: @escaping Reply
  ) {
    guard !host.isInterrupted else { return reply(nil) }
    guard let stream = remaining.first?.stream else {
      host.commit([])
      loading.subtract(ending.map(\.stream.incarnation))
      return reply(nil)
    }
    tables.complete(stream) { [self] result in
      if case .failure(let failure) = result { return reply(failure) }
      host.notes.finishRefresh(of: services.engine.stream(of: stream.use) ?? stream)
      finish(remaining.dropFirst(), of: ending, host, reply)
    }
  }

  private func noteDifferences(after sweep: MirrorSweep, in notes: inout SourceNotes) {
    if sweep.hasMissedKeys {
      let message =
        "Earlier records of a mirrored stream were trimmed, so copies can still have rows "
        + "that have vanished from the source."
      notes.differences.note(CopyDifference(.trimmedKeys, message, at: services.clock.now))
    }
    if sweep.hasOtherWriter {
      let message = "A stream has another writer, so the rows that a snapshot lacked were kept."
      notes.differences.note(CopyDifference(.lasting, message, at: services.clock.now))
    }
    if sweep.hasRespelledKeys {
      let message = "The spelling of keys has changed, so copies need another refresh."
      notes.differences.note(CopyDifference(.sourceGap, message, at: services.clock.now))
    }
  }
}
