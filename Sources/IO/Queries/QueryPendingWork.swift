// Determines the work that a query or view still has to do on one of its inputs.
import EngineCore
import Wire

extension Queries {
  package func reportPendingWork(to engine: Engine) {
    PendingWorkCall(engine).serve(ContinuousQuery.self) { [weak self] _, query, stream, reply in
      guard let self else { return reply(nil) }
      status(of: query, on: query.journal.executor) { status in
        guard let status else { return reply(nil) }
        let inputs = query.spec.inputs.indices.filter { query.spec.inputs[$0].stream == stream.use }
        let positions = inputs.map { status.position?.tables.dropFirst($0).first?.offsets }
        let records = positions.map(stream.countRecords).max() ?? 0
        let position = stream.shards.map { shard in
          positions.map { $0?.dropFirst(shard.index).first ?? .zero }.min() ?? shard.tail
        }
        let isStopped = status.state == .paused || status.state == .failed
        var work = PendingWork(
          records: records, isInProgress: records > 0 && !isStopped, position: position)
        // The offsets of rejected records are not kept, and the input has their only copy.
        if stream.hasDefaultAge, query.spec.deadLetter == nil,
          status.counts.rejected > query.spec.dismissedRejections
        {
          work.neededFrom = nil
        }
        reply(work)
      }
    }
  }
}
