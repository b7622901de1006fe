// The part of connectors in a cascading erasure: deletes in destinations, and records in journals.
import Engine
import Wire

/// Whether a destination deletes the row of a key when it receives `null` with that key.
package enum DestinationDeletes: Sendable {
  case row
  /// Its mode is not `append_dedup`, or it is not an included destination.
  case nothing
  /// Its primary key differs from the record key, or the stream has no record that shows otherwise.
  case otherKey
}

extension Connectors {
  package func findDeletes(
    of connector: Connector, reading stream: Stream,
    reply: @escaping @Sendable (DestinationDeletes) -> Void
  ) {
    guard let settings = ConnectorSettings(connector.spec.settings),
      case .sink(let plan) = settings.work, plan.mode == .appendDedup, !plan.hasHistoryKey,
      let type = services.programs.types[settings.type]
    else { return reply(.nothing) }
    let (engine, executor) = (services.engine, connector.journal.executor)
    services.programs.specification(
      of: type, at: RunExecutor(executor, services.eventLoop(executor))
    ) { result in
      guard (try? result.get())?.keepsTables == true else { return reply(.nothing) }
      guard stream.rows == nil else { return reply(.row) }
      engine.refresh(stream.shards, on: executor) { _ in
        guard let shard = stream.shards.first(where: { $0.earliest < $0.tail }) else {
          return reply(.otherKey)
        }
        let start = Offset(shard.tail.rawValue - min(shard.tail.rawValue, 100))
        engine.read(shard, from: max(start, shard.earliest), bytesMax: 256 << 10, on: executor) {
          guard case .frames(let chunk) = $0 else { return reply(.otherKey) }
          reply(plan.identifiesRowsByRecordKey(in: chunk) ? .row : .otherKey)
        }
      }
    }
  }

  /// Trims the records that were in the journal before `end`. Replies with the offset up to which that is done, or with
  /// nil if the connector still needs them.
  package func trimRecords(
    inJournalOf connector: Connector, before end: Offset,
    reply: @escaping @Sendable (Result<Offset?, LogError>) -> Void
  ) {
    withRunner(of: connector) { $0?.forgetFilterError() }
    let (engine, journal) = (services.engine, connector.journal)
    guard journal.earliest < end else { return reply(.success(end)) }
    let generation = ConnectorSettings(connector.spec.settings)?.generation ?? 0
    journal.executor.execute {
      RunJournal.read(
        JournalOwner(connector, engine: engine), generation: generation, engine: engine,
        on: journal.executor
      ) { result in
        let recovery: CheckpointRecovery
        do throws(LogError) { recovery = try result.get() } catch { return reply(.failure(error)) }
        guard !recovery.endsWithGroup, recovery.journalEnd >= end else {
          return reply(.success(nil))
        }
        // This frame and the later ones are checkpoints without records.
        let checkpoint = recovery.baseOffset
        engine.trim(journal, before: checkpoint, on: journal.executor) { trimmed in
          reply(trimmed.map { _ in .some(checkpoint) }.mapError { LogError.lost("\($0)") })
        }
      }
    }
  }
}
