// Direct access to one shard's log for a migration, which is the log's only writer.
import StorageCore
import Wire

/// Any thread may call the methods, one at a time. Each can be retried after a failure.
package struct ShardImport: Sendable {
  let locator: Confined<ShardLocator>

  /// Appends `part` after the message `last`, and creates the log if necessary.
  package func append(
    _ part: SnapshotPart, after last: UInt64, id: String, reply: @escaping LogCompletion<UInt64>
  ) {
    let append = LogAppend(
      isSnapshot: true, payload: [part.message], expectation: .last(last), id: id)
    locator.executor.execute {
      locator.value.append(append) { result in
        let locator = locator.value
        guard result.failure == .noLog, last == 0 else { return reply(result) }
        locator.create(
          reply: onLocalSuccess(else: reply) {
            locator.register(
              reply: onLocalSuccess(else: reply) { locator.append(append, reply: reply) })
          })
      }
    }
  }

  package func remove(reply: @escaping LogCompletion<Void>) {
    locator.executor.execute { locator.value.remove(reply: reply) }
  }
}
