// Appends the records that a sink's filter or destination has rejected to its dead-letter stream.
import EngineCore
import NIOCore
import RunJournals
import Wire

/// Confined to one executor. The sink calls `flush` before it saves a position, so a crash can only repeat records.
///
/// Invariant: no dead letter waits in `builders` for a read or a checkpoint. It could otherwise be appended after a
/// cascade has erased its key from the dead-letter stream.
package final class SinkDeadLetters {
  /// A dead letter whose record must be read again, to find its key and whether it has been erased.
  private struct Unverified {
    var origin: (shard: Int, offset: Offset)
    /// The value that the destination rejected, or nil to use the whole record.
    var value: ByteBuffer?
    var message: String
  }

  private static let readBytes = 64 << 10
  private static let omittedMessage =
    "The record is omitted, because its key may have been erased since it was read."

  private let connector: Connector
  private let name: String
  private let source: Stream
  private let services: RunServices
  private var builders: [Int: FrameBuilder] = [:]
  private var unverified = CircularBuffer<Unverified>()
  /// The stream's value at the start of the run.
  private let erasureGeneration: UInt64
  /// The appends in flight, plus one while `unverified` is being read.
  private var appendsInFlight = 0
  private var failure: ConnectorFailure?
  private var waiters: [(ConnectorFailure?) -> Void] = []

  /// Returns nil if the connector has no dead-letter stream.
  package init?(of connector: Connector, reading source: Stream, _ services: RunServices) {
    guard let name = connector.spec.deadLetter else { return nil }
    (self.connector, self.name, self.source, self.services) = (connector, name, source, services)
    erasureGeneration = source.erasureGeneration
  }

  func add(_ failures: [FilterResult.Failure], of batch: SinkBatch) {
    guard batch.isSnapshot || erasureGeneration == source.erasureGeneration else {
      for failure in failures {
        verify(Unverified(origin: (batch.source.shard, failure.offset), message: failure.message))
      }
      return
    }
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
    appendAll()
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
    let value = JSONScanner.flattened(UnsafeRawBufferPointer(rebasing: line[data]))
    let message = rejected["message"]?.asString ?? ""
    if let shard {
      return verify(
        Unverified(origin: (shard.index, Offset(id[1])), value: value, message: message))
    }
    let key = rejected["key"]?.asString
    Array((key ?? "").utf8).withUnsafeBytes {
      add(rejected: value, key: key == nil ? nil : $0, at: nil, message)
    }
    // The traces that have arrived together share a frame.
    let confined = Confined(self, to: services.executor)
    services.executor.execute { confined.value.appendAll() }
  }

  private func add(
    rejected value: ByteBuffer, key: UnsafeRawBufferPointer?,
    at origin: (shard: Int, offset: Offset)?, _ message: String
  ) {
    var attributes = RecordAttributes()
    attributes.key = key
    value.withUnsafeReadableBytes { add($0, attributes, at: origin, reason: "rejected", message) }
  }

  private func verify(_ letter: Unverified) {
    unverified.append(letter)
    guard unverified.count == 1 else { return }
    appendsInFlight += 1
    readUnverified()
  }

  private func readUnverified() {
    guard let (shard, offset) = unverified.first?.origin else { return appended() }
    let confined = Confined(self, to: services.executor)
    services.engine.read(
      source.shards[shard], from: offset, bytesMax: Self.readBytes, on: services.executor
    ) { outcome in
      // A cached read replies at once, so continuing directly could overflow the stack.
      confined.executor.execute { confined.value.verified(by: outcome) }
    }
  }

  private func verified(by outcome: ReadOutcome) {
    defer {
      appendAll()
      readUnverified()
    }
    guard case .frames(let chunk) = outcome else {
      let letter = unverified.removeFirst()
      if case .failed(let error) = outcome { return fail("its record cannot be read: \(error)") }
      // The record has been trimmed.
      guard let value = letter.value else { return }
      if mayBeErased(key: nil) { return addErased(at: letter.origin, Self.omittedMessage) }
      return add(rejected: value, key: nil, at: letter.origin, letter.message)
    }
    let shard = unverified.first?.origin.shard
    repeat {
      let letter = unverified.removeFirst()
      // An erased record is not visited.
      chunk.forEachRecord(from: letter.origin.offset) { record in
        guard record.offset == letter.origin.offset else { return false }
        if let value = letter.value {
          add(rejected: value, key: record.key, at: letter.origin, letter.message)
        } else {
          add(
            record.value, RecordAttributes(of: record), at: letter.origin, reason: "filter_error",
            letter.message)
        }
        return false
      }
    } while unverified.first.map({
      $0.origin.shard == shard && (chunk.start..<chunk.end).contains($0.origin.offset)
    }) == true
  }

  /// Calls `then` once all records so far are durable, or with the first error.
  func flush(then: @escaping (ConnectorFailure?) -> Void) {
    appendAll()
    if appendsInFlight == 0 { then(failure) } else { waiters.append(then) }
  }

  private func add(
    _ value: UnsafeRawBufferPointer, _ attributes: RecordAttributes,
    at origin: (shard: Int, offset: Offset)?, reason: String, _ message: String
  ) {
    if let origin, source.shards[origin.shard].isKeptDelete(key: attributes.key, at: origin.offset)
    {
      return addErased(at: origin, DeadLetterHeaders.erasedMessage)
    }
    if origin == nil, mayBeErased(key: attributes.key) {
      return addErased(at: nil, Self.omittedMessage)
    }
    build(value, attributes, at: origin, reason: reason, message)
  }

  /// Decides about a trimmed record or a row of a snapshot, which cannot be read again. A completed erasure has dropped
  /// its hashes, so it can have had any key.
  private func mayBeErased(key: UnsafeRawBufferPointer?) -> Bool {
    guard erasureGeneration != source.erasureGeneration else { return false }
    guard let key, let erasures = services.engine.stream(of: source.use)?.erasures,
      erasures.completedThrough <= erasureGeneration
    else { return true }
    let hash = KeyHash.xxh64(key)
    return erasures.pending.contains { $0.keys.contains { $0.hash == hash && $0.matches(key) } }
  }

  private func addErased(at origin: (shard: Int, offset: Offset)?, _ message: String) {
    Array("null".utf8).withUnsafeBytes {
      build($0, RecordAttributes(), at: origin, reason: "erased", message)
    }
  }

  private func build(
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

  private func appendAll() { builders.keys.ordered().forEach(append) }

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
        deadLetters: builder.finish(), to: stream.shards[shard % stream.shards.count], on: executor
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
