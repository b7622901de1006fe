// Determines the work that a destination still has to do on its stream.
import Wire

extension Connectors {
  package func reportPendingWork(to engine: Engine) {
    PendingWorkCall(engine).serve(Connector.self) { [weak self] engine, connector, stream, reply in
      guard let self else { return reply(nil) }
      engine.refresh(stream.shards, on: connector.journal.executor) { error in
        guard error == nil else { return reply(nil) }
        self.view(of: connector) { reply($0?.pendingWork(of: connector, on: stream)) }
      }
    }
  }
}

extension ConnectorView {
  fileprivate func pendingWork(of connector: Connector, on stream: Stream) -> PendingWork {
    let isScheduled = nextRunAt != nil && state != "paused"
    let isFinished = state == "completed" && !isScheduled
    let records = isFinished ? 0 : lag ?? stream.countRecords(from: sinkPosition?.stream?.offsets)
    let isStopped = (state == "paused" || state == "failed") && !isScheduled
    var work = PendingWork(
      records: records, isInProgress: records > 0 && !isStopped,
      position: sinkPosition?.stream?.offsets)
    if isFinished { work.neededFrom = stream.shards.map(\.tail) }
    // The offsets of skipped records are not kept, and the input has their only copy.
    if stream.hasDefaultAge, connector.spec.deadLetter == nil, let time = sinkPosition?.droppedAt,
      ConnectorSettings(connector.spec.settings)?.dismissedAt.map({ $0 < time }) ?? true
    {
      work.neededFrom = nil
    }
    return work
  }
}
