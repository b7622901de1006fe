// Appends the records that a sink's filter or destination has rejected to its dead-letter stream.
import EngineCore
import RunJournals
import Wire

/// Confined to one executor. The sink calls `flush` before it saves a position, so a crash can only repeat records.
package final class SinkDeadLetters {
  private let connector: Connector
  private let name: String
  private let source: Stream
  private let services: RunServices
  private var builders: [Int: FrameBuilder] = [:]
  private var appendsInFlight = 0
  private var failure: ConnectorFailure?
  private var waiters: [(ConnectorFailure?) -> Void] = []

  /// Returns nil if the connector has no dead-letter stream.
  package init?(of connector: Connector, reading source: Stream, _ services: RunServices) {
    guard let name = connector.spec.deadLetter else { return nil }
    (self.connector, self.name, self.source, self.services) = (connector, name, source, services)
  }

  func add(_ failures: [FilterResult.Failure], of batch: SinkBatch) {
    var remaining = failures[...]
    batch.source.chunk.forEachRecord(from: batch.source.range.lowerBound) { record in
      if remaining.first?.offset == record.offset, let failure = remaining.popFirst() {
        add(
          record.value, RecordAttributes(of: record),
          at: batch.isSnapshot ? nil : (batch.source.shard, record.offset),
          reason: "filter_error", failure.message)
      }
      return !remaining.isEmpty
    }
  }

  /// Adds the record of a `REJECTED` trace, with the value that the destination received.
  func add(rejected: JSONValue, in line: UnsafeRawBufferPointer) {
    guard
      let data = JSONScanner.locate(JSONPointer(tokens: ["trace", "rejected", "data"]), in: line)
    else {
      return fail("the destination rejected a record without returning its data")
    }
    let id = (rejected["id"]?.asString ?? "").prefix { $0 != "@" }.split(separator: "-").compactMap
    { UInt64($0) }
    let shard = id.count == 2 ? source.shards.first { $0.id.rawValue == id[0] } : nil
    JSONScanner.flattened(UnsafeRawBufferPointer(rebasing: line[data])).withUnsafeReadableBytes {
      add(
        $0, RecordAttributes(), at: shard.map { ($0.index, Offset(id[1])) }, reason: "rejected",
        rejected["message"]?.asString ?? "")
    }
  }

  /// Calls `then` once all records so far are durable, or with the first error.
  func flush(then: @escaping (ConnectorFailure?) -> Void) {
    builders.keys.ordered().forEach(append)
    if appendsInFlight == 0 { then(failure) } else { waiters.append(then) }
  }

  private func add(
    _ value: UnsafeRawBufferPointer, _ attributes: RecordAttributes,
    at origin: (shard: Int, offset: Offset)?, reason: String, _ message: String
  ) {
    let headers = DeadLetterHeaders.make(
      owner: ("connector", connector.name), stream: source.name, origin: origin, reason: reason,
      message: message)
    let shard =
      attributes.key.flatMap {
        services.engine.stream(named: name)?.shard(forKeyHash: KeyHash.xxh64($0)).index
      } ?? 0
    if (builders[shard]?.byteCount ?? 0) + value.count > 256 << 10 { append(shard) }
    builders[shard, default: FrameBuilder(valuesBytesHint: value.count)].append(
      value, attributes, adding: headers)
  }

  private func append(_ shard: Int) {
    guard var builder = builders.removeValue(forKey: shard), failure == nil else { return }
    let (engine, executor) = (services.engine, services.executor)
    guard let stream = engine.stream(named: name), stream.view == nil else {
      return fail("it does not exist")
    }
    do throws(StorageQuotaExceeded) {
      let hold = try engine.reserveStorage(
        builder.byteCount, in: stream, for: .connector, creator: connector.createdBy, on: executor)
      let confined = Confined(self, to: executor)
      appendsInFlight += 1
      engine.append(
        builder.finish(), to: stream.shards[shard % stream.shards.count], if: .none, on: executor
      ) {
        withExtendedLifetime(hold) {}
        if case .failure(let error) = $0 { confined.value.fail("\(error)") }
        confined.value.appended()
      }
    } catch {
      fail("\(error)")
    }
  }

  private func appended() {
    appendsInFlight -= 1
    while appendsInFlight == 0, !waiters.isEmpty { waiters.removeFirst()(failure) }
  }

  private func fail(_ reason: String) {
    failure =
      failure
      ?? ConnectorFailure(
        .transient, "The dead-letter stream \(name) cannot be written: \(reason).")
  }
}
