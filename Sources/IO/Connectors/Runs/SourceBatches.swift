// Buffers a source's records by stream until the state that covers them arrives.
import EngineCore
import NIOCore
import RunJournals
import Wire

/// Maps one of a source's streams to a Millrace stream.
package struct SourceRoute {
  package var name: StreamName
  package var stream: Stream
  /// The fields that form a record's key. If empty, records have no key.
  package var key: [JSONPointer]
  /// Whether the user has set `mirror`, which also normalizes the spelling of keys.
  package var isMirrored = false
  /// How the server learns that a snapshot has ended, or nil if it deletes no keys after one.
  package var snapshotEnd: SnapshotEnd?
  /// Whether no other resource or route appends to the stream.
  package var isOnlyWriter = false
  /// Whether the source may omit unchanged columns, which the table's previous row then provides.
  package var fillsUnchanged = false

  /// The field that orders the versions of a row, or nil if the source sends each version once and in order.
  package var cursor: JSONPointer?

  package enum SnapshotEnd { case mark, endOfRun }

  package init(name: StreamName, stream: Stream, key: [JSONPointer]) {
    self.name = name
    self.stream = stream
    self.key = key
  }
}

/// The buffered records of one run, none of which are durable yet.
struct SourceBatches {
  private final class Batch {
    let route: SourceRoute
    /// Indexed by shard.
    var builders: [FrameBuilder?]
    /// The shard for records without a key. It rotates after each state.
    var keylessShard = 0
    var bytes = 0
    /// The value bytes of the previous frame, as a size hint for the next one.
    var lastFrameBytes = 0
    /// The records of a route with a cursor. They are put in order when their state arrives.
    var unordered: [(key: [UInt8], value: ByteBuffer)] = []

    init(_ route: SourceRoute) {
      self.route = route
      builders = Array(repeating: nil, count: route.stream.shards.count)
    }
  }
  /// The size at which a new frame is started. A single larger record gets its own frame.
  private let frameBytesMax: Int

  private let batches: [Batch]
  /// The batch of the previous record, which is usually also that of the next.
  private var last = 0
  /// Matches names to indices of `batches`.
  let matcher: StreamMatcher
  private var closed: [(batch: Int, frame: TargetFrame)] = []
  private let extras: FrameExtras
  /// The total size of the records that are waiting for a state.
  private(set) var bytes = 0
  /// A mirrored stream that had a record without a key.
  private(set) var keylessMirror: StreamName?

  /// The number of records that were left out, because their stream has the same or a later version.
  var supersededRecords = 0
  private let versions: RecentVersions

  init(
    _ routes: [SourceRoute], _ matcher: StreamMatcher, _ versions: RecentVersions,
    extras: FrameExtras, storeFrameBytesMax: Int
  ) {
    self.versions = versions
    self.extras = extras
    self.matcher = matcher
    batches = routes.map { Batch($0) }
    // The rest of the store's limit is left for the source's state, which is written in the last frame.
    frameBytesMax = min(8 << 20, storeFrameBytesMax / 4)
  }

  /// Needs no search for the stream of the previous record.
  func match(_ name: StreamName) -> StreamMatcher.Match {
    batches[last].route.name == name ? .requested(last) : matcher.match(name)
  }

  /// Adds the record if it matches a requested stream.
  mutating func add(_ record: RecordLine) -> StreamMatcher.Match {
    let match = match(record.stream)
    guard case .requested(let index) = match else { return match }
    last = index
    let route = batches[index].route
    let key =
      route.key.isEmpty
      ? nil : RecordKey.text(of: route.key, in: record.data, isMirrored: route.isMirrored)
    if route.isMirrored, key == nil { keylessMirror = route.name }
    if let key, route.cursor != nil {
      let value =
        record.hasLineBreaks ? JSONScanner.flattened(record.data) : ByteBuffer(bytes: record.data)
      batches[index].unordered.append((key, value))
      batches[index].bytes += value.readableBytes
      bytes += value.readableBytes
    } else if record.hasLineBreaks {
      JSONScanner.flattened(record.data).withUnsafeReadableBytes { add($0, key, to: index) }
    } else {
      add(record.data, key, to: index)
    }
    return .requested(index)
  }

