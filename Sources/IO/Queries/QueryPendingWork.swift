// Determines the work that a query or view still has to do on an input that is about to expire.
import EngineCore
import Wire

extension Queries {
  package func reportPendingWork(to engine: Engine) {
    PendingWorkCall(engine).serve(ContinuousQuery.self) { [weak self] _, query, stream, reply in
      guard let self else { return reply(nil) }
      status(of: query, on: query.journal.executor) { status in
        guard let status else { return reply(nil) }
        let inputs = query.spec.inputs.indices.filter { query.spec.inputs[$0].stream == stream.use }
        let records =
          inputs.map {
            stream.countRecords(from: status.position?.tables.dropFirst($0).first?.offsets)
          }.max() ?? 0
        let isStopped = status.state == .paused || status.state == .failed
        reply(PendingWork(records: records, isInProgress: records > 0 && !isStopped))
      }
    }
  }
}
