// The cluster's `MetaStore`: a replicated log that is compacted by key, and that every node mirrors in memory.
//
// Only an acknowledged append proves that a node is up to date. A read therefore appends a marker, and is served from
// memory once the watch has delivered that marker.
import NIOCore
import StorageCore
import Wire

package final class JetStreamMeta: MetaStore, PurgingMetaStore {
  package static let log = ReplicatedLogName("meta")
  /// The subject of markers, which no entry can have.
  package static let markerSubject = "meta.mark"
  /// The timeout for reads and changes.
  static let maxWait = Duration.seconds(15)

  let storeExecutor: any Executor
  private let client: Confined<MetaClient>
  private let contents: MetaContents

  private init(_ logs: any ReplicatedLogs, on storeExecutor: any Executor, random: Random) {
    self.storeExecutor = storeExecutor
    contents = MetaContents()
    client = Confined(
      MetaClient(logs, contents, on: storeExecutor, random: random), to: storeExecutor)
  }

  /// Creates the log if needed and loads its contents. All work, including the reply, runs on the given executor.
  /// - Parameter random: generates message IDs, so each store in a cluster needs a different seed.
  package static func open(
    _ logs: any ReplicatedLogs, on storeExecutor: any Executor, random: Random,
    reply: @escaping @Sendable (Result<JetStreamMeta, MetaError>) -> Void
  ) {
    let store = JetStreamMeta(logs, on: storeExecutor, random: random)
    storeExecutor.execute { store.client.value.open { reply($0.map { store }) } }
  }

  /// Served from memory, so it may miss the latest changes by other nodes.
  package func list(_ bucket: String) throws(MetaError) -> [MetaRecord] {
    contents.entries(of: bucket).compactMap { key, entry in
      entry.value.map {
        MetaRecord(key: key, value: $0, revision: Revision(entry.sequence))
      }
    }.sorted { $0.key < $1.key }
  }

  package func get(
    _ bucket: String, _ key: String, on executor: any Executor,
    reply: @escaping @Sendable (Result<MetaRecord?, MetaError>) -> Void
  ) {
    let subject = MetaSubject(bucket, key)
    storeExecutor.execute { [client] in
      client.value.read(subject) { result in
        executor.execute {
          reply(
            result.map { entry in
              guard let entry, let value = entry.value else { return nil }
              return MetaRecord(key: key, value: value, revision: Revision(entry.sequence))
            })
        }
      }
    }
  }

  package func put(
    _ bucket: String, _ key: String, _ value: [UInt8], if condition: MetaCondition,
    on executor: any Executor, reply: @escaping @Sendable (Result<Revision, MetaError>) -> Void
  ) {
    change(MetaSubject(bucket, key), value, condition) { result in
      executor.execute { reply(result) }
    }
  }

  package func delete(
    _ bucket: String, _ key: String, if condition: MetaCondition, on executor: any Executor,
    reply: @escaping @Sendable (Result<Void, MetaError>) -> Void
  ) {
    change(MetaSubject(bucket, key), nil, condition) { result in
      executor.execute { reply(result.map { _ in }) }
    }
  }

  private func change(
    _ subject: MetaSubject, _ value: [UInt8]?, _ condition: MetaCondition,
    finish: @escaping @Sendable (Result<Revision, MetaError>) -> Void
  ) {
    storeExecutor.execute { [client] in
      client.value.change(subject, to: value, if: condition, finish)
    }
  }

  package func watch(_ bucket: String, changed: @escaping @Sendable (MetaChange) -> Void) {
    storeExecutor.execute { [client] in client.value.watch(bucket, changed) }
  }

  package func purgeTombstones(
    every interval: Duration, while isDue: @escaping @Sendable () -> Bool
  ) {
    storeExecutor.execute { [client] in client.value.compaction.start(every: interval, while: isDue)
    }
  }

  /// Does not close the logs, which belong to the caller.
  package func close(reply: @escaping @Sendable () -> Void) {
    storeExecutor.execute { [client] in client.value.close(reply) }
  }
}