  private mutating func add(_ value: UnsafeRawBufferPointer, _ key: [UInt8]?, to index: Int) {
    let batch = batches[index]
    let stream = batch.route.stream
    let shard =
      key.map { $0.withUnsafeBytes { stream.shard(forKeyHash: KeyHash.xxh64($0)).index } }
      ?? batches[index].keylessShard
    if let builder = batch.builders[shard],
      builder.byteCount + value.count + (key?.count ?? 0) > frameBytesMax
    {
      close(index, shard)
    }
    if batch.builders[shard] == nil {
      // Keep the initial capacity small. A stream can have a thousand shards, and a source that sends a state after
      // each record has thousands of frames in flight.
      let hint = max(1 << 10, min(batch.lastFrameBytes, (256 << 10) / stream.shards.count))
      batch.builders[shard] = FrameBuilder(extras: extras, valuesBytesHint: hint)
    }
    if let key {
      key.withUnsafeBytes { key in
        var attributes = RecordAttributes()
        attributes.key = key
        batch.builders[shard]!.append(value, attributes)
      }
    } else {
      batch.builders[shard]!.appendPlain(value)
    }
    batch.bytes += value.count
    bytes += value.count
  }

  private mutating func addVersions(to index: Int) {
    let batch = batches[index]
    guard let cursor = batch.route.cursor else { return }
    let records = exchange(&batch.unordered, with: [])
    let ranks = records.map { key, value in
      (
        row: key.withUnsafeBytes { RecentVersions.row($0, route: index) },
        version: value.withUnsafeReadableBytes { RecordVersion($0, cursor: cursor) }
      )
    }
    let order = RecordVersion.order(of: ranks)
    // Versions with equal cursors would otherwise replace each other again in every run.
    var isUnchanged: [UInt64: Bool] = [:]
    for (row, version) in order.map({ ranks[$0] }) {
      isUnchanged[row] = versions.isLatest(version, of: row)
    }
    for place in order {
      let (row, version) = ranks[place]
      guard isUnchanged[row] != true, versions.admit(version, of: row) else {
        supersededRecords += 1
        continue
      }
      records[place].value.withUnsafeReadableBytes { add($0, records[place].key, to: index) }
    }
  }

  private mutating func close(_ index: Int, _ shard: Int) {
    guard let builder = batches[index].builders[shard] else { return }
    batches[index].builders[shard] = nil
    batches[index].lastFrameBytes = builder.valuesBytes
    closed.append(
      (index, TargetFrame(shard: batches[index].route.stream.shards[shard].id, builder: builder)))
  }

  /// Removes and returns the records that a state covers: those of its stream, or of all streams.
  mutating func drain(_ scope: StateLine.Scope) -> [TargetFrame] {
    guard case .stream(let name) = scope else { return takeAll() }
    switch matcher.match(name) {
    case .requested(let index): return drain(index...index)
    case .notRequested: return []
    // A state must never be saved before records that it may cover.
    case .ambiguous(let indices): return indices.flatMap { drain($0...$0) }
    }
  }

  mutating func takeAll() -> [TargetFrame] {
    batches.isEmpty ? [] : drain(0...(batches.count - 1))
  }

  private mutating func drain(_ range: ClosedRange<Int>) -> [TargetFrame] {
    for index in range where batches[index].bytes > 0 {
      addVersions(to: index)
      for shard in batches[index].builders.indices { close(index, shard) }
      bytes -= batches[index].bytes
      batches[index].bytes = 0
      batches[index].keylessShard =
        (batches[index].keylessShard + 1) % batches[index].builders.count
    }
    let taken = closed.filter { range.contains($0.batch) }.map(\.frame)
    closed.removeAll { range.contains($0.batch) }
    return taken
  }
}

/// Builds a record's key from its primary key fields.
enum RecordKey {
  /// For one field, returns a string's contents or any other value's JSON. For several fields, returns a JSON array.
  /// Returns nil if any field is missing, or is null in a stream that is not mirrored.
  static func text(of key: [JSONPointer], in data: UnsafeRawBufferPointer, isMirrored: Bool = false)
    -> [UInt8]?
  {
    var text: [UInt8] = []
    for (index, pointer) in key.enumerated() {
      guard let range = JSONScanner.locate(pointer, in: data) else { return nil }
      var value = UnsafeRawBufferPointer(rebasing: data[range])
      // 1 and 1.0 are one row of a destination, so a mirror must not delete one spelling when the other arrives.
      if isMirrored, let point = value.firstIndex(of: UInt8(ascii: ".")),
        !value.contains(where: { $0 > UInt8(ascii: "9") || $0 == UInt8(ascii: "\"") }),
        let last = value.lastIndex(where: { $0 != UInt8(ascii: "0") })
      {
        value = UnsafeRawBufferPointer(rebasing: value[..<(last == point ? point : last + 1)])
      }
      if !isMirrored, value.elementsEqual("null".utf8) { return nil }
      if key.count == 1 {
        return value.first == UInt8(ascii: "\"") ? JSONScanner.unescaped(value) : Array(value)
      }
      text.append(index == 0 ? UInt8(ascii: "[") : UInt8(ascii: ","))
      text += value
    }
    text.append(UInt8(ascii: "]"))
    return text
  }
}
