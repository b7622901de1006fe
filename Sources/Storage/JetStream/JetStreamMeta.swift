// The catalog's documents in a replicated log that keeps the last message of each key; every node follows all of it.
//
// No answer of a replica proves that nothing newer exists, only an acknowledged append does. So a read appends a mark,
// and answers from memory as soon as that mark has come back with everything before it.
import NIOCore
import Synchronization
import Wire

public final class JetStreamMeta: MetaStore {
  package static let log = ReplicatedLogName("meta")
  /// Of marks; no entry's.
  package static let markSubject = "meta.mark"
  /// A change, or a read, whose fate is not known after this long is given up.
  static let maxWait = Duration.seconds(15)

  let place: any Executor
  private let client: Confined<MetaClient>
  private let contents: MetaContents

  private init(_ logs: any ReplicatedLogs, on place: any Executor, random: Random) {
    self.place = place
    contents = MetaContents()
    client = Confined(MetaClient(logs, contents, on: place, random: random), to: place)
  }

  /// Makes the log unless it is there, and learns all that it holds. Replies on `place`, where all work is done.
  /// - Parameter random: names this store's messages; no two stores of a cluster may have the same seed.
  public static func open(
    _ logs: any ReplicatedLogs, on place: any Executor, random: Random,
    reply: @escaping @Sendable (Result<JetStreamMeta, MetaError>) -> Void
  ) {
    let store = JetStreamMeta(logs, on: place, random: random)
    place.execute { store.client.value.open { reply($0.map { store }) } }
  }

  /// Answers from memory: what the log held when the store was opened, and what has come since.
  public func list(_ bucket: String) throws(MetaError) -> [MetaRecord] {
    contents.entries(of: bucket).compactMap { key, entry in
      entry.value.map {
        MetaRecord(key: key, value: $0, revision: Revision(entry.sequence))
      }
    }.sorted { $0.key < $1.key }
  }

  public func get(
    _ bucket: String, _ key: String, on executor: any Executor,
    reply: @escaping @Sendable (Result<MetaRecord?, MetaError>) -> Void
  ) {
    let subject = MetaSubject(bucket, key)
    place.execute { [client] in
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

  public func put(
    _ bucket: String, _ key: String, _ value: [UInt8], if condition: MetaCondition,
    on executor: any Executor, reply: @escaping @Sendable (Result<Revision, MetaError>) -> Void
  ) {
    change(MetaSubject(bucket, key), value, condition) { result in
      executor.execute { reply(result) }
    }
  }

  public func delete(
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
    place.execute { [client] in client.value.change(subject, to: value, if: condition, finish) }
  }

  public func watch(_ bucket: String, changed: @escaping @Sendable (MetaChange) -> Void) {
    place.execute { [client] in client.value.watch(bucket, changed) }
  }

  /// The logs are not closed: they belong to whoever made them.
  public func close(reply: @escaping @Sendable () -> Void) {
    place.execute { [client] in client.value.close(reply) }
  }
}

/// What the log holds, as far as it has come here.
final class MetaContents: Sendable {
  struct Entry: Sendable {
    /// Of the message that made it so.
    var sequence: UInt64
    /// nil: removed.
    var value: [UInt8]?
  }
  private let buckets = Mutex<[String: [String: Entry]]>([:])

  func entries(of bucket: String) -> [String: Entry] { buckets.withLock { $0[bucket] ?? [:] } }

  subscript(subject: MetaSubject) -> Entry? {
    buckets.withLock { $0[subject.bucket]?[subject.key] }
  }

  /// Takes over an entry unless a newer one is known.
  func learn(_ subject: MetaSubject, _ entry: Entry) {
    buckets.withLock { buckets in
      let known = buckets[subject.bucket]?[subject.key]?.sequence ?? 0
      guard entry.sequence > known else { return }
      buckets[subject.bucket, default: [:]][subject.key] = entry
    }
  }
}
